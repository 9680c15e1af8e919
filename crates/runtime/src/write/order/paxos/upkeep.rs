//! Removes the registers of idle keys and dropped tables. The rows hold all that they decided.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join;
use futures::stream::{self, StreamExt};
use meridian_register::{Encoded, Founding, KeyState, Votes};
use meridian_service::{CallContext, Effect, RequestError};
use meridian_store::{KeptVotes, RegisterError, Registers};
use meridian_types::{TableId, TableName};

use super::SerialOps;
use super::displaced::DisplacedValues;
use super::queue::{LONGEST_MS, Work};
use crate::env::{Health, Host, Spawner, millis};
use crate::paxos::{DecidedWrite, Reconfiguration, RegisterGroup, SCAN_BYTES};

/// How long a register stays after its last ballot. A round that read the rows before that ballot
/// has ended by then, even if the clocks differ by the maximum skew.
const IDLE_MS: u64 = 10 * LONGEST_MS;

/// The interval between two passes over all registers.
const EVERY_MS: u64 = IDLE_MS / 2;

/// The number of registers that are checked concurrently.
pub(super) const AT_ONCE: usize = 16;

/// Collects registers and converts tables of the first release.
pub(crate) struct SerialUpkeep {
    pub(crate) registers: Arc<Registers>,
    pub(crate) health: Arc<Health>,
    pub(crate) reconfiguration: Arc<Reconfiguration>,
    pub(crate) serial: Arc<SerialOps>,
    pub(crate) displaced: Arc<DisplacedValues>,
}

impl SerialUpkeep {
    /// Ends the running rounds, which would otherwise keep the store open.
    pub(crate) fn end_rounds(&self) {
        self.serial.queues.close();
    }

    /// Runs for the node's lifetime.
    pub(crate) async fn run(self: Arc<Self>) {
        join(self.collect_all(), self.convert_tables()).await;
    }

    async fn collect_all(self: &Arc<Self>) {
        loop {
            self.serial.env.pause(EVERY_MS).await;
            for (of, group) in self.reconfiguration.groups().await.unwrap_or_default() {
                if let Err(error) = self.collect(of, &group).await {
                    tracing::debug!(%error, vnode = %of.vnode, "cannot collect Paxos registers");
                }
            }
        }
    }

    async fn collect(
        self: &Arc<Self>,
        of: RegisterGroup,
        group: &Founding,
    ) -> Result<(), RequestError> {
        if self.serial.cluster.is_dropped(of.keyspace) {
            return self.on_disk(move |this| this.registers.forget(of.kept())).await;
        }
        let mut after = None;
        loop {
            let page = self.page(of, after).await?;
            let Some(last) = page.last() else { return Ok(()) };
            after = Some((last.table, last.key.clone()));
            let (mut unused, others): (Vec<_>, Vec<_>) =
                page.into_iter().partition(|kept| self.serial.store.is_dropped(kept.table));
            let checks = others.into_iter().map(|kept| async move {
                self.removable(of, group, &kept).await.map(|promised| (kept, promised))
            });
            let checked: Vec<_> =
                stream::iter(checks.collect::<Vec<_>>()).buffered(AT_ONCE).collect().await;
            let mut floor = 0;
            for (kept, promised) in checked.into_iter().flatten() {
                floor = floor.max(promised);
                unused.push(kept);
            }
            if !unused.is_empty() {
                self.on_disk(move |this| this.registers.remove(of.kept(), &unused, floor)).await?;
            }
        }
    }

    /// The counter of a register's promise, if the register can be removed. An idle register with
    /// an unfinished round is settled instead, for a later pass.
    async fn removable(
        &self,
        of: RegisterGroup,
        group: &Founding,
        kept: &KeptVotes,
    ) -> Option<u64> {
        let SerialOps { env, store, cluster, modes, proposer, .. } = &*self.serial;
        let votes = Votes::<KeyState>::from_bytes(&kept.votes).ok()?;
        let promised = votes.promised?.counter;
        if promised.saturating_add(IDLE_MS) > env.wall().0 || modes.is_unconverted(kept.table) {
            return None;
        }
        // A topology change may have carried a separate vote past the conversion.
        self.convert_vote(of, kept).await.ok()?;
        let name = self.name_of(kept.table)?;
        let mut target =
            self.serial.target(cluster.table(&name).ok()?, kept.key.clone(), of.scope).ok()?;
        if target.key.row.vnode != of.vnode {
            target = self.serial.separate_target(&target).ok()?;
        }
        let acceptors = &target.key.acceptors;
        let is_whole = group.acceptors.is_of(acceptors) && acceptors.contains(&env.id());
        if !is_whole || !acceptors.iter().all(|node| cluster.is_alive(*node)) {
            return None;
        }
        target.key.epoch = group.epoch;
        let state = votes.vote.as_ref().map(|vote| vote.value.clone()).unwrap_or_default();
        let last = DecidedWrite::of(state.value.as_ref(), state.lineage.length()).ok()??;
        let clock = store.clock(of.keyspace, of.vnode);
        let is_done = votes.is_at_rest()
            && last.dots().all(|dot| clock.contains(dot))
            && last.claim.is_none_or(|claim| claim.has_ended);
        let timeout = env.options().request_timeout;
        if let Some(vote) = votes.vote.filter(|_| is_done) {
            let deadline = env.now().plus(millis(timeout));
            if proposer.is_lowest_vote(&target.key, vote, deadline).await? {
                return Some(promised);
            }
        }
        let context = CallContext { id: env.fresh_request_id(), timeout };
        if let Err(error) = self.serial.enqueue(&context, &target, Work::Read).await {
            tracing::debug!(%error, "cannot finish an interrupted Paxos round");
        }
        None
    }

    pub(super) fn name_of(&self, table: TableId) -> Option<TableName> {
        self.serial.store.catalog().tables().find(|def| def.id == table).map(|def| def.name.clone())
    }

    /// The next registers of a group; none at the end.
    pub(super) async fn page(
        self: &Arc<Self>,
        of: RegisterGroup,
        after: Option<(TableId, Bytes)>,
    ) -> Result<Vec<KeptVotes>, RequestError> {
        self.on_disk(move |this| {
            let after = after.as_ref().map(|(table, key)| (*table, &key[..]));
            this.registers.page(of.kept(), after, SCAN_BYTES)
        })
        .await
    }

    pub(super) async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Arc<Self>) -> Result<T, RegisterError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let done = self.off_thread(work).await.map_err(|_aborted| RequestError::Stopping)?;
        done.map_err(|error| {
            self.health.note_storage_error(&error);
            RequestError::Storage { why: error.to_string(), effect: Effect::Unknown }
        })
    }
}

impl Spawner for SerialUpkeep {
    fn host(&self) -> &dyn Host {
        self.serial.host()
    }
}
