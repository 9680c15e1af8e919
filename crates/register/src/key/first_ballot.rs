//! The first ballot of a vnode, which travels with the founding of its group.
//!
//! ```text
//! Look ──nobody knows a group──▶ Agree + Prepare ──all agree──▶ Begin + Accept     3 round trips
//! ```
//!
//! A replica that has agreed and does not serve yet gives its promise early. It has never voted, so
//! that is the promise that it would give after Begin.
//!
//! INVARIANT: the proposer sees no early promise before all replicas have agreed. It can therefore
//! send no Accept, and with it no Begin, before a [`Founder`](super::Founder) could.

use std::collections::BTreeMap;

use meridian_types::{Epoch, NodeId};

use super::{Founding, FoundingReply, KeyEvent, KeyReply, Membership};
use crate::group::Group;
use crate::mutation::{Rule, broken};

/// Holds back the answers to a first ballot until all replicas have agreed to its group.
#[derive(Clone, Debug)]
pub struct FirstBallot {
    founding: Founding,
    /// The answers so far, or `None` once all replicas have agreed.
    held: Option<BTreeMap<NodeId, KeyReply>>,
}

impl FirstBallot {
    /// `None` unless every replica has answered a Look, and none knows of a group.
    #[must_use]
    pub fn after_look(
        epoch: Epoch,
        replicas: &[NodeId],
        heard: &BTreeMap<NodeId, FoundingReply>,
    ) -> Option<Self> {
        let unused = |node: &NodeId| {
            let reply = heard.get(node).filter(|it| it.membership == Membership::default())?;
            Some((*node, reply.life))
        };
        let acceptors =
            Group::new(replicas.iter().map(unused).collect::<Option<Vec<_>>>()?).ok()?;
        Some(Self { founding: Founding { epoch, acceptors }, held: Some(BTreeMap::new()) })
    }

    /// The group that the ballot founds.
    #[must_use]
    pub fn founding(&self) -> &Founding {
        &self.founding
    }

    /// Whether all replicas have agreed to the group.
    #[must_use]
    pub fn is_agreed(&self) -> bool {
        self.held.is_none()
    }

    /// The events that the proposer may see now. `None` means that a replica has not agreed, and
    /// that the ballot must end. It has proposed nothing.
    pub fn admit(&mut self, event: KeyEvent) -> Option<Vec<KeyEvent>> {
        let Some(held) = &mut self.held else { return Some(vec![event]) };
        let KeyEvent::Answered { from, reply: reply @ KeyReply::Vote(_) } = event else {
            return None;
        };
        held.insert(from, reply);
        let group = &self.founding.acceptors;
        let is_enough = broken(Rule::AllAgree) && held.len() >= group.quorum();
        if !is_enough && !group.nodes().all(|node| held.contains_key(&node)) {
            return Some(Vec::new());
        }
        let held = self.held.take().into_iter().flatten();
        Some(held.map(|(from, reply)| KeyEvent::Answered { from, reply }).collect())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_types::Incarnation;

    use super::*;
    use crate::stored::{answer_for_key, answer_for_vnode, promise_early};
    use crate::{Ballot, FoundingRequest, KeyRequest, ProposerId, Reply, Request, Seat};

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
    const LIFE: Incarnation = Incarnation(7);

    fn unused() -> BTreeMap<NodeId, FoundingReply> {
        NODES.map(|node| (node, FoundingReply { life: LIFE, membership: <_>::default() })).into()
    }

    fn first() -> FirstBallot {
        FirstBallot::after_look(Epoch(1), &NODES, &unused()).unwrap()
    }

    fn ballot(counter: u64) -> Ballot {
        let proposer = ProposerId { node: NODES[0], incarnation: LIFE, call: 0 };
        Ballot { epoch: Epoch(1), counter, proposer }
    }

    fn promised() -> KeyReply {
        KeyReply::Vote(Reply::Promised { ballot: ballot(5), vote: None })
    }

    #[test]
    fn it_needs_every_replica_and_no_earlier_group() {
        let mut heard = unused();
        heard.remove(&NODES[2]);
        assert!(FirstBallot::after_look(Epoch(1), &NODES, &heard).is_none());
        let founding = Some(first().founding().clone());
        let membership = Membership { founding, before: None, seat: Seat::default() };
        heard.insert(NODES[2], FoundingReply { life: LIFE, membership });
        assert!(FirstBallot::after_look(Epoch(1), &NODES, &heard).is_none());
    }

    #[test]
    fn no_promise_counts_before_all_have_agreed() {
        let promises = NODES.map(|from| KeyEvent::Answered { from, reply: promised() });
        let mut gate = first();
        for at in [0, 1, 1] {
            assert_eq!(gate.admit(promises[at].clone()), Some(Vec::new()));
        }
        let refusal = KeyEvent::Answered { from: NODES[2], reply: KeyReply::NotReady };
        for end in [refusal, KeyEvent::NodeDown { node: NODES[2] }, KeyEvent::TimePassed] {
            assert_eq!(gate.clone().admit(end), None);
        }
        assert_eq!(gate.admit(promises[2].clone()), Some(promises.to_vec()));
        assert_eq!(gate.admit(KeyEvent::TimePassed), Some(vec![KeyEvent::TimePassed]));
    }

    #[test]
    fn an_early_promise_needs_the_agreement_and_binds_after_the_begin() {
        let (me, group) = ((NODES[0], LIFE), first().founding().clone());
        let after = |membership: Option<&Bytes>, request| {
            answer_for_vnode(me, membership, request).unwrap().0.map(Bytes::from)
        };
        let promise = |me, membership: Option<&Bytes>| {
            promise_early(me, 0, membership, None, &group, ballot(5)).unwrap()
        };
        let other =
            after(None, FoundingRequest::Agree(Founding { epoch: Epoch(2), ..group.clone() }));
        let agreed = after(None, FoundingRequest::Agree(group.clone()));
        let wiped = (NODES[0], Incarnation(8));
        for (me, membership) in [(me, None), (me, other.as_ref()), (wiped, agreed.as_ref())] {
            assert_eq!(promise(me, membership), (None, KeyReply::NotReady));
        }
        let (votes, reply) = promise(me, agreed.as_ref());
        assert_eq!(reply, promised());

        let votes = votes.map(Bytes::from);
        let lower = |membership: Option<&Bytes>| {
            let prepare = KeyRequest::Vote(Request::Prepare { ballot: ballot(4) });
            answer_for_key(membership, votes.as_ref(), &NODES, prepare).unwrap().1
        };
        assert_eq!(lower(agreed.as_ref()), KeyReply::NotReady);
        let serving = after(agreed.as_ref(), FoundingRequest::Begin(group.clone()));
        let outbid = Reply::Outbid { ballot: ballot(4), promised: ballot(5) };
        assert_eq!(lower(serving.as_ref()), KeyReply::Vote(outbid));
    }
}
