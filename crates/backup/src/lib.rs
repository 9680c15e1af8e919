//! Backup and restore, to directories and S3.
//!
//! A backup holds the logical records of each table, which a client pages out of a running cluster
//! and later writes into any other (ADR 0051). `docs/formats/backup.md` describes the files.
#![deny(missing_docs)]
#![allow(clippy::disallowed_methods, reason = "backups are named and locked by the system clock")]

mod chunk;
mod connection;
mod create;
mod definitions;
mod encryption;
mod error;
mod export;
mod follow;
mod identity;
mod job;
#[doc(hidden)]
pub mod keyspace;
mod layers;
mod lease;
mod manifest;
mod marks;
mod object;
mod points;
mod prune;
mod replacement;
mod repository;
#[doc(hidden)]
pub mod restart;
mod restore;
mod s3;
mod save;
#[doc(hidden)]
pub mod sorted;
mod task;
mod temporary;
#[doc(hidden)]
pub mod type_conflicts;
mod verify;
#[doc(hidden)]
pub mod worker;

pub use connection::{CallError, Connection};
pub use create::{CreateOptions, create};
pub use encryption::Key;
pub use error::BackupError;
pub use follow::{FAILING, follow};
pub use job::{Job, Progress};
pub use manifest::{Listed, Summary, list};
pub use prune::{PruneOptions, Pruned, prune};
pub use repository::Repository;
pub use restore::{RestoreOptions, Restored, Selection, restore};
pub use s3::install_tls_provider;
pub use verify::{Verified, verify};
