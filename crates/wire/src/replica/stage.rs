//! Staging the parts of a transaction across slots.

use std::sync::Arc;

use meridian_coordinator::leadership::ForwardedTransaction;
use meridian_coordinator::stage::{FinishRequest, Inquiry, StageRequest, StagedPart, Ticket};
use meridian_crdt::VnodeClock;
use meridian_service::RequestError;
use meridian_types::{KeyspaceId, NodeId, VnodeId};

use super::WireFault;
use super::parts::{clock, context, required};
use super::votes::{decode_writes, dot_range, encode_writes};
use crate::client::{consistency, level_of};
use crate::v1;

/// `None` means that another part holds a key.
type StageResult = Result<Option<StagedPart>, RequestError>;

impl From<&StageRequest> for v1::StagePart {
    fn from(request: &StageRequest) -> Self {
        let part = v1::ForwardedTransaction {
            transaction: Some((&request.transaction).into()),
            read_at: consistency(request.read_at).into(),
            submission: None,
        };
        Self {
            ticket: Some(request.ticket.0.into()),
            batch: Some(request.batch.into()),
            holders: request.holders.iter().map(|node| node.0).collect(),
            part: Some(part),
            seen: request.seen.as_ref().map(|seen| seen.to_bytes().into()),
            may_wait: request.may_wait,
            hold_ms: request.hold_ms,
            is_replicated: request.is_replicated,
        }
    }
}

impl TryFrom<v1::StagePart> for StageRequest {
    type Error = WireFault;

    fn try_from(request: v1::StagePart) -> Result<Self, WireFault> {
        let part = request.part.ok_or(WireFault::Missing("part to stage"))?;
        let ForwardedTransaction { transaction, read_at, .. } = part.try_into()?;
        Ok(Self {
            ticket: Ticket(required(request.ticket, "ticket of a part")?),
            batch: required(request.batch, "batch of a part")?,
            holders: request.holders.into_iter().map(NodeId).collect(),
            transaction,
            read_at,
            seen: request.seen.as_deref().map(context).transpose()?,
            may_wait: request.may_wait,
            hold_ms: request.hold_ms,
            is_replicated: request.is_replicated,
        })
    }
}

impl From<&StageResult> for v1::StagedPart {
    fn from(result: &StageResult) -> Self {
        let part = match result {
            Ok(Some(part)) => part,
            Ok(None) => return Self::default(),
            Err(error) => {
                return Self { result: Some(Err(error.clone()).into()), ..Self::default() };
            }
        };
        Self {
            result: Some(Ok(part.outcome.clone()).into()),
            group: encode_writes(&part.group),
            clock: part.clock.to_bytes().into(),
        }
    }
}

impl v1::StagedPart {
    pub(super) fn into_result(self) -> Result<StageResult, WireFault> {
        let outcome = match self.result.map(v1::TransactionResult::into_result).transpose()? {
            None => return Ok(Ok(None)),
            Some(Err(error)) => return Ok(Err(error)),
            Some(Ok(outcome)) => outcome,
        };
        let group = decode_writes(self.group)?;
        let clock: Arc<VnodeClock> = Arc::new(clock(&self.clock)?);
        Ok(Ok(Some(StagedPart { outcome, group, clock })))
    }
}

impl From<&FinishRequest> for v1::FinishPart {
    fn from(request: &FinishRequest) -> Self {
        Self {
            keyspace: request.keyspace.0,
            vnode: request.vnode.0,
            consistency: consistency(request.level).into(),
            ticket: Some(request.ticket.0.into()),
            writes: encode_writes(&request.writes),
            write_id: request.write_id.map(Into::into),
            is_logged: request.is_logged,
            unused: request.unused.map(Into::into),
        }
    }
}

impl TryFrom<v1::FinishPart> for FinishRequest {
    type Error = WireFault;

    fn try_from(request: v1::FinishPart) -> Result<Self, WireFault> {
        Ok(Self {
            keyspace: KeyspaceId(request.keyspace),
            vnode: VnodeId(request.vnode),
            level: level_of(request.consistency).ok_or(WireFault::Missing("consistency level"))?,
            ticket: Ticket(required(request.ticket, "ticket of a part")?),
            writes: decode_writes(request.writes)?,
            write_id: request.write_id.map(Into::into),
            is_logged: request.is_logged,
            unused: dot_range(request.unused)?,
        })
    }
}

impl From<Inquiry> for v1::PartInquiry {
    fn from(Inquiry { batch, part }: Inquiry) -> Self {
        let (keyspace, vnode) = part.map_or((0, 0), |(keyspace, vnode, _)| (keyspace.0, vnode.0));
        Self { batch: Some(batch.into()), keyspace, vnode, dots: part.map(|it| it.2.into()) }
    }
}

impl TryFrom<v1::PartInquiry> for Inquiry {
    type Error = WireFault;

    fn try_from(asked: v1::PartInquiry) -> Result<Self, WireFault> {
        let part = dot_range(asked.dots)?
            .map(|dots| (KeyspaceId(asked.keyspace), VnodeId(asked.vnode), dots));
        Ok(Self { batch: required(asked.batch, "batch of an inquiry")?, part })
    }
}
