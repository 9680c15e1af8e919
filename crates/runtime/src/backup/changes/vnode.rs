//! Combines what the replicas of a vnode say about its changes. This module does no I/O.
//!
//! INVARIANT: a mark counts only writes that every source had before the keys were read, so the
//! read finds them whichever sources answer it.

use bytes::Bytes;
use meridian_crdt::VnodeClock;
use meridian_types::{NodeId, VnodeId};
use meridian_wire::v1::{VnodeMark, watch_fetch, watch_fetched};

use crate::watch::common;

/// One page of one vnode.
pub(super) struct VnodeChanges {
    vnode: VnodeId,
    from: Bytes,
    /// The sources that have not answered, the nearest first.
    pub(super) sources: Vec<NodeId>,
    mark: VnodeMark,
    /// The clock of the earlier mark; `None` if the changes since then are unknown.
    seen: Option<VnodeClock>,
    /// The writes that any source has, and those that all have.
    anywhere: VnodeClock,
    everywhere: Option<VnodeClock>,
    keys: Vec<Bytes>,
    next: Option<Bytes>,
}

/// The keys of a page, and the position of the next one.
pub(super) type Page = (Vec<Bytes>, Option<Bytes>);

impl VnodeChanges {
    pub(super) fn new(
        (vnode, from): (VnodeId, Bytes),
        sources: Vec<NodeId>,
        mark: Option<VnodeMark>,
    ) -> Self {
        let seen = mark.as_ref().and_then(|mark| VnodeClock::from_bytes(&mark.clock).ok());
        let (mark, anywhere, keys) = (mark.unwrap_or_default(), VnodeClock::default(), Vec::new());
        Self { vnode, from, sources, mark, seen, anywhere, everywhere: None, keys, next: None }
    }

    /// The request to a source. It leaves out the writes that an earlier source has listed.
    pub(super) fn ask(&self, node: NodeId) -> watch_fetch::Vnode {
        let listed = self.seen.clone().map(|mut listed| {
            listed.join(&self.anywhere);
            listed.to_bytes().into()
        });
        watch_fetch::Vnode {
            vnode: self.vnode.0,
            clock: listed,
            from: self.from.clone(),
            known_start_ms: self.mark.starts.get(&node.0).copied().unwrap_or(0),
            ..<_>::default()
        }
    }

    /// Returns `None` if the source has refused.
    pub(super) fn answered(
        &mut self,
        (node, started_ms): (NodeId, u64),
        answer: watch_fetched::Vnode,
    ) -> Option<()> {
        match answer.status() {
            watch_fetched::Status::Ok => {}
            watch_fetched::Status::Expired => self.seen = None,
            _ => return None,
        }
        let clock = VnodeClock::from_bytes(&answer.clock).ok()?;
        self.sources.retain(|source| *source != node);
        self.mark.starts.insert(node.0, started_ms);
        self.anywhere.join(&clock);
        self.everywhere = Some(common(self.everywhere.as_ref().unwrap_or(&clock), &clock));
        self.keys.extend(answer.changes.into_iter().map(|change| change.key));
        self.next = self.next.take().into_iter().chain(answer.next).min();
        Some(())
    }

    /// The encoded clock of the earlier mark.
    pub(super) fn since(&self) -> Bytes {
        self.mark.clock.clone()
    }

    pub(super) const fn has_answer(&self) -> bool {
        self.everywhere.is_some()
    }

    /// The new mark, and the page unless the vnode must be read whole.
    pub(super) fn finish(mut self) -> (VnodeMark, Option<Page>) {
        // Otherwise the earlier backup holds writes that the sources lack.
        let seen = self.seen.filter(|seen| seen.dots().counted().is_subset(self.anywhere.dots()));
        self.mark.clock = self.everywhere.unwrap_or_default().to_bytes().into();
        (self.mark, seen.map(|_| (self.keys, self.next)))
    }
}

#[cfg(test)]
mod tests {
    use meridian_crdt::{Actor, Dot, DotSet};
    use meridian_types::Incarnation;
    use watch_fetched::Status;

    use super::*;

    fn clock(writes: u64) -> Bytes {
        let actor = Actor { node: NodeId(0), incarnation: Incarnation(1) };
        let dots = DotSet::from_iter((1..=writes).map(|counter| Dot::new(actor, counter)));
        VnodeClock::from(dots).to_bytes().into()
    }

    #[test]
    fn a_mark_has_the_common_writes_and_a_loss_makes_the_vnode_whole() {
        for (answers, marked, is_listed) in [
            ([(Status::Ok, 9), (Status::Ok, 7)], 7, true),
            ([(Status::Ok, 5), (Status::Ok, 2)], 2, true),
            ([(Status::Ok, 4), (Status::Ok, 3)], 3, false),
            ([(Status::Ok, 9), (Status::Expired, 8)], 8, false),
        ] {
            let mark = VnodeMark { clock: clock(5), ..<_>::default() };
            let mut changes = VnodeChanges::new((VnodeId(0), Bytes::new()), Vec::new(), Some(mark));
            for (node, (status, writes)) in (0..).map(NodeId).zip(answers) {
                let answer = watch_fetched::Vnode {
                    status: status.into(),
                    clock: clock(writes),
                    ..<_>::default()
                };
                changes.answered((node, 1), answer).unwrap();
            }
            let (mark, page) = changes.finish();
            assert_eq!((mark.clock, page.is_some()), (clock(marked), is_listed), "{answers:?}");
        }
    }
}
