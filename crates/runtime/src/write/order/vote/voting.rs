//! Runs the [`VoteRound`] of a proposal as one call to all voters.

use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::PutEvent;
use meridian_coordinator::leadership::{
    Proposal, Standing, VoteAction, VoteActions, VoteRound, VoterAnswer,
};
use meridian_coordinator::message::{ReplicaReply, ReplicaRequest};
use meridian_transport::Class;
use meridian_types::{Millis, NodeId, RequestId};
use meridian_wire::replica::PeerBody;
use smallvec::SmallVec;

use super::sequencer::{Decision, OpenProposal, Sequencer};
use crate::net::{Awaited, Call, Exchange, Rpc, encode_by};

/// The calls that replicate the groups of a proposal at their levels.
pub(super) type Puts = SmallVec<Call, 2>;

/// A proposal that waits for its voters. Whatever locks the vnode is left to a step of its shard.
pub(super) struct Voting {
    sequencer: Arc<Sequencer>,
    machine: VoteRound,
    proposal: Proposal,
    trace: RequestId,
    timeout_ms: u64,
    /// Goes back to the sequencer with the decision.
    undecided: Option<Box<OpenProposal>>,
    puts: Puts,
    scheduled: Option<Millis>,
    awaited: Awaited,
}

impl Voting {
    /// Asks the voters. This replica's own vote has reached the WAL.
    pub(super) fn start(
        sequencer: &Arc<Sequencer>,
        rpc: &Rpc,
        call: Call,
        open: Box<OpenProposal>,
    ) {
        let (env, mut actions, timeout_ms) = (sequencer.env(), VoteActions::new(), open.timeout_ms);
        let (leader, time) = ((env.id(), open.electorate.clone()), (env.now(), timeout_ms));
        let voting = Self {
            sequencer: Arc::clone(sequencer),
            machine: VoteRound::start(leader, &open.asked, time, &mut actions),
            proposal: open.proposal.clone(),
            trace: open.call.id,
            timeout_ms,
            undecided: Some(open),
            puts: Puts::new(),
            scheduled: None,
            awaited: Awaited::default(),
        };
        rpc.register(call, voting, 0).lock().perform(rpc, call, actions);
    }

    /// Passes the voters' answers to these puts from now on.
    pub(super) fn applied(&mut self, rpc: &Rpc, call: Call, puts: Puts) {
        self.puts = puts;
        self.step(rpc, call, VoteRound::applied);
    }

    fn step(
        &mut self,
        rpc: &Rpc,
        call: Call,
        event: impl FnOnce(&mut VoteRound, Millis, &mut VoteActions),
    ) {
        let mut actions = VoteActions::new();
        event(&mut self.machine, self.sequencer.env().now(), &mut actions);
        self.perform(rpc, call, actions);
    }

    fn perform(&mut self, rpc: &Rpc, call: Call, actions: VoteActions) {
        let mut encoded: Option<(Standing, Bytes)> = None;
        for action in actions {
            match action {
                VoteAction::Ask(node, standing) => {
                    encoded.take_if(|it| it.0 != standing);
                    let (_, message) =
                        encoded.get_or_insert_with(|| (standing, self.encode(call, standing)));
                    self.awaited.asked(rpc, node);
                    // Only a node that has stopped refuses at once.
                    _ = rpc.send(node, Class::Foreground, message.clone());
                }
                VoteAction::Yield(term) => {
                    self.sequencer.yield_to((self.proposal.keyspace, self.proposal.vnode), term);
                }
                VoteAction::Commit => self.decide(call, Ok(())),
                VoteAction::GiveUp(refusal) => self.decide(call, Err(refusal)),
                VoteAction::Report(from, answer) => {
                    let event = match answer {
                        VoterAnswer::Applied => PutEvent::ReplicaAcked { from },
                        VoterAnswer::Refused(refusal) => PutEvent::ReplicaRefused { from, refusal },
                        VoterAnswer::Voted | VoterAnswer::Lost => {
                            PutEvent::SendRefused { to: from }
                        }
                    };
                    self.puts
                        .iter()
                        .for_each(|put| self.sequencer.writes().step_put(*put, event.clone()));
                }
            }
        }
        rpc.after_step(
            call,
            self.machine.is_done(),
            self.machine.next_wakeup(),
            &mut self.scheduled,
        );
    }

    fn decide(&mut self, call: Call, decision: Decision) {
        let open = self.undecided.take().expect("a proposal is decided once");
        self.sequencer.decided(call, open, decision);
    }

    fn encode(&self, call: Call, standing: Standing) -> Bytes {
        let request =
            ReplicaRequest::Propose(Box::new(Proposal { standing, ..self.proposal.clone() }));
        encode_by(call, Some(self.trace), self.timeout_ms, PeerBody::Request(request))
    }
}

impl Exchange for Voting {
    fn replied(&mut self, rpc: &Rpc, call: Call, from: NodeId, reply: ReplicaReply) {
        let answer = match reply {
            ReplicaReply::Voted => VoterAnswer::Voted,
            ReplicaReply::Written(_) => VoterAnswer::Applied,
            ReplicaReply::Refused(refusal) => VoterAnswer::Refused(refusal),
            _ => return rpc.note_mismatched_reply(from),
        };
        self.step(rpc, call, |machine, now, out| machine.answered(from, answer, now, out));
    }

    fn node_down(&mut self, rpc: &Rpc, call: Call, node: NodeId) {
        self.step(rpc, call, |machine, now, out| {
            machine.answered(node, VoterAnswer::Lost, now, out)
        });
    }

    fn time_passed(&mut self, rpc: &Rpc, call: Call) {
        self.scheduled = None;
        self.step(rpc, call, VoteRound::advance);
    }

    fn awaited(&mut self) -> Option<&mut Awaited> {
        Some(&mut self.awaited)
    }
}
