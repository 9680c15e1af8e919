//! What a command comes to, once it is understood.

use std::sync::Arc;

use bytes::Bytes;
use meridian_service::{Get, ListOperation, Publication, Put, Request, Shows, Touch};
use meridian_types::{ConsistencyLevel, TableName};

use super::info::Info;
use super::key_scan::KeyScan;
use super::keys::{BlockingPop, KeyWork};
use super::listener::Listen;
use super::login::Login;
use super::reply::Reply;
use super::script::ScriptWork;
use super::shards::Shown;
use super::slow::Said;
use super::transaction::Exec;
use super::watch::Watched;
use super::written::Written;

/// What to do with a command.
#[derive(Debug)]
pub(super) enum Action {
    /// Answer at once.
    Reply(Reply),
    /// Ask the service, then answer.
    Run(Work),
    /// Change what the connection listens to, behind all answers before it.
    Listen(Listen),
    /// Check credentials, then answer.
    Login(Box<Login>),
    /// Answer, then close the connection.
    Quit,
}

/// What to ask the service.
#[derive(Debug)]
pub(super) enum Work {
    /// One request.
    Ask(Request, Shape),
    /// `SET ... GET`: reads the old value and writes the new one.
    Swap(Put),
    /// Deletes keys and counts those that had a value.
    Delete {
        /// The table.
        table: TableName,
        /// The keys.
        keys: Vec<Bytes>,
        /// The level of each.
        consistency: ConsistencyLevel,
    },
    /// What is asked of keys of typed tables, and what every table answers of its keys.
    Key(KeyWork),
    /// Some key, whichever.
    RandomKey(KeyScan),
    /// Notes the versions of keys for the next `EXEC`.
    Watch(Vec<Arc<Watched>>),
    /// `EVAL`, its variants and `SCRIPT`.
    Script(Box<ScriptWork>),
    /// The commands between `MULTI` and `EXEC`.
    Exec(Box<Exec>),
    /// Consecutive writes of a pipeline to these keys of one slot. They travel as one transaction,
    /// or their work runs separately if the slot has no upgraded replica.
    Series(Vec<Said>, Vec<Bytes>, Vec<Self>),
    /// Changes an expiry if the present one allows it.
    TouchIf(Touch, TouchRule),
    /// A page of keys.
    Scan(KeyScan, Filter),
    /// All keys that fit a pattern.
    Keys(KeyScan, Bytes),
    /// The number of keys in a table.
    CountKeys(KeyScan),
    /// Truncates the tables of the numbered databases.
    FlushAll(Vec<TableName>),
    /// The connection's session, as everything before has left it.
    ShowSession,
    /// How many replicas have what the connection has written.
    Wait(Written),
    /// Tells those who listen to a channel.
    Publish(Publication),
    /// Which node leads which of a table's keys.
    Shards(TableName, Shown),
    /// What `INFO` shows.
    Info(Info),
}

/// How an outcome becomes a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// The value, or null.
    Value,
    /// The length of the value, 0 without one.
    Length,
    /// `OK`.
    Done,
    /// All values, and the context that a write of them takes.
    Siblings,
    /// The context after a write, or null where the condition did not hold.
    Context,
    /// `OK`, or null where the condition did not hold.
    DoneIf,
    /// 1, or 0 where the condition did not hold.
    Applied,
    /// The values, null for those that are missing.
    Values,
    /// `OK` if every write succeeded.
    AllDone,
    /// 1 if there was a value to change, 0 otherwise.
    Existed,
    /// 1 if something changed, 0 otherwise.
    Changed,
    /// What `CLUSTER INFO` shows of the nodes.
    Nodes,
    /// The answering node's id, as Redis writes one.
    NodeId,
}

/// How an expiry is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpiryShape {
    /// Seconds from now, rounded as Redis does.
    Seconds,
    /// Milliseconds from now.
    Millis,
    /// Seconds since the Unix epoch.
    AtSeconds,
    /// Milliseconds since the Unix epoch.
    AtMillis,
}

/// When `EXPIRE` and its kin change an expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TouchRule {
    /// Only if there is none.
    None,
    /// Only if there is one.
    Some,
    /// Only if the new one is later. No expiry counts as never.
    Later,
    /// Only if the new one is sooner.
    Sooner,
    /// Only if there is one, and the new one is sooner.
    SomeAndSooner,
}

/// What `SCAN` lets through.
#[derive(Debug, Default)]
pub(super) struct Filter {
    /// `MATCH`.
    pub(super) pattern: Option<Bytes>,
    /// `TYPE`, in small letters.
    pub(super) kind: Option<String>,
}

/// Whether a request writes keys.
pub(super) fn is_write(request: &Request) -> bool {
    matches!(
        request,
        Request::Put(_)
            | Request::Delete(_)
            | Request::Touch(_)
            | Request::Change(_)
            | Request::Batch(_)
            | Request::AtomicBatch(_)
    )
}

impl Work {
    /// Whether it writes keys.
    pub(super) fn writes(&self) -> bool {
        match self {
            Self::Ask(request, _) => is_write(request),
            Self::Key(work) => work.writes(),
            Self::Script(script) => script.writes(),
            Self::Exec(exec) => exec.writes(),
            Self::Swap(_) | Self::Delete { .. } | Self::TouchIf(..) | Self::Series(..) => true,
            Self::Scan(..)
            | Self::Keys(..)
            | Self::CountKeys(_)
            | Self::FlushAll(_)
            | Self::RandomKey(_)
            | Self::Watch(_)
            | Self::ShowSession
            | Self::Wait(_)
            | Self::Publish(_)
            | Self::Shards(..)
            | Self::Info(..) => false,
        }
    }

    /// Whether a pipeline orders it like a write.
    pub(super) fn is_exclusive(&self) -> bool {
        let is_ordered =
            matches!(self, Self::Watch(_) | Self::Exec(_) | Self::Ask(Request::ChangeTable(_), _));
        is_ordered || matches!(self, Self::FlushAll(_)) || self.writes()
    }

    /// The pop, if the command blocks its connection.
    pub(super) fn blocking(&self) -> Option<&BlockingPop> {
        if let Self::Key(KeyWork::Blocking(pop)) = self { Some(pop) } else { None }
    }

    /// Whether it takes several requests that must be one atomic step.
    pub(super) fn has_steps(&self) -> bool {
        match self {
            Self::Swap(_) | Self::TouchIf(..) => true,
            Self::Key(work) => work.has_steps(),
            _ => false,
        }
    }

    /// Whether all of its keys are in the selected table.
    pub(super) fn stays_in_table(&self) -> bool {
        !matches!(self, Self::Key(KeyWork::Copy(copy)) if copy.into != copy.place.table)
    }

    /// Whether it can be part of a [`Self::Series`]: a write with a short reply, whose cost is
    /// bounded by its arguments.
    pub(super) fn fits_series(&self) -> bool {
        match self {
            Self::Ask(Request::Put(put), _) => !put.with_context,
            Self::Ask(Request::Touch(_) | Request::Batch(_), _) | Self::Delete { .. } => true,
            Self::Key(KeyWork::Change(change, _)) => change.shows != Shows::Before,
            Self::Key(KeyWork::List(_, command, _)) => {
                matches!(command.operation, ListOperation::Push { .. })
            }
            _ => false,
        }
    }

    /// Whether it sends exactly one request, which writes. Only such work can be sequenced.
    pub(super) fn is_one_write(&self) -> bool {
        match self {
            Self::Ask(Request::Put(_), _) | Self::Key(KeyWork::Change(..)) | Self::Series(..) => {
                true
            }
            Self::Key(KeyWork::List(_, command, _)) => {
                matches!(command.operation, ListOperation::Push { .. } | ListOperation::Pop { .. })
            }
            _ => false,
        }
    }

    pub(super) fn keys(&self) -> Vec<Bytes> {
        let mut keys = Vec::new();
        self.each_key(|key| keys.push(key.clone()));
        keys
    }

    /// Whether it shows what the commands before it have done, whatever their keys. It is about no table.
    pub(super) fn follows_all(&self) -> bool {
        matches!(self, Self::ShowSession | Self::Wait(_) | Self::Publish(_) | Self::FlushAll(_))
    }

    /// Visits every key that the command reads or writes. A scan has none.
    pub(super) fn each_key(&self, mut see: impl FnMut(&Bytes)) {
        match self {
            Self::Ask(request, _) => match request {
                Request::Get(Get { key, .. }) | Request::Replicas(Get { key, .. }) => see(key),
                Request::Put(put) => see(&put.item.key),
                Request::Delete(delete) => see(&delete.key),
                Request::Touch(touch) => see(&touch.key),
                Request::MultiGet(get) => get.keys.iter().for_each(see),
                Request::Batch(batch) => batch.items.iter().for_each(|item| see(&item.key)),
                _ => {}
            },
            Self::Key(work) => work.each_key(see),
            Self::Script(script) => script.each_key(see),
            Self::Exec(exec) => exec.each_key(&mut see),
            Self::Swap(put) => see(&put.item.key),
            Self::Watch(watched) => watched.iter().for_each(|watched| see(&watched.key)),
            Self::Delete { keys, .. } | Self::Series(_, keys, _) => keys.iter().for_each(see),
            Self::TouchIf(touch, _) => see(&touch.key),
            Self::Scan(..)
            | Self::Keys(..)
            | Self::CountKeys(_)
            | Self::FlushAll(_)
            | Self::RandomKey(_)
            | Self::ShowSession
            | Self::Wait(_)
            | Self::Publish(_)
            | Self::Shards(..)
            | Self::Info(..) => {}
        }
    }
}
