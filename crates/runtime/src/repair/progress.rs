//! Counts the bytes that fill this node's new and rebuilding vnodes, and estimates the rest.
//!
//! This module is pure: time and the unfinished vnodes are arguments.

use std::collections::{BTreeMap, VecDeque};

use meridian_types::{KeyspaceId, Millis, VnodeId};
use parking_lot::Mutex;

/// The rate is the mean over this time.
const WINDOW_MS: u64 = 30_000;

/// Without a page for this long, the rate counts as zero.
const STALLED_MS: u64 = 10_000;

/// How far a keyspace has got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Estimate {
    pub(crate) received_bytes: u64,
    /// Unknown until a vnode has arrived. Keys are hashed, so the others are of about its size.
    pub(crate) remaining_bytes: Option<u64>,
    pub(crate) bytes_per_second: u64,
    pub(crate) vnodes_to_receive: u64,
}

#[derive(Default)]
struct Keyspace {
    /// The bytes of each vnode's last attempt, and whether that is complete.
    vnodes: BTreeMap<VnodeId, (u64, bool)>,
    /// The bytes of each recent second.
    recent: VecDeque<(Millis, u64)>,
}

#[derive(Default)]
pub(crate) struct StreamProgress(Mutex<BTreeMap<KeyspaceId, Keyspace>>);

impl StreamProgress {
    pub(super) fn received(
        &self,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        bytes: u64,
        now: Millis,
    ) {
        let mut all = self.0.lock();
        let Keyspace { vnodes, recent } = all.entry(keyspace).or_default();
        vnodes.entry(vnode).or_default().0 += bytes;
        recent.retain(|(at, _)| now.since(*at) < WINDOW_MS);
        match recent.back_mut().filter(|(at, _)| now.since(*at) < 1_000) {
            Some((_, sum)) => *sum += bytes,
            None => recent.push_back((now, bytes)),
        }
    }

    /// A failed attempt starts over.
    pub(super) fn ended(&self, (keyspace, vnode): (KeyspaceId, VnodeId), is_complete: bool) {
        let mut all = self.0.lock();
        let (bytes, done) = all.entry(keyspace).or_default().vnodes.entry(vnode).or_default();
        *done |= is_complete;
        *bytes *= u64::from(*done);
    }

    /// Forgets the keyspaces that have nothing left to do.
    pub(crate) fn retain(&self, is_unfinished: impl Fn(KeyspaceId) -> bool) {
        self.0.lock().retain(|keyspace, _| is_unfinished(*keyspace));
    }

    /// `awaiting` are the vnodes that may still need their data.
    pub(crate) fn estimate(
        &self,
        keyspace: KeyspaceId,
        awaiting: &[VnodeId],
        now: Millis,
    ) -> Estimate {
        let mut all = self.0.lock();
        let Keyspace { vnodes, recent } = &*all.entry(keyspace).or_default();
        let complete = || vnodes.values().filter(|it| it.1).map(|it| it.0);
        let mean = complete().sum::<u64>().checked_div(complete().count() as u64);
        let open = awaiting.iter().map(|it| vnodes.get(it).copied().unwrap_or_default());
        let open = open.filter(|it| !it.1);
        let is_moving = recent.back().is_some_and(|(at, _)| now.since(*at) < STALLED_MS);
        let span_ms = recent.front().filter(|_| is_moving).map(|(at, _)| now.since(*at).max(1_000));
        let recent_bytes: u64 = recent.iter().map(|it| it.1).sum();
        Estimate {
            received_bytes: vnodes.values().map(|it| it.0).sum(),
            remaining_bytes: mean
                .map(|mean| open.clone().map(|it| mean.saturating_sub(it.0)).sum()),
            bytes_per_second: span_ms.map_or(0, |span| recent_bytes * 1_000 / span),
            vnodes_to_receive: open.count() as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_follows_from_complete_vnodes_and_a_stall_has_no_rate() {
        let (progress, keyspace) = (StreamProgress::default(), KeyspaceId(1));
        let [a, b, c] = [1, 2, 3].map(VnodeId);
        let at = |now| {
            let it = progress.estimate(keyspace, &[a, b, c], Millis(now));
            (it.received_bytes, it.remaining_bytes, it.bytes_per_second)
        };
        progress.received((keyspace, a), 1_000, Millis(0));
        progress.received((keyspace, b), 400, Millis(1_500));
        assert_eq!(at(2_000), (1_400, None, 700));
        progress.ended((keyspace, a), true);
        assert_eq!(at(2_000), (1_400, Some(1_600), 700));
        progress.ended((keyspace, b), false);
        assert_eq!(at(20_000), (1_000, Some(2_000), 0));
    }
}
