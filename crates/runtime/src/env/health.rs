//! Storage failures: a full disk passes, while other errors last until a restart.

use std::sync::Arc;

use meridian_repair::message::RepairReply;
use meridian_store::{BatchError, HintError, RegisterError, Store, StoreError};
use meridian_types::Millis;
use parking_lot::Mutex;

use super::Env;

/// How long the health page shows a full disk after the last write that it refused.
const FULL_SHOWN_MS: u64 = 10_000;

/// An error of the hint log, the batchlog or the Paxos state.
pub(crate) trait StorageFailure: std::fmt::Display {
    fn is_disk_full(&self) -> bool;
}

impl StorageFailure for HintError {
    fn is_disk_full(&self) -> bool {
        matches!(self, Self::Metadata(cause) if cause.is_disk_full())
    }
}

impl StorageFailure for BatchError {
    fn is_disk_full(&self) -> bool {
        matches!(self, Self::Metadata(cause) if cause.is_disk_full())
    }
}

impl StorageFailure for RegisterError {
    fn is_disk_full(&self) -> bool {
        matches!(self, Self::Metadata(cause) if cause.is_disk_full())
    }
}

/// Records storage failures for the health page.
pub(crate) struct Health {
    env: Arc<Env>,
    store: Store,
    /// The first lasting failure.
    failure: Mutex<Option<String>>,
    /// The last write that a full disk refused.
    disk_full: Mutex<Option<(Millis, String)>>,
}

impl Health {
    /// How the description of a failure begins if freeing space ends it.
    pub(crate) const DISK_FULL: &str = "out of disk space";

    pub(crate) fn new(env: Arc<Env>, store: Store) -> Self {
        Self { failure: Mutex::default(), disk_full: Mutex::default(), env, store }
    }

    pub(crate) fn first_failure(&self) -> Option<String> {
        self.store.must_stop().or_else(|| self.failure()).or_else(|| self.store.metadata_failure())
    }

    /// Records a storage error. A full disk is temporary; any other error lasts until a restart.
    pub(crate) fn note_storage_error(&self, error: &StoreError) {
        // A job can outlast its store in a shutdown or a vnode split.
        if matches!(error, StoreError::Closed) && self.env.is_stopping() {
            return;
        }
        tracing::error!(%error, "storage error");
        if error.is_for_want_of_room() {
            *self.disk_full.lock() = Some((self.env.now(), error.to_string()));
            return;
        }
        self.note_failure(error.to_string());
        if let Err(why) = self.store.note_damage(error) {
            tracing::error!(%why, "cannot record the corruption for recovery at the next start");
        }
    }

    /// As [`Self::note_storage_error`], for hints, the batchlog and Paxos state.
    pub(crate) fn note_storage_failure(&self, error: &impl StorageFailure) {
        match error.is_disk_full() {
            true => *self.disk_full.lock() = Some((self.env.now(), error.to_string())),
            false => self.note_failure(error.to_string()),
        }
    }

    /// Keeps the first failure for the health page.
    pub(crate) fn note_failure(&self, what: String) {
        self.failure.lock().get_or_insert(what);
    }

    fn failure(&self) -> Option<String> {
        let lasting = self.failure.lock().clone();
        let full = self.disk_full.lock().clone();
        let now = self.env.now();
        let passing = full.filter(|(at, _)| now.since(*at) < FULL_SHOWN_MS);
        lasting.or(passing.map(|(_, what)| format!("{}: {what}", Self::DISK_FULL)))
    }

    /// As [`Self::note_storage_error`], for work that may name a table which was dropped, or which
    /// a node with a new disk does not know yet.
    pub(crate) fn note_background_error(&self, error: &StoreError) {
        if !matches!(error, StoreError::UnknownKeyspace(_) | StoreError::UnknownTable(_)) {
            self.note_storage_error(error);
        }
    }

    pub(crate) fn refuse_repair(&self, error: &StoreError) -> RepairReply {
        self.note_background_error(error);
        RepairReply::Refused(error.to_string())
    }
}
