//! Which tables may still have separate SERIAL values, as the first release stored them.
//!
//! A node marks a table when it holds such a value, and gossips its marks and its progress in
//! converting them. A node of 0.1.3 creates separate values while it has a table's first mark, so a
//! mark rises only when no such node is left.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_gossip::Gossip;
use meridian_register::{Encoded, KeyState, Votes};
use meridian_service::RequestError;
use meridian_store::{RegisterError, Registers};
use meridian_types::{NodeId, TableId};
use parking_lot::RwLock;
use tokio::sync::Notify;

use super::decision::is_separate;
use super::key::OF_THE_VNODE;
use crate::cluster::{ClusterView, TableRef};
use crate::env::{ControlEvent, Env, Health, Spawner, spawner};
use crate::net::operation_failed;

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

/// The gossip key of a node's [`Progress`].
const PROGRESS_FACT: &str = "serial-conversion";

const MARK_CHARS: usize = 9;

/// The number of marks that fit into a gossip value.
const GOSSIPED_MARKS: usize = 100;

/// Bytes of votes that one step of a scan reads.
pub(crate) const SCAN_BYTES: usize = 1 << 20;

/// A table's mark. The higher one wins. Do not renumber.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Mode {
    Separate = 1,
    /// A manual conversion of an earlier release was interrupted.
    Converting = 2,
    Converted = 3,
}

impl Mode {
    fn from_number(number: u8) -> Option<Self> {
        let all = [Self::Separate, Self::Converting, Self::Converted];
        all.into_iter().find(|mode| *mode as u8 == number)
    }
}

/// How far a node is with the separate values among its own votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Progress {
    /// The node runs 0.1.3, or knows no unconverted table yet.
    Unknown,
    Running,
    Done,
}

/// The marks that this node knows.
pub(crate) struct TableModes {
    env: Arc<Env>,
    registers: Arc<Registers>,
    health: Arc<Health>,
    cluster: Arc<ClusterView>,
    marks: RwLock<BTreeMap<TableId, Mode>>,
    /// The peers whose marks have arrived.
    heard: RwLock<BTreeMap<NodeId, Progress>>,
    marked: Notify,
}

impl TableModes {
    pub(crate) fn new(
        env: Arc<Env>,
        registers: Arc<Registers>,
        health: Arc<Health>,
        cluster: Arc<ClusterView>,
    ) -> Self {
        let (marks, heard, marked) = <_>::default();
        let this = Self { marks, heard, marked, env, registers, health, cluster };
        this.health.check(this.load());
        this
    }

    /// Refuses a table whose SERIAL values are not in its rows.
    pub(crate) fn check_converted(&self, table: &TableRef) -> Result<(), RequestError> {
        if !self.is_unconverted(table.def.id) {
            return Ok(());
        }
        let why = format!(
            "{} is converting its serial values of early 0.1.0; retry when `meridian doctor` no \
             longer reports that",
            table.def.name
        );
        Err(operation_failed(why, false))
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

    pub(crate) fn is_unconverted(&self, table: TableId) -> bool {
        self.marks.read().get(&table).is_some_and(|mode| *mode < Mode::Converted)
    }

    fn unconverted(&self) -> Vec<TableId> {
        let marks = self.marks.read();
        marks.iter().filter(|(_, mode)| **mode < Mode::Converted).map(|(table, _)| *table).collect()
    }

    /// Returns once a table is unconverted.
    pub(crate) async fn await_unconverted(&self) {
        while self.unconverted().is_empty() {
            self.marked.notified().await;
        }
    }

    /// Tells the peers how far this node is.
    pub(crate) fn report(&self, progress: Progress) {
        let value = if progress == Progress::Done { "done" } else { "running" }.to_owned();
        self.env.control().tell(ControlEvent::Tell { fact: PROGRESS_FACT, value });
    }

    /// The names of the peers that have not come this far.
    pub(crate) fn peers_before(&self, progress: Progress) -> Vec<&str> {
        let heard = self.heard.read();
        let peers = self.cluster.others().map(|peer| peer.id);
        let behind = peers.filter(|node| heard.get(node).is_none_or(|it| *it < progress));
        behind.map(|node| self.cluster.name_of(node)).collect()
    }

    /// Marks all tables as converted if the peers are done, as this node must be. May wait for the
    /// disk.
    pub(crate) fn finish_if_all_are_done(&self) -> Result<(), RegisterError> {
        if !self.peers_before(Progress::Done).is_empty() {
            return Ok(());
        }
        self.unconverted().into_iter().try_for_each(|table| self.mark(table, Mode::Converted))
    }

    /// Whether this node has the marks of those nodes that are reachable.
    pub(crate) fn has_heard(&self, nodes: &[NodeId]) -> bool {
        let heard = self.heard.read();
        let is_open = |node: &NodeId| *node != self.env.id() && self.cluster.is_alive(*node);
        nodes.iter().all(|node| heard.contains_key(node) || !is_open(node))
    }

    /// Marks the table of a vote for a separate value. May wait for the disk.
    pub(super) fn note_vote(&self, table: TableId, state: &KeyState) -> Result<(), RegisterError> {
        if table != OF_THE_VNODE && is_separate(state) {
            self.mark(table, Mode::Separate)?;
        }
        Ok(())
    }

    /// Raises a table's mark. May wait for the disk.
    fn mark(&self, table: TableId, mode: Mode) -> Result<(), RegisterError> {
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
        let progress = |node| match gossip.fact(node, PROGRESS_FACT).map(|it| &it[..]) {
            Some(b"done") => Progress::Done,
            Some(_) => Progress::Running,
            None => Progress::Unknown,
        };
        self.heard.write().extend(peers.into_iter().map(|node| (node, progress(node))));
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
        if !self.unconverted().is_empty() {
            self.report(Progress::Running);
            self.marked.notify_one();
        }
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
