//! The put machine. States in the order in which a write meets them.

use std::iter::repeat;

use meridian_crdt::{Context, Delta};
use meridian_topology::Epochs;
use meridian_types::{ConsistencyLevel, DcId, Millis, Mutation, NodeId, broken};
use smallvec::SmallVec;

use super::{PutAction, PutActions, PutDone, PutEvent, PutTiming, PutWrite};
use crate::failure::{Cause, Failure};
use crate::message::{Refusal, WriteDelta};
use crate::plan::WritePlan;
use crate::tally::{Tally, Verdict};

/// How long a write that needs other datacenters relies on their forwarders, which may be paused.
const FORWARDER_WAIT_MS: u64 = 400;

/// Runs one write. See the crate's documentation for the states.
///
/// INVARIANT: one reply; one hint at most for a replica; at the end every replica has acked, has
/// a hint or is left to repair, unless nothing was minted.
#[derive(Clone, Debug)]
pub struct PutMachine {
    level: ConsistencyLevel,
    leader: NodeId,
    write: PutWrite,
    timing: PutTiming,
    tally: Tally,
    copies: SmallVec<Copy, 9>,
    epochs: Epochs,
    first_refusal: Option<(NodeId, Refusal)>,
    /// From when it is minted.
    delta: Option<Delta>,
    state: State,
    answered: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The leading replica applies the write first.
    Minting,
    /// Copies are out, or hints are kept.
    Replicating {
        hint_at: Millis,
        bypass_at: Millis,
    },
    Done,
}

/// One replica's copy of the write.
#[derive(Clone, Debug)]
struct Copy {
    node: NodeId,
    /// The datacenter's place in the tally.
    dc: u16,
    sent: Sent,
    acked: bool,
    failed: bool,
    /// Whether it has a hint, or is left to repair.
    hinted: bool,
    /// Whether the link to it has no room for this write.
    congested: bool,
    impaired: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sent {
    /// Nothing was sent: it was down, or it is the leading replica.
    No,
    /// By the leading replica.
    Directly,
    /// By the leading replica, with the datacenter's others to forward to.
    ToForwarder,
    /// By its datacenter's forwarder, as far as anybody knows here.
    ByForwarder,
}

impl Copy {
    /// Whether nobody has answered for this replica yet, one way or the other.
    fn is_silent(&self) -> bool {
        !self.acked && !self.hinted
    }
}

impl PutMachine {
    /// Starts a write: asks for [`PutAction::Mint`].
    pub fn start(
        plan: WritePlan,
        write: PutWrite,
        timing: PutTiming,
        out: &mut PutActions,
    ) -> Self {
        let WritePlan { level, leader, tally, replicas, epochs } = plan;
        let copies = replicas.iter().map(|replica| Copy {
            node: replica.node,
            dc: replica.dc,
            sent: Sent::No,
            acked: false,
            failed: !replica.alive,
            hinted: false,
            congested: false,
            impaired: false,
        });
        out.push(PutAction::Mint);
        Self {
            level,
            leader,
            write,
            timing,
            tally,
            copies: copies.collect(),
            epochs,
            first_refusal: None,
            delta: None,
            state: State::Minting,
            answered: false,
        }
    }

    /// Asks, for each replica in another datacenter, whether the link to it has no room for this write.
    pub fn avoid(&mut self, is_congested: impl Fn(NodeId) -> bool) {
        let Some(home) = self.find(self.leader).map(|at| self.dc_of(at)) else { return };
        for at in 0..self.copies.len() {
            self.copies[at].congested =
                self.dc_of(at) != home && is_congested(self.copies[at].node);
        }
    }

    /// Names the replicas that get a hint as soon as the client has its answer, because writes would
    /// pile up while waiting for them.
    pub fn mark_impaired(&mut self, is_impaired: impl Fn(NodeId) -> bool) {
        self.copies.iter_mut().for_each(|copy| copy.impaired = is_impaired(copy.node));
    }

    /// Takes note of an event, and says what is to be done.
    pub fn step(&mut self, event: PutEvent, now: Millis, out: &mut PutActions) {
        match (event, self.state) {
            (_, State::Done) => return,
            (PutEvent::Minted(delta), State::Minting) => self.minted(delta, now, out),
            (PutEvent::MintFailed(refusal), State::Minting) => self.mint_failed(refusal, out),
            (PutEvent::ReplicaAcked { from }, _) => self.acked(from),
            (PutEvent::ReplicaRefused { from, refusal }, _) => {
                self.first_refusal.get_or_insert((from, refusal));
                self.failed(from, out);
            }
            (PutEvent::NodeDown { node } | PutEvent::SendRefused { to: node }, _) => {
                self.failed(node, out);
            }
            (PutEvent::HintStored { .. }, _) => self.tally.hint_stored(),
            (PutEvent::Minted(_) | PutEvent::MintFailed(_) | PutEvent::TimePassed, _) => {}
        }
        if self.bypass_due().is_some_and(|due| now >= due) {
            (0..self.copies.len()).for_each(|at| self.replace_forwarder(at, out));
        }
        self.hint_the_silent(now, out);
        self.answer(now, out);
        self.finish(now, out);
    }

    /// When [`PutEvent::TimePassed`] is due.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Millis> {
        let answer = (!self.answered).then_some(self.timing.deadline);
        let rest = match self.state {
            State::Minting => Some(self.give_up_minting_at()),
            State::Replicating { hint_at, .. } => {
                self.copies.iter().any(Copy::is_silent).then_some(hint_at)
            }
            State::Done => return None,
        };
        answer.into_iter().chain(rest).chain(self.bypass_due()).min()
    }

    /// When the replicas behind the forwarders get their copies directly.
    fn bypass_due(&self) -> Option<Millis> {
        let State::Replicating { bypass_at, .. } = self.state else { return None };
        let waits = !self.answered
            && matches!(self.level, ConsistencyLevel::Quorum | ConsistencyLevel::EachQuorum);
        (waits && self.copies.iter().any(|copy| copy.sent == Sent::ToForwarder))
            .then_some(bypass_at)
    }

    /// Whether the machine is at its end.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.state == State::Done
    }

    /// What is written.
    #[must_use]
    pub fn write(&self) -> &PutWrite {
        &self.write
    }

    /// What the write's client has seen once it is written: what it had seen before, and the
    /// write. `None` before it is minted.
    #[must_use]
    pub fn written_context(&self) -> Option<Context> {
        let delta = self.delta.as_ref()?;
        let mut context = delta.context.clone();
        context.insert(delta.entry.dot);
        Some(context)
    }

    fn minted(&mut self, delta: Delta, now: Millis, out: &mut PutActions) {
        self.delta = Some(delta);
        self.state = State::Replicating {
            hint_at: now.plus(self.timing.hint_after_ms),
            bypass_at: now.plus(FORWARDER_WAIT_MS),
        };
        self.acked(self.leader);
        self.send_copies(out);
        for at in 0..self.copies.len() {
            if self.copies[at].failed {
                self.hint(at, out);
            }
        }
    }

    /// One copy to each replica in the leader's datacenter, and one to each other datacenter,
    /// whose receiver forwards it. If all links to a datacenter are congested and the level does not
    /// need it, that datacenter pulls the write later.
    fn send_copies(&mut self, out: &mut PutActions) {
        let home = self.find(self.leader).map(|at| self.dc_of(at));
        let count = self.copies.len();
        for (congested, at) in [false, true].into_iter().flat_map(|it| repeat(it).zip(0..count)) {
            let copy = &mut self.copies[at];
            if copy.failed || copy.acked || copy.sent != Sent::No || copy.congested != congested {
                continue;
            }
            if congested
                && (matches!(
                    self.level,
                    ConsistencyLevel::LocalOne | ConsistencyLevel::LocalQuorum
                ) || self.tally.verdict() == Verdict::Met)
            {
                copy.hinted = true;
                out.push(PutAction::LeaveToRepair { target: copy.node });
                continue;
            }
            if Some(self.dc_of(at)) == home {
                self.send(at, Sent::Directly, Vec::new(), out);
                continue;
            }
            let forward_to = self.leave_to_forwarder(at);
            let sent = if forward_to.is_empty() { Sent::Directly } else { Sent::ToForwarder };
            self.send(at, sent, forward_to, out);
        }
    }

    /// The replicas that a forwarder sends copies to: the others of its datacenter.
    fn leave_to_forwarder(&mut self, forwarder: usize) -> Vec<NodeId> {
        let dc = self.dc_of(forwarder);
        let dcs = self.tally.dcs();
        let in_dc = |copy: &Copy| dcs[usize::from(copy.dc)].dc == dc;
        let node = self.copies[forwarder].node;
        let others = self.copies.iter_mut().filter(|copy| copy.node != node);
        let open = others.filter(|copy| in_dc(copy) && !copy.failed && !copy.acked);
        open.map(|copy| {
            copy.sent = Sent::ByForwarder;
            copy.node
        })
        .collect()
    }

    fn mint_failed(&mut self, refusal: Refusal, out: &mut PutActions) {
        if !self.answered {
            self.reply(Err(Cause::NotMinted { node: self.leader, refusal }), out);
        }
        self.state = State::Done;
        out.push(PutAction::Done);
    }

    fn acked(&mut self, from: NodeId) {
        let Some(at) = self.find(from) else { return };
        let copy = &mut self.copies[at];
        if copy.acked {
            return;
        }
        copy.acked = true;
        if copy.failed {
            copy.failed = false;
            self.tally.revive(copy.dc.into());
        }
        self.tally.ack(copy.dc.into());
    }

    /// A replica will not ack, as far as is known: a hint is kept for it, and those that it was
    /// to forward to are sent their copies directly.
    fn failed(&mut self, node: NodeId, out: &mut PutActions) {
        let Some(at) = self.find(node).filter(|_| node != self.leader) else { return };
        let copy = &mut self.copies[at];
        if !copy.acked && !copy.failed {
            copy.failed = true;
            self.tally.fail(copy.dc.into());
            self.hint(at, out);
        }
        self.replace_forwarder(at, out);
    }

    /// A forwarder that acked may still have gone down before it forwarded anything.
    fn replace_forwarder(&mut self, at: usize, out: &mut PutActions) {
        let forwarder = &mut self.copies[at];
        if forwarder.sent != Sent::ToForwarder {
            return;
        }
        forwarder.sent = Sent::Directly;
        let dc = self.dc_of(at);
        for at in 0..self.copies.len() {
            let copy = &self.copies[at];
            if self.dc_of(at) == dc && copy.sent == Sent::ByForwarder && !copy.acked && !copy.failed
            {
                self.send(at, Sent::Directly, Vec::new(), out);
            }
        }
    }

    fn hint_the_silent(&mut self, now: Millis, out: &mut PutActions) {
        let State::Replicating { hint_at, .. } = self.state else { return };
        for at in 0..self.copies.len() {
            if now >= hint_at || self.copies[at].impaired && self.tally.verdict() == Verdict::Met {
                self.hint(at, out);
            }
        }
    }

    fn answer(&mut self, now: Millis, out: &mut PutActions) {
        if self.answered {
            return;
        }
        let minted = self.delta.as_ref().map(|delta| &delta.entry);
        let minted = minted.map(|entry| PutDone { dot: entry.dot, stamp: entry.stamp });
        match (self.tally.verdict(), minted) {
            (Verdict::Met, Some(done)) => self.reply(Ok(done), out),
            (verdict, Some(done))
                if broken(Mutation::SuccessWithoutQuorum)
                    && (verdict == Verdict::Unreachable || now >= self.timing.deadline) =>
            {
                self.reply(Ok(done), out);
            }
            // While the leader still mints, the replicas may come back before anything is sent.
            (Verdict::Unreachable, Some(_)) => {
                let cause = self.cause();
                self.reply(Err(cause), out);
            }
            _ if now >= self.timing.deadline => {
                let cause = self.cause();
                self.reply(Err(cause), out);
            }
            _ => {}
        }
    }

    fn cause(&mut self) -> Cause {
        match self.first_refusal.take() {
            Some((node, refusal)) => Cause::Refused { node, refusal },
            None => Cause::Silence,
        }
    }

    fn reply(&mut self, result: Result<PutDone, Cause>, out: &mut PutActions) {
        debug_assert!(!self.answered, "a write is answered once");
        self.answered = true;
        out.push(PutAction::Reply(result.map_err(|cause| Failure {
            level: self.level,
            write: !broken(Mutation::UnknownAsNotApplied),
            cause,
            tally: self.tally.clone(),
        })));
    }

    fn finish(&mut self, now: Millis, out: &mut PutActions) {
        let over = match self.state {
            State::Minting => self.answered && now >= self.give_up_minting_at(),
            State::Replicating { .. } => self.answered && !self.copies.iter().any(Copy::is_silent),
            State::Done => false,
        };
        if over {
            debug_assert!(
                self.delta.is_some()
                    || self.copies.iter().all(|it| it.sent == Sent::No && !it.hinted),
                "nothing leaves the node before its mint"
            );
            self.state = State::Done;
            out.push(PutAction::Done);
        }
    }

    /// A storage that answers neither way has stopped; anti-entropy replicates what it may have
    /// written.
    fn give_up_minting_at(&self) -> Millis {
        self.timing.deadline.plus(self.timing.hint_after_ms)
    }

    fn hint(&mut self, at: usize, out: &mut PutActions) {
        if !self.copies[at].is_silent() {
            return;
        }
        let Some(write) = self.copy_of_delta(at, Vec::new(), true) else { return };
        let target = self.copies[at].node;
        debug_assert_ne!(target, self.leader, "the mint is this node's acknowledgement");
        self.copies[at].hinted = true;
        out.push(PutAction::StoreHint { target, write });
        if broken(Mutation::HintCountsAsAck) {
            self.acked(target);
        }
    }

    /// The copy that this node has sent to a replica, if that has neither stored nor refused it.
    #[must_use]
    pub fn copy_sent_to(&self, node: NodeId) -> Option<WriteDelta> {
        let is_open = |it: &Copy| !matches!(it.sent, Sent::No) && !it.acked && !it.failed;
        let at = self.copies.iter().position(|it| it.node == node && is_open(it))?;
        self.copy_of_delta(at, Vec::new(), false)
    }

    fn send(&mut self, at: usize, sent: Sent, forward_to: Vec<NodeId>, out: &mut PutActions) {
        let Some(write) = self.copy_of_delta(at, forward_to, false) else { return };
        let Copy { node, acked, failed, .. } = self.copies[at];
        debug_assert!(node != self.leader && !acked && !failed, "{node} needs no copy");
        debug_assert!(
            matches!(self.copies[at].sent, Sent::No | Sent::ByForwarder),
            "this node sends {node} one copy"
        );
        self.copies[at].sent = sent;
        out.push(PutAction::Send { to: self.copies[at].node, write });
    }

    fn copy_of_delta(
        &self,
        at: usize,
        forward_to: Vec<NodeId>,
        hinted: bool,
    ) -> Option<WriteDelta> {
        let delta = self.delta.as_ref()?;
        Some(WriteDelta {
            row: self.write.row.clone(),
            delta: delta.clone(),
            write_id: self.write.write_id,
            forward_to,
            reply_to: self.leader,
            hinted,
            epoch: self.epochs.of(self.dc_of(at)),
        })
    }

    /// The datacenter of a copy. One in which the vnode moves has several places in the tally.
    fn dc_of(&self, at: usize) -> DcId {
        self.tally.dcs()[usize::from(self.copies[at].dc)].dc
    }

    fn find(&self, node: NodeId) -> Option<usize> {
        self.copies.iter().position(|copy| copy.node == node)
    }
}
