//! Storage failures: a full disk passes, while other errors last until a restart.

use std::sync::Arc;

use meridian_repair::message::RepairReply;
use meridian_store::{BatchError, HintError, RegisterError, Store, StoreError};
use meridian_types::Millis;
use parking_lot::Mutex;

use super::Env;

/// How long the health page shows a full disk after the last write that it refused.
const FULL_SHOWN_MS: u64 = 10_000;

/// An error of the store, the hint log, the batchlog or the Paxos state.
pub(crate) trait StorageFailure {
    fn note_in(&self, health: &Health);
}

impl StorageFailure for StoreError {
    fn note_in(&self, health: &Health) {
        match self {
            // The work was for a table, an owner or an incarnation that this node has no longer, or
            // not yet. Its storage is sound.
            Self::UnknownKeyspace(_)
            | Self::UnknownTable(_)
            | Self::Left { .. }
            | Self::StaleEpoch { .. }
            | Self::BehindPull { .. }
            | Self::Fenced { .. }
            | Self::Void { .. } => return,
            // Every replica has that row, and failing them all would stop the cluster.
            Self::SetAside { .. } => return,
            // A job can outlast its store in a shutdown or a vnode split.
            Self::Closed if health.env.is_stopping() => return,
            _ => tracing::error!(error = %self, "storage error"),
        }
        health.note(self.to_string(), self.is_for_want_of_room());
        if !self.is_for_want_of_room()
            && let Err(why) = health.store.note_damage(self)
        {
            tracing::error!(%why, "cannot record the corruption for recovery at the next start");
        }
    }
}

macro_rules! metadata_failures {
    ($($error:ty)*) => {$(
        impl StorageFailure for $error {
            fn note_in(&self, health: &Health) {
                let is_full = matches!(self, Self::Metadata(cause) if cause.is_disk_full());
                health.note(self.to_string(), is_full);
            }
        }
    )*};
}

metadata_failures!(HintError BatchError RegisterError);

/// Records storage failures for the health page.
pub(crate) struct Health {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    /// The first lasting failure.
    pub(crate) failure: Mutex<Option<String>>,
    /// The last write that a full disk refused.
    pub(crate) disk_full: Mutex<Option<(Millis, String)>>,
}

impl Health {
    /// How the description of a failure begins if freeing space ends it.
    pub(crate) const DISK_FULL: &str = "out of disk space";

    pub(crate) fn first_failure(&self) -> Option<String> {
        self.store.must_stop().or_else(|| self.failure()).or_else(|| self.store.metadata_failure())
    }

    /// Records a storage error. A full disk is temporary; any other error lasts until a restart.
    pub(crate) fn note_storage_error(&self, error: &impl StorageFailure) {
        error.note_in(self);
    }

    /// The value of a storage operation. Its error is recorded.
    pub(crate) fn check<T>(&self, result: Result<T, impl StorageFailure>) -> Option<T> {
        result.inspect_err(|error| error.note_in(self)).ok()
    }

    /// As [`Self::check`], for a job that the end of the node may have aborted.
    pub(crate) fn check_job<T, A>(
        &self,
        job: Result<Result<T, impl StorageFailure>, A>,
    ) -> Option<T> {
        self.check(job.ok()?)
    }

    fn note(&self, what: String, is_disk_full: bool) {
        match is_disk_full {
            true => *self.disk_full.lock() = Some((self.env.now(), what)),
            false => self.note_failure(what),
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

    pub(crate) fn refuse_repair(&self, error: &StoreError) -> RepairReply {
        self.note_storage_error(error);
        RepairReply::Refused(error.to_string())
    }
}
