//! Evaluates value commands on the rows of LWW and siblings tables.

use std::sync::Arc;

use bytes::Bytes;
use meridian_command::Transaction;
use meridian_coordinator::PutDone;
use meridian_crdt::{Context, Entry, Row, discards};
use meridian_evaluator::context::serial_version;
use meridian_evaluator::guard::{Merged, Values};
use meridian_service::{Condition, RequestError, Results, TransactionOutcome};
use meridian_store::{LocalWrite, Minted, Store, StoreError, WantedRow, WriteContext};
use meridian_types::{ConflictPolicy, ConsistencyLevel, Epoch, Hlc};

use super::put_contexts::PutContexts;
use super::scope::Scope;
use super::sibling_caps::SiblingCaps;
use crate::cluster::TableRef;
use crate::command::{
    Action, Resolver, RowEdit, ValueCommand, ValueReply, confirmed_context, guard_of,
};
use crate::coordinate::read_level;
use crate::env::{Env, millis};
use crate::load::Budget;
use crate::read::RowReader;
use crate::replica::{Evaluated, PREPARE_AGAIN, Replica, row_write};

/// What a leader does with the delta that it mints under an epoch.
#[derive(Clone, Copy)]
pub(super) enum Mint {
    Stored(Epoch),
    /// The store only holds its dot.
    Proposed(Epoch),
}

/// A row and its reader's causal context.
pub(super) type Found = (Row, Context);

/// Turns a value command into a reply and at most one write.
pub(crate) struct RowEvaluator {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) replica: Arc<Replica>,
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) row_reader: Arc<RowReader>,
    pub(crate) sibling_caps: Arc<SiblingCaps>,
    pub(crate) put_contexts: Arc<PutContexts>,
}

impl RowEvaluator {
    /// The context for the reply to a write, if it asks for one. `seen` includes the write's `dot`.
    pub(super) fn written_context(
        &self,
        table: &TableRef,
        command: &ValueCommand,
        PutDone { dot, stamp, .. }: PutDone,
        mut seen: Context,
    ) -> Option<Bytes> {
        if command.with_context {
            self.put_contexts.shorten(table, &command.key, dot, &mut seen);
        }
        self.resolver.written_context(table, command, &seen, stamp)
    }

    /// The command's edit, within the sibling caps of this replica's row; `None` for a get.
    pub(super) async fn edit_of(
        &self,
        budget: &Budget,
        table: &TableRef,
        command: &ValueCommand,
    ) -> Result<Option<RowEdit>, RequestError> {
        let mut edit = self.resolver.row_edit(table, command)?;
        if let Some(RowEdit { context: WriteContext::Seen(seen), .. }) = &edit
            && let Some(prerequisite) = seen.prerequisite()
        {
            let place = (table.def.keyspace, self.store.vnode_of(&command.key));
            let needed = Context::from_iter([prerequisite]);
            Box::pin(self.replica.require_seen(place, &needed, command.level)).await?;
        }
        let checks_caps = edit.is_some()
            && command.condition != Some(Condition::Absent)
            && self.sibling_caps.needs_cap_check(table, &command.key, command.value());
        if checks_caps || Self::replaces_siblings(table, command) {
            Box::pin(self.load_row(table, command)).await;
        }
        if let Some(edit) = edit.as_mut().filter(|_| checks_caps) {
            Box::pin(self.sibling_caps.cap_put(budget, table, command, edit)).await?;
        }
        if let Some(edit) = edit.as_mut()
            && command.precondition.is_some()
            && table.def.options.merge.is_some()
        {
            edit.merged = Box::pin(self.merge_row(budget, table, command)).await?;
        }
        Ok(edit)
    }

    /// Merges this replica's siblings, if the command's precondition depends on the result.
    async fn merge_row(
        &self,
        budget: &Budget,
        table: &TableRef,
        command: &ValueCommand,
    ) -> Result<Option<Arc<Merged>>, RequestError> {
        let stored = self.store.read(&self.store.row_key(&table.def, command.key.clone()));
        let stored = stored.map_err(|error| self.replica.request_error(&error, command.level))?;
        let siblings = self.resolver.visible_values(&stored.row);
        if command.precondition.as_ref().is_none_or(|it| it.holds_unmerged(&siblings).is_some()) {
            return Ok(None);
        }
        let of = serial_version(&siblings);
        let shown = self.row_reader.merge_values(table, &command.key, siblings);
        let shown = self.row_reader.in_time(budget, table, shown).await??;
        Ok(Some(Arc::new(Merged { of, shown })))
    }

    /// Whether the store reads the row to apply the command's context.
    pub(super) fn replaces_siblings(table: &TableRef, command: &ValueCommand) -> bool {
        table.def.options.policy == ConflictPolicy::Siblings
            && (command.context.as_ref().is_some_and(|it| !it.is_empty()) || command.replaces_all())
    }

    /// Caches this replica's row, without blocking the other commands of the batch.
    pub(super) async fn load_row(&self, table: &TableRef, command: &ValueCommand) {
        let wanted = WantedRow::key(table.def.id, command.key.clone());
        let wanted = wanted.or_outline(!Self::replaces_siblings(table, command));
        if let Some(row) = self.replica.disk.prefetch(&[wanted], || 0) {
            let until = self.env.now().plus(millis(self.env.options().request_timeout));
            row.wait_until(&self.env, until).await;
        }
    }

    /// Whether a write without a condition must first read its key at its level.
    ///
    /// The replica that mints a tombstone may have missed a write. On a siblings table the read
    /// supplies a missing context. On an LWW table it makes the tombstone newer than the value,
    /// whatever the clocks say. A delete at ANY must not depend on a read.
    ///
    /// Where discarded writes are kept, a missed write would otherwise look concurrent with a put.
    pub(super) fn must_read(table: &TableRef, command: &ValueCommand) -> bool {
        let is_covered =
            command.context.is_some() && table.def.options.policy != ConflictPolicy::Lww;
        match command.action {
            Action::Delete { .. } => !is_covered && command.level != ConsistencyLevel::Any,
            Action::Put { .. }
                if keeps_discarded(table) && command.level != ConsistencyLevel::Any =>
            {
                true
            }
            _ => command.action.reads_expiry(),
        }
    }

    /// Reads a command's key from the replicas that its level requires.
    pub(super) async fn read(
        &self,
        scope: Scope<'_>,
        table: &TableRef,
        ValueCommand { key, level, .. }: &ValueCommand,
    ) -> Result<Found, RequestError> {
        let (call, level) = (scope.budget.left(self.env.now()), read_level(*level));
        let read = self.row_reader.read(&call, table, key.clone(), level, true, scope.session);
        read.await.map(|read| (read.row, read.reader.unwrap_or_default()))
    }

    /// The reply to a command, without what depends on its dot, and its write. A blind write needs
    /// no row. This changes nothing.
    pub(super) fn evaluate(
        &self,
        table: &TableRef,
        (command, edit): (&ValueCommand, Option<RowEdit>),
        found: Option<&Found>,
    ) -> Result<(ValueReply, Option<LocalWrite>), RequestError> {
        let values = found.map(|(row, _)| self.resolver.visible_values(row)).unwrap_or_default();
        let Some(RowEdit { edit, mut context, not_after, merged }) = edit else {
            let context = found
                .and_then(|(_, seen)| self.resolver.reply_context(table, command, seen, &values));
            return Ok((ValueReply::read(values, context), None));
        };
        let merges = table.def.options.merge.is_some();
        let current = match merges {
            true => Values::Siblings { stored: &values, merged: merged.as_deref() },
            false => Values::Shown(&values),
        };
        let is_admitted = guard_of(table, command).admits(current, command.value().is_none());
        if !is_admitted.ok_or(PREPARE_AGAIN)? {
            let existed = Some(!values.is_empty());
            return Ok((ValueReply { existed, ..ValueReply::default() }, None));
        }
        // A concurrent write may arrive before the delta is minted, and must survive.
        if let (WriteContext::WhatIsHere, Some((_, seen))) = (&context, found) {
            context = WriteContext::Seen(seen.clone());
        }
        if let Some((row, seen)) = found.filter(|_| keeps_discarded(table)) {
            let mut seen = seen.clone();
            if let WriteContext::Seen(given) = &context {
                seen.union_with(given);
            }
            context = WriteContext::Seen(discards::context_over(row, seen));
        }
        let (unread, now) = (Row::default(), self.env.wall());
        let row = found.map_or(&unread, |(row, _)| row);
        let update = edit.evaluate(command.condition, (&values, merges), now)?;
        let write = update.and_then(|update| row_write(update, row, context, now));
        let (applied, existed) = (write.is_some(), found.map(|_| !values.is_empty()));
        let write =
            write.map(|write| LocalWrite { write_id: command.write_id, not_after, ..write });
        Ok((ValueReply { applied, existed, ..ValueReply::default() }, write))
    }

    /// Runs a transaction on the row of a leader that has caught up and excludes other commands.
    pub(super) fn run_as_leader(
        &self,
        table: &TableRef,
        transaction: &Transaction,
        (command, edit): (Option<&ValueCommand>, Option<RowEdit>),
        mint: Mint,
    ) -> Result<Evaluated, RequestError> {
        let (level, now) = (transaction.consistency, self.env.wall());
        let refused = |error: StoreError| self.replica.request_error(&error, level);
        let key = transaction.keys.first().cloned().unwrap_or_default();
        let name = self.store.row_key(&table.def, key);
        let version =
            |wanted: bool| wanted.then(|| self.replica.row_version(&name, now)).transpose();
        // Taken before the row, so that it never covers a write that the reply does not show.
        let mut current = version(transaction.with_versions).map_err(refused)?;
        // A put that sets its own expiry needs to know only whether the key has a value.
        let is_put = command.is_some_and(|it| {
            it.value().is_some() && !it.action.reads_expiry() && it.precondition.is_none()
        });
        let read = self.store.read_outline(&name, &|it| is_put && it.newest(now).is_some());
        let read = read.map_err(refused)?;
        // Taken after the row, so that the command replaces no write that its guard does not cover.
        let checked = version(!transaction.watched.is_empty()).map_err(refused)?;
        let (row, mut clock, mut commit) = (read.version.row, read.version.clock, read.commit);
        let write_id = transaction.write_id.filter(|_| edit.is_some());
        let value = command.and_then(ValueCommand::value);
        let earlier = write_id.and_then(|id| self.store.earlier_write(&name, (id, value), now));
        let runs = earlier.is_some() || transaction.watched.iter().all(|it| Some(it.1) == checked);
        let (mut outcome, mut group, mut retried) = (TransactionOutcome::default(), vec![], false);
        let mut outcomes = Vec::new();
        if let Some(command) = command.filter(|_| runs) {
            let (mut reply, minted) = if let Some(delta) = earlier {
                let commit = self.store.apply(&name, &delta, None, now).map_err(refused)?.commit;
                (reply_to_retry(command), Some(Minted { delta, retried: true, commit }))
            } else {
                let seen = confirmed_context(table, level, &row, row.reader_context(&clock));
                let newest = row.summary().and_then(|it| it.newest(now)).cloned();
                // It must not expire before it is evaluated, because the key may have other values.
                let lasting = newest.map(|it| Entry { expires: None, ..it });
                let row = lasting.map_or(row, |it| Row::new([it], Context::default()));
                let (reply, write) = self.evaluate(table, (command, edit), Some(&(row, seen)))?;
                let minted = write.map(|write| match mint {
                    Mint::Stored(epoch) => {
                        self.replica.mint(&name, LocalWrite { epoch: Some(epoch), ..write }, level)
                    }
                    Mint::Proposed(epoch) => {
                        let write = LocalWrite { epoch: Some(epoch), ..write };
                        let delta =
                            self.store.propose(&name, write, Hlc::ZERO, now).map_err(refused)?;
                        Ok(Minted { delta, retried: false, commit })
                    }
                });
                (reply, minted.transpose()?)
            };
            if let Some(minted) = minted {
                let (entry, mut seen) = (&minted.delta.entry, minted.delta.context.clone());
                seen.insert(entry.dot);
                Arc::make_mut(&mut clock).insert(entry.dot);
                let done = PutDone { dot: entry.dot, stamp: entry.stamp };
                reply.context = self.written_context(table, command, done, seen);
                (reply.stamp, outcome.stamp) = (entry.stamp, entry.stamp);
                (commit, retried) = (minted.commit, minted.retried);
                // The write is stored, so a failure only leaves the client an outdated version.
                current = version(transaction.with_versions).unwrap_or(current);
                group.push((name.clone(), minted.delta));
            }
            outcomes.push(command.action.outcome()(reply));
        }
        outcome.results = runs.then_some(Results::Outcomes(outcomes));
        outcome.versions.extend(current);
        Ok(Evaluated { outcome: Ok(outcome), group, commit, clock, retried })
    }
}

fn keeps_discarded(table: &TableRef) -> bool {
    table.def.options.policy == ConflictPolicy::Lww && table.settings.keep_discarded().is_some()
}

/// The reply to a command whose earlier attempt has written a delta.
fn reply_to_retry(command: &ValueCommand) -> ValueReply {
    let needed_value = matches!(command.action, Action::Touch(_)).then_some(true);
    let existed = command.condition.map(|it| it == Condition::Present).or(needed_value);
    ValueReply { applied: true, existed, ..ValueReply::default() }
}
