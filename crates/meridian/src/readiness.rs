//! Decides whether a node can serve requests, and whether a rolling restart may move on from it.
//!
//! A read through the node, as a client would send it, detects a lost quorum and a node that has not
//! joined. It stays in the datacenter, so a partition between datacenters leaves every node ready.

use std::time::Duration;

use bytes::Bytes;
use meridian_runtime::Node;
use meridian_service::{CallContext, Get, Outcome, Request, RequestError, Service};
use meridian_types::{ConsistencyLevel, RequestId, TableName};
use tokio::sync::Mutex;
use tokio::time::Instant;
use uuid::Uuid;

/// How long a result is reused. This bounds the work that unauthenticated callers can cause.
const FRESH_FOR: Duration = Duration::from_millis(500);

const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The most keys that are tried. One success is enough: taking out a node that serves some keys
/// would turn a partial outage into a full one.
const KEYS: u8 = 16;

/// The last result, and when it was found.
#[derive(Default)]
pub(crate) struct ReadinessProbe(Mutex<Option<(Instant, Result<(), String>)>>);

impl ReadinessProbe {
    /// Returns the reason if the node cannot serve. Concurrent callers share one probe.
    pub(crate) async fn check(&self, node: &Node) -> Result<(), String> {
        let mut last = self.0.lock().await;
        if let Some((_, result)) = last.as_ref().filter(|(at, _)| at.elapsed() < FRESH_FOR) {
            return result.clone();
        }
        let result = probe(node).await;
        *last = Some((Instant::now(), result.clone()));
        result
    }
}

async fn probe(node: &Node) -> Result<(), String> {
    read(node).await?;
    // The other replicas answer that read even if this node is empty.
    if node.is_catching_up().await {
        return Err("the node is rebuilding its data; see /health".to_owned());
    }
    Ok(())
}

async fn read(node: &dyn Service) -> Result<(), String> {
    let Some((table, consistency)) = target(node).await else { return Ok(()) };
    let began = Instant::now();
    for number in (0..KEYS).take_while(|_| began.elapsed() < READ_TIMEOUT) {
        let (table, key) = (table.clone(), Bytes::from(vec![0xff, number]));
        let get = Get { table, key, consistency, with_context: false };
        match call(node, Request::Get(get)).await {
            // Taking an overloaded node out would overload the others.
            Err(RequestError::Overloaded { .. }) => return Ok(()),
            Err(error) if error.is_retryable() => {}
            _ => return Ok(()),
        }
    }
    Err(format!("too few replicas answer reads at {consistency}; see /health"))
}

/// A table of the keyspace with the most replicas in this datacenter, and the level to read it at.
async fn target(node: &dyn Service) -> Option<(TableName, ConsistencyLevel)> {
    let Ok(Outcome::Cluster(view)) = call(node, Request::Cluster).await else { return None };
    let Ok(Outcome::Tables { keyspaces, tables }) = call(node, Request::ListTables).await else {
        return None;
    };
    let dc = &view.nodes.iter().find(|it| it.id == view.answered_by)?.datacenter;
    let with_table = keyspaces.iter().filter_map(|keyspace| {
        let table = tables.iter().find(|table| table.keyspace == keyspace.id)?;
        Some((keyspace.replication.get(dc), &table.name))
    });
    let (_, table) = with_table.max_by_key(|(replicas, _)| *replicas)?;
    let level = match view.default_consistency {
        ConsistencyLevel::Any | ConsistencyLevel::One => ConsistencyLevel::One,
        ConsistencyLevel::LocalOne => ConsistencyLevel::LocalOne,
        _ => ConsistencyLevel::LocalQuorum,
    };
    Some((table.clone(), level))
}

async fn call(node: &dyn Service, request: Request) -> Result<Outcome, RequestError> {
    node.call(CallContext { id: RequestId(Uuid::now_v7()), timeout: READ_TIMEOUT }, request).await
}
