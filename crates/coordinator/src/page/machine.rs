//! The page machine: ask, wait for as many as the level names, merge.

use meridian_crdt::Context;
use meridian_types::{Millis, NodeId, VnodeId};

use super::merge::{defect, merge};
use super::{PageAction, PageActions, PageEvent, PageTiming};
use crate::message::{PageReply, PageRequest, ReadKind, Refusal};
use crate::plan::ReadPlan;
use crate::read_set::Asks;
use crate::snapshot::{RoundResult, SnapshotEvent, SnapshotRound};

/// Reads one page. Exactly one reply.
#[derive(Clone, Debug)]
pub struct PageMachine {
    request: PageRequest,
    /// Asks the replicas, and says when [`PageEvent::TimePassed`] is due.
    pub round: SnapshotRound<(ReadKind, PageReply)>,
}

impl PageMachine {
    /// Starts a page: asks the plan's contacts. The plan is that of any vnode of the run, the
    /// request ends with the run; its kind is chosen for each replica.
    pub fn start(
        plan: &ReadPlan,
        request: PageRequest,
        timing: PageTiming,
        out: &mut PageActions,
    ) -> Self {
        let mut asks = Asks::new();
        let machine = Self { request, round: SnapshotRound::start(plan, timing, &mut asks) };
        machine.push_reads(&asks, out);
        machine
    }

    /// Takes note of an event, and says what is to be done.
    pub fn step(&mut self, event: PageEvent, now: Millis, out: &mut PageActions) {
        let event = match event {
            PageEvent::PageArrived { from, page } => self.check(from, page),
            PageEvent::ReadRefused { from, refusal } => SnapshotEvent::Refused(from, refusal),
            PageEvent::NodeDown { node } | PageEvent::SendRefused { to: node } => {
                SnapshotEvent::Down(node)
            }
            PageEvent::TimePassed => SnapshotEvent::TimePassed,
        };
        let mut asks = Asks::new();
        let result = self.round.step(event, now, &mut asks);
        self.push_reads(&asks, out);
        let Some(RoundResult { snapshots, failure }) = result else { return };
        // Those with rows come first.
        let mut pages = Vec::new();
        for (_, (kind, page)) in snapshots {
            pages.insert(if kind == ReadKind::Data { 0 } else { pages.len() }, page);
        }
        let result = failure.map_or_else(|| Ok(merge(pages, self.request.limit)), Err);
        out.extend([PageAction::Reply(result), PageAction::Done]);
    }

    /// A defective page counts as a refusal.
    fn check(&mut self, from: NodeId, page: PageReply) -> SnapshotEvent<(ReadKind, PageReply)> {
        let Some(kind) = self.round.readers.asked_for(from) else {
            return SnapshotEvent::TimePassed;
        };
        self.request.kind = kind;
        match defect(&page, &self.request) {
            Some(why) => SnapshotEvent::Refused(from, Refusal::Malformed(why.to_owned())),
            None => SnapshotEvent::Answered(from, (kind, page)),
        }
    }

    /// Whoever sends rows has what the session has seen; what digests differ from is read again.
    fn seen_for(&self, kind: ReadKind) -> Vec<(VnodeId, Context)> {
        match kind {
            ReadKind::Data => self.request.seen.clone(),
            ReadKind::Digest => Vec::new(),
        }
    }

    fn push_reads(&self, asks: &Asks, out: &mut PageActions) {
        out.extend(asks.iter().map(|&(from, kind)| PageAction::Read {
            from,
            request: PageRequest {
                kind,
                seen: self.seen_for(kind),
                epoch: self.round.epoch_for(from),
                ..self.request.clone()
            },
        }));
    }
}
