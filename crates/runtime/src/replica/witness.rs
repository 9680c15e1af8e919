//! This replica as a witness of offered writes ([`meridian_coordinator::offer`]).

use std::sync::Arc;

use meridian_coordinator::offer::{Fences, OfferedWrite, Withdrawal, Withdrawn, WriteAttempt};
use meridian_store::Store;
use meridian_types::{Millis, ReadClass, RowKey};
use parking_lot::RwLock;

use super::Replica;
use crate::env::Env;

/// Admits offers until they are withdrawn.
pub(crate) struct Witness {
    env: Arc<Env>,
    store: Store,
    replica: Arc<Replica>,
    fences: RwLock<Fences>,
    started: Millis,
}

impl Witness {
    pub(crate) fn new(env: Arc<Env>, store: Store, replica: Arc<Replica>) -> Self {
        Self { fences: RwLock::default(), started: env.now(), env, store, replica }
    }

    /// Runs `apply`, unless the write is an offer that has been withdrawn. A withdrawal waits for it.
    pub(super) fn admit<T>(
        &self,
        offer: Option<&WriteAttempt>,
        apply: impl FnOnce() -> T,
    ) -> Option<T> {
        let Some(attempt) = offer else { return Some(apply()) };
        let fences = self.fences.read();
        fences.admit(self.store.actor(), attempt).then(apply)
    }

    pub(super) fn withdraw(&self, Withdrawal { attempt, row, write }: &Withdrawal) -> Withdrawn {
        let (&RowKey { keyspace, vnode, table, .. }, wall) = (row, self.env.wall());
        // The fence is not stored, so a restart must refuse the offer by its incarnation.
        self.store.note_unsaved_promise();
        self.fences.write().withdraw(attempt);
        match *write {
            OfferedWrite::Id(id) => {
                let (known, forgotten) = self.store.recall_command((table, &row.key, id), wall);
                let memory_ms = self.env.now().since(self.started).min(wall.since(forgotten));
                Withdrawn { has_write: known.is_some(), memory_ms }
            }
            OfferedWrite::Dot(dot, epoch) => {
                let clock = self.store.clock_with_commit(keyspace, vnode);
                let is_intact = clock.is_some()
                    && attempt.witnesses.contains(&self.store.actor())
                    && self.replica.check_read(keyspace, vnode, epoch, ReadClass::Local).is_ok();
                let has_write = clock.is_some_and(|(clock, _)| clock.contains(dot));
                Withdrawn { has_write, memory_ms: if is_intact { u64::MAX } else { 0 } }
            }
        }
    }
}
