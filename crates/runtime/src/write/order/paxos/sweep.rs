//! Converts the separate values that no client uses, and then marks their tables as converted.

use std::sync::Arc;

use futures::stream::{self, StreamExt};
use meridian_register::{Encoded, KeyState, Votes};
use meridian_service::RequestError;
use meridian_store::KeptVotes;

use super::round::corrupt;
use super::upkeep::{AT_ONCE, SerialUpkeep};
use crate::load::Budget;
use crate::paxos::{Progress, RegisterGroup, is_separate};

/// The bounds of the pause after a pass, which otherwise lasts as long as the pass.
const SHORTEST_PAUSE_MS: u64 = 500;
const LONGEST_PAUSE_MS: u64 = 30_000;

impl SerialUpkeep {
    /// Converts tables for the node's lifetime.
    pub(super) async fn convert_tables(self: &Arc<Self>) {
        let (env, cluster, modes) = (&self.serial.env, &self.serial.cluster, &self.serial.modes);
        loop {
            modes.await_unconverted().await;
            let began = env.now();
            // A node of 0.1.3 could create a separate value behind the pass.
            if cluster.is_informed()
                && cluster.others().all(|peer| cluster.is_alive(peer.id))
                && modes.peers_before(Progress::Running).is_empty()
                && let Err(error) = self.pass().await
            {
                tracing::info!(%error, "cannot convert all serial values of early 0.1.0; retrying");
                modes.report(Progress::Running);
            }
            env.pause(env.now().since(began).clamp(SHORTEST_PAUSE_MS, LONGEST_PAUSE_MS)).await;
        }
    }

    /// Converts every key for which this node has a separate vote. It is repeated until all nodes
    /// are done, because a topology change can bring more votes.
    async fn pass(self: &Arc<Self>) -> Result<(), RequestError> {
        let mut result = Ok(());
        for (of, _) in self.reconfiguration.groups().await.ok_or(RequestError::Stopping)? {
            let mut page = self.page(of, None).await?;
            while let Some(last) = page.last() {
                let after = Some((last.table, last.key.clone()));
                let keys = Vec::from_iter(page.iter().map(|kept| self.convert_vote(of, kept)));
                let done: Vec<_> = stream::iter(keys).buffered(AT_ONCE).collect().await;
                result = done.into_iter().fold(result, Result::and);
                page = self.page(of, after).await?;
            }
        }
        result?;
        self.serial.modes.report(Progress::Done);
        self.on_disk(|this| this.serial.modes.finish_if_all_are_done()).await
    }

    /// Converts the key of a vote, if that is for a separate value of a table that still exists.
    pub(super) async fn convert_vote(
        &self,
        of: RegisterGroup,
        kept: &KeptVotes,
    ) -> Result<(), RequestError> {
        let (serial, votes) = (&self.serial, Votes::<KeyState>::from_bytes(&kept.votes));
        if !votes.map_err(corrupt)?.vote.is_some_and(|vote| is_separate(&vote.value)) {
            return Ok(());
        }
        let Some(name) = self.name_of(kept.table) else { return Ok(()) };
        let target = serial.target(serial.cluster.table(&name)?, kept.key.clone(), of.scope)?;
        let separate = serial.separate_target(&target)?;
        let budget = Budget::new(&serial.env.new_call(), serial.env.now());
        if separate.key.row.vnode != target.key.row.vnode {
            return serial.move_between_registers(&budget, &target, &separate).await.map(drop);
        }
        match self.displaced.dispatcher.propose(budget, &target.table, target.read()).await {
            // The round has converted the key, whatever its value reads as.
            Ok(_) | Err(RequestError::Mistyped(_) | RequestError::NotMerged { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
