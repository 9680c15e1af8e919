//! Resolves the TTLs and causal contexts of commands.

use std::sync::Arc;

use bytes::Bytes;
use meridian_command::{Action, ValueCommand};
use meridian_crdt::{Context, ContextToken, Row, TokenKey, TokenScope};
use meridian_evaluator::guard::{Guard, Merged};
use meridian_evaluator::{context, new_deadline, sibling_values};
use meridian_service::{ReadValue, RequestError};
use meridian_store::WriteContext;
use meridian_types::{ConflictPolicy, ConsistencyLevel, Hlc, ReadClass};

use crate::cluster::TableRef;
use crate::env::Env;
use crate::replica::Edit;

/// An edit of a row, and the values that it replaces.
#[derive(Clone)]
pub(crate) struct RowEdit {
    pub(crate) edit: Edit,
    pub(crate) context: WriteContext,
    /// The fence under which the key was read.
    pub(crate) not_after: Option<Hlc>,
    /// What its precondition may be compared with.
    pub(crate) merged: Option<Arc<Merged>>,
}

/// Applies default TTLs, and seals and opens causal contexts.
pub(crate) struct Resolver {
    env: Arc<Env>,
    token_key: TokenKey,
}

impl Resolver {
    pub(crate) fn new(env: Arc<Env>) -> Self {
        Self {
            token_key: TokenKey::derive(&env.options().secret).accepting(env.accepted_secret()),
            env,
        }
    }

    pub(crate) fn token_key(&self) -> &TokenKey {
        &self.token_key
    }

    /// The live values of a row now.
    pub(crate) fn visible_values(&self, row: &Row) -> Vec<ReadValue> {
        sibling_values(row.for_readers().live(self.env.wall()))
    }

    pub(crate) fn seal(&self, table: &TableRef, key: &[u8], context: &Context) -> Bytes {
        let scope = TokenScope { table: table.def.id, key };
        ContextToken::seal_packed(&self.token_key, scope, context).into_bytes().into()
    }

    /// Seals a context for a client. On a table without siblings it also names the `values` that the
    /// client has read or written.
    pub(crate) fn seal_with_values(
        &self,
        table: &TableRef,
        key: &[u8],
        seen: &Context,
        values: &[ReadValue],
    ) -> Bytes {
        let scope = TokenScope { table: table.def.id, key };
        let mut token = ContextToken::seal_packed(&self.token_key, scope, seen);
        if table.def.options.policy != ConflictPolicy::Siblings {
            token = token.with_version(context::version(values));
        }
        token.into_bytes().into()
    }

    /// The sealed context for a command's reply, if the command asks for one.
    pub(crate) fn reply_context(
        &self,
        table: &TableRef,
        command: &ValueCommand,
        seen: &Context,
        values: &[ReadValue],
    ) -> Option<Bytes> {
        command.with_context.then(|| self.seal_with_values(table, &command.key, seen, values))
    }

    /// As [`Self::reply_context`], for a put or delete that got this timestamp.
    pub(crate) fn written_context(
        &self,
        table: &TableRef,
        command: &ValueCommand,
        seen: &Context,
        stamp: Hlc,
    ) -> Option<Bytes> {
        let value = command.value().filter(|_| command.with_context).cloned();
        let written = value.map(|value| ReadValue { value, stamp, expires: None });
        self.reply_context(table, command, seen, written.as_slice())
    }

    /// Authenticates the context of a command.
    pub(crate) fn open_context(
        &self,
        table: &TableRef,
        command: &ValueCommand,
    ) -> Result<Option<Context>, RequestError> {
        let Some(token) = &command.context else { return Ok(None) };
        let scope = TokenScope { table: table.def.id, key: &command.key };
        Ok(Some(ContextToken::open(&self.token_key, scope, token)?))
    }

    /// What an action does to a key's value; `None` for a get.
    pub(crate) fn edit(&self, table: &TableRef, action: &Action) -> Option<Edit> {
        Some(match action {
            Action::Get => return None,
            Action::Put { value, expiry } => {
                let default = table.def.options.default_end(self.env.wall());
                Edit::Put { value: value.clone(), expires: new_deadline(*expiry, default) }
            }
            Action::Delete { .. } => Edit::Delete,
            Action::Touch(expiry) => Edit::Touch(new_deadline(*expiry, None).flatten()),
        })
    }

    /// As [`Self::edit`], for a row. Without a context a put adds a sibling, whereas a delete
    /// removes the siblings that it finds.
    pub(crate) fn row_edit(
        &self,
        table: &TableRef,
        command: &ValueCommand,
    ) -> Result<Option<RowEdit>, RequestError> {
        let has_siblings = table.def.options.policy == ConflictPolicy::Siblings;
        let context = match self.open_context(table, command)? {
            _ if has_siblings && command.replaces_all() => WriteContext::WhatIsHere,
            Some(seen) => WriteContext::Seen(seen),
            None if has_siblings && command.value().is_none() => WriteContext::WhatIsHere,
            None => WriteContext::None,
        };
        let edit = self.edit(table, &command.action);
        Ok(edit.map(|edit| RowEdit { edit, context, not_after: None, merged: None }))
    }
}

/// The part of a reader's context that a write may replace. At ONE no other replica has confirmed
/// what this one lacks, so the context must not cover that.
pub(crate) fn confirmed_context(
    table: &TableRef,
    level: ConsistencyLevel,
    row: &Row,
    seen: Context,
) -> Context {
    let is_unconfirmed = ReadClass::of(level) == ReadClass::One
        && table.def.options.policy == ConflictPolicy::Siblings;
    is_unconfirmed.then(|| row.lineage(&seen)).flatten().unwrap_or(seen)
}

/// What a write requires of the versions of its key.
pub(crate) fn guard_of<'c>(table: &TableRef, command: &'c ValueCommand) -> Guard<'c> {
    Guard::of(command, table.def.options.policy == ConflictPolicy::Siblings)
}
