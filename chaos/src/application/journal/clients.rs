//! What each process of the application read, and which nodes it turned to.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use meridian_types::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::{Attempt, Entry, MAX_BYTES, Row};

/// Contacts that are closer than this are kept as one.
const ONE_CONTACT: Duration = Duration::from_millis(100);

/// What a read showed its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::application) enum Sight {
    Value,
    /// The reply may or may not have shown a value, as that of a scan or script.
    Unknown,
    /// The part of the key that it asked for was empty.
    Empty,
    Absent,
}

/// Who read a key, where, and with which result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Reader {
    /// `None` if it was not identified.
    pub(super) process: Option<u32>,
    pub(super) node: NodeId,
    pub(super) sight: Sight,
}

/// The reads of one partition. Of a reader's reads between two changes, only the first is kept.
#[derive(Debug, Default)]
struct Reads {
    /// Counts the writes, and the reads whose result differed from that of the previous one.
    changes: u64,
    last: Option<Sight>,
    /// By the hash of the field that was read, if it was only one.
    fields: BTreeMap<Option<u64>, BTreeMap<Reader, Times>>,
}

/// The number of changes before a reader's last read, and when its reads ended.
type Times = (u64, Vec<Instant>);

/// From when to when a connection sent anything to its node or waited for it. Probes count too.
/// Every chunk of bytes is a contact, so the connection notes them without locking the log.
#[derive(Clone, Debug)]
pub(in crate::application) struct Contacts {
    spans: Arc<Mutex<Vec<(Instant, Instant)>>>,
    /// The memory that the spans of all connections take.
    bytes: Arc<AtomicUsize>,
}

impl Contacts {
    /// Notes a contact from `since` until now.
    pub(in crate::application) fn note(&self, since: Instant) {
        let (mut spans, now) = (self.spans.lock(), Instant::now());
        if let Some(last) = spans.last_mut().filter(|last| since <= last.1 + ONE_CONTACT) {
            *last = (last.0.min(since), now);
        } else if self.bytes.fetch_add(4 * size_of::<Instant>(), Ordering::Relaxed) <= MAX_BYTES {
            spans.push((since, now));
        }
    }
}

#[derive(Debug)]
pub(super) struct Process {
    connected: Instant,
    /// When it first read or wrote through each node.
    uses: BTreeMap<NodeId, Instant>,
    connections: Vec<(NodeId, Contacts)>,
}

impl Process {
    /// The nodes through which it read or wrote, with the first time.
    pub(super) fn uses(&self) -> impl Iterator<Item = (NodeId, Instant)> {
        self.uses.iter().map(|(node, at)| (*node, *at))
    }

    /// Whether it had a contact with a node, from one time to another, that `counts`.
    pub(super) fn had_contact(&self, counts: impl Fn(NodeId, Instant, Instant) -> bool) -> bool {
        self.connections.iter().any(|(node, contacts)| {
            contacts.spans.lock().iter().any(|&(began, ended)| counts(*node, began, ended))
        })
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Clients {
    /// By partition. An empty key stands for a whole table.
    reads: BTreeMap<Row, Reads>,
    processes: BTreeMap<u32, Process>,
    bytes: usize,
    contact_bytes: Arc<AtomicUsize>,
}

impl Clients {
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.contact_bytes.load(Ordering::Relaxed)
    }

    /// Forgets everything but the connections that are still open.
    pub(super) fn restart(&mut self) {
        (self.reads, self.bytes) = Default::default();
        self.contact_bytes.store(0, Ordering::Relaxed);
        self.processes.retain(|_, process| {
            process.uses.clear();
            process.connections.retain(|(_, it)| Arc::strong_count(&it.spans) > 1);
            !process.connections.is_empty()
        });
    }

    pub(super) fn connect(&mut self, process: u32, node: NodeId) -> Contacts {
        let now = Instant::now();
        let process = self.processes.entry(process).or_insert_with(|| {
            // Its map allocates a node of this size.
            self.bytes += 512;
            Process { connected: now, uses: BTreeMap::new(), connections: Vec::new() }
        });
        let spans = Arc::new(Mutex::new(vec![(now, now)]));
        let contacts = Contacts { spans, bytes: Arc::clone(&self.contact_bytes) };
        self.bytes += 128;
        process.connections.push((node, contacts.clone()));
        contacts
    }

    pub(super) fn note_read(&mut self, mut row: Row, sight: Sight, attempt: Attempt) {
        self.note_use(attempt);
        let Attempt { node, ended, sender, .. } = attempt;
        let sight = if row.key.is_empty() { Sight::Unknown } else { sight };
        let field = row.sort_key.take().as_deref().map(xxh3_64);
        let reads = self.reads.entry(row).or_insert_with_key(|row| {
            self.bytes += 2 * row.bytes() + 512;
            Reads::default()
        });
        reads.changes += u64::from(reads.last.replace(sight) != Some(sight));
        let readers = reads.fields.entry(field).or_insert_with(|| {
            self.bytes += 512;
            BTreeMap::new()
        });
        let reader = Reader { process: sender.process, node, sight };
        let (seen, times) = readers.entry(reader).or_default();
        if *seen != reads.changes {
            self.bytes += if times.is_empty() { 192 } else { 2 * size_of::<Instant>() };
            *seen = reads.changes;
            times.push(ended);
        }
    }

    pub(super) fn note_write(&mut self, row: Option<&Row>, attempt: Attempt) {
        self.note_use(attempt);
        for partition in row.into_iter().flat_map(partitions) {
            self.reads.entry(partition).and_modify(|it| it.changes += 1);
        }
    }

    fn note_use(&mut self, attempt: Attempt) {
        if let Some(process) = attempt.sender.process.and_then(|it| self.processes.get_mut(&it)) {
            process.uses.entry(attempt.node).or_insert(attempt.began);
        }
    }

    pub(super) fn process_of(&self, write: &Entry) -> Option<&Process> {
        self.processes.get(&write.process()?)
    }

    /// Everyone who read a row before a write began, with the last time that is kept.
    pub(super) fn reads_before(
        &self,
        row: &Row,
        write: impl AsRef<Attempt>,
    ) -> impl Iterator<Item = (Reader, Instant)> {
        let (began, field) = (write.as_ref().began, row.sort_key.as_deref().map(xxh3_64));
        let reads = partitions(row).into_iter().filter_map(|it| self.reads.get(&it));
        let readers = reads.flat_map(move |it| {
            it.fields.get(&None).into_iter().chain(field.and_then(|_| it.fields.get(&field)))
        });
        readers.flatten().filter_map(move |(reader, (_, times))| {
            Some((*reader, *times[..times.partition_point(|at| *at <= began)].last()?))
        })
    }

    /// Whether a write may come from the client that `process` was at the time `at`. A script that
    /// starts a program for each request is one client too.
    pub(super) fn may_be_from(&self, write: &Entry, process: Option<u32>, at: Instant) -> bool {
        let known = process.and(self.process_of(write));
        write.process() == process || known.is_none_or(|it| it.connected > at)
    }
}

/// What a request reads to see a row. An empty key stands for a whole table.
fn partitions(row: &Row) -> [Row; 2] {
    [&row.key[..], &[]].map(|key| Row::new(&row.table, key))
}
