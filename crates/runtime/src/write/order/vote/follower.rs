//! Serves the probes and proposals of leading replicas.

use std::sync::Arc;

use meridian_coordinator::leadership::{Probe, ProbeReply, Promise, Proposal, Standing};
use meridian_coordinator::message::{Refusal, ReplicaReply, Written};
use meridian_crdt::{Context, DotSet, VnodeClock};
use meridian_store::{Commit, Store};
use meridian_types::{KeyspaceId, ReadClass, VnodeId};

use crate::cluster::ClusterView;
use crate::env::{Env, Spawner, millis, spawner};
use crate::load::{Load, holder_of};
use crate::net::{Caller, Rpc};
use crate::repair::CatchUp;
use crate::replica::{
    AwaitedPuts, EarlierParts, Evaluator, Fences, Prefetch, Replica, ReplicaServer, Voter, Votes,
};

/// What a request waits for.
enum Missing {
    Parts(EarlierParts),
    Puts(AwaitedPuts),
    /// Writes that the caller has.
    Writes((KeyspaceId, VnodeId), Context),
}

/// This node as one of the replicas that a leader asks.
pub(crate) struct Follower {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) evaluator: Arc<Evaluator>,
    pub(crate) replica_server: Arc<ReplicaServer>,
    pub(crate) catch_up: Arc<CatchUp>,
    pub(crate) votes: Arc<Votes>,
    pub(crate) fences: Arc<Fences>,
}

impl Follower {
    /// Answers with this replica's clock, once a crash can no longer take any of it back.
    pub(crate) fn serve_probe(self: &Arc<Self>, caller: Caller, probe: Probe) {
        let rows = probe.trial.as_ref().and_then(|(_, trial)| {
            let table = self.cluster.table(&trial.table).ok()?;
            self.replica.disk.prefetch(&self.evaluator.foresee(&table, trial), || trial.bytes())
        });
        self.after_loading(rows, move |this| this.answer_probe(caller, probe));
    }

    /// Later requests may overtake one that waits here, as they could on the network.
    fn after_loading(
        self: &Arc<Self>,
        rows: Option<Prefetch>,
        then: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) {
        let Some(rows) = rows else { return then(self) };
        self.spawn(move |this| async move {
            rows.wait().await;
            then(&this);
        });
    }

    fn answer_probe(self: &Arc<Self>, caller: Caller, mut probe: Probe) {
        let Probe { keyspace, vnode, class, epoch, .. } = probe;
        let (needs, trial) = (probe.needs.take(), probe.trial.take());
        let read = trial.as_ref().filter(|(_, it)| it.read_only && probe.term.is_none());
        let earlier = read.and_then(|(table, read)| {
            self.evaluator.parts_before((keyspace, vnode), (*table, read), class)
        });
        let fenced = probe.fence.zip(trial.as_ref());
        let puts = fenced
            .and_then(|(fence, (table, it))| self.fences.raise(*table, it.keys.first()?, fence));
        let answer = move |this: &Arc<Self>| {
            let admitted = this.replica.check_read(keyspace, vnode, epoch, class).and_then(|()| {
                // An unknown keyspace or vnode must not get an entry.
                this.store.clock_with_commit(keyspace, vnode).ok_or(Refusal::Rebuilding)?;
                this.votes.with((keyspace, vnode), |voter| {
                    let promise = this.promise(voter, &probe)?.map(Box::new);
                    let tried = trial.and_then(|(id, trial)| {
                        let table = this.cluster.table(&trial.table).ok()?;
                        let is_here =
                            trial.keys.first().map(|it| this.store.vnode_of(it)) == Some(vnode);
                        (is_here && table.def.id == id)
                            .then(|| this.evaluator.try_out(&table, &trial))?
                    });
                    let (clock, commit) =
                        this.store.clock_with_commit(keyspace, vnode).ok_or(Refusal::Rebuilding)?;
                    let (clock, entries) =
                        tried.map_or((clock, Vec::new()), |it| (it.clock, it.entries));
                    Ok((ProbeReply { clock, entries, promise }, commit))
                })
            });
            let (reply, commit) = match admitted {
                Ok((reply, commit)) => (ReplicaReply::Probed(reply), commit),
                Err(refusal) => (ReplicaReply::Refused(refusal), Commit::default()),
            };
            this.replica_server.answer_when_committed(caller, reply, &commit);
        };
        let lacking = needs.filter(|needs| !self.store.clock(keyspace, vnode).has_all(needs));
        let writes = lacking.map(|needs| Missing::Writes((keyspace, vnode), needs));
        // A probe with a fence is that of a write, and needs nothing else.
        match puts.map(Missing::Puts).or(writes).or(earlier.map(Missing::Parts)) {
            None => answer(self),
            Some(missing) => self.after(caller, missing, answer),
        }
    }

    /// Calls `then` once this replica has what it misses. Refuses the request if that takes too long.
    fn after(
        self: &Arc<Self>,
        caller: Caller,
        missing: Missing,
        then: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) {
        let Ok(permit) = self.load.peer_limits.lagging.try_claim(holder_of(caller.node), 1) else {
            return self.rpc.answer(caller, ReplicaReply::Refused(Refusal::Overloaded));
        };
        let timeout = millis(self.env.options().request_timeout);
        let until = caller.deadline.unwrap_or_else(|| self.env.now().plus(timeout));
        self.spawn(move |this| async move {
            let (has_all, refusal) = match missing {
                Missing::Parts(parts) => (parts.wait(until).await, Refusal::DeadlinePassed),
                Missing::Puts(puts) => (puts.wait(until).await, Refusal::DeadlinePassed),
                Missing::Writes((keyspace, vnode), wanted) => {
                    let reached = this.catch_up.reach(keyspace, vnode, &wanted, caller.node, until);
                    (reached.await, Refusal::Rebuilding)
                }
            };
            match has_all {
                true => then(&this),
                false => this.rpc.answer(caller, ReplicaReply::Refused(refusal)),
            }
            drop(permit);
        });
    }

    /// A replica that cannot promise still counts for the probe as a read.
    fn promise(&self, voter: &mut Voter<'_>, probe: &Probe) -> Result<Option<Promise>, Refusal> {
        let command = probe.command.as_ref().map(|(table, key, id)| (*table, &key[..], *id));
        match probe.term.map(|term| voter.promise(term)) {
            Some(Err(refusal @ Refusal::LaterTerm(_))) => Err(refusal),
            Some(Ok(()))
                if self
                    .replica
                    .check_read(probe.keyspace, probe.vnode, probe.epoch, ReadClass::Local)
                    .is_ok() =>
            {
                Ok(Some(voter.report(command)))
            }
            Some(_) => Ok(None),
            None => Ok(voter.report_command(probe)),
        }
    }

    /// Votes for a proposal once this replica has its basis, and applies it if it is then committed.
    pub(crate) fn serve_proposal(self: &Arc<Self>, caller: Caller, proposal: Box<Proposal>) {
        let groups = proposal.vote.pending.iter().flat_map(|it| it.iter());
        let writes = groups.flat_map(|it| &it.writes).map(|(row, delta)| (row, delta));
        let is_group = writes.clone().nth(1).is_some();
        let rows = self.replica_server.prefetch_rows(writes, is_group);
        self.after_loading(rows, move |this| this.answer_proposal(caller, proposal));
    }

    fn answer_proposal(self: &Arc<Self>, caller: Caller, proposal: Box<Proposal>) {
        let Proposal { keyspace, vnode, epoch, .. } = *proposal;
        let (place, local) = ((keyspace, vnode), self.votes.local_dots(&proposal.basis));
        let served = match self.store.clock_with_commit(keyspace, vnode) {
            Some(_) if !self.replica.has_left(keyspace, vnode, epoch) => {
                self.votes.with(place, |voter| self.vote(voter, &proposal, &local))
            }
            _ => self.replica.check_epoch(keyspace, vnode, epoch).and(Err(Refusal::Rebuilding)),
        };
        match served {
            Ok(Some((reply, commit))) => {
                self.replica_server.answer_when_committed(caller, reply, &commit)
            }
            Ok(None) => {
                let again = move |this: &Arc<Self>| this.answer_proposal(caller, proposal);
                self.after(
                    caller,
                    Missing::Writes(place, VnodeClock::from(local).to_context()),
                    again,
                );
            }
            Err(refusal) => self.rpc.answer(caller, ReplicaReply::Refused(refusal)),
        }
    }

    /// Returns `None` if this replica must first get `local`, its datacenter's part of the basis.
    fn vote(
        &self,
        voter: &mut Voter<'_>,
        proposal: &Proposal,
        local: &DotSet,
    ) -> Result<Option<(ReplicaReply, Commit)>, Refusal> {
        let Proposal { keyspace, vnode, epoch, ref vote, ref basis, standing } = *proposal;
        let mut writes = vote.pending.iter().flat_map(|it| it.iter()).flat_map(|it| &it.writes);
        voter.commit_before(vote, basis)?;
        let own = self.store.clock(keyspace, vnode);
        let has_basis = local.is_subset(own.dots());
        // The leader does not know that the table was dropped, and must not report success.
        let dropped = writes.next().map(|it| it.0.table).filter(|it| self.store.is_dropped(*it));
        let written = ReplicaReply::Written(Written::default());
        if standing == Standing::Committed {
            let commit = if has_basis { voter.commit(vote)? } else { voter.apply(vote)? };
            self.replica.check_epoch(keyspace, vnode, epoch)?;
            return dropped
                .map_or(Ok(Some((written, commit))), |it| Err(Refusal::UnknownTable(it)));
        }
        self.replica.check_vote(keyspace, vnode, epoch)?;
        voter.promise(vote.ballot.term)?;
        if !has_basis {
            return Ok(None);
        }
        Ok(Some(match standing {
            Standing::Decisive if dropped.is_none() => (written, voter.decide(vote, epoch)?),
            _ => (ReplicaReply::Voted, voter.vote(vote, epoch)?),
        }))
    }
}

spawner!(Follower);
