//! Why a backup command failed.

use crate::CallError;

/// Why a backup command failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// A file of the repository is missing or has the wrong content.
    #[error("{file} {why}")]
    Damaged {
        /// The file's full path or URL.
        file: String,
        /// What is wrong with it.
        why: String,
    },
    /// The directory or the S3 server failed.
    #[error("cannot {action} {file}: {why}")]
    Storage {
        /// `open`, `read`, `write`, `list` or `delete`.
        action: &'static str,
        /// The file's full path or URL.
        file: String,
        /// The error of the storage.
        why: String,
    },
    /// The cluster refused a request or did not answer.
    #[error(transparent)]
    Cluster(#[from] CallError),
    /// The command cannot do what it was asked to.
    #[error("{0}")]
    Refused(String),
    /// [`crate::Job::stop`] was called.
    #[error("interrupted")]
    Stopped,
    /// Another error, and the state that it has left.
    #[error("{cause}; {consequence}")]
    Aborted {
        /// The error.
        cause: Box<Self>,
        /// What has changed, and what to do next.
        consequence: String,
    },
}

impl BackupError {
    pub(crate) fn leaving(self, consequence: impl Into<String>) -> Self {
        Self::Aborted { cause: Box::new(self), consequence: consequence.into() }
    }
}

pub(crate) type Result<T> = std::result::Result<T, BackupError>;
