//! The attempts that a node has logged or completed, so that it logs no second copy of a batch.
//!
//! A record leaves the batchlog within a second, but a paused coordinator can send its copy much later.

use std::collections::{BTreeMap, VecDeque};

use meridian_crdt::Delta;
use meridian_crdt::fingerprint::with_value;
use meridian_types::{BatchId, Millis, NodeId, murmur3};

use crate::message::{LoggedBatch, NamedWrite};

/// A node has four such tables.
const MAX_BYTES: usize = 2 << 20;
/// As long as replicas remember write IDs.
const MAX_AGE_MS: u64 = 300_000;

/// The approximate sizes in memory.
const ATTEMPT_BYTES: usize = 256;
const ACTOR_BYTES: usize = 48;

/// The write IDs, rows and values of a batch, which all its attempts share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchDigest(u128);

impl BatchDigest {
    /// Reads all values.
    #[must_use]
    pub fn of(batch: &LoggedBatch) -> Self {
        let mut fields = Vec::new();
        for NamedWrite { row, delta, write_id } in &batch.writes {
            fields.extend(write_id.map(|id| id.to_bytes()).unwrap_or_default());
            fields.extend(row.table.0.to_be_bytes());
            for part in [Some(&row.key), delta.entry.value.as_ref()] {
                fields.extend(part.map_or(u128::MAX, |it| murmur3::x64_128(it)).to_be_bytes());
            }
        }
        Self(murmur3::x64_128(&fields))
    }

    /// A byte that spreads batches over locks.
    #[must_use]
    pub const fn stripe(self) -> u8 {
        self.0.to_le_bytes()[0]
    }
}

#[derive(Debug)]
struct Attempt {
    id: BatchId,
    /// Who may still exchange it for an earlier attempt; `None` once its writes were sent.
    coordinator: Option<NodeId>,
    holders: Vec<NodeId>,
    /// Without their values.
    deltas: Vec<Delta>,
}

/// One attempt of each recent batch, bounded in bytes and age.
#[derive(Debug, Default)]
pub struct Attempts {
    known: BTreeMap<BatchDigest, Attempt>,
    /// With the time and size of each, oldest first.
    order: VecDeque<(BatchDigest, Millis, usize)>,
    bytes: usize,
}

impl Attempts {
    /// The attempt that stands in place of `batch`, which `sender` wants to log.
    pub fn rival(
        &mut self,
        (digest, batch): (BatchDigest, &LoggedBatch),
        sender: NodeId,
        now: Millis,
    ) -> Option<LoggedBatch> {
        self.evict(now);
        let known = self.known.get(&digest).filter(|it| it.id != batch.id)?;
        let pairs = || batch.writes.iter().zip(&known.deltas);
        let is_same = pairs().all(|(write, delta)| write.delta.entry.dot == delta.entry.dot);
        if is_same || batch.id < known.id && known.coordinator == Some(sender) {
            return None;
        }
        let writes = pairs().map(|(write, delta)| NamedWrite {
            delta: with_value(delta, write.delta.entry.value.clone()),
            ..write.clone()
        });
        Some(LoggedBatch { id: known.id, holders: known.holders.clone(), writes: writes.collect() })
    }

    /// Remembers an attempt that is in a batchlog. It has no `coordinator` once its writes were sent.
    pub fn note(
        &mut self,
        (digest, batch): (BatchDigest, &LoggedBatch),
        coordinator: Option<NodeId>,
        now: Millis,
    ) {
        let actors = batch.writes.iter().map(|it| it.delta.context.dots().actors().count());
        let bytes =
            ATTEMPT_BYTES + actors.map(|it| size_of::<Delta>() + it * ACTOR_BYTES).sum::<usize>();
        // Only staged parts are that large, and their holds exclude a second copy.
        if bytes > MAX_BYTES {
            return;
        }
        let deltas = batch.writes.iter().map(|it| with_value(&it.delta, None)).collect();
        let attempt = Attempt { id: batch.id, coordinator, holders: batch.holders.clone(), deltas };
        if self.known.insert(digest, attempt).is_none() {
            self.order.push_back((digest, now, bytes));
            self.bytes += bytes;
        }
        self.evict(now);
    }

    fn evict(&mut self, now: Millis) {
        while let Some(&(digest, noted, bytes)) = self.order.front()
            && (self.bytes > MAX_BYTES || now.since(noted) > MAX_AGE_MS)
        {
            self.order.pop_front();
            self.known.remove(&digest);
            self.bytes -= bytes;
        }
        debug_assert_eq!(self.known.len(), self.order.len(), "each attempt is listed once");
    }
}
