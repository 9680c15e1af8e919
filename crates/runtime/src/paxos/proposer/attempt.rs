//! Runs the ballots of one operation among the acceptors of one epoch.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use meridian_register::{
    Change, FirstBallot, Group, Guest, KeyAction, KeyError, KeyEvent, KeyProposer, KeyReply,
    KeyRequest, KeyState, Operation, RegisterReply, RegisterRequest, Request, Vote,
};
use meridian_service::CallContext;
use meridian_types::{Epoch, Incarnation, Millis, NodeId};

use super::{Bid, Ended, Proposer, next_answer, resend_ms};
use crate::paxos::acceptor::{Answer, CATALOG_ROW};
use crate::paxos::key::SerialKey;

/// The messages of one attempt.
struct Conversation<'a> {
    proposer: &'a Arc<Proposer>,
    context: &'a CallContext,
    key: &'a SerialKey,
    deadline: Millis,
    first_ballot: Option<FirstBallot>,
    asked: FuturesUnordered<BoxFuture<'static, Answer>>,
    not_ready: BTreeSet<NodeId>,
    down: BTreeSet<NodeId>,
    has_proposed: bool,
}

impl Conversation<'_> {
    fn send(&mut self, to: NodeId, request: KeyRequest) {
        let (row, scope, mut until) = (self.key.row.clone(), self.key.scope, self.deadline);
        let is_accept = matches!(request, KeyRequest::Vote(Request::Accept(_)));
        self.has_proposed |= is_accept;
        let request = match (&self.first_ballot, request) {
            (Some(first), KeyRequest::Vote(request)) => {
                if !first.is_agreed() {
                    assert!(!is_accept, "a group begins only when all have agreed to it");
                    until = self.proposer.founding_step_ends(self.key, until);
                }
                let founding = first.founding().clone();
                RegisterRequest::FirstBallot { row, scope, founding, request }
            }
            (_, request) => {
                RegisterRequest::Key { row, scope, among: self.key.acceptors.clone(), request }
            }
        };
        let acceptor = &self.proposer.acceptor;
        self.asked.push(acceptor.ask_acceptor(Some(self.context.id), to, request, until));
    }

    async fn next_event(&mut self, wakeup: Option<Millis>) -> KeyEvent {
        let shard = self.proposer.acceptor.rounds().of_vnode(self.key.row.vnode);
        match next_answer(&mut self.asked, shard.timeout(wakeup.unwrap_or(self.deadline))).await {
            None => KeyEvent::TimePassed,
            Some((from, Some(RegisterReply::Key(mut reply)))) => {
                if reply == KeyReply::NotReady {
                    self.not_ready.insert(from);
                    // Acceptors that have left for other replicas since their promise answer so for ever.
                    if self.has_proposed {
                        let needs = Epoch(self.key.epoch.0.saturating_add(1));
                        reply = KeyReply::StaleEpoch { needs };
                    }
                }
                KeyEvent::Answered { from, reply }
            }
            Some((node, _)) => {
                self.down.insert(node);
                KeyEvent::NodeDown { node }
            }
        }
    }

    /// The events for the machine; `None` if the group must be started or completed first.
    fn admit(&mut self, event: KeyEvent, group: &Group) -> Option<Vec<KeyEvent>> {
        let (all, quorum) = (group.len(), group.quorum());
        let is_empty = all - self.not_ready.len() < quorum;
        // The group needs the acceptors that have not joined, because others do not answer.
        let is_short = !self.not_ready.is_empty()
            && (event == KeyEvent::TimePassed
                || all - self.not_ready.union(&self.down).count() < quorum);
        // After a proposal, only the machine knows whether the write may have been decided.
        if !self.has_proposed && (is_empty || is_short && self.key.row != CATALOG_ROW) {
            return None;
        }
        match &mut self.first_ballot {
            Some(first) => first.admit(event),
            None => Some(vec![event]),
        }
    }
}

impl Proposer {
    pub(super) async fn attempt<C: Change + Send + Sync>(
        self: &Arc<Self>,
        context: &CallContext,
        key: &SerialKey,
        operation: Operation<C>,
        bid: &mut Bid,
        deadline: Millis,
    ) -> Ended {
        let among = key.acceptors.iter().map(|node| (*node, Incarnation(0)));
        let Ok(group) = Group::new(among) else {
            return Ended::Decided(Err(KeyError::Unavailable));
        };
        let write = if let Operation::Write { id, .. } = &operation { Some(*id) } else { None };
        let (mut attempt, mut out) = (self.new_attempt(resend_ms(key.scope), deadline), Vec::new());
        if let Some(counter) = bid.guest.as_ref().and_then(Guest::first_counter) {
            attempt.first_counter = counter;
        }
        let (now, members) = (self.env.now(), (key.epoch, group.clone()));
        let mut machine = KeyProposer::start(operation, members, attempt, now, &mut out);
        machine.expect_slow(
            key.acceptors.iter().copied().filter(|it| !self.cluster.is_responsive(*it)),
        );
        let mut conversation = Conversation {
            proposer: self,
            context,
            key,
            deadline,
            first_ballot: bid.first_ballot.take(),
            asked: FuturesUnordered::new(),
            not_ready: BTreeSet::new(),
            down: BTreeSet::new(),
            has_proposed: false,
        };
        let mut last_proposal = None;
        loop {
            if let Some(vote) = proposal_in(&out).filter(|it| Some(it.ballot) != last_proposal) {
                last_proposal = Some(vote.ballot);
                let is_first = bid.guest.as_mut().is_some_and(Guest::proposes);
                if is_first && self.is_outbid_here(key, vote.ballot).await {
                    return Ended::Contended;
                }
                bid.early_commits.iter_mut().for_each(|early| early.proposed(vote, write));
            }
            for action in out.drain(..) {
                match action {
                    KeyAction::Send { to, request } => conversation.send(to, request),
                    KeyAction::Finish(result) => {
                        if !conversation.not_ready.is_empty() && key.row != CATALOG_ROW {
                            self.seek_stragglers(context, key);
                        }
                        return Ended::Decided(result);
                    }
                }
            }
            let event = conversation.next_event(machine.next_wakeup()).await;
            if bid.guest.as_ref().is_some_and(|guest| guest.yields_to(&event)) {
                assert!(!conversation.has_proposed, "a guest that has proposed learns the outcome");
                return Ended::Contended;
            }
            bid.early_commits.iter_mut().for_each(|early| early.count(self, context, key, &event));
            let Some(events) = conversation.admit(event, &group) else { return Ended::NotBegun };
            events.into_iter().for_each(|event| machine.step(event, self.env.now(), &mut out));
        }
    }
}

/// The vote that these actions ask for.
fn proposal_in(actions: &[KeyAction]) -> Option<&Vote<KeyState>> {
    actions.iter().find_map(|action| match action {
        KeyAction::Send { request: KeyRequest::Vote(Request::Accept(vote)), .. } => Some(vote),
        _ => None,
    })
}
