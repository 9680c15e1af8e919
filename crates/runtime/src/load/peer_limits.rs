//! Limits on the peer requests that this node serves concurrently. Users share each of them fairly
//! (ADR 0112).

use meridian_service::pool::{Holder, Pool};
use meridian_types::NodeId;

use crate::env::account;
use crate::net::MAX_FORWARDED;

/// The maximum number of concurrent requests about pending writes. Peers retry refused ones.
const MAX_PENDING_REQUESTS: usize = 1_024;

/// How many of those may search a log at once. Each takes a thread, and a transaction across slots
/// causes one for each part and replica.
const MAX_INQUIRIES: usize = 8;

/// The maximum number of concurrent page reads and Paxos votes. Peers retry refused ones.
const MAX_BLOCKING: usize = 64;

/// The maximum number of concurrent repair requests. They are slow when CPU is scarce, so they do
/// not share the limit of page reads.
const MAX_REPAIRS: usize = 64;

/// The maximum number of requests that wait for this replica to catch up.
const MAX_LAGGING: usize = 4_096;

/// The maximum number of reads that wait for the disk. A slow disk must not keep the replica from
/// catching up, so they have a limit of their own.
const MAX_COLD_READS: usize = 4_096;

/// Whose share a peer's request takes: its user's or, if that is unknown, the peer's.
pub(crate) fn holder_of(peer: NodeId) -> Holder {
    account::holder().unwrap_or_else(|| Holder::of(peer))
}

/// The concurrency limit of each kind of peer request.
pub(crate) struct PeerLimits {
    /// Page reads, and Paxos requests other than votes on keys.
    pub(crate) blocking: Pool,
    /// Comparisons, pulls and other repairs.
    pub(crate) repairs: Pool,
    /// Forwarded client requests.
    pub(crate) forwarded: Pool,
    /// Groups, probes and reads that depend on writes which this replica lacks.
    pub(crate) lagging: Pool,
    /// Reads that wait only for this node, usually for its disk.
    pub(crate) cold_reads: Pool,
    /// Requests about pending writes.
    pub(crate) pending: Pool,
    /// Those that search a log. They wait for their turn.
    pub(crate) inquiries: Pool,
}

impl Default for PeerLimits {
    fn default() -> Self {
        Self {
            blocking: Pool::new("page reads", MAX_BLOCKING),
            repairs: Pool::new("repair requests", MAX_REPAIRS),
            forwarded: Pool::new("requests handed on", MAX_FORWARDED),
            lagging: Pool::new("waits for missing writes", MAX_LAGGING),
            cold_reads: Pool::new("uncached reads", MAX_COLD_READS),
            pending: Pool::new("requests about pending writes", MAX_PENDING_REQUESTS),
            inquiries: Pool::with_reserve("inquiries", MAX_INQUIRIES, 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_service::account::Account;

    use super::*;

    #[test]
    fn a_user_who_fills_a_limit_leaves_room_for_others_behind_the_same_peer() {
        let limits = PeerLimits::default();
        for (pool, limit) in [
            (&limits.blocking, MAX_BLOCKING),
            (&limits.repairs, MAX_REPAIRS),
            (&limits.lagging, MAX_LAGGING),
            (&limits.cold_reads, MAX_COLD_READS),
            (&limits.pending, MAX_PENDING_REQUESTS),
        ] {
            let claim = |user: Option<&str>| {
                let account = user.map(|name| Account::new(Holder::of(name)));
                account::enter(account, || pool.try_claim(holder_of(NodeId(2)), 1).ok())
            };
            let held = Vec::from_iter(std::iter::from_fn(|| claim(Some("ann"))));
            assert_eq!(held.len(), limit);
            assert!(claim(Some("bob")).is_some() && claim(None).is_some());
        }
    }
}
