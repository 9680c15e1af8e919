//! Acceptors whose memory is bytes in some store.
//!
//! Each function answers one request on what is stored, and says what is to be stored instead, if
//! that changed. The answer may leave when that is durable; until then nobody may be answered from
//! the same record.

use bytes::Bytes;
use meridian_types::varint::DecodeError;
use meridian_types::{Incarnation, NodeId};

use crate::ballot::Ballot;
use crate::chain::{ChainAcceptor, ChainReply, ChainRequest, ChainState};
use crate::codec::Encoded;
use crate::durable::AcceptorAction;
use crate::key::{
    Founding, FoundingReply, FoundingRequest, KeyAcceptor, KeyReply, KeyRequest, KeyState,
    Membership, Seat,
};
use crate::mutation::{Rule, broken};
use crate::votes::{Reply, Request, Votes};

/// What is to be stored, if anything, and then the answer.
pub type Answer<R> = (Option<Vec<u8>>, R);

/// Answers for a key whose vnode has this membership and that has these votes, to somebody who
/// takes `among` for its acceptors.
///
/// # Errors
/// One of them is damaged.
pub fn answer_for_key(
    membership: Option<&Bytes>,
    votes: Option<&Bytes>,
    among: &[NodeId],
    request: KeyRequest,
) -> Result<Answer<KeyReply>, DecodeError> {
    let membership = read::<Membership>(membership)?;
    if !membership.is_among(among) {
        return Ok((None, KeyReply::NotReady));
    }
    answer_in_seat(membership.seat, votes, request)
}

/// As [`answer_for_key`], for an acceptor that removes registers. A key without votes may have had
/// a promise, so it refuses ballots whose counter is at most `floor`.
///
/// # Errors
/// The membership or the votes are damaged.
pub fn answer_above_floor(
    floor: u64,
    membership: Option<&Bytes>,
    votes: Option<&Bytes>,
    among: &[NodeId],
    request: KeyRequest,
) -> Result<Answer<KeyReply>, DecodeError> {
    let stale = match &request {
        KeyRequest::Vote(vote) if votes.is_none() && vote.ballot().counter <= floor => {
            Some(vote.ballot())
        }
        _ => None,
    };
    Ok(match (stale, answer_for_key(membership, votes, among, request)?) {
        (Some(ballot), (_, KeyReply::Vote(_))) => {
            let promised = Ballot { counter: floor, ..ballot };
            (None, KeyReply::Vote(Reply::Outbid { ballot, promised }))
        }
        (_, answer) => answer,
    })
}

/// Answers the Prepare of a [first ballot](crate::FirstBallot), as a node whose memory has this
/// life. A replica that has agreed to the group promises as if it served already.
///
/// # Errors
/// The membership or the votes are damaged.
pub fn promise_early(
    (node, life): (NodeId, Incarnation),
    floor: u64,
    membership: Option<&Bytes>,
    votes: Option<&Bytes>,
    group: &Founding,
    ballot: Ballot,
) -> Result<Answer<KeyReply>, DecodeError> {
    let mut membership = read::<Membership>(membership)?;
    let has_agreed =
        membership.founding.as_ref() == Some(group) || broken(Rule::PromiseWhereAgreed);
    if !has_agreed || !group.acceptors.names(node, life) {
        return Ok((None, KeyReply::NotReady));
    }
    if membership.seat == Seat::default() && membership.before.is_none() {
        membership.seat = Seat::stored(group.epoch, false);
    }
    let (membership, among) =
        (membership.to_bytes().into(), Vec::from_iter(group.acceptors.nodes()));
    let prepare = KeyRequest::Vote(Request::Prepare { ballot });
    let (promise, reply) = answer_above_floor(floor, Some(&membership), votes, &among, prepare)?;
    Ok((promise.filter(|_| !broken(Rule::EarlyPromiseBinds)), reply))
}

/// Answers for a register whose acceptors the caller determines.
///
/// # Errors
/// The votes are damaged.
pub fn answer_in_seat(
    seat: Seat,
    votes: Option<&Bytes>,
    request: KeyRequest,
) -> Result<Answer<KeyReply>, DecodeError> {
    let mut out = Vec::new();
    KeyAcceptor::new(seat, read::<Votes<_>>(votes)?).step(request, &mut out);
    // There is an answer to every request.
    Ok(in_one(out, KeyReply::NotReady))
}

/// Answers about the membership of a vnode, as a node whose memory has this life.
///
/// # Errors
/// The membership is damaged.
pub fn answer_for_vnode(
    (node, life): (NodeId, Incarnation),
    membership: Option<&Bytes>,
    request: FoundingRequest,
) -> Result<Answer<FoundingReply>, DecodeError> {
    let mut membership = read::<Membership>(membership)?;
    let silent = FoundingReply { life, membership: membership.clone() };
    let mut out = Vec::new();
    membership.step((node, life), request, &mut out);
    Ok(in_one(out, silent))
}

/// Leaves the acceptors before for those who follow, if the replica is one of them, and says how it stands then.
///
/// # Errors
/// The membership is damaged.
pub fn answer_to_successor(
    membership: Option<&Bytes>,
    from: Option<&Founding>,
    to: &Founding,
) -> Result<Answer<Membership>, DecodeError> {
    let mut membership = read::<Membership>(membership)?;
    let leaves = from.is_some_and(|from| membership.leave(from, to));
    Ok((leaves.then(|| membership.to_bytes()), membership))
}

/// What a register's votes are with those of another acceptor; `None` where these say nothing new.
///
/// # Errors
/// One of them is damaged.
pub fn join_votes(own: Option<&Bytes>, others: &Bytes) -> Result<Option<Vec<u8>>, DecodeError> {
    let mut votes = read::<Votes<KeyState>>(own)?;
    let changed = votes.join(Votes::from_bytes(others)?);
    Ok(changed.then(|| votes.to_bytes()))
}

/// Answers for a chain of which a node has this state, since `life` began.
///
/// # Errors
/// The state is damaged.
pub fn answer_for_chain(
    (node, life): (NodeId, Incarnation),
    state: Option<&Bytes>,
    request: ChainRequest,
) -> Result<Answer<ChainReply>, DecodeError> {
    let mut out = Vec::new();
    ChainAcceptor::new(node, life, read::<ChainState>(state)?).step(request, &mut out);
    Ok(in_one(out, ChainReply::NotNamed))
}

fn read<T: Encoded + Default>(bytes: Option<&Bytes>) -> Result<T, DecodeError> {
    bytes.map_or_else(|| Ok(T::default()), T::from_bytes)
}

fn in_one<S: Encoded, R>(actions: Vec<AcceptorAction<S, R>>, silent: R) -> Answer<R> {
    let (mut stored, mut reply) = (None, silent);
    for action in actions {
        match action {
            AcceptorAction::Persist(state) => stored = Some(state.to_bytes()),
            AcceptorAction::Reply(answer) => reply = answer,
        }
    }
    (stored, reply)
}

#[cfg(test)]
mod tests {
    use meridian_types::{Epoch, WriteId};

    use super::*;
    use crate::chain::Decree;
    use crate::group::Group;
    use crate::key::Founding;

    #[test]
    fn a_node_votes_on_a_chain_from_what_it_stored() {
        let me = (NodeId(1), Incarnation(7));
        let first =
            Decree::first(WriteId::from_bytes([1; 16]), Group::new([me]).unwrap(), "v".into());
        let knows = |version| ChainReply::Knows { version };
        let ask = |stored: Option<&Bytes>, request| answer_for_chain(me, stored, request).unwrap();
        let learn = || ChainRequest::Learn(first.clone());
        let (stored, reply) = ask(None, learn());
        assert_eq!(reply, knows(1));
        let stored = Bytes::from(stored.unwrap());
        assert_eq!(ask(Some(&stored), learn()), (None, knows(1)), "nothing is new");
        answer_for_chain(me, Some(&Bytes::from_static(b"?")), learn()).unwrap_err();
    }

    #[test]
    fn a_replica_answers_for_keys_once_their_registers_have_begun() {
        let (me, read) = ((NodeId(1), Incarnation(7)), || KeyRequest::Read { epoch: Epoch(1) });
        let ask = |membership: Option<&Bytes>, among: u32| {
            answer_for_key(membership, None, &[NodeId(among)], read()).unwrap()
        };
        assert_eq!(ask(None, 1), (None, KeyReply::NotReady));
        let founding = Founding { epoch: Epoch(1), acceptors: Group::new([me]).unwrap() };
        let mut stored = None;
        for request in [FoundingRequest::Agree(founding.clone()), FoundingRequest::Begin(founding)]
        {
            let (changed, reply) = answer_for_vnode(me, stored.as_ref(), request).unwrap();
            stored = changed.map(Bytes::from);
            assert_eq!(stored, Some(reply.membership.to_bytes().into()));
        }
        let seen = KeyReply::Seen { vote: None, at_rest: true };
        assert_eq!(ask(stored.as_ref(), 1), (None, seen));
        assert_eq!(ask(stored.as_ref(), 2), (None, KeyReply::NotReady), "other replicas");
    }
}
