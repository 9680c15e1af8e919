//! Remembers which records of a batch are written, so that a retry does not undo what clients have
//! done to them since.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::dedup::{Report, Verdict};
use meridian_types::{NodeId, VnodeId, WriteId};
use meridian_wire::records::{MAX_IMPORTED, Record};
use parking_lot::Mutex;
use uuid::Uuid;
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128, xxh3_128_with_seed};

/// The most batches and records that a node remembers. A record takes eight bytes.
const MAX_BATCHES: usize = 1_024;
const MAX_RECORDS: usize = 1 << 19;

/// The records that the attempts at one batch have written through this node.
#[derive(Default)]
pub(super) struct Receipt {
    /// Held by the running attempt, which its client may have given up.
    pub(super) turn: tokio::sync::Mutex<()>,
    seed: u64,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    written: Vec<u64>,
    /// A key for each group that is stored here, but has not reached its level.
    unreplicated: Vec<Bytes>,
    /// The replica that may have written a vnode's records without saying so.
    in_doubt: BTreeMap<VnodeId, NodeId>,
    has_succeeded: bool,
}

impl Receipt {
    fn digest(&self, Record { key, subkey, expires, value }: &Record) -> u64 {
        let seed = self.seed ^ expires.map_or(0, |at| at.0);
        [key, subkey, value].iter().fold(seed, |seed, part| xxh3_64_with_seed(part, seed))
    }

    pub(super) fn remove_written(&self, records: &mut Vec<Record>) {
        let written = &mut self.progress.lock().written;
        if !written.is_empty() {
            written.sort_unstable();
            records.retain(|record| written.binary_search(&self.digest(record)).is_err());
        }
    }

    pub(super) fn note<'r>(&self, records: impl IntoIterator<Item = &'r Record>) {
        let written = &mut self.progress.lock().written;
        let room = MAX_IMPORTED - written.len();
        written.extend(records.into_iter().take(room).map(|record| self.digest(record)));
    }

    /// Notes a group that this replica has stored. It needs replication until [`Self::replicated`].
    pub(super) fn note_stored(&self, group: &[Record]) {
        self.note(group);
        let unreplicated = &mut self.progress.lock().unreplicated;
        // Only a client that reuses an ID for other records reaches the limit.
        if unreplicated.len() < MAX_IMPORTED {
            unreplicated.push(group[0].key.to_vec().into());
        }
    }

    pub(super) fn replicated(&self, key: &[u8]) {
        self.progress.lock().unreplicated.retain(|it| it != key);
    }

    pub(super) fn unreplicated(&self) -> Vec<Bytes> {
        self.progress.lock().unreplicated.clone()
    }

    /// The ID by which a leader recognises these records after an unknown outcome.
    pub(super) fn write_id(&self, records: &[&Record]) -> WriteId {
        let digests = Vec::from_iter(records.iter().flat_map(|it| self.digest(it).to_le_bytes()));
        WriteId(Uuid::from_u128(xxh3_128_with_seed(&digests, self.seed)))
    }

    pub(super) fn note_doubt(&self, node: NodeId, vnodes: impl Iterator<Item = VnodeId>) {
        self.progress.lock().in_doubt.extend(vnodes.map(|vnode| (vnode, node)));
    }

    /// The only replica that knows which of a vnode's remaining records are written, if any are.
    pub(super) fn in_doubt(&self, vnode: VnodeId) -> Option<NodeId> {
        self.progress.lock().in_doubt.get(&vnode).copied()
    }

    pub(super) fn succeeded(&self) {
        self.progress.lock().has_succeeded = true;
    }
}

/// The table, whether a peer has forwarded the batch, and the hash of its ID.
type Name = (u32, bool, u128);

/// The receipts of recent batches, oldest first.
#[derive(Default)]
pub(crate) struct Receipts(Mutex<VecDeque<(Name, Arc<Receipt>)>>);

impl Receipts {
    /// The receipt of a batch. That of a batch without an ID is not kept. Without a `seed`, an
    /// earlier attempt has come here, so a missing receipt is lost.
    pub(super) fn open(
        &self,
        (table, is_forwarded): (u32, bool),
        id: &str,
        seed: Option<u64>,
    ) -> Option<Arc<Receipt>> {
        let (name, mut all) = ((table, is_forwarded, xxh3_128(id.as_bytes())), self.0.lock());
        let report = match all.iter().find(|it| it.0 == name) {
            Some((_, known)) => Report::Stored(Arc::clone(known)),
            None if seed.is_some() => Report::Absent,
            None => Report::Forgetful,
        };
        let seed = match report.verdict() {
            Verdict::Repeated(known) => return Some(known),
            Verdict::Unknown => return None,
            Verdict::New => seed?,
        };
        let size = |it: &(Name, Arc<Receipt>)| it.1.progress.lock().written.len();
        let mut records: usize = all.iter().map(size).sum();
        while all.len() >= MAX_BATCHES || records > MAX_RECORDS && !all.is_empty() {
            // A batch that has succeeded comes again only if its response was lost.
            let oldest = all.iter().position(|it| it.1.progress.lock().has_succeeded);
            records =
                records.saturating_sub(all.remove(oldest.unwrap_or(0)).as_ref().map_or(0, size));
        }
        let receipt = Arc::new(Receipt { seed, ..Receipt::default() });
        if !id.is_empty() {
            all.push_back((name, Arc::clone(&receipt)));
        }
        Some(receipt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_batch_outlasts_any_number_of_successful_ones() {
        let record = |key: &'static str| Record { key: key.into(), ..Record::default() };
        let receipts = Receipts::default();
        let left = |table, id| {
            let mut records = vec![record("a"), record("b")];
            receipts.open((table, false), id, Some(2)).unwrap().remove_written(&mut records);
            records.len()
        };
        for id in ["failed", ""] {
            receipts.open((1, false), id, Some(1)).unwrap().note([&record("a")]);
        }
        for id in 0..2 * MAX_BATCHES {
            receipts.open((1, false), &id.to_string(), Some(1)).unwrap().succeeded();
        }
        assert_eq!(receipts.0.lock().len(), MAX_BATCHES);
        assert_eq!([left(1, "failed"), left(2, "failed"), left(1, "")], [1, 2, 2]);
    }
}
