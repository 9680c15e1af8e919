//! Reports failed repairs. They are retried every few seconds, so warnings are rate-limited.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_repair::PullError;
use meridian_types::{KeyspaceId, Millis, NodeId, VnodeId};

use crate::node::Inner;

/// Least time between two warnings about repairs with one peer.
const WARN_EVERY_MS: u64 = 60_000;

/// When the next warning about one peer is due.
#[derive(Debug, Default)]
pub(crate) struct WarningLimit(AtomicU64);

impl WarningLimit {
    fn allows(&self, now: Millis) -> bool {
        let next = |due| (now.0 >= due).then(|| now.plus(WARN_EVERY_MS).0);
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok()
    }
}

/// Counts and logs a failed pull.
pub(super) fn pull_failed(
    inner: &Inner,
    peer: NodeId,
    keyspace: KeyspaceId,
    vnodes: &[VnodeId],
    error: &PullError,
) {
    inner.peers.exchange_failed(peer);
    // The transport logs lost links.
    if *error == PullError::PeerDown || inner.is_stopping() {
        return;
    }
    let view = inner.catalog.load();
    let Some(keyspace) = view.keyspace(keyspace) else { return };
    let vnodes: Vec<_> = vnodes.iter().map(|vnode| vnode.0).collect();
    let name = &keyspace.def.name;
    log_failure(
        inner,
        peer,
        &format_args!("cannot pull vnodes {vnodes:?} of keyspace {name}: {error}"),
    );
}

/// Logs a warning, or a debug line if there was a recent warning about this peer.
pub(crate) fn log_failure(inner: &Inner, peer: NodeId, why: &dyn Display) {
    if inner.peers.get(peer).is_some_and(|peer| peer.repair_warnings.allows(inner.host.now())) {
        tracing::warn!(peer = inner.name_of(peer), "repair failed and will be retried: {why}");
    } else {
        tracing::debug!(peer = inner.name_of(peer), "repair failed and will be retried: {why}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_failure_warns_and_then_one_a_minute() {
        let limit = WarningLimit::default();
        let warned: Vec<u64> = (5..150).filter(|at| limit.allows(Millis(at * 1_000))).collect();
        assert_eq!(warned, [5, 65, 125]);
    }
}
