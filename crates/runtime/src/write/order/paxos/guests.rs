//! Decides whether this node proposes a key's writes in place of its first proposer.
//!
//! A coordinator tries a replica in its own datacenter first, which saves a WAN round trip. That
//! guest refuses the writes if another datacenter uses the key too. They then meet in the rounds of
//! the first proposer, which is the coordinator's next candidate.

use std::sync::atomic::{AtomicU64, Ordering};

use meridian_register::Scope;
use meridian_service::RequestError;
use meridian_types::Millis;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::SerialOps;
use super::queue::Job;
use super::round::Batch;
use super::target::Target;
use crate::paxos::Bid;
use crate::write::order::vote::refused;

/// How long a guest leaves a contended key alone.
const CONTENDED_MS: u64 = 2_000;

/// Keys share this many marks. A shared mark costs a key one round trip.
const MARKS: usize = 1_024;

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
        let needs_vote = batch.ids().any(|id| !id.is_internal());
        let bid = self.proposer.bid(&target.key, is_guest, needs_vote, deadline).await;
        bid.ok_or_else(|| self.contended(target))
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
                self.leaders.leaders((&target.table, target.key.row.vnode, target.level()));
            proposers.is_ok_and(|all| all.first().is_some_and(|it| !self.cluster.is_near(*it)))
        };
        target.key.scope == Scope::Cluster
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
