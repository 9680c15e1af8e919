//! Transactions, probes and groups of deltas.

use std::sync::Arc;

use meridian_command::{KeyCommand, Program, Transaction};
use meridian_coordinator::leadership::{ForwardedTransaction, GroupWrite, Probe, ProbeReply};
use meridian_crdt::LiveEntry;
use meridian_service::{KeyVersion, Outcome, Request, RequestError, Results, TransactionOutcome};
use meridian_types::{ConsistencyLevel, DcId, Epoch, Hlc, KeyspaceId, Millis, TableId, VnodeId};

use super::WireFault;
use super::parts::{clock, context, delta, required};
use crate::client::{consistency, level_of};
use crate::v1::transaction::Program as WireProgram;
use crate::v1::transaction_result::Result as WireResult;
use crate::{command, v1};

impl From<&Probe> for v1::Probe {
    fn from(probe: &Probe) -> Self {
        Self {
            keyspace: probe.keyspace.0,
            vnode: probe.vnode.0,
            class: v1::ReadClass::from(probe.class).into(),
            epoch: probe.epoch.0,
            term: probe.term.map(Into::into),
            command: probe.command.clone().map(|(table, key, id)| v1::probe::Command {
                table: table.0,
                key,
                write_id: Some(id.into()),
            }),
            needs: probe.needs.as_ref().map(|needs| needs.to_bytes().into()),
            trial: probe.trial.as_ref().map(|(_, transaction)| (&**transaction).into()),
            table: probe.trial.as_ref().map_or(0, |(table, _)| table.0),
            home: probe.home.map(|dc| dc.0.into()),
            fence: probe.fence.map(|it| it.0),
        }
    }
}

impl TryFrom<v1::Probe> for Probe {
    type Error = WireFault;

    fn try_from(probe: v1::Probe) -> Result<Self, WireFault> {
        Ok(Self {
            keyspace: KeyspaceId(probe.keyspace),
            vnode: VnodeId(probe.vnode),
            class: probe.class().try_into()?,
            epoch: Epoch(probe.epoch),
            term: probe.term.map(Into::into),
            command: probe
                .command
                .and_then(|it| Some((TableId(it.table), it.key, it.write_id?.into()))),
            needs: probe.needs.as_deref().map(context).transpose()?,
            trial: match probe.trial {
                Some(trial) => Some((TableId(probe.table), Arc::new(trial.try_into()?))),
                None => None,
            },
            home: probe.home.and_then(|dc| dc.try_into().ok()).map(DcId),
            fence: probe.fence.map(Hlc),
        })
    }
}

impl From<&ProbeReply> for v1::ProbeReply {
    fn from(reply: &ProbeReply) -> Self {
        let entries = reply.entries.iter().map(|entry| v1::probe_reply::LiveEntry {
            row: entry.row.clone(),
            dot: Some(entry.dot.into()),
            stamp: entry.stamp.0,
        });
        let promise = reply.promise.as_deref().map(Into::into);
        Self { clock: reply.clock.to_bytes().into(), entries: entries.collect(), promise }
    }
}

impl TryFrom<v1::ProbeReply> for ProbeReply {
    type Error = WireFault;

    fn try_from(reply: v1::ProbeReply) -> Result<Self, WireFault> {
        let entries = reply.entries.into_iter().map(|entry| {
            let dot = required(entry.dot, "dot of a live entry")?;
            Ok(LiveEntry { row: entry.row, dot, stamp: Hlc(entry.stamp) })
        });
        let entries = entries.collect::<Result<_, WireFault>>()?;
        let promise = reply.promise.map(TryInto::try_into).transpose()?.map(Box::new);
        Ok(Self { clock: Arc::new(clock(&reply.clock)?), entries, promise })
    }
}

impl From<&GroupWrite> for v1::GroupWrite {
    fn from(group: &GroupWrite) -> Self {
        let earlier = group.earlier.iter().map(|(name, delta)| v1::group_write::Part {
            name: name.clone(),
            delta: delta.to_bytes().into(),
        });
        Self { last: Some((&group.last).into()), earlier: earlier.collect() }
    }
}

impl TryFrom<v1::GroupWrite> for GroupWrite {
    type Error = WireFault;

    fn try_from(group: v1::GroupWrite) -> Result<Self, WireFault> {
        let earlier = group.earlier.into_iter().map(|part| Ok((part.name, delta(&part.delta)?)));
        Ok(Self {
            last: group.last.ok_or(WireFault::Missing("last delta of a group"))?.try_into()?,
            earlier: earlier.collect::<Result<_, WireFault>>()?,
        })
    }
}

impl From<&ForwardedTransaction> for v1::ForwardedTransaction {
    fn from(forwarded: &ForwardedTransaction) -> Self {
        let read_at = consistency(forwarded.read_at).into();
        let submission = forwarded.submission.map(Into::into);
        Self { transaction: Some((&forwarded.transaction).into()), read_at, submission }
    }
}

impl TryFrom<v1::ForwardedTransaction> for ForwardedTransaction {
    type Error = WireFault;

    fn try_from(forwarded: v1::ForwardedTransaction) -> Result<Self, WireFault> {
        let transaction = forwarded.transaction.ok_or(WireFault::Missing("transaction"))?;
        Ok(Self {
            transaction: transaction.try_into()?,
            read_at: level(forwarded.read_at)?,
            submission: forwarded.submission.map(TryInto::try_into).transpose()?,
        })
    }
}

impl From<&Transaction> for v1::Transaction {
    fn from(transaction: &Transaction) -> Self {
        let watched = transaction.watched.iter().map(|(key, version)| v1::transaction::Watched {
            key: key.clone(),
            version: Some(version.0.into()),
        });
        let session = transaction.session.clone().map(|tokens| v1::transaction::Session { tokens });
        Self {
            table: transaction.table.clone().into(),
            keys: transaction.keys.clone(),
            program: Some(command::encode(&transaction.program)),
            consistency: consistency(transaction.consistency).into(),
            write_id: transaction.write_id.map(Into::into),
            watched: watched.collect(),
            read_only: transaction.read_only,
            with_versions: transaction.with_versions,
            session,
        }
    }
}

impl TryFrom<v1::Transaction> for Transaction {
    type Error = WireFault;

    fn try_from(sent: v1::Transaction) -> Result<Self, WireFault> {
        let table = sent.table.parse().map_err(|why: meridian_types::TableNameError| {
            WireFault::Invalid { field: "table of a transaction", why: why.to_string() }
        })?;
        let program = match sent.program.ok_or(WireFault::Missing("program"))? {
            WireProgram::Commands(commands) => command::decode_commands(commands)?,
            // Nodes send only absolute expiries.
            WireProgram::List(command) => {
                Program::List(command.into_command(Millis(0)).map_err(|why| {
                    WireFault::Invalid { field: "list command", why: why.to_string() }
                })?)
            }
            WireProgram::Requests(list) => {
                let commands = list.requests.into_iter().map(|request| {
                    KeyCommand::try_from(Request::try_from(request)?).map_err(|why| {
                        WireFault::Invalid { field: "program", why: why.to_string() }
                    })
                });
                Program::Keys(commands.collect::<Result<_, _>>()?)
            }
        };
        let mut transaction = Self::new(table, sent.keys, program, level(sent.consistency)?);
        for watched in sent.watched {
            let version = KeyVersion(required(watched.version, "version of a watched key")?);
            transaction.watched.push((watched.key, version));
        }
        transaction.write_id = sent.write_id.map(Into::into);
        transaction.read_only = sent.read_only;
        transaction.with_versions = sent.with_versions;
        transaction.session = sent.session.map(|session| session.tokens);
        Ok(transaction)
    }
}

impl From<Result<TransactionOutcome, RequestError>> for v1::TransactionResult {
    fn from(result: Result<TransactionOutcome, RequestError>) -> Self {
        let TransactionOutcome { results, versions, stamp, session } = match result {
            Ok(outcome) => outcome,
            Err(error) => {
                return Self {
                    result: Some(WireResult::Error((&error).into())),
                    ..Self::default()
                };
            }
        };
        let result = results.map(|results| match results {
            Results::Replies(replies) => WireResult::Replies(replies),
            Results::List(outcome) => WireResult::List(outcome.into()),
            Results::Outcomes(outcomes) => WireResult::Outcomes(v1::transaction_result::Outcomes {
                outcomes: outcomes.into_iter().map(|outcome| Ok(outcome).into()).collect(),
            }),
        });
        let versions = versions.into_iter().map(|version| version.0.into()).collect();
        Self { result, versions, stamp: stamp.0, session }
    }
}

impl v1::TransactionResult {
    /// The outcome or error that it carries.
    ///
    /// # Errors
    /// The message is malformed.
    pub fn into_result(self) -> Result<Result<TransactionOutcome, RequestError>, WireFault> {
        let results = match self.result {
            None => None,
            Some(WireResult::Error(error)) => return Ok(Err(error.try_into()?)),
            Some(WireResult::Replies(replies)) => Some(Results::Replies(replies)),
            Some(WireResult::List(outcome)) => Some(Results::List(outcome.into())),
            Some(WireResult::Outcomes(list)) => {
                let outcomes = list.outcomes.into_iter().map(successful);
                Some(Results::Outcomes(outcomes.collect::<Result<_, _>>()?))
            }
        };
        let versions = self.versions.into_iter().map(|it| KeyVersion(it.into())).collect();
        let (stamp, session) = (Hlc(self.stamp), self.session);
        Ok(Ok(TransactionOutcome { results, versions, stamp, session }))
    }
}

/// A failed request fails its whole transaction, so the list of outcomes has no errors.
fn successful(outcome: v1::ClientOutcome) -> Result<Outcome, WireFault> {
    outcome.into_result()?.map_err(|error| WireFault::Invalid {
        field: "outcome in a transaction",
        why: error.to_string(),
    })
}

fn level(number: i32) -> Result<ConsistencyLevel, WireFault> {
    level_of(number).ok_or(WireFault::Missing("consistency level"))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_coordinator::leadership::{Earlier, Promise, Retry, Submission, Term};
    use meridian_coordinator::message::{Refusal, ReplicaReply, ReplicaRequest, WriteDelta};
    use meridian_crdt::{Actor, Context, Delta, Dot, DotSet, Entry, VnodeClock};
    use meridian_service::{Get, PutOutcome};
    use meridian_types::{Incarnation, NodeId, ReadClass, RowKey, TableId, TableName, WriteId};

    use super::*;
    use crate::replica::{PeerBody, PeerMessage};

    const KEY: Bytes = Bytes::from_static(b"key");
    const DOT: Dot =
        Dot { actor: Actor { node: NodeId(1), incarnation: Incarnation(2) }, counter: 3 };

    fn round_trip(body: PeerBody) {
        let message = PeerMessage { call: 1, trace: None, deadline_ms: None, body };
        assert_eq!(PeerMessage::decode(message.encode()).unwrap(), message);
    }

    fn a_clock() -> Arc<VnodeClock> {
        Arc::new([DOT].into_iter().collect::<DotSet>().into())
    }

    #[test]
    fn transactions_and_their_results_round_trip() {
        let (table, consistency): (TableName, _) = ("a.b".parse().unwrap(), ConsistencyLevel::Two);
        let get = Get { table: table.clone(), key: KEY, consistency, with_context: false };
        let get = Request::Get(get).try_into().unwrap();
        for program in [Program::Commands(KEY), Program::Keys(vec![get])] {
            let mut transaction = Transaction::new(table.clone(), vec![KEY], program, consistency);
            transaction.write_id = Some(WriteId::from_bytes([7; 16]));
            transaction.watched = vec![(KEY, KeyVersion(u128::MAX - 1))];
            (transaction.read_only, transaction.session) = (true, Some(Vec::new()));
            let retry = Some(Retry { last: Hlc(1), age_ms: 2, dc: DcId(3) });
            let submission = Some(Submission { coordinator: NodeId(4), sent: Hlc(5), retry });
            let forwarded =
                ForwardedTransaction { transaction, read_at: ConsistencyLevel::All, submission };
            round_trip(PeerBody::Request(ReplicaRequest::Transact(Box::new(forwarded))));
        }
        let outcomes = Results::Outcomes(vec![Outcome::Put(PutOutcome::default())]);
        let results = [None, Some(Results::Replies(KEY)), Some(outcomes)].map(|results| {
            let versions = vec![KeyVersion(5)];
            Ok(TransactionOutcome { results, versions, stamp: Hlc(9), session: Some(KEY) })
        });
        for result in results.into_iter().chain([Err(RequestError::Stopping)]) {
            round_trip(PeerBody::Reply(ReplicaReply::Transacted(Box::new(result))));
        }
    }

    #[test]
    fn probes_groups_and_their_replies_round_trip() {
        let (keyspace, vnode, epoch) = (KeyspaceId(1), VnodeId(2), Epoch(3));
        let needs = Some(a_clock().to_context());
        let (name, program) = ("a.b".parse().unwrap(), Program::Commands(KEY));
        let transaction = Transaction::new(name, vec![KEY], program, ConsistencyLevel::Quorum);
        let (class, trial) = (ReadClass::One, Some((TableId(4), Arc::new(transaction))));
        let term = Term { number: 5, leader: NodeId(6) };
        let command = Some((TableId(4), KEY, WriteId::from_bytes([7; 16])));
        let probe = Probe {
            keyspace,
            vnode,
            class,
            epoch,
            term: Some(term),
            command,
            needs,
            trial,
            home: Some(DcId(0)),
            fence: Some(Hlc(8)),
        };
        round_trip(PeerBody::Request(ReplicaRequest::Probe(probe)));
        let entries = vec![LiveEntry { row: KEY, dot: DOT, stamp: Hlc(4) }];
        let promise = Promise {
            vote: None,
            earlier: Some(Earlier::Pending(DOT)),
            memory_ms: 8,
            may_lack_receipt: true,
            home: Some(DcId(2)),
        };
        let reply = ProbeReply { clock: a_clock(), entries, promise: Some(Box::new(promise)) };
        round_trip(PeerBody::Reply(ReplicaReply::Probed(reply)));
        round_trip(PeerBody::Reply(ReplicaReply::Refused(Refusal::LaterTerm(term))));
        let entry = Entry { dot: DOT, stamp: Hlc(4), expires: None, value: Some(KEY) };
        let delta = Delta { entry, context: Context::default() };
        let last = WriteDelta {
            row: RowKey { keyspace, table: TableId(4), vnode, key: KEY },
            delta: delta.clone(),
            write_id: None,
            forward_to: vec![NodeId(5)],
            reply_to: NodeId(1),
            hinted: false,
            epoch,
        };
        let group = GroupWrite { last, earlier: vec![(KEY, delta)] };
        round_trip(PeerBody::Request(ReplicaRequest::WriteGroup(Box::new(group))));
    }
}
