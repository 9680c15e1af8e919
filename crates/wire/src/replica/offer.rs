//! Attempts at forwarded plain writes, and their withdrawal.

use meridian_coordinator::key_fence::OrderCheck;
use meridian_coordinator::offer::{OfferedWrite, Withdrawal, WriteAttempt};
use meridian_crdt::Actor;
use meridian_types::{Epoch, Hlc, Incarnation, NodeId};

use super::WireFault;
use super::parts::required;
use crate::v1;
use crate::v1::write_attempt::Witness;

impl From<&WriteAttempt> for v1::WriteAttempt {
    fn from(attempt: &WriteAttempt) -> Self {
        let witness = |it: &Actor| Witness { node: it.node.0, incarnation: it.incarnation.0 };
        Self {
            coordinator: attempt.coordinator.0,
            minter: attempt.minter.0,
            sent: attempt.sent.0,
            witnesses: attempt.witnesses.iter().map(witness).collect(),
            checks_fence: attempt.check != OrderCheck::None,
            checks_value: attempt.check == OrderCheck::FenceAndValue,
        }
    }
}

impl From<v1::WriteAttempt> for WriteAttempt {
    fn from(attempt: v1::WriteAttempt) -> Self {
        let actor =
            |it: Witness| Actor { node: NodeId(it.node), incarnation: Incarnation(it.incarnation) };
        Self {
            coordinator: NodeId(attempt.coordinator),
            minter: NodeId(attempt.minter),
            sent: Hlc(attempt.sent),
            witnesses: attempt.witnesses.into_iter().map(actor).collect(),
            check: match (attempt.checks_fence, attempt.checks_value) {
                (_, true) => OrderCheck::FenceAndValue,
                (true, false) => OrderCheck::Fence,
                (false, false) => OrderCheck::None,
            },
        }
    }
}

impl From<&Withdrawal> for v1::Withdrawal {
    fn from(Withdrawal { attempt, row, write }: &Withdrawal) -> Self {
        let base = Self { attempt: Some(attempt.into()), row: Some(row.into()), ..Self::default() };
        match *write {
            OfferedWrite::Id(id) => Self { write_id: Some(id.into()), ..base },
            OfferedWrite::Dot(dot, epoch) => Self { dot: Some(dot.into()), epoch: epoch.0, ..base },
        }
    }
}

impl TryFrom<v1::Withdrawal> for Withdrawal {
    type Error = WireFault;

    fn try_from(asked: v1::Withdrawal) -> Result<Self, WireFault> {
        let write = match asked.write_id {
            Some(id) => OfferedWrite::Id(id.into()),
            None => OfferedWrite::Dot(required(asked.dot, "offered dot")?, Epoch(asked.epoch)),
        };
        let attempt = required(asked.attempt, "attempt")?;
        Ok(Self { attempt, row: required(asked.row, "row of an attempt")?, write })
    }
}
