//! Coordinates reads of typed keys. [`meridian_coordinator::snapshot`] describes the rounds.

use std::sync::Arc;
use std::time::Duration;

use meridian_coordinator::message::ReadKind;
use meridian_coordinator::snapshot::{
    Choice, KeySnapshot, RoundResult, SnapshotRequest, Snapshots, agree, choose, have_together,
    majority, union, writes_of,
};
use meridian_coordinator::{Failure, ReadPlan};
use meridian_crdt::{Context, VnodeClock};
use meridian_service::{CallContext, KeyOutcome, KeyPart, ReadKey, RequestError};
use meridian_store::Store;
use meridian_types::{Epoch, NodeId, VnodeId};

use super::ReadCoordinator;
use super::snapshot_round::Fanout;
use crate::cluster::{ClusterView, TableRef};
use crate::env::{Env, failure, spawner};
use crate::load::{Budget, Load};
use crate::net::Rpc;
use crate::paxos::LayoutChain;
use crate::repair::CatchUp;
use crate::replica::{Evaluator, Replica};

/// The longest time that a round waits for replicas to catch up.
const CATCH_UP_WAIT: Duration = Duration::from_secs(1);

/// The pause before a read starts again because too few replicas could catch up, in milliseconds.
const RETRY_PAUSE_MS: u64 = 10;

/// What one snapshot shows.
pub(crate) struct KeyState {
    /// An error, such as a wrong type, is an answer as well.
    pub(crate) outcome: Result<KeyOutcome, RequestError>,
    /// In a session, the writes behind the outcome.
    pub(crate) seen: Context,
    /// The clock of the snapshot.
    pub(crate) clock: Arc<VnodeClock>,
}

/// The result of a snapshot read.
pub(crate) enum SnapshotAnswer {
    /// The state is current, and the level's replicas have it.
    Settled(KeyState),
    /// Replicas with the same writes gave different outcomes, so one has lost a row.
    Contradiction { majority: Option<KeyState> },
}

/// Coordinates and serves snapshot reads.
pub(crate) struct SnapshotReads {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) evaluator: Arc<Evaluator>,
    pub(crate) catch_up: Arc<CatchUp>,
    pub(crate) layout_chain: Arc<LayoutChain>,
    pub(crate) coordinator: Arc<ReadCoordinator>,
}

/// One attempt of a read.
struct Attempt<'a> {
    budget: &'a Budget,
    table: &'a TableRef,
    vnode: VnodeId,
    plan: ReadPlan,
    read: &'a ReadKey,
    session: Option<&'a Context>,
}

impl SnapshotReads {
    /// Reads a key at the read's level. `session` is what the reader's session has seen of `vnode`.
    pub(crate) async fn read(
        self: &Arc<Self>,
        budget: &Budget,
        (table, vnode): (&TableRef, VnodeId),
        read: &ReadKey,
        session: Option<&Context>,
    ) -> Result<SnapshotAnswer, RequestError> {
        loop {
            let plan = self.coordinator.plan_read(table, vnode, read.consistency)?;
            let attempt = Attempt { budget, table, vnode, plan, read, session };
            let mut request = self.request(&attempt);
            // In a larger quorum, it is enough that the replicas have the session's writes together.
            request.wanted = session.filter(|_| attempt.plan.contacts == 1).cloned();
            let call = budget.left(self.env.now());
            self.load.check_time(&call, read.consistency)?;
            if let Some(snapshot) = self.read_alone(&attempt, &mut request) {
                return Ok(SnapshotAnswer::Settled(attempt.state(snapshot, None)));
            }
            let place = (attempt.table, attempt.vnode, &attempt.plan);
            let RoundResult { mut snapshots, failure } =
                self.run_round(&call, place, request, Fanout::Contacts).await?;
            if let Some(failure) = failure {
                return Err(self.error(&attempt, failure));
            }
            if agree(&snapshots)
                && session.is_none_or(|seen| have_together(&snapshots, seen))
                && let Some(at) = snapshots.iter().position(|(_, it)| it.outcome.is_some())
            {
                return Ok(SnapshotAnswer::Settled(
                    attempt.state(snapshots.swap_remove(at).1, None),
                ));
            }
            self.env.metrics().repairs().digest_mismatches.inc();
            if let Some(answer) = Box::pin(self.reconcile(&attempt, &snapshots)).await? {
                return Ok(answer);
            }
            self.env.pause(RETRY_PAUSE_MS).await;
        }
    }

    /// Reads elements by name without a round, if this replica alone meets the level and can answer
    /// at once. Otherwise the round repeats the read, which is why long ones are left to it.
    fn read_alone(
        &self,
        attempt: &Attempt<'_>,
        request: &mut SnapshotRequest,
    ) -> Option<KeySnapshot> {
        let is_alone = matches!(attempt.plan.contacts(), [only] if only.node == self.env.id());
        let is_short = matches!(attempt.read.part, KeyPart::Kind | KeyPart::Members(..));
        if !is_alone || !is_short || attempt.session.is_some() {
            return None;
        }
        request.epoch = attempt.plan.epochs.of(self.env.dc());
        self.read_located((attempt.table, attempt.vnode), request, false)?.ok()
    }

    /// Has the replicas catch up with each other and answer again. Returns `None` if too few could.
    async fn reconcile(
        self: &Arc<Self>,
        attempt: &Attempt<'_>,
        first: &Snapshots,
    ) -> Result<Option<SnapshotAnswer>, RequestError> {
        let mut wanted = union(first);
        let mut sources: Vec<NodeId> = first.iter().map(|(node, _)| *node).collect();
        if let Some((node, _)) = first.iter().find(|(_, it)| it.clock.has_all(&wanted)) {
            sources = vec![*node];
        }
        let missing = attempt.session.filter(|seen| !have_together(first, seen));
        if let Some(seen) = missing {
            wanted.union_with(seen);
            sources = attempt.plan.replicas.iter().map(|replica| replica.node).collect();
        }
        let (mut snapshots, is_met) =
            self.after_catching_up(attempt, ReadKind::Data, &wanted, sources).await?;
        if snapshots.is_empty() {
            let level = attempt.plan.level;
            return missing.map_or(Ok(None), |_| Err(RequestError::SessionBehind { level }));
        }
        let (at, needs_confirmation) = match choose(&snapshots) {
            Choice::Answer(at) => (at, false),
            Choice::Confirm(at) => (at, true),
            Choice::Contradiction => {
                let at = majority(&snapshots, attempt.plan.replicas.len());
                let majority =
                    at.map(|at| attempt.state(snapshots.swap_remove(at).1, Some(wanted)));
                return Ok(Some(SnapshotAnswer::Contradiction { majority }));
            }
        };
        let (node, chosen) = snapshots.swap_remove(at);
        let is_settled = if !is_met {
            // The lagging replicas may lack only the writes of other keys.
            first.iter().all(|(_, it)| it.digest == chosen.digest)
        } else if needs_confirmation {
            let writes = writes_of(&chosen.clock);
            self.after_catching_up(attempt, ReadKind::Digest, &writes, vec![node]).await?.1
        } else {
            true
        };
        Ok(is_settled.then(|| SnapshotAnswer::Settled(attempt.state(chosen, Some(wanted)))))
    }

    /// The snapshots of the replicas that got `wanted` in time, and whether they meet the level.
    async fn after_catching_up(
        self: &Arc<Self>,
        attempt: &Attempt<'_>,
        kind: ReadKind,
        wanted: &Context,
        sources: Vec<NodeId>,
    ) -> Result<(Vec<(NodeId, KeySnapshot)>, bool), RequestError> {
        let wanted = Some(wanted.clone());
        let request = SnapshotRequest { kind, wanted, sources, ..self.request(attempt) };
        let left = attempt.budget.left(self.env.now());
        let call = CallContext { timeout: CATCH_UP_WAIT.min(left.timeout / 2), ..left };
        let round = self
            .run_round(&call, (attempt.table, attempt.vnode, &attempt.plan), request, Fanout::All)
            .await?;
        match round.failure.map(|failure| self.error(attempt, failure)) {
            Some(error @ RequestError::OwnersChanged { .. }) => Err(error),
            error => Ok((round.snapshots, error.is_none())),
        }
    }

    fn request(&self, attempt: &Attempt<'_>) -> SnapshotRequest {
        SnapshotRequest {
            table: attempt.table.def.id,
            read: attempt.read.clone(),
            now: self.env.wall(),
            kind: ReadKind::Data,
            epoch: Epoch(0),
            in_session: attempt.session.is_some(),
            wanted: None,
            sources: Vec::new(),
        }
    }

    fn error(&self, attempt: &Attempt<'_>, failure: Failure) -> RequestError {
        self.layout_chain.error_of((attempt.table.def.keyspace, attempt.vnode), failure)
    }
}

impl Attempt<'_> {
    /// `wanted` is what the snapshot was asked to include.
    fn state(&self, snapshot: KeySnapshot, wanted: Option<Context>) -> KeyState {
        let seen = match wanted.filter(|_| snapshot.is_unchanged) {
            _ if self.session.is_none() || !snapshot.is_summary => snapshot.dots,
            Some(wanted) => wanted,
            None => writes_of(&snapshot.clock),
        };
        let outcome = snapshot.outcome.unwrap_or_else(|| {
            let why = "a replica sent a digest instead of the key".to_owned();
            Err(failure(self.plan.level, why, false))
        });
        KeyState { outcome, seen, clock: snapshot.clock }
    }
}

spawner!(SnapshotReads);
