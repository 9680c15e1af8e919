//! What a connection has chosen.

use std::sync::Arc;

use meridian_types::{ConsistencyLevel, TableName, TableNameError};

use super::asking::KeptSession;
use super::merge_faults::FaultMode;
use super::reply::Protocol;
use super::watch::Watches;
use super::written::Written;
use crate::DoorsOptions;
use crate::access::Principal;

/// Numbered databases, as many as Redis has by default.
pub(super) const DATABASES: u8 = 16;

/// Which answers are sent, as `CLIENT REPLY` says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Answers {
    /// All.
    #[default]
    On,
    /// None.
    Off,
    /// Not the next one.
    SkipNext,
}

/// One connection's choices. Commands take from it what they need when they are understood, so a
/// later change does not touch those that run.
#[derive(Clone, Debug)]
pub(super) struct Session {
    /// As `CLIENT ID` shows it.
    pub(super) id: u64,
    /// Whether the client takes this node for one of a Redis Cluster.
    pub(super) in_cluster: bool,
    /// As `CLIENT SETNAME` gave it.
    pub(super) name: String,
    /// The table that commands are about.
    pub(super) table: TableName,
    /// Its number, where it is a numbered database.
    pub(super) database: Option<u8>,
    /// The level of reads and writes.
    pub(super) level: ConsistencyLevel,
    /// The dialect.
    pub(super) protocol: Protocol,
    /// The client, once it has logged in or if the node needs no login.
    pub(super) principal: Option<Principal>,
    /// Which answers are sent.
    pub(super) answers: Answers,
    /// How replies report a failed merge.
    pub(super) faults: FaultMode,
    /// The session that its reads and writes are part of.
    pub(super) kept: Option<Arc<KeptSession>>,
    /// The keys that the next transaction must find unchanged.
    pub(super) watched: Watches,
    /// At which levels it has written.
    pub(super) written: Written,
}

impl Session {
    pub(super) fn new(
        id: u64,
        in_cluster: bool,
        options: &DoorsOptions,
    ) -> Result<Self, TableNameError> {
        let table = database(options, 0)?;
        Ok(Self { id, in_cluster, database: Some(0), ..Self::of_table(table, options) })
    }

    /// The defaults, with a table selected.
    pub(super) fn of_table(table: TableName, options: &DoorsOptions) -> Self {
        Self {
            id: 0,
            in_cluster: false,
            name: String::new(),
            faults: FaultMode::Default,
            table,
            database: None,
            level: options.default_consistency,
            protocol: Protocol::Resp2,
            principal: None,
            answers: Answers::On,
            kept: None,
            watched: Watches::default(),
            written: Written::default(),
        }
    }
}

/// The table of a numbered database.
pub(super) fn database(options: &DoorsOptions, number: u8) -> Result<TableName, TableNameError> {
    TableName::new(&options.resp_keyspace, &format!("db{number}"))
}
