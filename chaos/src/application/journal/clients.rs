//! What each process of the application read, and which nodes it turned to.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_types::NodeId;
use tokio::time::Instant;

use super::{Attempt, Entry, Journal, Row};

/// Contacts that are closer than this are kept as one.
const ONE_CONTACT: Duration = Duration::from_millis(100);

/// Who read a key, and where.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Reader {
    /// `None` if it was not identified.
    pub(super) process: Option<u32>,
    pub(super) node: NodeId,
    /// Whether the request certainly showed its client the key.
    pub(super) is_sure: bool,
}

/// The reads of one partition. Of a reader's reads between two writes, only the first is kept.
#[derive(Debug, Default)]
pub(super) struct Reads {
    writes: u64,
    /// The number of writes before its last read, and when its reads ended.
    readers: BTreeMap<Reader, (u64, Vec<Instant>)>,
}

#[derive(Debug)]
pub(super) struct Process {
    connected: Instant,
    /// When it first read or wrote through each node.
    pub(super) uses: BTreeMap<NodeId, Instant>,
    /// From when to when it sent anything to each node or waited for it. Probes count too.
    pub(super) contacts: BTreeMap<NodeId, Vec<(Instant, Instant)>>,
}

impl Journal {
    pub(in crate::application) fn contact(&mut self, process: u32, node: NodeId, since: Instant) {
        if self.is_full() {
            return;
        }
        let process = self.processes.entry(process).or_insert_with(|| {
            // Each of its maps allocates a node of this size.
            self.bytes += 1_024;
            Process { connected: since, uses: BTreeMap::new(), contacts: BTreeMap::new() }
        });
        let (contacts, now) = (process.contacts.entry(node).or_default(), Instant::now());
        match contacts.last_mut().filter(|last| since <= last.1 + ONE_CONTACT) {
            Some(last) => *last = (last.0.min(since), now),
            None => {
                self.bytes += 4 * size_of::<Instant>();
                contacts.push((since, now));
            }
        }
    }

    pub(in crate::application) fn read(&mut self, row: Row, is_sure: bool, attempt: Attempt) {
        if self.is_full() {
            return;
        }
        self.note_use(attempt);
        let Attempt { node, ended, sender, .. } = attempt;
        let is_sure = is_sure && !row.key.is_empty();
        let Reads { writes, readers } = self.reads.entry(row).or_insert_with_key(|row| {
            self.bytes += 2 * row.bytes() + 512;
            Reads::default()
        });
        let reader = Reader { process: sender.process, node, is_sure };
        let (seen, times) = readers.entry(reader).or_default();
        if times.is_empty() || seen != writes {
            self.bytes += if times.is_empty() { 192 } else { 2 * size_of::<Instant>() };
            *seen = *writes;
            times.push(ended);
        }
    }

    pub(super) fn note_write(&mut self, row: Option<&Row>, attempt: Attempt) {
        self.note_use(attempt);
        for partition in row.into_iter().flat_map(partitions) {
            self.reads.entry(partition).and_modify(|it| it.writes += 1);
        }
    }

    fn note_use(&mut self, attempt: Attempt) {
        if let Some(process) = attempt.sender.process.and_then(|it| self.processes.get_mut(&it)) {
            process.uses.entry(attempt.node).or_insert(attempt.began);
        }
    }

    /// Everyone who read a row before a write began, with the last time that is kept.
    pub(super) fn reads_before(
        &self,
        row: &Row,
        write: &Entry,
    ) -> impl Iterator<Item = (Reader, Instant)> {
        let began = write.attempt.began;
        let reads = partitions(row).into_iter().filter_map(|it| self.reads.get(&it));
        reads.flat_map(|it| &it.readers).filter_map(move |(reader, (_, times))| {
            Some((*reader, *times[..times.partition_point(|at| *at <= began)].last()?))
        })
    }

    /// Whether a write may come from the client that `process` was at the time `at`. A script that
    /// starts a program for each request is one client too.
    pub(super) fn may_be_from(&self, write: &Entry, process: Option<u32>, at: Instant) -> bool {
        let known = process.and(write.process()).and_then(|it| self.processes.get(&it));
        write.process() == process || known.is_none_or(|it| it.connected > at)
    }
}

/// What a request reads to see a row. An empty key stands for a whole table.
fn partitions(row: &Row) -> [Row; 2] {
    [&row.key[..], &[]].map(|key| Row::new(&row.table, key))
}
