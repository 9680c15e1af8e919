//! Which tables keep their SERIAL values separate from their rows, as the first release did.
//!
//! A node marks a table when it holds such a value, and gossips its marks. A mark decides only for
//! keys whose register is unused: a used register's format shows how its key is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_gossip::Gossip;
use meridian_register::{Encoded, KeyState, Votes};
use meridian_service::RequestError;
use meridian_store::{RegisterError, Registers};
use meridian_types::{NodeId, TableId};
use parking_lot::RwLock;

use super::decision::is_separate;
use super::key::OF_THE_VNODE;
use crate::cluster::{ClusterView, TableRef};
use crate::env::{ControlEvent, Env, Health, Spawner, spawner};

/// The gossip keys, enough for the most tables that a cluster can have. A value has eight hexadecimal
/// digits of a table ID and one of a mode per mark. The first key is always published, and last.
const FACTS: [&str; 10] = [
    "serial-tables",
    "serial-tables-1",
    "serial-tables-2",
    "serial-tables-3",
    "serial-tables-4",
    "serial-tables-5",
    "serial-tables-6",
    "serial-tables-7",
    "serial-tables-8",
    "serial-tables-9",
];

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
        this.health.check(this.load());
        this
    }

    /// Refuses a table whose SERIAL values are not in its rows.
    pub(crate) fn check_converted(&self, table: &TableRef) -> Result<(), RequestError> {
        if self.of(table.def.id).is_none_or(|mode| mode == Mode::Converted) {
            return Ok(());
        }
        let name = &table.def.name;
        let why = format!(
            "{name} keeps SERIAL values outside its rows, as early 0.1.0 did; run `meridian \
             table alter {name} --convert-serial` first"
        );
        Err(RequestError::InvalidArgument { what: "table", why })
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
        let peers = self.cluster.others().map(|peer| peer.id);
        let peers: Vec<_> = peers.filter(|node| gossip.fact(*node, FACTS[0]).is_some()).collect();
        let facts =
            peers.iter().flat_map(|node| FACTS.iter().map_while(|it| gossip.fact(*node, it)));
        let marks = facts.flat_map(|fact| fact.chunks(MARK_CHARS).filter_map(parse));
        let news: Vec<_> = marks.filter(|(table, mode)| self.is_news(*table, *mode)).collect();
        if !news.is_empty() {
            self.adopt(&news);
            self.block(move |this| {
                let store =
                    |(table, mode): &(_, Mode)| this.registers.mark_table(*table, *mode as u8);
                this.health.check(news.iter().try_for_each(store));
            });
        }
        self.heard.write().extend(peers);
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
        let marks = marks.iter().filter(|(table, _)| **table != OF_THE_VNODE);
        for (fact, value) in facts_of(marks.map(|(table, mode)| (*table, *mode))) {
            self.env.control().tell(ControlEvent::Tell { fact, value });
        }
    }
}

/// The gossip keys and values for these marks, in the order of their publication.
fn facts_of(marks: impl Iterator<Item = (TableId, Mode)>) -> Vec<(&'static str, String)> {
    let marks: Vec<_> =
        marks.map(|(table, mode)| format!("{:08x}{}", table.0, mode as u8)).collect();
    let values = marks.chunks(GOSSIPED_MARKS).map(<[String]>::concat);
    let values = values.chain(marks.is_empty().then(String::new));
    let mut facts: Vec<_> = FACTS.into_iter().zip(values).collect();
    facts.reverse();
    facts
}

fn parse(mark: &[u8]) -> Option<(TableId, Mode)> {
    let (mode, table) = mark.split_last()?;
    let table = u32::from_str_radix(std::str::from_utf8(table).ok()?, 16).ok()?;
    Some((TableId(table), Mode::from_number(mode.checked_sub(b'0')?)?))
}

spawner!(TableModes);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_marks_of_a_thousand_tables_fit_into_gossip() {
        let marks: Vec<_> = (1..=1_000).map(|n| (TableId(n), Mode::Converting)).collect();
        let facts = facts_of(marks.iter().copied());
        assert!(facts.iter().all(|(_, value)| value.len() <= 1_000));
        let chunks = facts.iter().rev().flat_map(|(_, value)| value.as_bytes().chunks(MARK_CHARS));
        assert_eq!(chunks.filter_map(parse).collect::<Vec<_>>(), marks);
        assert_eq!(facts_of([].into_iter()), [(FACTS[0], String::new())]);
    }
}
