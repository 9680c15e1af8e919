//! Verification: compares the rows that replicas store at a low rate, and restores lost ones
//! (`docs/repair.md`).
//!
//! One replica leads each vnode, so each row is read once per round on every replica.

mod checkpoint;
mod gaps;
mod part;
mod results;
mod rows;
mod serve;
mod suspected;

use std::collections::VecDeque;
use std::sync::Arc;

use meridian_node::forgetting::VnodeName;
use meridian_node::{Verification, VerificationAction, VerificationEvent, VerificationOptions};
use meridian_store::Store;
use meridian_types::NodeId;
use parking_lot::Mutex;

use super::Gaps;
use crate::cluster::ClusterView;
use crate::env::{Alarm, Env, Health, Spawner, millis, spawner};
use crate::load::Load;
use crate::net::Rpc;
use checkpoint::{Checkpoint, RoundProgress};
use results::VerificationResults;

pub(crate) use part::{Compared, Part};
pub use results::Verified;
pub(crate) use rows::Differing;

/// A crash repeats at most this much of a round.
const CHECKPOINT_EVERY_MS: u64 = 5_000;

/// Compares the rows that replicas store and restores lost ones.
pub(crate) struct Verifier {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) gaps: Arc<Gaps>,
    pub(crate) results: VerificationResults,
}

impl Verifier {
    /// Runs for as long as the node does.
    pub(crate) async fn run(self: Arc<Self>) {
        let stored = self.off_thread(|this| this.load_checkpoint()).await.unwrap_or_default();
        for &(keyspace, vnode) in &stored.pulled {
            self.gaps.note_whole((keyspace, vnode), &self.store.clock(keyspace, vnode));
        }
        stored.round.ended.inspect(|wall| self.results.end_round(*wall));
        let progress = Mutex::new(stored.round.clone());
        futures::future::join3(
            Arc::clone(&self).verify_suspected(),
            Arc::clone(&self).run_rounds(&progress),
            self.save_checkpoints(stored, &progress),
        )
        .await;
    }

    fn load_checkpoint(&self) -> Checkpoint {
        let loaded = match self.store.verification_record() {
            Ok(record) if record.is_empty() => return Checkpoint::default(),
            Ok(record) => {
                Checkpoint::from_bytes(&record, self.store.splits()).map_err(|it| it.to_string())
            }
            Err(error) => Err(error.to_string()),
        };
        loaded.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the position of verification; it starts again");
            Checkpoint::default()
        })
    }

    async fn save_checkpoints(
        self: Arc<Self>,
        mut stored: Checkpoint,
        progress: &Mutex<RoundProgress>,
    ) {
        loop {
            self.env.pause(CHECKPOINT_EVERY_MS).await;
            let current = Checkpoint { round: progress.lock().clone(), pulled: self.gaps.whole() };
            if current == stored {
                continue;
            }
            let record = current.to_bytes(self.store.splits());
            match self.off_thread(move |this| this.store.record_verification(&record)).await {
                Ok(Ok(())) => stored = current,
                Ok(Err(error)) => self.health.note_storage_error(&error),
                Err(_aborted) => {}
            }
        }
    }

    async fn run_rounds(self: Arc<Self>, progress: &Mutex<RoundProgress>) {
        let settings = self.env.options().verification;
        if !settings.enabled {
            return;
        }
        let options =
            VerificationOptions { interval_ms: millis(settings.every), seed: self.env.random() };
        let (mut machine, at) =
            (Verification::new(options, self.env.now()), progress.lock().clone());
        if let Some(began) = at.began {
            machine.resume(self.env.wall().since(began), at.vnode);
        }
        let mut round = Round { verifier: self, machine, at, published: progress };
        let mut alarm = Alarm::new(Arc::clone(round.verifier.env.host()));
        loop {
            alarm.until(round.machine.next_wakeup()).await;
            round.tell(VerificationEvent::TimePassed).await;
        }
    }

    /// The replicated vnodes whose verification this node leads, starting after `after`.
    fn led_vnodes(&self, after: Option<VnodeName>, limit: usize) -> Vec<VnodeName> {
        let view = self.cluster.catalog();
        let mut keyspaces: Vec<_> = view.keyspaces().collect();
        keyspaces.sort_by_key(|keyspace| keyspace.def.id);
        let vnodes = keyspaces.into_iter().flat_map(|keyspace| {
            let led = keyspace.placement.vnodes_of(self.env.id()).filter(|&vnode| {
                let replicas = keyspace.placement.replicas(vnode);
                replicas.all().len() > 1 && self.leads(replicas.all(), vnode.0)
            });
            led.map(|vnode| (keyspace.def.id, vnode))
        });
        vnodes.filter(|vnode| after.is_none_or(|after| *vnode > after)).take(limit).collect()
    }

    /// The first reachable replica leads, in an order that rotates with the vnode. If two nodes
    /// disagree on reachability, both or neither lead for one round.
    fn leads(&self, replicas: &[NodeId], vnode: u32) -> bool {
        let mut replicas = replicas.to_vec();
        replicas.sort_unstable();
        let first = vnode as usize % replicas.len();
        replicas.rotate_left(first);
        replicas.into_iter().find(|&node| self.cluster.is_alive(node)) == Some(self.env.id())
    }
}

spawner!(Verifier);

/// The verification machine and its position.
struct Round<'a> {
    verifier: Arc<Verifier>,
    machine: Verification,
    at: RoundProgress,
    /// The last state of `at` from which a round can resume.
    published: &'a Mutex<RoundProgress>,
}

impl Round<'_> {
    /// Steps the machine and performs its actions until it has none left.
    async fn tell(&mut self, event: VerificationEvent) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let mut actions = Vec::new();
            self.machine.step(event, self.verifier.env.now(), &mut actions);
            for action in actions {
                match action {
                    VerificationAction::Find { after, limit } => {
                        if after.is_none() {
                            self.at.began = Some(self.verifier.env.wall());
                        }
                        events.push_back(self.find(after, limit));
                    }
                    VerificationAction::Compare { vnode, first } => {
                        events.push_back(self.compare(vnode, first).await);
                    }
                    VerificationAction::EndRound => {
                        let wall = self.verifier.env.wall();
                        self.verifier.results.end_round(wall);
                        (self.at.ended, self.at.vnode) = (Some(wall), None);
                        self.published.lock().clone_from(&self.at);
                    }
                }
            }
        }
    }

    fn find(&self, after: Option<VnodeName>, limit: usize) -> VerificationEvent {
        let vnodes = self.verifier.led_vnodes(after, limit);
        let next = if vnodes.len() < limit { None } else { vnodes.last().copied() };
        VerificationEvent::Found { vnodes, next }
    }

    async fn compare(&mut self, (keyspace, vnode): VnodeName, first: bool) -> VerificationEvent {
        self.at.vnode = Some((keyspace, vnode));
        self.at.after.take_if(|_| first);
        self.published.lock().clone_from(&self.at);
        let part = Part { keyspace, vnode, table: None, after: self.at.after.take(), mend: true };
        let compared = self.verifier.verify_part(&part).await;
        self.verifier.load.throttle_verification(compared.bytes).await;
        self.verifier.note_compared(&part, &compared);
        self.at.after = compared.next;
        VerificationEvent::Compared { more: self.at.after.is_some() }
    }
}
