//! How commands reach data. A command is written once against [`Db`], whose requests go either to
//! the service or to the slot of a running transaction.

pub(crate) mod caller;
pub(crate) mod contents;
pub(crate) mod guard;
pub(crate) mod multi_key;
pub(crate) mod pop;
pub(crate) mod request;
pub(crate) mod slot;
pub(crate) mod window;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_crdt::typed::Kind;
use meridian_front::validate::{check, check_list};
use meridian_front::{DoorLimits, Front};
use meridian_service::bounded::{BoundedOperation, BoundedOutcome};
use meridian_service::pool::Holder;
use meridian_service::{
    ChangeOutcome, Get, KeyOutcome, KeyPart, ListCommand, ListOperation, ListOutcome, Outcome,
    ReadKey, Request, RequestError, Results, Step, StreamAccess, StreamRows, Transaction,
    TransactionOutcome,
};
use meridian_types::{ConflictPolicy, ConsistencyLevel, Millis, TableName};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use self::caller::Caller;
use self::request::{Target, TypedRequest, single_value};
use self::slot::{Access, Accessed, SlotCalls};
use super::shared::Shared;
use crate::codec::args::RawCommand;
use crate::codec::error::{CommandError, Result};
use crate::codec::program;
use crate::codec::program::{Job, Writer};
use crate::codec::reply::{Protocol, Reply};

/// How often an optimistic command starts again after a concurrent write.
const MAX_ATTEMPTS: u64 = 100;
/// The longest pause between two such attempts.
const MAX_BACKOFF_MS: u64 = 64;

/// Identifies the keys that one transaction can use together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SlotId {
    /// A Redis hash slot.
    Slot(u16),
    /// The only key, where the partitioner has no slots.
    Key(Bytes),
}

impl SlotId {
    pub(crate) fn of(front: &Front, key: &Bytes) -> Self {
        front.slot_of(key).map_or_else(|| Self::Key(key.clone()), Self::Slot)
    }
}

/// What is available to make several requests atomic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Support {
    /// A typed table: transactions run any commands of one slot.
    Programs,
    /// Another table: one write can depend on the version of its key.
    Versions,
    /// A serial level: one write can depend on the context of a read.
    Serial,
    /// Nothing more: the command is inside a transaction already, or the service has none.
    Requests,
}

impl Support {
    pub(crate) fn of(front: &Front, table: &TableName, level: ConsistencyLevel) -> Self {
        if matches!(level, ConsistencyLevel::Serial | ConsistencyLevel::LocalSerial) {
            return Self::Serial;
        }
        match front.policy_of(table) {
            Some(ConflictPolicy::Typed) => Self::Programs,
            Some(_) => Self::Versions,
            None => Self::Requests,
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Backend<'a> {
    /// The command runs on the node that the client is connected to.
    Service(&'a Caller<'a>),
    /// The command runs inside a transaction.
    Slot(&'a SlotCalls),
}

/// One command's view of a table.
#[derive(Clone, Copy)]
pub(crate) struct Db<'a> {
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) backend: Backend<'a>,
    pub(crate) table: &'a TableName,
    pub(crate) level: ConsistencyLevel,
    pub(crate) protocol: Protocol,
    /// The hash field that reads use instead of the whole key, for `MERIDIAN.FIELD`.
    pub(crate) field: Option<&'a Bytes>,
    /// Whether reads run on the replica that issues key versions. A quorum read could return an
    /// older state than the version that is to guard it.
    pub(crate) is_pinned: bool,
}

impl<'a> Db<'a> {
    pub(crate) fn limits(self) -> &'a DoorLimits {
        &self.shared.options.limits
    }

    pub(crate) fn target(self) -> Target<'a> {
        Target { table: self.table, level: self.level }
    }

    pub(crate) fn pinned(self) -> Self {
        Self { is_pinned: true, ..self }
    }

    pub(crate) fn now(self) -> Millis {
        match self.backend {
            Backend::Service(caller) => caller.front.now(),
            Backend::Slot(calls) => calls.now,
        }
    }

    /// A random number that is constant for one command.
    pub(crate) fn seed(self) -> u64 {
        match self.backend {
            Backend::Service(caller) => xxh3_64(caller.context.id.0.as_bytes()),
            Backend::Slot(calls) => calls.seed,
        }
    }

    pub(crate) fn in_transaction(self) -> bool {
        matches!(self.backend, Backend::Slot(_))
    }

    pub(crate) fn caller(self) -> Result<&'a Caller<'a>, RequestError> {
        match self.backend {
            Backend::Service(caller) => Ok(caller),
            Backend::Slot(_) => Err(invalid_transaction("transactions cannot be nested")),
        }
    }

    /// Whose share of the node's pools the command takes.
    pub(crate) fn holder(self) -> Holder {
        self.caller().map_or(Holder::NODE, |caller| caller.principal.holder())
    }

    pub(crate) fn support(self) -> Support {
        match self.backend {
            Backend::Service(caller) => Support::of(caller.front, self.table, self.level),
            Backend::Slot(_) => Support::Requests,
        }
    }

    pub(crate) fn slot_of(self, key: &Bytes) -> SlotId {
        match self.backend {
            Backend::Service(caller) => SlotId::of(caller.front, key),
            Backend::Slot(_) => SlotId::Key(key.clone()),
        }
    }

    /// Whether there are keys, and all are in the same slot.
    pub(crate) fn is_one_slot(self, keys: &[Bytes]) -> bool {
        let mut slots = keys.iter().map(|key| self.slot_of(key));
        slots.next().is_some_and(|first| slots.all(|slot| slot == first))
    }

    pub(crate) fn call(
        self,
        request: Request,
    ) -> impl Future<Output = Result<Outcome, RequestError>> {
        self.call_boxed(Box::new(request))
    }

    pub(crate) async fn call_boxed(self, request: Box<Request>) -> Result<Outcome, RequestError> {
        match self.backend {
            Backend::Service(_) if self.is_pinned => Box::pin(self.call_pinned(*request)).await,
            Backend::Service(caller) => caller.call(request).await,
            Backend::Slot(calls) => {
                check(self.limits(), &request)?;
                match Box::pin(calls.call(self.table, Access::Request(*request))).await? {
                    Accessed::Request(outcome) => Ok(outcome),
                    _ => Err(no_outcome()),
                }
            }
        }
    }

    /// Runs a read of one key in a transaction, and any other request as usual.
    async fn call_pinned(self, request: Request) -> Result<Outcome, RequestError> {
        match (self.support(), &request) {
            (Support::Programs | Support::Versions, Request::Get(Get { key, .. }))
            | (Support::Programs, Request::ReadKey(ReadKey { key, .. })) => {
                self.read_pinned(key.clone(), request).await
            }
            (Support::Programs, Request::MultiGet(get)) if get.keys.len() == 1 => {
                self.read_pinned(get.keys[0].clone(), request).await
            }
            // A transaction on such a table reads only with a plain get.
            (Support::Versions, Request::MultiGet(get)) if get.keys.len() == 1 => {
                let get = self.target().get(get.keys[0].clone());
                match self.read_pinned(get.key.clone(), Request::Get(get)).await? {
                    Outcome::Got(got) => Ok(Outcome::MultiGot(vec![Ok(got)])),
                    _ => Err(no_outcome()),
                }
            }
            _ => self.caller()?.call(Box::new(request)).await,
        }
    }

    async fn read_pinned(self, key: Bytes, request: Request) -> Result<Outcome, RequestError> {
        let transaction = self.target().requests(vec![key], vec![request]);
        match self.transact(transaction).await?.results {
            Some(Results::Outcomes(mut outcomes)) => outcomes.pop().ok_or_else(no_outcome),
            _ => Err(no_outcome()),
        }
    }

    /// Runs a request, and returns its own type of outcome.
    pub(crate) async fn send<T: TypedRequest>(self, request: T) -> Result<T::Outcome> {
        T::outcome(self.call(request.into_request()).await?)
    }

    /// The value of a string.
    pub(crate) async fn get(self, key: &Bytes) -> Result<Option<Bytes>> {
        single_value(self.send(self.target().get(key.clone())).await?)
    }

    pub(crate) async fn read(self, key: &Bytes, part: KeyPart) -> Result<KeyOutcome> {
        self.send(ReadKey { field: self.field.cloned(), ..self.target().read(key.clone(), part) })
            .await
    }

    /// The type of a key, if it exists.
    pub(crate) async fn kind(self, key: &Bytes) -> Result<Option<Kind>> {
        Ok(self.read(key, KeyPart::Kind).await?.kind)
    }

    pub(crate) async fn change(self, key: &Bytes, steps: Vec<Step>) -> Result<ChangeOutcome> {
        self.send(self.target().change(key.clone(), steps)).await
    }

    pub(crate) async fn list(
        self,
        key: &Bytes,
        operation: ListOperation,
    ) -> Result<ListOutcome, RequestError> {
        let command = ListCommand::new(key.clone(), operation);
        if let Backend::Slot(calls) = self.backend {
            check_list(self.limits(), &command)?;
            return match calls.call(self.table, Access::List(command)).await? {
                Accessed::List(outcome) => Ok(outcome),
                _ => Err(no_outcome()),
            };
        }
        self.transact(command.into_transaction(self.table.clone(), self.level)).await?.try_into()
    }

    /// Refuses a data type that needs a transaction, with the error code of the other protocols.
    fn unsupported(self, why: &'static str) -> CommandError {
        let is_typed = matches!(self.backend, Backend::Service(caller)
            if caller.front.policy_of(self.table) == Some(ConflictPolicy::Typed));
        let error = match is_typed {
            true => RequestError::Level { level: self.level, why },
            false => RequestError::InvalidArgument { what: "table", why: why.to_owned() },
        };
        CommandError::Worded(error, why)
    }

    pub(crate) async fn stream(self, key: &Bytes, access: StreamAccess) -> Result<StreamRows> {
        let Backend::Slot(calls) = self.backend else {
            return Err(
                self.unsupported("streams need a typed table and a level below the serial ones")
            );
        };
        match calls.call(self.table, Access::Stream(key.clone(), access)).await? {
            Accessed::Stream(rows) => Ok(rows),
            _ => Err(no_outcome().into()),
        }
    }

    pub(crate) async fn bounded(
        self,
        key: Bytes,
        operation: BoundedOperation,
    ) -> Result<BoundedOutcome> {
        let Backend::Slot(calls) = self.backend else {
            return Err(self.unsupported(
                "bounded counters need a typed table and a level below the serial ones",
            ));
        };
        match calls.call(self.table, Access::Bounded(key, operation)).await? {
            Accessed::Bounded(outcome) => Ok(outcome),
            _ => Err(no_outcome().into()),
        }
    }

    pub(crate) async fn transact(
        self,
        mut transaction: Transaction,
    ) -> Result<TransactionOutcome, RequestError> {
        transaction.with_versions |= self.is_pinned && transaction.read_only;
        self.caller()?.transact(transaction).await
    }

    /// Runs a program on the keys of one slot, and returns its output.
    pub(crate) async fn run_program(
        self,
        keys: Vec<Bytes>,
        writer: Writer,
        writes: bool,
    ) -> Result<Vec<Bytes>> {
        let mut transaction = self.target().transaction(keys, writer.finish());
        transaction.read_only = !writes;
        program::output(self.transact(transaction).await?)?.ok_or(CommandError::UnexpectedOutcome)
    }

    /// As [`Self::run_program`], with a longer timeout.
    async fn run_trim(self, keys: Vec<Bytes>, writer: Writer) -> Result<Vec<Bytes>> {
        let transaction = self.target().transaction(keys, writer.finish());
        let outcome =
            self.caller()?.transact_with(transaction, true, caller::has_committed).await?;
        program::output(outcome)?.ok_or(CommandError::UnexpectedOutcome)
    }

    pub(crate) fn program_of<'c>(
        self,
        commands: impl IntoIterator<Item = &'c RawCommand>,
    ) -> Writer {
        let mut writer = Writer::new(Job::Commands(self.protocol), self.seed());
        commands.into_iter().for_each(|command| writer.push(&command.words()));
        writer
    }

    /// Runs commands on the keys of one slot as one transaction, and returns their replies.
    pub(crate) async fn run_commands(
        self,
        keys: Vec<Bytes>,
        commands: &[RawCommand],
        writes: bool,
    ) -> Result<Vec<Reply>> {
        let writer = self.program_of(commands);
        let replies = match commands {
            [only] if only.is("XTRIM") => Box::pin(self.run_trim(keys, writer)).await?,
            _ => self.run_program(keys, writer, writes).await?,
        };
        if replies.len() != commands.len() {
            return Err(CommandError::UnexpectedOutcome);
        }
        Ok(replies.into_iter().map(Reply::Encoded).collect())
    }

    /// Pauses before an optimistic command starts again, or gives up.
    pub(crate) async fn back_off(self, attempts: &mut u64) -> Result<()> {
        *attempts += 1;
        if *attempts >= MAX_ATTEMPTS || self.in_transaction() {
            let limit = usize::try_from(MAX_ATTEMPTS).unwrap_or(usize::MAX);
            let queue = "attempts to change a value";
            return Err(RequestError::Overloaded { queue, limit }.into());
        }
        let random = xxh3_64_with_seed(&attempts.to_be_bytes(), self.seed());
        let pause = random % (*attempts * 2 - 1).min(MAX_BACKOFF_MS);
        if pause > 0 {
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
        Ok(())
    }
}

fn invalid_transaction(why: &str) -> RequestError {
    RequestError::InvalidArgument { what: "transaction", why: why.to_owned() }
}

fn no_outcome() -> RequestError {
    invalid_transaction("the replica returned no outcome for the read")
}
