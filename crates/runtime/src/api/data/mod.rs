//! The data API: validates client reads and writes and turns them into operations on rows.
//!
//! Owns the key that seals contexts and session tokens, and the sibling caps.
//!
//! Calls `env`, `cluster`, `net`, `load`, `replica`, `hints`, `paxos` and `coordinate`.

mod backup;
mod changes;
mod command;
mod folding;
mod many;
mod merge_failures;
mod path;
mod put_contexts;
mod query;
mod query_cursor;
mod read;
mod released;
mod resolve;
mod rows;
mod scan;
mod serial;
mod sibling_caps;
mod sibling_names;
mod survey;
mod typed;
mod versions;
mod wait_line;
mod watch;

pub(crate) use backup::{Exporter, Importer, same_table};
pub(crate) use changes::{ChangeLister, TableActivity};
pub(crate) use command::{Action, Command, Reply, ValueCommand, ValueReply};
pub(crate) use folding::Folder;
pub(crate) use path::{
    AtomicBatches, Batch, Committer, Dispatcher, Drain, Mode, Origin, Planner, Replies,
    RequestPath, RowEvaluator, SerialBatches, Validator, is_serial_assignment, only_command,
};
pub(crate) use put_contexts::PutContexts;
pub(crate) use query::IndexQuery;
pub(crate) use read::Reads;
pub(crate) use resolve::Resolver;
pub(crate) use rows::RowReader;
pub(crate) use scan::{Scans, cursor_of, position_of};
pub(crate) use serial::{Claims, SerialOps, SerialUpkeep, quorum_of, scope_of};
pub(crate) use sibling_caps::SiblingCaps;
pub(crate) use sibling_names::{SiblingName, name_sibling};
pub(crate) use survey::Surveyor;
pub(crate) use typed::TypedReads;
pub(crate) use versions::{Versions, key_and_sort_key};
pub(crate) use wait_line::{WaitLineHost, WaitLines};
pub(crate) use watch::{WatchSource, Watches};
