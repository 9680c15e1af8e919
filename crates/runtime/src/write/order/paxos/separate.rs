//! Keys whose serial value lives in the register, separate from the rows, as in the first release.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{Actor, Context, ContextToken, Dot, TokenError, TokenScope};
use meridian_register::{Operation, Outcome as Decided};
use meridian_service::{Condition, RequestError};
use meridian_types::{Incarnation, NodeId};

use super::SerialOps;
use super::round::corrupt;
use super::serve::write_reply;
use super::target::Target;
use crate::command::{ValueCommand, ValueReply};
use crate::env::millis;
use crate::load::{Budget, Forwarded};
use crate::paxos::{Cell, CellWrite, DecidedWrite, Mode, Needs, SerialKey};

/// The polling interval while a node waits for the marks of its peers.
const LOOK_MS: u64 = 10;

/// A register after an operation.
pub(super) struct Register {
    pub(super) applied: bool,
    /// The live value, unless a write was applied.
    pub(super) found: Option<Cell>,
    pub(super) revision: u64,
}

impl SerialOps {
    /// Whether a key's value is separate if its register does not say otherwise.
    pub(super) async fn may_be_separate(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        forwarded: Forwarded,
    ) -> Result<bool, RequestError> {
        let patience = millis(budget.left(self.env.now()).timeout) / 2;
        let until = self.env.now().plus(patience);
        let table = target.table.def.id;
        if !target.table.is_typed() {
            return Ok(self.modes.of(table) == Some(Mode::Separate));
        }
        // Only requests for the rows are forwarded. One of them is a conversion's copy, whose
        // separate value still exists.
        if forwarded == Forwarded::Yes {
            return Ok(false);
        }
        // A typed key's round does not meet its separate register, so the marks must be complete.
        let separate = self.separate_target(target)?;
        while !self.modes.has_heard(&separate.key.acceptors) {
            if self.env.now() >= until {
                return Err(RequestError::OwnersChanged { level: target.level(), write: false });
            }
            self.env.pause(LOOK_MS).await;
        }
        match self.modes.of(table) {
            Some(Mode::Separate) => Ok(true),
            Some(Mode::Converting) => {
                let register = self.on_register(budget, &separate, Operation::Read).await?;
                Ok(register.is_some_and(|it| it.revision > 0))
            }
            Some(Mode::Converted) | None => Ok(false),
        }
    }

    /// `None` means that the key's value is in its rows.
    pub(super) async fn serve_separate(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        command: &ValueCommand,
    ) -> Result<Option<ValueReply>, RequestError> {
        let (target, now) = (&self.separate_target(target)?, self.env.wall());
        let seen = command.context.as_ref().map(|token| match ContextToken::split_version(token) {
            // A version belongs to a value in the rows, so it matches no revision.
            Some(_) => Ok(u64::MAX),
            None => self.open_revision(target, token),
        });
        let (seen, condition) = (seen.transpose()?, command.condition);
        let edit = self.resolver.edit(&target.table, &command.action);
        let write = edit.map(|edit| CellWrite { now, condition, seen, edit });
        let stamp = write.as_ref().map(CellWrite::stamp);
        let write = write.map(|change| Operation::Write {
            id: self.write_id(command),
            tried: None,
            change,
        });
        let register = self.on_register(budget, target, write.unwrap_or(Operation::Read)).await?;
        let Some(Register { applied, found, revision }) = register else { return Ok(None) };
        let context = command.with_context.then(|| self.seal_revision(target, revision));
        if !command.action.writes() {
            return Ok(Some(ValueReply::read(Vec::from_iter(found.map(Into::into)), context)));
        }
        let existed = if applied { condition != Some(Condition::Absent) } else { found.is_some() };
        Ok(Some(ValueReply { context, ..write_reply(command, stamp.filter(|_| applied), existed) }))
    }

    /// Runs an operation on a separate register. `None` means that the key's value is in its rows.
    pub(super) async fn on_register(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        operation: Operation<CellWrite>,
    ) -> Result<Option<Register>, RequestError> {
        let left = budget.left(self.env.now());
        let done = self.proposer.decide(&left, &target.key, operation, Needs::All).await;
        match done.map_err(|error| self.serial_error(target, error))? {
            Decided::Written { revision } => {
                Ok(Some(Register { applied: true, found: None, revision }))
            }
            Decided::Refused { current: value, revision } | Decided::Read { value, revision } => {
                if DecidedWrite::is_format_of(value.as_ref()) {
                    return Ok(None);
                }
                let cell = value.as_ref().map(Cell::from_bytes).transpose().map_err(corrupt)?;
                let found = cell.filter(|cell| cell.is_visible(self.env.wall()));
                Ok(Some(Register { applied: false, found, revision }))
            }
        }
    }

    /// Encodes a register's revision as a causal context with one dot. The token is sealed for a
    /// different key, so row contexts and register contexts are not interchangeable.
    fn seal_revision(&self, target: &Target, revision: u64) -> Bytes {
        let mut context = Context::default();
        context.insert(Dot::new(REVISIONS, revision.saturating_add(1)));
        self.resolver.seal(&target.table, &sealed_key(&target.key), &context)
    }

    pub(super) fn open_revision(&self, target: &Target, token: &[u8]) -> Result<u64, RequestError> {
        let key = sealed_key(&target.key);
        let scope = TokenScope { table: target.table.def.id, key: &key };
        let context = ContextToken::open(self.resolver.token_key(), scope, token)?;
        let mut actors = context.dots().actors();
        let counters = actors.find(|(actor, _)| *actor == REVISIONS).map(|(_, counters)| counters);
        let revision = counters.and_then(|counters| counters.highest().checked_sub(1));
        revision.ok_or(RequestError::Context(TokenError::OtherKey))
    }
}

/// The actor of revision dots. No node has this id.
const REVISIONS: Actor = Actor { node: NodeId(u32::MAX), incarnation: Incarnation(0) };

fn sealed_key(key: &SerialKey) -> Vec<u8> {
    [&b"register\0"[..], &[key.scope as u8], &key.row.key].concat()
}
