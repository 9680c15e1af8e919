//! The data API: validates client reads and writes and turns them into operations on rows.
//!
//! Owns the key that seals contexts and session tokens, the sibling caps and the locks of typed
//! keys.
//!
//! Calls `env`, `cluster`, `net`, `load`, `replica`, `hints`, `paxos` and `coordinate`.

mod batch;
mod many;
mod read;
mod resolve;
mod rows;
mod scan;
mod serial;
mod sibling_caps;
mod typed;
mod write;

pub(crate) use batch::MultiKey;
pub(crate) use read::Reads;
pub(crate) use resolve::Resolver;
pub(crate) use rows::RowReader;
pub(crate) use scan::Scans;
pub(crate) use serial::SerialOps;
pub(crate) use sibling_caps::SiblingCaps;
pub(crate) use typed::TypedWrites;
pub(crate) use write::Writes;
