//! File, environment and flags become validated [`Options`].
//!
//! Three layers, the later wins: a TOML file, environment variables `MERIDIAN_SECTION__KEY`, and
//! `--set section.key=value`. [`KEYS`] is the one table of every key with its default, bounds and
//! reason; validation, error texts, `meridian config check` and `docs/reference/configuration.md` all read
//! it.
//!
//! Knows: keys, where each value came from, which values are possible together.
//! Must not know: what options do.
//!
//! Invariants:
//! - [`Options`] are total and consistent: whoever holds one need not check it again.
//! - Every error names the key, where its value came from (file and line, variable or flag) and
//!   what is allowed. Secrets are in no error, `Debug` output or listing.
#![deny(missing_docs)]

mod backup;
mod check;
mod discovery;
mod error;
mod health;
mod key;
mod keys;
mod l2;
mod log_level;
mod memory;
mod options;
mod raw;
mod reference;
mod secret_file;
mod source;
mod tls;
mod traces;
mod validate;
mod value;

#[cfg(test)]
mod tests;

pub use backup::BackupOptions;
pub use check::{Effective, Loaded};
pub use discovery::{DiscoveryOptions, Enrollment, MAX_SEEDS, check_name};
pub use error::OptionsError;
pub use keys::{Default, KEYS, Key, Kind};
pub use options::{
    ClusterOptions, DoorsOptions, ForgettingOptions, LimitsOptions, LinksOptions, LogFormat,
    NodeOptions, Options, ReplicationOptions, Secret, StorageOptions, SyncPolicy, TelemetryOptions,
    VerificationOptions,
};
pub use reference::reference;
pub use source::{Origin, Sources};
pub use traces::TraceOptions;
