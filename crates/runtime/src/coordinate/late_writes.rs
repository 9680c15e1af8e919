//! Keeps a node that was paused from applying a write a second time.
//!
//! A client that gets no answer repeats its write on another node, and goes on to later writes. The
//! first copy still waits in this node's socket. With a new dot it would undo those later writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::message::{ReplicaReply, ReplicaRequest};
use meridian_coordinator::offer::{OfferedWrite, Withdrawal, WriteAttempt};
use meridian_service::RequestError;
use meridian_store::Store;
use meridian_types::{ConsistencyLevel, Hlc, RowKey, WriteId};

use super::refused;
use crate::cluster::{ClusterView, TableRef};
use crate::env::Env;
use crate::load::Budget;
use crate::net::Rpc;
use crate::replica::is_ordered;

const TICK_MS: u64 = 200;

/// A longer gap between two ticks is a pause. Clients leave a node after 300 ms of silence.
const PAUSE_MS: u64 = 280;

/// How long requests from before a pause may still arrive.
const AFTERMATH_MS: u64 = 3_000;

/// Notices pauses, and checks the write IDs of the writes that follow one.
pub(crate) struct LateWrites {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    /// Writes need no check between these times.
    steady_from: AtomicU64,
    steady_until: AtomicU64,
}

impl LateWrites {
    pub(crate) const fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
    ) -> Self {
        let (steady_from, steady_until) = (AtomicU64::new(0), AtomicU64::new(u64::MAX));
        Self { env, store, cluster, rpc, steady_from, steady_until }
    }

    /// Runs on a real machine, until the node stops.
    pub(crate) async fn watch_for_pauses(self: Arc<Self>) {
        loop {
            let now = self.env.now().0;
            if now > self.steady_until.load(Ordering::Relaxed) {
                self.steady_from.store(now + AFTERMATH_MS, Ordering::Relaxed);
            }
            self.steady_until.store(now + PAUSE_MS, Ordering::Release);
            self.env.pause(TICK_MS * self.cluster.pacing().stretch()).await;
        }
    }

    /// Also true before the first tick after a pause.
    pub(crate) fn are_possible(&self) -> bool {
        let until = self.steady_until.load(Ordering::Acquire);
        !(self.steady_from.load(Ordering::Relaxed)..=until).contains(&self.env.now().0)
    }

    /// Leaves a write to the other replicas, unless a majority has not applied it.
    pub(crate) async fn check(
        &self,
        budget: &Budget,
        (table, row): (&TableRef, &RowKey),
        (id, level): (WriteId, ConsistencyLevel),
    ) -> Result<(), RequestError> {
        let (me, replicas) = (self.env.id(), table.keyspace.placement.replicas(row.vnode));
        let replicas = match level {
            ConsistencyLevel::Quorum => replicas.all(),
            _ => replicas.in_dc(self.env.dc()),
        };
        let others = replicas.iter().copied().filter(|it| *it != me && self.cluster.is_alive(*it));
        let (others, mut needed) = (Vec::from_iter(others), replicas.len() / 2);
        // With too few replicas, the write itself fails as unavailable.
        if !is_ordered(level)
            || others.len() < needed
            || self.store.knows_write(&table.def, &row.key, id, self.env.wall())
        {
            return Ok(());
        }
        let attempt =
            WriteAttempt { coordinator: me, minter: me, sent: Hlc::ZERO, witnesses: Vec::new() };
        let question =
            Box::new(Withdrawal { attempt, row: row.clone(), write: OfferedWrite::Id(id) });
        let call = budget.left(self.env.now());
        let ask =
            |node| self.rpc.ask_replica(&call, node, ReplicaRequest::Withdraw(question.clone()));
        let mut replies = FuturesUnordered::from_iter(others.into_iter().map(ask));
        while needed > 0 {
            match replies.next().await {
                Some((_, Some(ReplicaReply::Withdrawn(it)))) if !it.has_write => needed -= 1,
                Some((_, Some(ReplicaReply::Withdrawn(_)))) | None => {
                    let why = "the node was paused, and other replicas may have this write already";
                    return Err(refused(level, why));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}
