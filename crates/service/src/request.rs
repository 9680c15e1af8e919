//! Requests.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use meridian_crdt::ContextToken;
use meridian_types::{
    ConsistencyLevel, Millis, RequestId, TableEdit, TableName, TableOptions, VnodeId, WriteId,
};

use crate::{Change, ChangeLayout, Diagnose, Hot, MergeFunctions, Precondition, ReadKey};

/// Metadata that accompanies every request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallContext {
    /// Identifies the request in the logs and traces of all nodes.
    pub id: RequestId,
    /// How long the caller waits before the request fails with [`crate::RequestError::Timeout`].
    pub timeout: Duration,
}

/// One request.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// Reads one key.
    Get(Get),
    /// Writes one key.
    Put(Put),
    /// Writes or deletes one key if a condition on its versions holds.
    PutIf(Put, Box<Precondition>),
    /// Deletes one key.
    Delete(Delete),
    /// Changes when a key expires.
    Touch(Touch),
    /// Reads several keys. Each read succeeds or fails independently.
    MultiGet(MultiGet),
    /// Writes or deletes several keys of one table. The batch is not atomic.
    Batch(Batch),
    /// Writes or deletes several keys atomically, even if the coordinator fails. The batch is not
    /// isolated: readers may see some writes before others.
    AtomicBatch(AtomicBatch),
    /// Changes a key of a typed table.
    Change(Change),
    /// Reads a key of a typed table.
    ReadKey(ReadKey),
    /// Reads a page of a table in token order.
    Scan(Scan),
    /// Returns a key as each of its replicas stores it, for diagnostics.
    Replicas(Get),
    /// Creates a keyspace.
    CreateKeyspace(CreateKeyspace),
    /// Creates a table.
    CreateTable(CreateTable),
    /// As [`Self::CreateTable`] with `if_not_exists`, for a client that names no policy: an existing
    /// table may have any.
    EnsureTable(CreateTable),
    /// Alters, truncates or drops a table.
    ChangeTable(ChangeTable),
    /// Describes one table.
    DescribeTable(TableName),
    /// Lists keyspaces and tables.
    ListTables,
    /// Shows datacenters, nodes and their liveness.
    Cluster,
    /// Accepts possible data loss on a node that cannot finish rebuilding.
    AcceptLoss(AcceptLoss),
    /// Compares the replicas' data and optionally repairs it.
    Verify(Verify),
    /// Returns the busiest vnodes and keys.
    Hot(Hot),
    /// Returns current problems and their remedies.
    Diagnose(Diagnose),
    /// Shows or changes a datacenter's layout.
    ChangeLayout(ChangeLayout),
    /// Lists or changes user-defined merge functions.
    MergeFunctions(MergeFunctions),
    /// Another request, as part of a session.
    InSession(InSession),
}

/// A request with session guarantees. On any node and at any consistency level, reads reflect the
/// session's earlier reads and writes, and writes are ordered after them.
///
/// Key reads, writes and scans can be part of a session.
#[derive(Clone, Debug, PartialEq)]
pub struct InSession {
    /// The latest session token, or several after concurrent requests. Empty for a new session.
    pub tokens: Vec<Bytes>,
    /// The request.
    pub request: Box<Request>,
}

impl InSession {
    /// The maximum number of tokens per request.
    pub const MAX_TOKENS: usize = 8;
}

/// Tracks the tokens of a session whose requests may run concurrently.
///
/// There are never more tokens than the peak number of concurrent requests, because each response
/// replaces the tokens that its request carried.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionTokens(Vec<Bytes>);

impl SessionTokens {
    /// Resumes a session from its tokens. An empty list starts a new session.
    #[must_use]
    pub fn new(tokens: Vec<Bytes>) -> Self {
        Self(tokens)
    }

    /// The tokens to send with the next request.
    #[must_use]
    pub fn to_send(&self) -> Vec<Bytes> {
        self.0.clone()
    }

    /// Replaces the tokens that a request carried with the token of its response.
    pub fn answered(&mut self, sent: &[Bytes], token: Bytes) {
        self.0.retain(|known| !sent.contains(known));
        self.0.push(token);
    }
}

impl Request {
    /// The size of the request's keys and values in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Get(get) | Self::Replicas(get) => get.key.len(),
            Self::Put(put) | Self::PutIf(put, _) => put.item.bytes(),
            Self::Delete(delete) => delete.key.len(),
            Self::Touch(touch) => touch.key.len(),
            Self::Change(change) => change.bytes(),
            Self::ReadKey(read) => read.key.len(),
            Self::MultiGet(gets) => gets.keys.iter().map(Bytes::len).sum(),
            Self::Batch(batch) => batch.items.iter().map(PutItem::bytes).sum(),
            Self::AtomicBatch(batch) => batch.writes.iter().map(|write| write.item.bytes()).sum(),
            Self::MergeFunctions(MergeFunctions::Register(register)) => register.module.len(),
            Self::InSession(part) => {
                part.request.bytes() + part.tokens.iter().map(Bytes::len).sum::<usize>()
            }
            _ => 0,
        }
    }

    /// The number of keys read or written; 1 for requests without keys.
    #[must_use]
    pub fn keys(&self) -> usize {
        match self {
            Self::MultiGet(gets) => gets.keys.len(),
            Self::Batch(batch) => batch.items.len(),
            Self::AtomicBatch(batch) => batch.writes.len(),
            Self::Change(change) => change.pop.map_or(change.steps.len(), |pop| pop.count),
            Self::InSession(part) => part.request.keys(),
            _ => 1,
        }
    }

    /// Whether the request can be part of a session: a key read, a write or a scan.
    #[must_use]
    pub fn may_be_in_session(&self) -> bool {
        matches!(
            self,
            Self::Get(_)
                | Self::Put(_)
                | Self::PutIf(..)
                | Self::Delete(_)
                | Self::Touch(_)
                | Self::MultiGet(_)
                | Self::Batch(_)
                | Self::AtomicBatch(_)
                | Self::Change(_)
                | Self::ReadKey(_)
                | Self::Scan(_)
        )
    }

    /// Whether this is a data request rather than an administrative one.
    #[must_use]
    pub fn is_of_data(&self) -> bool {
        match self {
            Self::CreateKeyspace(_)
            | Self::CreateTable(_)
            | Self::EnsureTable(_)
            | Self::ChangeTable(_)
            | Self::DescribeTable(_)
            | Self::ListTables
            | Self::Cluster
            | Self::AcceptLoss(_)
            | Self::Verify(_)
            | Self::Hot(_)
            | Self::Diagnose(_)
            | Self::ChangeLayout(_)
            | Self::MergeFunctions(_) => false,
            Self::InSession(part) => part.request.is_of_data(),
            _ => true,
        }
    }
}

/// Reads one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Get {
    /// The table.
    pub table: TableName,
    /// The key.
    pub key: Bytes,
    /// How many replicas must answer.
    pub consistency: ConsistencyLevel,
    /// Whether to return the causal context, which adds a small signing cost.
    pub with_context: bool,
}

/// When the value expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expiry {
    /// Use the table's default TTL.
    #[default]
    TableDefault,
    /// The value never expires.
    Never,
    /// The value expires at this time.
    At(Millis),
    /// Keep the current expiry, like `KEEPTTL`. The key is read first, at the same consistency
    /// level.
    Keep,
}

/// A precondition for a write. It is checked by a read at the same consistency level, so concurrent
/// writes may both pass it. Use SERIAL for compare-and-set.
pub type WriteCondition = Option<Condition>;

/// See [`WriteCondition`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Only if the key has no value.
    Absent,
    /// Only if the key has a value.
    Present,
}

/// Writes one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// The table.
    pub table: TableName,
    /// The key and value to write.
    pub item: PutItem,
    /// The precondition.
    pub condition: WriteCondition,
    /// How many replicas must acknowledge the write.
    pub consistency: ConsistencyLevel,
    /// Whether to return the causal context after the write.
    pub with_context: bool,
}

/// One write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutItem {
    /// The key.
    pub key: Bytes,
    /// The value; `None` deletes.
    pub value: Option<Bytes>,
    /// When the value expires.
    pub expiry: Expiry,
    /// The causal context from a read of this key. The write replaces only the values that it
    /// covers. Without a context, a `siblings` table adds the value as a sibling.
    pub context: Option<Bytes>,
    /// An idempotency key, generated if absent. Reuse it in retries so that the write is applied
    /// once.
    pub write_id: Option<WriteId>,
}

impl PutItem {
    /// The size of its key, value and context in bytes.
    #[doc(hidden)]
    #[must_use]
    pub fn bytes(&self) -> usize {
        let context = self.context.as_deref().map_or(0, ContextToken::unpacked_len);
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len) + context
    }
}

/// Deletes one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delete {
    /// The table.
    pub table: TableName,
    /// The key.
    pub key: Bytes,
    /// The causal context from a read of this key. Without it, the delete removes the values that
    /// a read at its level would return, and concurrent writes survive.
    pub context: Option<Bytes>,
    /// An idempotency key. Reuse it in retries.
    pub write_id: Option<WriteId>,
    /// How many replicas must acknowledge the write.
    pub consistency: ConsistencyLevel,
    /// Whether to read the key first and report whether it had a value.
    pub report_existed: bool,
}

/// Changes when a key's value expires. The value is read and written again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Touch {
    /// The table.
    pub table: TableName,
    /// The key.
    pub key: Bytes,
    /// The new expiry: [`Expiry::Never`] or [`Expiry::At`].
    pub expiry: Expiry,
    /// The consistency level of both the read and the write.
    pub consistency: ConsistencyLevel,
}

/// Reads many keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MultiGet {
    /// The table.
    pub table: TableName,
    /// The keys.
    pub keys: Vec<Bytes>,
    /// How many replicas must answer, for each key.
    pub consistency: ConsistencyLevel,
    /// Whether to return the causal contexts.
    pub with_context: bool,
}

/// Writes many keys of one table, in parallel; each succeeds or fails on its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The table.
    pub table: TableName,
    /// The writes.
    pub items: Vec<PutItem>,
    /// How many replicas must acknowledge each write.
    pub consistency: ConsistencyLevel,
}

/// Writes several keys of one keyspace atomically. It takes two more round trips than [`Batch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AtomicBatch {
    /// The writes. Duplicate keys and [`Expiry::Keep`] are rejected.
    pub writes: Vec<TableWrite>,
    /// How many replicas must acknowledge each write.
    pub consistency: ConsistencyLevel,
}

/// One write and its table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableWrite {
    /// The table.
    pub table: TableName,
    /// The key and value to write.
    pub item: PutItem,
}

/// Reads a page of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The table.
    pub table: TableName,
    /// [`crate::ScanOutcome::next`] from the previous page; `None` for the first page.
    pub cursor: Option<Bytes>,
    /// The maximum number of rows.
    pub limit: usize,
    /// Returns only keys with this prefix.
    pub prefix: Bytes,
    /// Whether to return values as well as keys.
    pub with_values: bool,
    /// How many replicas must answer, for each row.
    pub consistency: ConsistencyLevel,
}

/// Accepts possible data loss: the node serves reads of these vnodes from its current data,
/// although no intact replica is available. This is durable and cannot be undone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptLoss {
    /// The name of the node that accepts the loss. The request must be sent to that node.
    pub node: String,
    /// The keyspace.
    pub keyspace: String,
    /// The vnodes. Empty means all vnodes of the node.
    pub vnodes: Vec<VnodeId>,
}

/// Compares the replicas of a keyspace. One call runs for up to one second or half its timeout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verify {
    /// The keyspace.
    pub keyspace: String,
    /// Restricts verification to one table, named without its keyspace.
    pub table: Option<String>,
    /// The vnodes, in order. Empty means all vnodes.
    pub vnodes: Vec<VnodeId>,
    /// [`crate::Verified::next`] from the previous call; `None` for the first call.
    pub cursor: Option<Bytes>,
    /// Whether to repair rows that a replica has lost. If false, nothing is changed.
    pub mend: bool,
}

/// Creates a keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateKeyspace {
    /// Its name.
    pub name: String,
    /// The replication factor per datacenter. If empty, the cluster's default applies.
    pub replication: BTreeMap<String, u8>,
    /// Succeed if the keyspace already exists with at least the replicas in `replication`.
    pub if_not_exists: bool,
}

/// Creates a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateTable {
    /// Its name.
    pub name: TableName,
    /// The table's options.
    pub options: TableOptions,
    /// Succeed if the table already exists with this policy and, if the options have one, this TTL.
    pub if_not_exists: bool,
}

impl CreateTable {
    /// The request of a client that has named the policy, or has left it to the default.
    #[doc(hidden)]
    #[must_use]
    pub fn into_request(self, names_policy: bool) -> Request {
        match self.if_not_exists && !names_policy && self.options.merge.is_none() {
            true => Request::EnsureTable(self),
            false => Request::CreateTable(self),
        }
    }
}

/// Alters, truncates or drops a table. A truncation or drop needs every replica of the table. After
/// an alteration, unreachable nodes use the old options until they reconnect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeTable {
    /// Its name.
    pub name: TableName,
    /// The change to apply to a table.
    pub change: TableChange,
    /// Succeed if the table does not exist.
    pub if_exists: bool,
    /// Needed to replace one merge function by another, which nodes do not try on the data.
    pub force: bool,
}

/// The change to apply to a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableChange {
    /// Changes table options.
    Alter(Vec<TableEdit>),
    /// Removes all rows. A concurrent write may or may not survive.
    Truncate,
    /// Drops the table and revokes the roles on it. A later table with the same name starts empty.
    Drop,
}
