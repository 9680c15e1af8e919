//! Tells a full disk, which passes, from storage errors that last until a restart.

use meridian_store::{BatchError, HintError, RegisterError};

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
