//! Converts between commands and the released `Request` and `Outcome`, which listeners, peers and
//! the programs of transactions use.

use meridian_service::{
    Delete, Effect, Expiry, Get, GetOutcome, Outcome, Program, Put, PutItem, PutOutcome, Request,
    RequestError, Results, Touch, TouchOutcome, Transaction, TransactionOutcome,
};
use meridian_types::{ConsistencyLevel, TableName};

use super::model::{Action, Reply, ValueCommand, ValueReply};

impl ValueCommand {
    /// The command for a get, put, delete or touch.
    pub(crate) fn from_request(request: Request) -> Option<Self> {
        Some(match request {
            Request::Get(Get { table, key, consistency, with_context }) => {
                Self { with_context, ..Self::new(table, key, consistency, Action::Get) }
            }
            Request::Put(Put { table, item, condition, consistency, with_context }) => {
                Self { condition, with_context, ..Self::from_item(table, item, consistency) }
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

    pub(crate) fn from_item(table: TableName, item: PutItem, level: ConsistencyLevel) -> Self {
        let PutItem { key, value, expiry, context, write_id } = item;
        Self { context, write_id, ..Self::new(table, key, level, Action::write(value, expiry)) }
    }

    pub(crate) fn into_request(self) -> Request {
        let Self { table, key, level: consistency, condition, with_context, .. } = self;
        let (value, expiry) = match self.action {
            Action::Get => return Request::Get(Get { table, key, consistency, with_context }),
            Action::Touch(expiry) => {
                return Request::Touch(Touch { table, key, expiry, consistency });
            }
            Action::Put { value, expiry } => (Some(value), expiry),
            Action::Delete { .. } => (None, Expiry::Never),
        };
        let item = PutItem { key, value, expiry, context: self.context, write_id: self.write_id };
        Request::Put(Put { table, item, condition, consistency, with_context })
    }

    /// The transaction that runs only this command.
    pub(crate) fn into_transaction(mut self) -> Transaction {
        let (table, keys) = (self.table.clone(), vec![self.key.clone()]);
        let (level, write_id) = (self.level, self.write_id.take());
        let program = Program::Requests(vec![self.into_request()]);
        let mut transaction = Transaction::new(table, keys, program, level);
        transaction.write_id = write_id;
        transaction
    }
}

impl Action {
    /// Builds the outcome that belongs to this action's request.
    pub(crate) const fn outcome(&self) -> fn(ValueReply) -> Outcome {
        match self {
            Self::Get => |reply| Outcome::Got(reply.into()),
            Self::Put { .. } | Self::Delete { .. } => |reply| Outcome::Put(reply.into()),
            Self::Touch(_) => |ValueReply { applied, existed, .. }| {
                Outcome::Touched(TouchOutcome { existed: existed == Some(true), changed: applied })
            },
        }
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

impl Reply {
    /// The reply to a value command, which may have run as a program.
    pub(crate) fn into_value(self) -> Result<ValueReply, RequestError> {
        match self {
            Self::Value(reply) => Ok(reply),
            other => other.into_only_outcome()?.try_into(),
        }
    }

    pub(crate) fn into_program(self) -> Result<TransactionOutcome, RequestError> {
        if let Self::Program(outcome) = self { Ok(outcome) } else { Err(unexpected_reply()) }
    }

    /// The outcome of a program of one request.
    pub(crate) fn into_only_outcome(self) -> Result<Outcome, RequestError> {
        match self.into_program()?.results {
            Some(Results::Outcomes(mut outcomes)) => outcomes.pop().ok_or_else(unexpected_reply),
            _ => Err(unexpected_reply()),
        }
    }
}

pub(crate) fn unexpected_reply() -> RequestError {
    let why = "the replica sent an unexpected reply".to_owned();
    RequestError::Storage { why, effect: Effect::Unknown }
}
