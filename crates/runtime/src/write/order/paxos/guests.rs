//! Decides whether this node proposes a key's writes in place of its first proposer.
//!
//! A coordinator tries a replica in its own datacenter first, which saves a WAN round trip. That
//! guest refuses the writes if another datacenter uses the key too. They then meet in the rounds of
//! the first proposer, which is the coordinator's next candidate.

use std::sync::atomic::{AtomicU64, Ordering};

use meridian_register::Scope;
use meridian_service::RequestError;
use meridian_types::{Millis, WriteId};
use meridian_wire::replica::SHORT_SERIAL_SINCE;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::SerialOps;
use super::queue::Job;
use super::retries::MIN_RECENT;
use super::round::Batch;
use super::target::Target;
use crate::paxos::{Bid, DecidedWrite};
use crate::write::order::vote::refused;

/// How long a guest leaves a contended key alone.
const CONTENDED_MS: u64 = 2_000;

/// Keys share this many marks. A shared mark costs a key one round trip.
const MARKS: usize = 1_024;

/// How long a client may repeat a write.
const REPEAT_MS: u64 = 600_000;

/// The allowance for a client's clock.
const SKEW_MS: u64 = 1_000;

/// The times until which keys count as contended.
pub(crate) struct Contention(Box<[AtomicU64]>);

impl Default for Contention {
    fn default() -> Self {
        Self((0..MARKS).map(|_| AtomicU64::default()).collect())
    }
}

impl Contention {
    fn mark_of(&self, target: &Target) -> &AtomicU64 {
        let [low, high, ..] =
            xxh3_64_with_seed(target.name(), target.key.row.table.0.into()).to_le_bytes();
        &self.0[usize::from(u16::from_le_bytes([low, high])) % MARKS]
    }
}

impl SerialOps {
    /// Prepares the ballot of a batch. An error leaves its writes to the first proposer.
    pub(super) async fn bid(
        &self,
        target: &Target,
        batch: &Batch,
        deadline: Millis,
    ) -> Result<Bid, RequestError> {
        let is_guest = self.is_guest(target, batch);
        if is_guest && self.env.now().0 < self.contention.mark_of(target).load(Ordering::Relaxed) {
            return Err(yielded(target));
        }
        let Some(bid) = self.proposer.bid(&target.key, is_guest, deadline).await else {
            return Err(self.contended(target));
        };
        // This replica may have missed a receipt that the first proposer has.
        let mut ids = batch.jobs.iter().filter_map(|job| job.work.write_id());
        match bid.guest_sees() {
            Some(last) if ids.any(|id| may_have_dropped(&last, id, self.env.wall())) => {
                Err(yielded(target))
            }
            _ => Ok(bid),
        }
    }

    /// Marks a key that another datacenter uses, and returns the refusal of its writes.
    pub(super) fn contended(&self, target: &Target) -> RequestError {
        let until = self.env.now().plus(CONTENDED_MS);
        self.contention.mark_of(target).store(until.0, Ordering::Relaxed);
        yielded(target)
    }

    /// Whether the batch came here only because this node is near, and can still go elsewhere.
    fn is_guest(&self, target: &Target, batch: &Batch) -> bool {
        let can_move = |job: &Job| {
            !job.is_proposed
                && job.submitted().is_some_and(|it| self.cluster.is_near(it.0.coordinator))
        };
        let first_is_far = || {
            let proposers =
                self.leaders.leaders(&target.table, target.key.row.vnode, target.level());
            proposers.is_ok_and(|all| all.first().is_some_and(|it| !self.cluster.is_near(*it)))
        };
        target.key.scope == Scope::Cluster
            && self.cluster.all_speak(SHORT_SERIAL_SINCE)
            && batch.unsettled.is_empty()
            && batch.jobs.iter().all(can_move)
            && first_is_far()
    }
}

fn yielded(target: &Target) -> RequestError {
    refused(
        target.level(),
        "the key's first proposer, in another datacenter, must order this write",
    )
}

/// Whether the register may have dropped an earlier write with a client's ID.
fn may_have_dropped(last: &DecidedWrite, id: WriteId, now: Millis) -> bool {
    let Some(oldest) = last.recent.first().map(|(_, stamp)| stamp.millis()) else { return false };
    // A UUID of version 7 begins with the time of its creation.
    let made = Millis(id.0.as_u64_pair().0 >> 16);
    let is_younger =
        id.0.get_version_num() == 7 && made.since(oldest) > SKEW_MS && made.since(now) <= SKEW_MS;
    last.recent.len() >= MIN_RECENT
        && now.since(oldest) <= REPEAT_MS + SKEW_MS
        && !(id.is_internal() || is_younger || last.stamp_of(id).is_some())
}

#[cfg(test)]
mod tests {
    use meridian_types::Hlc;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_guest_trusts_a_register_only_as_far_as_it_reaches_back() {
        let made_at = |ms: u64| WriteId(Uuid::from_u64_pair(ms << 16 | 0x7000, 1 << 63));
        let listing = |count| DecidedWrite {
            recent: vec![(made_at(10_000), Hlc::new(Millis(10_000), 0)); count],
            ..DecidedWrite::default()
        };
        let (full, now) = (listing(MIN_RECENT), Millis(20_000));
        let random = WriteId(Uuid::from_u64_pair(15_000 << 16 | 0x4000, 1 << 63));
        for id in [random, made_at(9_000), made_at(10_500), made_at(60_000)] {
            assert!(may_have_dropped(&full, id, now), "{id:?}");
            assert!(!may_have_dropped(&listing(MIN_RECENT - 1), id, now));
            assert!(!may_have_dropped(&full, id, Millis(700_000)));
        }
        assert!(!may_have_dropped(&full, made_at(10_000), now));
        assert!(!may_have_dropped(&full, made_at(19_000), now));
    }
}
