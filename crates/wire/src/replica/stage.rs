//! Staging the parts of a transaction across slots.

use std::sync::Arc;

use meridian_coordinator::leadership::ForwardedTransaction;
use meridian_coordinator::stage::{StageRequest, StagedPart, Ticket};
use meridian_crdt::{Delta, VnodeClock};
use meridian_service::RequestError;
use meridian_types::{NodeId, RowKey};

use super::WireFault;
use super::parts::{clock, context, delta, required};
use crate::v1;

/// `None` means that another part holds a key.
type StageResult = Result<Option<StagedPart>, RequestError>;

impl From<&StageRequest> for v1::StagePart {
    fn from(request: &StageRequest) -> Self {
        let part = v1::ForwardedTransaction {
            transaction: Some((&request.transaction).into()),
            read_at: crate::client::consistency(request.read_at).into(),
        };
        Self {
            ticket: Some(request.ticket.0.into()),
            batch: Some(request.batch.into()),
            holders: request.holders.iter().map(|node| node.0).collect(),
            part: Some(part),
            seen: request.seen.as_ref().map(|seen| seen.to_bytes().into()),
            may_wait: request.may_wait,
            hold_ms: request.hold_ms,
        }
    }
}

impl TryFrom<v1::StagePart> for StageRequest {
    type Error = WireFault;

    fn try_from(request: v1::StagePart) -> Result<Self, WireFault> {
        let part = request.part.ok_or(WireFault::Missing("part to stage"))?;
        let ForwardedTransaction { transaction, read_at } = part.try_into()?;
        Ok(Self {
            ticket: Ticket(required(request.ticket, "ticket of a part")?),
            batch: required(request.batch, "batch of a part")?,
            holders: request.holders.into_iter().map(NodeId).collect(),
            transaction,
            read_at,
            seen: request.seen.as_deref().map(context).transpose()?,
            may_wait: request.may_wait,
            hold_ms: request.hold_ms,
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
        let write = |(row, delta): &(RowKey, Delta)| v1::NamedWrite {
            row: Some(row.into()),
            delta: delta.to_bytes().into(),
            write_id: None,
        };
        Self {
            result: Some(Ok(part.outcome.clone()).into()),
            group: part.group.iter().map(write).collect(),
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
        let write = |write: v1::NamedWrite| {
            Ok((required(write.row, "row of a staged part")?, delta(&write.delta)?))
        };
        let group = self.group.into_iter().map(write).collect::<Result<_, WireFault>>()?;
        let clock: Arc<VnodeClock> = Arc::new(clock(&self.clock)?);
        Ok(Ok(Some(StagedPart { outcome, group, clock })))
    }
}
