//! Commands on the value of one key, and their replies.

use bytes::Bytes;
use meridian_crdt::ContextToken;
use meridian_service::{
    Condition, Delete, Expiry, Get, GetOutcome, Outcome, Precondition, Put, PutItem, PutOutcome,
    ReadValue, Request, RequestError, Touch, TouchOutcome,
};
use meridian_types::{ConsistencyLevel, Hlc, TableName, WriteId};

use crate::{KeyCommand, Program, Transaction, unexpected_reply};

/// What a [`ValueCommand`] does.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Reads the values.
    Get,
    /// Writes a value.
    Put {
        /// The value.
        value: Bytes,
        /// When it expires.
        expiry: Expiry,
    },
    /// Deletes the key.
    Delete {
        /// Whether the reply must say if the key had a value.
        reports_existed: bool,
    },
    /// Changes the deadline.
    Touch(Expiry),
}

impl Action {
    /// A put, or a delete if there is no value.
    #[must_use]
    pub fn write(value: Option<Bytes>, expiry: Expiry) -> Self {
        value.map_or(Self::Delete { reports_existed: false }, |value| Self::Put { value, expiry })
    }

    /// Whether it can change the key.
    #[must_use]
    pub const fn writes(&self) -> bool {
        !matches!(self, Self::Get)
    }

    /// Whether the effect depends on the key's current deadline.
    #[must_use]
    pub const fn reads_expiry(&self) -> bool {
        matches!(self, Self::Touch(_) | Self::Put { expiry: Expiry::Keep, .. })
    }

    /// Builds the outcome that belongs to this action's request.
    #[must_use]
    pub const fn outcome(&self) -> fn(ValueReply) -> Outcome {
        match self {
            Self::Get => |reply| Outcome::Got(reply.into()),
            Self::Put { .. } | Self::Delete { .. } => |reply| Outcome::Put(reply.into()),
            Self::Touch(_) => |ValueReply { applied, existed, .. }| {
                Outcome::Touched(TouchOutcome { existed: existed == Some(true), changed: applied })
            },
        }
    }
}

/// Reads or writes the value of one key.
#[derive(Clone, Debug, PartialEq)]
pub struct ValueCommand {
    /// The table.
    pub table: TableName,
    /// The key.
    pub key: Bytes,
    /// How many replicas must answer and acknowledge.
    pub level: ConsistencyLevel,
    /// What to do.
    pub action: Action,
    /// Whether the key must have a value.
    pub condition: Option<Condition>,
    /// What the versions of its values must be.
    pub precondition: Option<Box<Precondition>>,
    /// The client's sealed causal context.
    pub context: Option<Bytes>,
    /// Whether the reply has a causal context.
    pub with_context: bool,
    /// The name under which replicas recognise a retry.
    pub write_id: Option<WriteId>,
}

impl ValueCommand {
    /// An unconditional command without contexts.
    #[must_use]
    pub const fn new(
        table: TableName,
        key: Bytes,
        level: ConsistencyLevel,
        action: Action,
    ) -> Self {
        Self {
            table,
            key,
            level,
            action,
            condition: None,
            precondition: None,
            context: None,
            with_context: false,
            write_id: None,
        }
    }

    /// The command for a get, put, delete or touch.
    #[must_use]
    pub fn from_request(request: Request) -> Option<Self> {
        Some(match request {
            Request::Get(Get { table, key, consistency, with_context }) => {
                Self { with_context, ..Self::new(table, key, consistency, Action::Get) }
            }
            Request::Put(Put { table, item, condition, consistency, with_context }) => {
                Self { condition, with_context, ..Self::from_item(table, item, consistency) }
            }
            Request::PutIf(put, precondition) => {
                Self { precondition: Some(precondition), ..Self::from_request(Request::Put(put))? }
            }
            Request::Delete(delete) => {
                let Delete { table, key, context, write_id, consistency, report_existed } = delete;
                let action = Action::Delete { reports_existed: report_existed };
                Self { context, write_id, ..Self::new(table, key, consistency, action) }
            }
            Request::Touch(Touch { table, key, expiry, consistency }) => {
                Self::new(table, key, consistency, Action::Touch(expiry))
            }
            _ => return None,
        })
    }

    /// The command for one write of a batch.
    #[must_use]
    pub fn from_item(table: TableName, item: PutItem, level: ConsistencyLevel) -> Self {
        let PutItem { key, value, expiry, context, write_id } = item;
        Self { context, write_id, ..Self::new(table, key, level, Action::write(value, expiry)) }
    }

    /// The transaction that runs only this command.
    #[must_use]
    pub fn into_transaction(mut self) -> Transaction {
        let (table, keys) = (self.table.clone(), vec![self.key.clone()]);
        let (level, write_id) = (self.level, self.write_id.take());
        let program = Program::Keys(vec![KeyCommand::Value(self)]);
        Transaction { write_id, ..Transaction::new(table, keys, program, level) }
    }

    /// The value of a put.
    #[must_use]
    pub const fn value(&self) -> Option<&Bytes> {
        if let Action::Put { value, .. } = &self.action { Some(value) } else { None }
    }

    /// Whether it has a condition on the key's existence or versions.
    #[must_use]
    pub const fn has_condition(&self) -> bool {
        self.condition.is_some() || self.precondition.is_some()
    }

    /// Whether its precondition names all values of the key, so that it needs no context to replace them.
    #[must_use]
    pub fn replaces_all(&self) -> bool {
        self.precondition.as_ref().is_some_and(|it| it.names_all_values())
    }

    /// Whether it is a put that depends on nothing that the key has held.
    #[must_use]
    pub const fn is_blind_put(&self) -> bool {
        let is_conditional = self.has_condition() || self.context.is_some();
        self.value().is_some() && !is_conditional && !self.action.reads_expiry()
    }

    /// The size of the key, the value and the context.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let context = self.context.as_deref().map_or(0, ContextToken::unpacked_len);
        self.key.len() + self.value().map_or(0, Bytes::len) + context
    }
}

/// The reply to a [`ValueCommand`].
#[derive(Debug, Default)]
pub struct ValueReply {
    /// What a get has found.
    pub values: Vec<ReadValue>,
    /// Whether a write's condition held, or a touch changed the deadline.
    pub applied: bool,
    /// Whether the key had a value, if the write has read it.
    pub existed: Option<bool>,
    /// The sealed causal context, if the command has asked for it.
    pub context: Option<Bytes>,
    /// The timestamp of the write; zero if nothing was written.
    pub stamp: Hlc,
}

impl ValueReply {
    /// The reply to a get.
    #[must_use]
    pub fn read(values: Vec<ReadValue>, context: Option<Bytes>) -> Self {
        Self { values, context, ..Self::default() }
    }

    /// The reply to a blind write.
    #[must_use]
    pub fn written(stamp: Hlc) -> Self {
        Self { applied: true, stamp, ..Self::default() }
    }
}

impl From<ValueReply> for GetOutcome {
    fn from(ValueReply { values, context, .. }: ValueReply) -> Self {
        Self { values, context }
    }
}

impl From<ValueReply> for PutOutcome {
    fn from(ValueReply { applied, existed, context, stamp, .. }: ValueReply) -> Self {
        Self { applied, existed, context, stamp }
    }
}

impl TryFrom<Outcome> for ValueReply {
    type Error = RequestError;

    fn try_from(outcome: Outcome) -> Result<Self, RequestError> {
        match outcome {
            Outcome::Got(GetOutcome { values, context }) => Ok(Self::read(values, context)),
            Outcome::Put(PutOutcome { applied, existed, context, stamp }) => {
                Ok(Self { values: Vec::new(), applied, existed, context, stamp })
            }
            Outcome::Touched(TouchOutcome { existed, changed }) => {
                Ok(Self { applied: changed, existed: Some(existed), ..Self::default() })
            }
            _ => Err(unexpected_reply()),
        }
    }
}
