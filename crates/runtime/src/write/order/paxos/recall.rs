//! Asks the acceptors for the receipts of write IDs that a busy register may have dropped.
//!
//! A majority has such a receipt before the ID is dropped. The question travels beside the prepare
//! phase, so its answers cover only the IDs that had been dropped from a value seen earlier.

use futures::future::join_all;
use meridian_coordinator::dedup::{Holders, Verdict};
use meridian_coordinator::leadership::Electorate;
use meridian_service::CallContext;
use meridian_types::{Hlc, Millis, WriteId};

use super::SerialOps;
use super::retries::may_have_dropped;
use super::target::Target;
use crate::paxos::DecidedWrite;

/// What a round has learned about its clients' write IDs.
#[derive(Default)]
pub(super) struct Recall {
    /// The IDs that the register listed before the acceptors were asked.
    seen: Vec<(WriteId, Hlc)>,
    /// The verdicts on the IDs that it did not list.
    verdicts: Vec<(WriteId, Verdict<Hlc>)>,
}

impl Recall {
    /// The verdict on a write that would follow `last`; `None` if the next round must ask again.
    pub(super) fn verdict(
        &self,
        id: WriteId,
        last: &DecidedWrite,
        now: Millis,
    ) -> Option<Verdict<Hlc>> {
        let asked = self.verdicts.iter().find(|it| it.0 == id).map(|it| it.1.clone());
        let has_no_gap = || last.recent.first().is_some_and(|oldest| self.seen.contains(oldest));
        match (last.stamp_of(id), asked) {
            (Some(stamp), _) | (_, Some(Verdict::Repeated(stamp))) => {
                Some(Verdict::Repeated(stamp))
            }
            _ if !may_have_dropped(last, id, now) => Some(Verdict::New),
            (_, Some(Verdict::New)) => has_no_gap().then_some(Verdict::New),
            (_, unknown) => unknown,
        }
    }
}

impl SerialOps {
    /// Decides on the IDs that `seen` does not list.
    pub(super) async fn recall(
        &self,
        context: &CallContext,
        target: &Target,
        ids: Vec<WriteId>,
        seen: DecidedWrite,
    ) -> Recall {
        let now = self.env.wall();
        let unlisted =
            ids.into_iter().filter(|id| !id.is_internal() && seen.stamp_of(*id).is_none());
        let (doubtful, new): (Vec<_>, Vec<_>) =
            unlisted.partition(|id| may_have_dropped(&seen, *id, now));
        let asked = Vec::from_iter(doubtful.iter().map(|id| self.look_up(context, target, *id)));
        let found = join_all(asked).await;
        let mut verdicts = Vec::from_iter(doubtful.into_iter().zip(found));
        verdicts.extend(new.into_iter().map(|id| (id, Verdict::New)));
        Recall { seen: seen.recent, verdicts }
    }

    /// This node has the receipts of earlier groups only once it has joined the present one.
    async fn look_up(&self, context: &CallContext, target: &Target, id: WriteId) -> Verdict<Hlc> {
        if !self.proposer.is_seated(&target.key) {
            return Verdict::Unknown;
        }
        let holders = Holders::Majority(Electorate::among(&target.key.acceptors));
        self.receipts.find(context, (&target.key.row, id), holders).await
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    #[test]
    fn a_denial_covers_only_the_ids_that_were_dropped_before_it() {
        let listing = |numbers: Range<u8>| DecidedWrite {
            recent: numbers.map(|n| (WriteId::from_bytes([1; 16]), Hlc(n.into()))).collect(),
            ..DecidedWrite::default()
        };
        let (id, now) = (WriteId::from_bytes([2; 16]), Millis(10_000));
        let recall = Recall { seen: listing(0..70).recent, verdicts: vec![(id, Verdict::New)] };
        assert_eq!(recall.verdict(id, &listing(10..80), now), Some(Verdict::New));
        assert_eq!(recall.verdict(id, &listing(80..150), now), None);
        assert_eq!(Recall::default().verdict(id, &listing(0..70), now), None);
        assert_eq!(Recall::default().verdict(id, &listing(0..5), now), Some(Verdict::New));
    }
}
