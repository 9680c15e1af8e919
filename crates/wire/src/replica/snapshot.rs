//! Snapshot reads of typed keys.

use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::snapshot::{KeySnapshot, SnapshotRequest};
use meridian_crdt::Context;
use meridian_service::{Outcome, Request};
use meridian_types::{Epoch, Millis, NodeId, TableId};

use super::WireFault;
use super::parts::{clock, context, required};
use crate::v1;
use crate::v1::client_request::Request as Asked;

impl From<&SnapshotRequest> for v1::ReadSnapshot {
    fn from(request: &SnapshotRequest) -> Self {
        Self {
            table: request.table.0,
            read: Some(request.read.clone().into()),
            now_ms: request.now.0,
            kind: v1::ReadKind::from(request.kind).into(),
            epoch: request.epoch.0,
            in_session: request.in_session,
            wanted: request.wanted.as_ref().map(|wanted| wanted.to_bytes().into()),
            sources: request.sources.iter().map(|node| node.0).collect(),
        }
    }
}

impl TryFrom<v1::ReadSnapshot> for SnapshotRequest {
    type Error = WireFault;

    fn try_from(request: v1::ReadSnapshot) -> Result<Self, WireFault> {
        let kind = request.kind().try_into()?;
        let read = v1::ClientRequest { request: request.read.map(Asked::ReadKey) };
        let Request::ReadKey(read) = read.try_into()? else {
            return Err(WireFault::Missing("read of a snapshot"));
        };
        Ok(Self {
            table: TableId(request.table),
            read,
            now: Millis(request.now_ms),
            kind,
            epoch: Epoch(request.epoch),
            in_session: request.in_session,
            wanted: request.wanted.as_deref().map(context).transpose()?,
            sources: request.sources.into_iter().map(NodeId).collect(),
        })
    }
}

impl From<&KeySnapshot> for v1::KeySnapshot {
    fn from(snapshot: &KeySnapshot) -> Self {
        let dots = &snapshot.dots;
        Self {
            outcome: snapshot.outcome.clone().map(|outcome| outcome.map(Outcome::Key).into()),
            digest: Some(snapshot.digest.into()),
            is_summary: snapshot.is_summary,
            clock: snapshot.clock.to_bytes().into(),
            dots: if dots.is_empty() { Bytes::new() } else { dots.to_bytes().into() },
            is_unchanged: snapshot.is_unchanged,
        }
    }
}

impl TryFrom<v1::KeySnapshot> for KeySnapshot {
    type Error = WireFault;

    fn try_from(snapshot: v1::KeySnapshot) -> Result<Self, WireFault> {
        let outcome = match snapshot.outcome.map(v1::ClientOutcome::into_result).transpose()? {
            None => None,
            Some(Ok(Outcome::Key(key))) => Some(Ok(key)),
            Some(Err(error)) => Some(Err(error)),
            Some(Ok(_)) => return Err(WireFault::Missing("outcome of a snapshot")),
        };
        let dots = &snapshot.dots;
        Ok(Self {
            outcome,
            digest: required(snapshot.digest, "digest of a snapshot")?,
            is_summary: snapshot.is_summary,
            clock: Arc::new(clock(&snapshot.clock)?),
            dots: if dots.is_empty() { Context::default() } else { context(dots)? },
            is_unchanged: snapshot.is_unchanged,
        })
    }
}
