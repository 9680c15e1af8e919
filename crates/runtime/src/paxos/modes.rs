//! Which tables keep their SERIAL values separate from their rows, as the first release did.
//!
//! A node marks a table when it holds such a value, and gossips its marks. A mark decides only for
//! keys whose register is unused: a used register's format shows how its key is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;

use meridian_gossip::Gossip;
use meridian_register::{Encoded, KeyState, Votes};
use meridian_store::{RegisterError, Registers};
use meridian_types::{NodeId, TableId};
use parking_lot::RwLock;

use super::decision::is_separate;
use super::key::OF_THE_VNODE;
use crate::cluster::ClusterView;
use crate::env::{ControlEvent, Env, Health, Host, Spawner};

/// The gossip key. Its value has eight hexadecimal digits of a table ID and one of a mode per mark.
const FACT: &str = "serial-tables";

const MARK_CHARS: usize = 9;

/// The number of marks that fit into a gossip value.
const GOSSIPED_MARKS: usize = 100;

/// Bytes of votes that one step of a scan reads.
pub(crate) const SCAN_BYTES: usize = 1 << 20;

/// A table's mark. The higher one wins. Do not renumber.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    Separate = 1,
    /// Unused registers are no longer separate.
    Converting = 2,
    Converted = 3,
}

impl Mode {
    fn from_number(number: u8) -> Option<Self> {
        let all = [Self::Separate, Self::Converting, Self::Converted];
        all.into_iter().find(|mode| *mode as u8 == number)
    }
}

/// The marks that this node knows.
pub(crate) struct TableModes {
    env: Arc<Env>,
    registers: Arc<Registers>,
    health: Arc<Health>,
    cluster: Arc<ClusterView>,
    marks: RwLock<BTreeMap<TableId, Mode>>,
    /// The peers whose marks have arrived.
    heard: RwLock<BTreeSet<NodeId>>,
}

impl TableModes {
    pub(crate) fn new(
        env: Arc<Env>,
        registers: Arc<Registers>,
        health: Arc<Health>,
        cluster: Arc<ClusterView>,
    ) -> Self {
        let (marks, heard) = <_>::default();
        let this = Self { marks, heard, env, registers, health, cluster };
        if let Err(error) = this.load() {
            this.health.note_storage_failure(&error);
        }
        this
    }

    /// Loads the marks. The first start with votes of the first release derives them from those.
    fn load(&self) -> Result<(), RegisterError> {
        let stored = self.registers.table_marks()?.into_iter();
        let known = stored.filter_map(|(table, mark)| Some((table, Mode::from_number(mark)?)));
        self.marks.write().extend(known);
        // The mark of this pseudo table records that the votes have been scanned.
        if !self.marks.read().contains_key(&OF_THE_VNODE) {
            let seats = self.registers.seats()?;
            for (of, _) in &seats {
                let mut page = self.registers.page(*of, None, SCAN_BYTES)?;
                while let Some(last) = page.last().cloned() {
                    for kept in page {
                        let votes = Votes::<KeyState>::from_bytes(&kept.votes)?;
                        if let Some(vote) = votes.vote {
                            self.note_vote(kept.table, &vote.value)?;
                        }
                    }
                    page = self.registers.page(*of, Some((last.table, &last.key)), SCAN_BYTES)?;
                }
            }
            if !seats.is_empty() {
                self.mark(OF_THE_VNODE, Mode::Converted)?;
            }
        }
        self.publish();
        Ok(())
    }

    pub(crate) fn of(&self, table: TableId) -> Option<Mode> {
        self.marks.read().get(&table).copied()
    }

    /// Whether this node has the marks of those nodes that are reachable.
    pub(crate) fn has_heard(&self, nodes: &[NodeId]) -> bool {
        let heard = self.heard.read();
        let is_open = |node: &NodeId| *node != self.env.id() && self.cluster.is_alive(*node);
        nodes.iter().all(|node| heard.contains(node) || !is_open(node))
    }

    /// Marks the table of a vote for a separate value. May wait for the disk.
    pub(super) fn note_vote(&self, table: TableId, state: &KeyState) -> Result<(), RegisterError> {
        if table != OF_THE_VNODE && is_separate(state) {
            self.mark(table, Mode::Separate)?;
        }
        Ok(())
    }

    /// Raises a table's mark. May wait for the disk.
    pub(crate) fn mark(&self, table: TableId, mode: Mode) -> Result<(), RegisterError> {
        if self.is_news(table, mode) {
            self.registers.mark_table(table, mode as u8)?;
            self.adopt(&[(table, mode)]);
        }
        Ok(())
    }

    /// Adopts the marks of other nodes.
    pub(crate) fn gossip_changed(self: &Arc<Self>, gossip: &Gossip) {
        let fact = |node| Some((node, gossip.fact(node, FACT)?));
        let facts: Vec<_> = self.cluster.others().filter_map(|peer| fact(peer.id)).collect();
        let marks = facts.iter().flat_map(|(_, fact)| fact.chunks(MARK_CHARS).filter_map(parse));
        let news: Vec<_> = marks.filter(|(table, mode)| self.is_news(*table, *mode)).collect();
        if !news.is_empty() {
            self.adopt(&news);
            self.block(move |this| {
                let store =
                    |(table, mode): &(_, Mode)| this.registers.mark_table(*table, *mode as u8);
                if let Err(error) = news.iter().try_for_each(store) {
                    this.health.note_storage_failure(&error);
                }
            });
        }
        self.heard.write().extend(facts.iter().map(|(node, _)| *node));
    }

    fn adopt(&self, news: &[(TableId, Mode)]) {
        for (table, mode) in news {
            let mut marks = self.marks.write();
            let mark = marks.entry(*table).or_insert(*mode);
            *mark = (*mode).max(*mark);
        }
        self.publish();
    }

    fn is_news(&self, table: TableId, mode: Mode) -> bool {
        self.marks.read().get(&table).is_none_or(|known| *known < mode)
    }

    fn publish(&self) {
        // The lock orders concurrent publications.
        let marks = self.marks.write();
        let mut value = String::new();
        for (table, mode) in marks.iter().filter(|it| *it.0 != OF_THE_VNODE).take(GOSSIPED_MARKS) {
            // Writing to a string cannot fail.
            write!(value, "{:08x}{}", table.0, *mode as u8).unwrap_or_default();
        }
        self.env.control().tell(ControlEvent::Tell { fact: FACT, value });
    }
}

fn parse(mark: &[u8]) -> Option<(TableId, Mode)> {
    let (mode, table) = mark.split_last()?;
    let table = u32::from_str_radix(std::str::from_utf8(table).ok()?, 16).ok()?;
    Some((TableId(table), Mode::from_number(mode.checked_sub(b'0')?)?))
}

impl Spawner for TableModes {
    fn host(&self) -> &dyn Host {
        self.env.host().as_ref()
    }
}
