//! Moves a key's separate value from its register into its rows (`docs/internals/paxos.md`).
//!
//! INVARIANT: no request is answered from the rows until the separate register is handed over, and
//! the handover is a compare-and-set on the revision that was copied.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{ContextToken, TokenScope};
use meridian_register::{Change, KeyError, KeyState, Lineage, Next, Operation, Outcome};
use meridian_service::{ReadValue, RequestError};
use meridian_types::{Hlc, NodeId, WriteId};

use super::SerialOps;
use super::queue::{Answer, Work};
use super::retries::has_changed;
use super::round::{Batch, corrupt};
use super::state::Expected;
use super::target::Target;
use crate::command::{Action, ValueCommand, unexpected_reply};
use crate::load::Budget;
use crate::paxos::{Bid, DecidedWrite, Needs, SerialError, is_separate, separate_value};
use crate::replica::{Update, reply_lost};
use crate::write::order::vote::refused;

/// The pause before a conversion reads again what has changed meanwhile.
pub(super) const AGAIN_MS: u64 = 10;

/// Replaces a register's value, unless it has changed since this revision.
#[derive(Clone)]
struct HandOver {
    revision: u64,
    value: Bytes,
}

impl Change for HandOver {
    fn next(&self, _current: Option<&Bytes>, revision: u64) -> Next {
        if revision == self.revision { Next::Write(Some(self.value.clone())) } else { Next::Refuse }
    }
}

impl SerialOps {
    /// Converts a typed key whose separate register is not the one that its rounds use. Any node
    /// can do so, and must before it forwards a request.
    pub(super) async fn convert_typed(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        write_id: Option<WriteId>,
    ) -> Result<(), RequestError> {
        let separate = self.separate_target(target)?;
        if separate.key.row.vnode == target.key.row.vnode {
            return Ok(());
        }
        // No round meets the separate register, so the marks must be complete.
        let until = budget.half(self.env.now()).deadline();
        while !self.modes.has_heard(&separate.key.acceptors) {
            if self.env.now() >= until {
                return Err(RequestError::OwnersChanged { level: target.level(), write: false });
            }
            self.env.pause(AGAIN_MS).await;
        }
        if !self.modes.is_unconverted(target.table.def.id) {
            return Ok(());
        }
        let moved = Box::pin(self.move_between_registers(budget, target, &separate)).await;
        let lineage = moved.map_err(|error| not_converted(target, &error))?;
        // The key's own register does not know the writes that the separate one has applied.
        match write_id.and_then(|id| lineage.find(id)) {
            Some(_) => Err(reply_lost(target.level())),
            None => Ok(()),
        }
    }

    /// Returns the last writes of the separate register. An unused one is handed over too, or a
    /// node of 0.1.3 could still store a value in it.
    pub(super) async fn move_between_registers(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        separate: &Target,
    ) -> Result<Lineage, RequestError> {
        loop {
            let state = self.decided_state(budget, separate).await?;
            if DecidedWrite::is_format_of(state.value.as_ref()) {
                return Ok(state.lineage);
            }
            if !is_separate(&state) || self.copy(budget, target, separate, &state).await? {
                let done = self.hand_over(budget, separate, &state, &DecidedWrite::default()).await;
                if done.map_err(|error| self.serial_error(separate, error))? {
                    return Ok(state.lineage);
                }
            }
        }
    }

    /// Makes the rows agree with this state of the separate register. `false` means that either has
    /// changed meanwhile.
    async fn copy(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        separate: &Target,
        state: &KeyState,
    ) -> Result<bool, RequestError> {
        let (displaced, revision) = (self.displaced()?, state.lineage.length());
        let read = ValueCommand { with_context: true, ..target.read() };
        let found = match displaced.dispatcher.propose(*budget, &target.table, read).await {
            Err(RequestError::Mistyped(_)) => None,
            found => Some(found?),
        };
        // Clients write only after the handover, so a version from before it cannot undo them.
        if self.decided_state(budget, separate).await? != *state {
            return Ok(false);
        }
        let values = found.as_ref().map(|it| &it.values[..]);
        let copied = self.copied_revision(budget, target, values.unwrap_or_default()).await?;
        let update = match separate_value(state, self.env.wall()).map_err(corrupt)? {
            _ if copied == Some(revision) => return Ok(true),
            // A node of 0.1.3 has deleted the value since an earlier copy.
            None if copied.is_some() => Update::Delete,
            None => return Ok(true),
            Some(value) if !displaced.save(budget, target, values, &value).await? => {
                return Ok(false);
            }
            Some(ReadValue { value, expires, .. }) => Update::Put { value, expires },
        };
        let Some(found) = found else { return Ok(true) };
        let write_id = Some(copy_id(self.env.fresh_write_id(), revision));
        let write = target.command(update, target.level());
        let write = ValueCommand { context: found.context, write_id, ..write };
        Ok(displaced.dispatcher.propose(*budget, &target.table, write).await?.applied)
    }

    /// Replaces the separate value that a round has found with the deltas that write it, in one
    /// decision. The batch's requests wait for the next round.
    pub(super) async fn convert_in_round(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        batch: &mut Batch,
    ) -> Result<(), RequestError> {
        let converted = Box::pin(self.replace_in_register(budget, target, batch)).await;
        converted.map_err(|error| not_converted(target, &error))
    }

    async fn replace_in_register(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        batch: &mut Batch,
    ) -> Result<(), RequestError> {
        let (displaced, state) = (self.displaced()?, self.decided_state(budget, target).await?);
        if !is_separate(&state) {
            return Ok(());
        }
        let value = separate_value(&state, self.env.wall()).map_err(corrupt)?;
        // A retry of one of the last separate writes must not run again.
        let stamp = value.as_ref().map_or(Hlc::new(self.env.wall(), 0), |it| it.stamp);
        let recent = state.lineage.recent().iter().map(|id| (*id, stamp)).collect();
        let mut write = DecidedWrite { recent, ..DecidedWrite::default() };
        if let Some(value) = value {
            let snapshot = self.snapshot(&budget.left(self.env.now()), target).await?;
            let found = (!snapshot.state.is_collection).then_some(&snapshot.state.values[..]);
            // With its timestamp fixed first, the copy replaces no write that `save` misses.
            if found.is_some() {
                let put = Update::Put { value: value.value.clone(), expires: value.expires };
                write.deltas = self.stage(target, &snapshot, put)?;
            }
            let saved = displaced.save(budget, target, found, &value).await;
            if saved != Ok(true) {
                self.release(target, &write.deltas);
                return saved.map(drop);
            }
            let id = copy_id(self.env.fresh_write_id(), state.lineage.length());
            write.recent.extend(write.value_stamp().map(|stamp| (id, stamp)));
        }
        let decided = self.hand_over(budget, target, &state, &write).await;
        match decided {
            Ok(true) | Err(SerialError::Key(KeyError::Unknown { .. } | KeyError::Forgotten)) => {
                batch.unsettled.push(write.deltas.clone());
            }
            _ => self.release(target, &write.deltas),
        }
        if decided.map_err(|error| self.serial_error(target, error))? && !write.deltas.is_empty() {
            self.commit(budget, target, &write.deltas, Bid::default()).await?;
            batch.unsettled.pop();
            if let Some(policy) = &target.table.l2 {
                let (call, l2) = (budget.left(self.env.now()), &displaced.dispatcher.l2);
                l2.written(&call, (&target.table, policy), target.name(), true).await;
            }
        }
        Ok(())
    }

    /// Returns whether the register still had this state.
    async fn hand_over(
        &self,
        budget: &Budget,
        target: &Target,
        state: &KeyState,
        write: &DecidedWrite,
    ) -> Result<bool, SerialError> {
        let change = HandOver { revision: state.lineage.length(), value: write.to_bytes() };
        let operation = Operation::Write { id: self.env.fresh_write_id(), tried: None, change };
        let call = budget.left(self.env.now());
        let outcome = self.proposer.decide(&call, &target.key, operation, Needs::All).await?;
        Ok(matches!(outcome, Outcome::Written { .. }))
    }

    /// A register's decided state. Only a read at rest returns the lineage.
    async fn decided_state(
        &self,
        budget: &Budget,
        target: &Target,
    ) -> Result<KeyState, RequestError> {
        loop {
            let call = budget.left(self.env.now());
            if let Some(state) = self.proposer.read_at_rest(&call, &target.key).await {
                return Ok(state);
            }
            self.last_decision(budget, target, Needs::All).await?;
            self.env.pause(AGAIN_MS).await;
        }
    }

    async fn last_decision(
        &self,
        budget: &Budget,
        target: &Target,
        needs: Needs,
    ) -> Result<Option<DecidedWrite>, RequestError> {
        let (call, read) = (budget.left(self.env.now()), Operation::<HandOver>::Read);
        let outcome = self.proposer.decide(&call, &target.key, read, needs).await;
        match outcome.map_err(|error| self.serial_error(target, error))? {
            Outcome::Read { value, revision } => {
                DecidedWrite::of(value.as_ref(), revision).map_err(corrupt)
            }
            _ => Err(unexpected_reply()),
        }
    }

    /// The revision of the separate value whose untouched copy these values are.
    async fn copied_revision(
        &self,
        budget: &Budget,
        target: &Target,
        values: &[ReadValue],
    ) -> Result<Option<u64>, RequestError> {
        let [value] = values else { return Ok(None) };
        let last = self.last_decision(budget, target, Needs::Majority).await?.unwrap_or_default();
        let write = last.recent.into_iter().rfind(|(_, stamp)| has_changed(*stamp));
        Ok(write.filter(|(_, stamp)| *stamp == value.stamp).and_then(|(id, _)| revision_in(id)))
    }

    /// What a context of a separate value expects, so that its holder can still replace that value
    /// after the conversion. `None` for any other token.
    pub(super) async fn expected_copy(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        token: &[u8],
    ) -> Result<Option<Expected>, RequestError> {
        let key = [&b"register\0"[..], &[target.key.scope as u8], target.name()].concat();
        let scope = TokenScope { table: target.table.def.id, key: &key };
        let Ok(context) = ContextToken::open(self.resolver.token_key(), scope, token) else {
            return Ok(None);
        };
        // Its one dot has a node that does not exist, and the revision plus one.
        let dot = context.dots().actors().find(|(actor, _)| actor.node == NodeId(u32::MAX));
        let seen = dot.and_then(|(_, counters)| counters.highest().checked_sub(1));
        let call = budget.left(self.env.now());
        let Answer::Read(found) = self.enqueue(&call, target, Work::Read).await? else {
            return Err(unexpected_reply());
        };
        let copied = self.copied_revision(budget, target, &found.state.values).await?;
        Ok(Some(match copied.is_some() && copied == seen {
            true => Expected::Version(found.state.version(), found.context.clone()),
            false => Expected::Nothing,
        }))
    }
}

impl Target {
    /// The serial read of the key.
    pub(super) fn read(&self) -> ValueCommand {
        let (table, key) = (self.table.def.name.clone(), self.name().clone());
        ValueCommand::new(table, key, self.level(), Action::Get)
    }
}

/// Turns an internal write ID into that of the copy of a revision; see `docs/formats/register.md`.
fn copy_id(internal: WriteId, revision: u64) -> WriteId {
    let mut bytes = internal.to_bytes();
    bytes[..6].copy_from_slice(&revision.to_be_bytes()[2..]);
    bytes[10..14].copy_from_slice(b"copy");
    WriteId::from_bytes(bytes)
}

fn revision_in(id: WriteId) -> Option<u64> {
    let revision = id.0.as_u64_pair().0 >> 16;
    (id.is_internal() && copy_id(id, revision) == id).then_some(revision)
}

fn not_converted(target: &Target, error: &RequestError) -> RequestError {
    let why = "the key's serial value of early 0.1.0 is not converted yet; retry when all of its \
               replicas are up";
    refused(target.level(), format_args!("{why} ({error})"))
}
