//! Responses.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_types::{
    ConsistencyLevel, DcId, Hlc, Incarnation, KeyspaceDef, Millis, NodeId, NodeState, TableDef,
};

use crate::{ChangeOutcome, Diagnosis, FunctionView, Heat, KeyOutcome, LayoutView, RequestError};

/// The response to a request. The variant corresponds to the request's variant.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The response to [`crate::Request::Get`].
    Got(GetOutcome),
    /// The response to [`crate::Request::Put`] and [`crate::Request::Delete`].
    Put(PutOutcome),
    /// The response to [`crate::Request::Touch`].
    Touched(TouchOutcome),
    /// The response to [`crate::Request::MultiGet`], in request order.
    MultiGot(Vec<Result<GetOutcome, RequestError>>),
    /// The response to [`crate::Request::Batch`] and [`crate::Request::AtomicBatch`]. For an atomic
    /// batch, every result is a success.
    Batch(BatchOutcome),
    /// The response to [`crate::Request::Change`].
    Changed(ChangeOutcome),
    /// The response to [`crate::Request::ReadKey`].
    Key(KeyOutcome),
    /// The response to [`crate::Request::Scan`].
    Page(ScanOutcome),
    /// The response to [`crate::Request::Replicas`].
    Replicas(Vec<ReplicaRow>),
    /// The response to [`crate::Request::CreateKeyspace`], [`crate::Request::CreateTable`] and
    /// [`crate::Request::ChangeTable`].
    Created {
        /// False if nothing changed, for example because of `if_not_exists`.
        new: bool,
    },
    /// The response to [`crate::Request::DescribeTable`].
    Table(TableView),
    /// The response to [`crate::Request::ListTables`].
    Tables {
        /// The keyspaces, by name.
        keyspaces: Vec<KeyspaceDef>,
        /// The tables, by name.
        tables: Vec<TableDef>,
    },
    /// The response to [`crate::Request::Cluster`].
    Cluster(ClusterView),
    /// The response to [`crate::Request::AcceptLoss`].
    LossAccepted {
        /// The number of vnodes that may have lost data.
        vnodes: u64,
    },
    /// The response to [`crate::Request::Verify`].
    Verified(Verified),
    /// The response to [`crate::Request::Hot`].
    Heat(Heat),
    /// The response to [`crate::Request::Diagnose`].
    Diagnosis(Diagnosis),
    /// The response to [`crate::Request::ChangeLayout`].
    Layout(LayoutView),
    /// The response to [`crate::Request::MergeFunctions`], sorted by name.
    Functions(Vec<FunctionView>),
    /// The response to [`crate::Request::InSession`].
    InSession(SessionOutcome),
}

/// The response to a request within a session.
#[derive(Clone, Debug, PartialEq)]
pub struct SessionOutcome {
    /// The updated session token. It replaces the tokens sent with the request.
    pub token: Bytes,
    /// The request's own outcome.
    pub outcome: Box<Outcome>,
}

/// A value with its timestamp and expiry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadValue {
    /// The value.
    pub value: Bytes,
    /// The HLC timestamp of the write.
    pub stamp: Hlc,
    /// When the value expires.
    pub expires: Option<Millis>,
}

/// The values of a key: none, one, or several siblings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GetOutcome {
    /// The values, sorted by dot so that all readers of the same state see the same order.
    pub values: Vec<ReadValue>,
    /// The opaque causal context, if requested. It is returned even if the key has no value.
    pub context: Option<Bytes>,
}

impl GetOutcome {
    /// The size of the values in bytes, as counted against memory and response limits.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.values.iter().map(|read| read.value.len()).sum()
    }
}

/// The result of a write that reached its consistency level.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutOutcome {
    /// Whether the condition held; a write without one always applies.
    pub applied: bool,
    /// Whether the key had a value; `None` if the key was not read.
    pub existed: Option<bool>,
    /// The causal context after the write, if requested.
    pub context: Option<Bytes>,
    /// The HLC timestamp of the write.
    pub stamp: Hlc,
}

/// The result of changing a key's expiry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TouchOutcome {
    /// Whether there was a value to change.
    pub existed: bool,
    /// Whether its expiry changed.
    pub changed: bool,
}

/// The results of a batch.
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use = "single writes may have failed"]
pub struct BatchOutcome {
    /// One result per write, in request order.
    pub results: Vec<Result<PutOutcome, RequestError>>,
}

/// A row of a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanRow {
    /// The key.
    pub key: Bytes,
    /// The values; empty if only keys were requested.
    pub values: Vec<ReadValue>,
}

impl ScanRow {
    /// The size of the row in bytes, as counted against memory and response limits.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.key.len() + self.values.iter().map(|read| read.value.len()).sum::<usize>()
    }
}

/// A page of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanOutcome {
    /// The rows, in token order.
    pub rows: Vec<ScanRow>,
    /// The cursor for the next page; `None` on the last page.
    pub next: Option<Bytes>,
}

/// What one replica stores under a key.
#[derive(Clone, Debug, PartialEq)]
pub struct ReplicaRow {
    /// The replica.
    pub node: String,
    /// Its datacenter.
    pub datacenter: String,
    /// The replica's live values, or the reason why it did not respond.
    pub values: Result<Vec<ReadValue>, String>,
    /// Digest of the vnode clock: equal digests mean equal histories.
    pub clock_digest: Option<u128>,
}

/// The result of one verification call.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Verified {
    /// The number of rows compared in this call.
    pub rows: u64,
    /// The number of vnodes completed, including earlier calls.
    pub done: u64,
    /// The total number of vnodes to verify.
    pub vnodes: u64,
    /// Rows that differ between replicas in a way that their clocks do not explain.
    pub differing: Vec<DifferingRow>,
    /// The number of rows that changed too often to be compared.
    pub open: u64,
    /// Replicas that missed part of the comparison, by name, with the reason.
    pub absent: BTreeMap<String, String>,
    /// The cursor for the next call; `None` when verification is complete.
    pub next: Option<Bytes>,
}

/// A row that differs between replicas.
#[derive(Clone, Debug, PartialEq)]
pub struct DifferingRow {
    /// Its table.
    pub table: String,
    /// Its key.
    pub key: Bytes,
    /// Whether the row was repaired.
    pub mended: bool,
    /// The row as each replica stored it.
    pub replicas: Vec<ReplicaRow>,
}

/// A table's definition and its size on the responding node.
#[derive(Clone, Debug, PartialEq)]
pub struct TableView {
    /// Its definition.
    pub def: TableDef,
    /// The replication factor per datacenter.
    pub replication: BTreeMap<String, u8>,
    /// The estimated number of rows on the responding node.
    pub estimated_rows: u64,
    /// The size on the responding node's disk.
    pub disk_bytes: u64,
}

/// The cluster as the coordinator sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterView {
    /// The cluster's name.
    pub name: String,
    /// The coordinator.
    pub answered_by: NodeId,
    /// The consistency level of requests that do not specify one.
    pub default_consistency: ConsistencyLevel,
    /// The datacenters.
    pub datacenters: Vec<DcView>,
    /// The nodes.
    pub nodes: Vec<NodeView>,
    /// When the coordinator last finished verifying the vnodes that it leads; `None` if it has not
    /// done so since startup.
    pub verified: Option<Millis>,
    /// Rows in those vnodes that still differ between replicas and must be rewritten or deleted.
    pub differing_rows: u64,
}

/// A datacenter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DcView {
    /// Its id.
    pub id: DcId,
    /// Its name.
    pub name: String,
}

/// A node as the coordinator sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeView {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Its datacenter.
    pub datacenter: String,
    /// Its rack.
    pub rack: String,
    /// Whether the coordinator sends it requests: the link is up and the node is not marked down.
    pub alive: bool,
    /// The node's status according to gossip.
    pub state: NodeState,
    /// Milliseconds since the status last changed.
    pub state_ms: u64,
    /// The suspicion level of the phi accrual failure detector.
    pub phi: f64,
    /// The node's incarnation, if known.
    pub incarnation: Option<Incarnation>,
    /// Hints that the coordinator stores for the node.
    pub hints: u64,
    /// Vnodes whose clock differed from the coordinator's at the last exchange.
    pub differing_vnodes: u64,
    /// Vnodes that the node is rebuilding, on which reads are restricted.
    pub unsound_vnodes: u64,
    /// Writes that the node had and the coordinator lacked at the last exchange.
    pub behind_dots: u64,
    /// The age of the oldest of those writes, in milliseconds.
    pub behind_ms: u64,
    /// The address of the node's Redis Cluster listener, if it has one.
    pub resp_cluster: Option<String>,
}
