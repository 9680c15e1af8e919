//! The rules by which a serial write applies once, although its coordinator has retried it.
//!
//! A retry first decides a fence, after which no earlier attempt can be decided. It then looks for
//! its write ID in the register.

use meridian_coordinator::dedup::{REPEAT_MS, Report, Verdict, max_age_ms};
use meridian_coordinator::leadership::Submission;
use meridian_types::{Hlc, Millis, Mutation, WriteId, broken};

use crate::paxos::{DecidedWrite, ROUND_REQUESTS};

/// A register remembers at least this many write IDs, and up to [`MAX_RECENT`] of the last [`RECENT_MS`].
const MIN_RECENT: usize = 32;
const MAX_RECENT: usize = 1_024;
const RECENT_MS: u64 = 5_000;

/// The allowance for the clocks of other proposers when the age of an ID matters.
const SKEW_MS: u64 = 1_000;

/// How long a fence is kept, and so how old a submission may be. An idle register stays longer.
const FENCE_MS: u64 = 300_000;

/// In place of a timestamp, a write that changed nothing is listed with its time and these bits.
const UNCHANGED: u64 = 1 << 63;
const EXISTED: u64 = 1 << 62;

/// Why a write whose ID the register does not list must not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Barred {
    /// Its coordinator may have retried it.
    Fenced,
    /// It is a retry, and the register may have forgotten its first attempt.
    Forgotten,
}

/// A submission and the time of its arrival.
#[derive(Clone, Copy, Debug)]
pub(super) struct Submitted(pub(super) Submission, pub(super) Millis);

impl Submitted {
    /// Refuses the earlier attempts from now on.
    pub(super) fn fence(self, last: &mut DecidedWrite) {
        let Self(Submission { coordinator, retry: Some(retry), .. }, now) = self else { return };
        last.fences.retain(|_, fence| is_current(*fence, now, 2 * FENCE_MS));
        let fence = last.fences.entry(coordinator).or_default();
        *fence = retry.last.max(*fence);
    }

    pub(super) fn check(self, last: &DecidedWrite, now: Millis) -> Option<Barred> {
        let Self(Submission { coordinator, sent, retry }, arrived) = self;
        let fence = last.fences.get(&coordinator).filter(|it| is_current(**it, now, 2 * FENCE_MS));
        let is_fenced = fence.is_some_and(|it| sent <= *it) && !broken(Mutation::IgnoreRetryFence);
        if is_fenced || !is_current(sent, now, FENCE_MS) {
            return Some(Barred::Fenced);
        }
        let age_ms = retry?.age_ms + now.since(arrived) + SKEW_MS;
        (!remembers(last, age_ms, now)).then_some(Barred::Forgotten)
    }
}

/// Whether the register would list a write of this age.
fn remembers(last: &DecidedWrite, age_ms: u64, now: Millis) -> bool {
    let kept = if age_ms < RECENT_MS { MAX_RECENT } else { MIN_RECENT };
    let oldest = last.recent.first().filter(|_| last.recent.len() >= kept);
    let memory_ms = oldest.map_or(u64::MAX, |(_, stamp)| age_of(*stamp, now));
    Report::<()>::absent(memory_ms, age_ms).verdict() == Verdict::New
}

/// Whether the register may have dropped an earlier write with a client's ID.
pub(super) fn may_have_dropped(last: &DecidedWrite, id: WriteId, now: Millis) -> bool {
    !id.is_internal()
        && last.stamp_of(id).is_none()
        && !remembers(last, max_age_ms(id, now) + SKEW_MS, now)
}

/// What a register lists for a write that changed nothing, and must not run again.
pub(super) fn unchanged_at(now: Millis, existed: bool) -> Hlc {
    Hlc(Hlc::new(now, 0).0 | UNCHANGED | if existed { EXISTED } else { 0 })
}

/// Whether a listed write has changed its key.
pub(super) const fn has_changed(stamp: Hlc) -> bool {
    stamp.0 & UNCHANGED == 0
}

/// Whether the key of a listed write existed, if the write changed nothing.
pub(super) fn existed_unchanged(stamp: Hlc) -> Option<bool> {
    (!has_changed(stamp)).then_some(stamp.0 & EXISTED != 0)
}

fn age_of(stamp: Hlc, now: Millis) -> u64 {
    now.since(Hlc(stamp.0 & !(UNCHANGED | EXISTED)).millis())
}

/// A time far in the future comes from a wrong clock.
fn is_current(time: Hlc, now: Millis, within_ms: u64) -> bool {
    time.millis().0.abs_diff(now.0) <= within_ms
}

/// The write IDs that a register keeps after a round has added `new`.
pub(super) fn remember(
    old: &[(WriteId, Hlc)],
    new: &[(WriteId, Hlc)],
    now: Millis,
) -> Vec<(WriteId, Hlc)> {
    let older_than = |ms| old.iter().take_while(|(_, stamp)| age_of(*stamp, now) > ms).count();
    // Only deltas in the rows prove that a majority has voted, and so has stored receipts.
    let decided = old.iter().rposition(|(_, stamp)| has_changed(*stamp)).map_or(0, |at| at + 1);
    let stored = decided.saturating_sub(ROUND_REQUESTS);
    let spare = stored.max(older_than(REPEAT_MS + SKEW_MS));
    let beyond = |limit| (old.len() + new.len()).saturating_sub(limit).min(old.len());
    let dropped = older_than(RECENT_MS).min(spare).clamp(beyond(MAX_RECENT), beyond(MIN_RECENT));
    [&old[dropped..], new].concat()
}

#[cfg(test)]
mod tests {
    use meridian_coordinator::leadership::Retry;
    use meridian_types::{DcId, NodeId};
    use uuid::Uuid;

    use super::*;

    fn submitted(at: u64, first: Option<u64>) -> Submitted {
        let time = |at| Hlc::new(Millis(at), 0);
        let retry = first.map(|it| Retry { last: time(it), age_ms: at - it, dc: DcId(1) });
        Submitted(Submission { coordinator: NodeId(1), sent: time(at), retry }, Millis(at))
    }

    #[test]
    fn a_retry_bars_its_first_attempt_also_after_the_register_is_collected() {
        let (mut last, attempts) =
            (DecidedWrite::default(), [submitted(10, None), submitted(20, Some(10))]);
        attempts[1].fence(&mut last);
        assert_eq!(attempts.map(|it| it.check(&last, Millis(30))), [Some(Barred::Fenced), None]);
        assert_eq!(
            attempts[0].check(&DecidedWrite::default(), Millis(600_000)),
            Some(Barred::Fenced)
        );
    }

    #[test]
    fn a_retry_never_runs_once_its_id_is_forgotten() {
        let [own, other] = [1, 2].map(|byte| WriteId::from_bytes([byte; 16]));
        for every_ms in [1, 10, 1_000] {
            let mut last =
                DecidedWrite { recent: vec![(own, Hlc::ZERO)], ..DecidedWrite::default() };
            for now in (1..1_100).map(|step| Millis(step * every_ms)) {
                last.recent = remember(&last.recent, &[(other, Hlc::new(now, 0))], now);
                let barred = submitted(now.0, Some(0)).check(&last, now);
                assert!(last.stamp_of(own).is_some() || barred == Some(Barred::Forgotten));
                assert!(now.0 > 1_000 || barred.is_none());
            }
            assert!(last.stamp_of(own).is_none() && last.recent.len() <= MAX_RECENT);
        }
    }

    #[test]
    fn a_register_drops_only_ids_whose_receipts_a_majority_has() {
        let id = WriteId::from_bytes([1; 16]);
        let [changed, unchanged] = [(id, Hlc::ZERO), (id, unchanged_at(Millis(0), false))];
        let old = [vec![changed; ROUND_REQUESTS + 3], vec![unchanged; 10]].concat();
        assert_eq!(remember(&old, &[], Millis(10_000)), old[3..]);
        assert_eq!(remember(&old, &[], Millis(700_000)).len(), MIN_RECENT);
    }

    #[test]
    fn a_proposer_trusts_a_register_only_as_far_as_it_reaches_back() {
        let made_at = |ms: u64| WriteId(Uuid::from_u64_pair(ms << 16 | 0x7000, 1 << 63));
        let listing = |count| DecidedWrite {
            recent: vec![(made_at(10_000), unchanged_at(Millis(10_000), true)); count],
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
