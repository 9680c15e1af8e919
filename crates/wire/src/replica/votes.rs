//! Terms, votes and proposals, and the record in which a replica stores its vote.

use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::leadership::{
    Ballot, DotRange, Earlier, Ledger, PendingGroup, Promise, Proposal, Retry, SlotHold, Standing,
    Submission, Term, VnodeAcceptor, VnodeVote,
};
use meridian_coordinator::stage::Ticket;
use meridian_crdt::Delta;
use meridian_service::TransactionOutcome;
use meridian_types::{DcId, Epoch, Hlc, KeyspaceId, NodeId, RowKey, TableId, Token, VnodeId};
use prost::Message;

use super::WireFault;
use super::parts::{clock, delta, required};
use crate::v1;
use crate::v1::term_promise::Earlier as WireEarlier;

const RECORD_VERSION: u8 = 1;

/// The stored form of a vnode's promise and vote.
#[must_use]
pub fn encode_vote_record(acceptor: &VnodeAcceptor) -> Bytes {
    let (promised, vote) = (Some(acceptor.promised.into()), Some((&acceptor.vote).into()));
    let record = v1::VoteRecord { promised, vote };
    let mut bytes = Vec::with_capacity(1 + record.encoded_len());
    bytes.push(RECORD_VERSION);
    record.encode_raw(&mut bytes);
    bytes.into()
}

/// Reverses [`encode_vote_record`].
///
/// # Errors
/// The record is damaged or from a later release.
pub fn decode_vote_record(bytes: &Bytes) -> Result<VnodeAcceptor, WireFault> {
    let invalid = |why: String| WireFault::Invalid { field: "vote record", why };
    if bytes.first() != Some(&RECORD_VERSION) {
        return Err(invalid(format!("only version {RECORD_VERSION} is known")));
    }
    let record = v1::VoteRecord::decode(bytes.slice(1..)).map_err(|it| invalid(it.to_string()))?;
    Ok(VnodeAcceptor {
        promised: required(record.promised, "promised term")?,
        vote: vote(record.vote)?,
    })
}

/// The stored form of a command's reply, as in a vote.
#[must_use]
pub fn encode_reply(outcome: TransactionOutcome) -> Vec<u8> {
    v1::TransactionResult::from(Ok(outcome)).encode_to_vec()
}

/// Reverses [`encode_reply`].
#[must_use]
pub fn decode_reply(bytes: Bytes) -> Option<TransactionOutcome> {
    reply(v1::TransactionResult::decode(bytes).ok()?).ok()
}

fn vote(vote: Option<v1::GroupVote>) -> Result<VnodeVote, WireFault> {
    vote.ok_or(WireFault::Missing("vote"))?.try_into()
}

fn reply(result: v1::TransactionResult) -> Result<TransactionOutcome, WireFault> {
    result.into_result()?.or(Err(WireFault::Missing("reply of an applied command")))
}

pub(super) fn encode_writes(writes: &[(RowKey, Delta)]) -> Vec<v1::NamedWrite> {
    let encode = |(row, delta): &(RowKey, Delta)| v1::NamedWrite {
        row: Some(row.into()),
        delta: delta.to_bytes().into(),
        write_id: None,
    };
    writes.iter().map(encode).collect()
}

pub(super) fn decode_writes(
    writes: Vec<v1::NamedWrite>,
) -> Result<Vec<(RowKey, Delta)>, WireFault> {
    writes
        .into_iter()
        .map(|it| Ok((required(it.row, "row of a group")?, delta(&it.delta)?)))
        .collect()
}

pub(super) fn dot_range(range: Option<v1::DotRange>) -> Result<Option<DotRange>, WireFault> {
    range
        .map(|it| Ok(DotRange { first: required(it.first, "first dot")?, count: it.count }))
        .transpose()
}

impl From<DotRange> for v1::DotRange {
    fn from(DotRange { first, count }: DotRange) -> Self {
        Self { first: Some(first.into()), count }
    }
}

impl From<Term> for v1::LeaderTerm {
    fn from(term: Term) -> Self {
        Self { number: term.number, leader: term.leader.0 }
    }
}

impl From<v1::LeaderTerm> for Term {
    fn from(term: v1::LeaderTerm) -> Self {
        Self { number: term.number, leader: NodeId(term.leader) }
    }
}

impl From<Submission> for v1::Submission {
    fn from(Submission { coordinator, sent, retry }: Submission) -> Self {
        let retry = retry.map(|Retry { last, age_ms, dc }| v1::submission::Retry {
            last: last.0,
            age_ms,
            dc: dc.0.into(),
        });
        Self { coordinator: coordinator.0, sent: sent.0, retry }
    }
}

impl TryFrom<v1::Submission> for Submission {
    type Error = WireFault;

    fn try_from(
        v1::Submission { coordinator, sent, retry }: v1::Submission,
    ) -> Result<Self, WireFault> {
        let retry = retry.map(|v1::submission::Retry { last, age_ms, dc }| {
            let dc = DcId(dc.try_into().or(Err(WireFault::Missing("datacenter of a retry")))?);
            Ok::<_, WireFault>(Retry { last: Hlc(last), age_ms, dc })
        });
        Ok(Self { coordinator: NodeId(coordinator), sent: Hlc(sent), retry: retry.transpose()? })
    }
}

impl From<&VnodeVote> for v1::GroupVote {
    fn from(VnodeVote { ballot, pending, state }: &VnodeVote) -> Self {
        let groups = pending.iter().flat_map(|it| it.iter()).map(|group| v1::group_vote::Group {
            writes: encode_writes(&group.writes),
            write_id: group.write_id.map(Into::into),
            table: group.table.map(|it| it.0),
            key: group.key.clone(),
            reply: group.reply.clone().map(|reply| Ok(reply).into()),
        });
        let holds = state.holds.iter().map(|hold| v1::group_vote::Hold {
            ticket: Some(hold.ticket.0.into()),
            batch: Some(hold.batch.into()),
            coordinator: hold.coordinator.0,
            holders: hold.holders.iter().map(|node| node.0).collect(),
            table: hold.table.0,
            tokens: hold.tokens.iter().map(|token| token.0.into()).collect(),
            keys: hold.keys.clone(),
            dots: hold.dots.map(Into::into),
        });
        Self {
            term: Some(ballot.term.into()),
            index: ballot.index,
            is_pending: pending.is_some(),
            groups: groups.collect(),
            holds: holds.collect(),
            fences: state.fences.iter().map(|(node, fence)| (node.0, fence.0)).collect(),
            common_fence: state.common_fence.0,
        }
    }
}

impl TryFrom<v1::GroupVote> for VnodeVote {
    type Error = WireFault;

    fn try_from(vote: v1::GroupVote) -> Result<Self, WireFault> {
        let groups = vote.groups.into_iter().map(|group| {
            Ok(PendingGroup {
                writes: decode_writes(group.writes)?,
                write_id: group.write_id.map(Into::into),
                table: group.table.map(TableId),
                key: group.key,
                reply: group.reply.map(reply).transpose()?,
            })
        });
        let holds = vote.holds.into_iter().map(|hold| {
            Ok(SlotHold {
                ticket: Ticket(required(hold.ticket, "ticket of a hold")?),
                batch: required(hold.batch, "batch of a hold")?,
                coordinator: NodeId(hold.coordinator),
                holders: hold.holders.into_iter().map(NodeId).collect(),
                table: TableId(hold.table),
                tokens: hold.tokens.into_iter().map(|token| Token(token.into())).collect(),
                keys: hold.keys,
                dots: dot_range(hold.dots)?,
            })
        });
        Ok(Self {
            ballot: Ballot { term: required(vote.term, "term of a vote")?, index: vote.index },
            pending: vote
                .is_pending
                .then(|| groups.collect::<Result<_, WireFault>>())
                .transpose()?,
            state: Ledger {
                holds: holds.collect::<Result<_, WireFault>>()?,
                fences: vote.fences.into_iter().map(|(node, at)| (NodeId(node), Hlc(at))).collect(),
                common_fence: Hlc(vote.common_fence),
            },
        })
    }
}

impl From<&Promise> for v1::TermPromise {
    fn from(Promise { vote, earlier, memory_ms, may_lack_receipt, home }: &Promise) -> Self {
        let earlier = earlier.clone().map(|earlier| match earlier {
            Earlier::Replied(reply) => WireEarlier::Replied(Ok(reply).into()),
            Earlier::Unanswered => WireEarlier::Unanswered(v1::Nothing {}),
            Earlier::Pending(dot) => WireEarlier::Pending(dot.into()),
        });
        Self {
            vote: vote.as_ref().map(Into::into),
            earlier,
            memory_ms: *memory_ms,
            may_lack_receipt: *may_lack_receipt,
            home: home.map(|dc| dc.0.into()),
        }
    }
}

impl TryFrom<v1::TermPromise> for Promise {
    type Error = WireFault;

    fn try_from(
        v1::TermPromise { vote, earlier, memory_ms, may_lack_receipt, home }: v1::TermPromise,
    ) -> Result<Self, WireFault> {
        let earlier = earlier.map(|earlier| match earlier {
            WireEarlier::Replied(result) => reply(result).map(Earlier::Replied),
            WireEarlier::Unanswered(_) => Ok(Earlier::Unanswered),
            WireEarlier::Pending(dot) => Ok(Earlier::Pending(dot.into())),
        });
        Ok(Self {
            vote: vote.map(TryInto::try_into).transpose()?,
            earlier: earlier.transpose()?,
            memory_ms,
            may_lack_receipt,
            home: home.and_then(|dc| dc.try_into().ok()).map(DcId),
        })
    }
}

impl From<&Proposal> for v1::GroupProposal {
    fn from(proposal: &Proposal) -> Self {
        Self {
            keyspace: proposal.keyspace.0,
            vnode: proposal.vnode.0,
            epoch: proposal.epoch.0,
            vote: Some((&proposal.vote).into()),
            basis: proposal.basis.to_bytes().into(),
            is_decisive: proposal.standing == Standing::Decisive,
            is_committed: proposal.standing == Standing::Committed,
        }
    }
}

impl TryFrom<v1::GroupProposal> for Proposal {
    type Error = WireFault;

    fn try_from(proposal: v1::GroupProposal) -> Result<Self, WireFault> {
        Ok(Self {
            keyspace: KeyspaceId(proposal.keyspace),
            vnode: VnodeId(proposal.vnode),
            epoch: Epoch(proposal.epoch),
            vote: vote(proposal.vote)?,
            basis: Arc::new(clock(&proposal.basis)?),
            standing: match (proposal.is_committed, proposal.is_decisive) {
                (true, _) => Standing::Committed,
                (false, true) => Standing::Decisive,
                (false, false) => Standing::Open,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use meridian_crdt::{Actor, Context, Dot, Entry};
    use meridian_service::Results;
    use meridian_types::{BatchId, Incarnation, Partitioner, WriteId};

    use super::*;
    use crate::records::{from_base64, to_base64};

    const VERSION_1: &str = "AQoECBAQARKvAQoECA4QARAPGAEiRwolCgsIBhACGAciA2tleRIWEQEAAAAAAAAAAwQAAAAAAAAABWtleRIS\
        CQsLCwsLCwsLEQsLCwsLCwsLGgNrZXkiBRIDa2V5KkQKCREIAAAAAAAAABISCQkJCQkJCQkJEQkJCQkJCQkJ\
        GAEiAQEoAjIJEQoAAAAAAAAAOhEKDQgBEQMAAAAAAAAAGAQQATILCAERDQAAAAAAAAA5DAAAAAAAAAA=";

    fn acceptor() -> VnodeAcceptor {
        let (node, table, key) = (NodeId(1), TableId(2), Bytes::from_static(b"key"));
        let dot = Dot::new(Actor { node, incarnation: Incarnation(3) }, 4);
        let entry = Entry { dot, stamp: Hlc(5), expires: None, value: Some(key.clone()) };
        let row = RowKey { keyspace: KeyspaceId(6), table, vnode: VnodeId(7), key: key.clone() };
        let writes = vec![(row, Delta { entry, context: Context::default() })];
        let hold = SlotHold {
            ticket: Ticket(8),
            batch: BatchId::from_bytes([9; 16]),
            coordinator: node,
            holders: vec![node],
            table,
            tokens: vec![Token(10)],
            keys: Vec::new(),
            dots: DotRange::of(&writes),
        };
        let results = Some(Results::Replies(key.clone()));
        let reply = Some(TransactionOutcome { results, ..TransactionOutcome::default() });
        let group = PendingGroup {
            writes,
            write_id: Some(WriteId::from_bytes([11; 16])),
            table: None,
            key,
            reply,
        };
        let state =
            Ledger { holds: vec![hold], fences: [(node, Hlc(13))].into(), common_fence: Hlc(12) };
        let ballot = Ballot { term: Term { number: 14, leader: node }, index: 15 };
        let vote = VnodeVote { ballot, pending: Some([group].into()), state };
        VnodeAcceptor { promised: Term { number: 16, leader: node }, vote }
    }

    #[test]
    fn a_hold_that_loses_its_keys_covers_their_slots() {
        let (mut vote, partitioner) = (acceptor().vote, Partitioner::SlotMurmur3);
        let tokens = ["{a}1", "{a}2", "{b}1"].map(|key| partitioner.token(key.as_bytes()));
        let hold = &mut vote.state.holds[0];
        (hold.tokens, hold.keys) = (vec![tokens[0]], vec![tokens[0].high()]);
        let covered = |sent: v1::GroupVote| {
            let hold = VnodeVote::try_from(sent).unwrap().state.holds.remove(0);
            tokens.map(|token| hold.covers(partitioner, hold.table, token))
        };
        let mut sent = v1::GroupVote::from(&vote);
        assert_eq!(covered(sent.clone()), [true, false, false]);
        sent.holds[0].keys.clear();
        assert_eq!(covered(sent), [true, true, false]);
    }

    #[test]
    fn a_record_of_version_1_opens_whole_or_not_at_all() {
        assert_eq!(to_base64(&encode_vote_record(&acceptor())), VERSION_1);
        let stored = from_base64(VERSION_1).unwrap();
        assert_eq!(decode_vote_record(&stored).unwrap(), acceptor());
        assert!((0..stored.len()).all(|end| decode_vote_record(&stored.slice(..end)).is_err()));
        assert!(decode_vote_record(&[&[2], &stored[1..]].concat().into()).is_err());
    }
}
