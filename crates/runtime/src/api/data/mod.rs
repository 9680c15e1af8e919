//! The data API: validates client reads and writes and turns them into operations on rows.
//!
//! Owns the key that seals contexts and session tokens, and the sibling caps.
//!
//! Calls `env`, `cluster`, `net`, `load`, `replica`, `hints`, `paxos` and `coordinate`.

mod backup;
mod batch;
mod many;
mod merge_failures;
mod parts;
mod read;
mod resolve;
mod rows;
mod scan;
mod serial;
mod sibling_caps;
mod transact;
mod typed;
mod wait_line;
mod watch;
mod write;

use meridian_service::RequestError;

pub(crate) use backup::{Exporter, Importer};
pub(crate) use batch::MultiKey;
pub(crate) use read::Reads;
pub(crate) use resolve::Resolver;
pub(crate) use rows::RowReader;
pub(crate) use scan::Scans;
pub(crate) use serial::{SerialOps, SerialUpkeep, scope_of};
pub(crate) use sibling_caps::SiblingCaps;
pub(crate) use transact::{Executor, Transactions};
pub(crate) use typed::TypedWrites;
pub(crate) use wait_line::{WaitLineHost, WaitLines};
pub(crate) use watch::{WatchSource, Watches};
pub(crate) use write::{PlainEvaluator, Writes};

/// Whether a leading replica refused a write without effect, for a reason that may be its own.
///
/// That includes `Unavailable`: a replica that has just restarted has its local links before those
/// to other datacenters.
fn another_replica_may_lead(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::Failed { write: false, .. }
            | RequestError::Unavailable { .. }
            | RequestError::SessionBehind { .. }
            | RequestError::Stopping
    )
}
