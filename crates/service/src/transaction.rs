//! Transactions: programs that one replica runs atomically on the keys of one hash slot.

use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;
use meridian_types::{ConsistencyLevel, Hlc, Limits, Millis, TableName, WriteId};

use crate::account::Account;
use crate::bounded::{BoundedOperation, BoundedOutcome};
use crate::items::{ItemAccess, ItemOutcome};
use crate::{ListCommand, ListOutcome, Outcome, Request, RequestError, StreamAccess, StreamRows};

/// A transaction that is being served.
pub type Transacting<'a, T = TransactionOutcome> =
    Pin<Box<dyn Future<Output = Result<T, RequestError>> + Send + 'a>>;

/// Reads and writes keys of one hash slot in one atomic step.
///
/// The program sees every write that a read at its consistency level would have seen. At quorum
/// levels, the acknowledged transactions of a datacenter on one key have one order. Concurrent
/// transactions of different datacenters merge by the table's policy.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Transaction {
    /// The table.
    pub table: TableName,
    /// The keys that the program uses: at least one, all in one slot.
    pub keys: Vec<Bytes>,
    /// What to run.
    pub program: Program,
    /// How many replicas must answer and acknowledge.
    pub consistency: ConsistencyLevel,
    /// An idempotency key, generated if absent. Reuse it in retries.
    pub write_id: Option<WriteId>,
    /// The program runs only if each of these keys still has this version.
    pub watched: Vec<(Bytes, KeyVersion)>,
    /// Whether the program only reads, so that any replica can run it. A write then fails.
    pub read_only: bool,
    /// Whether to return the versions of [`Self::keys`].
    pub with_versions: bool,
    /// The tokens of the session that the transaction belongs to; see [`crate::InSession`].
    pub session: Option<Vec<Bytes>>,
}

impl Transaction {
    /// An unconditional read-write transaction outside a session.
    #[must_use]
    pub const fn new(
        table: TableName,
        keys: Vec<Bytes>,
        program: Program,
        consistency: ConsistencyLevel,
    ) -> Self {
        Self {
            table,
            keys,
            program,
            consistency,
            write_id: None,
            watched: Vec::new(),
            read_only: false,
            with_versions: false,
            session: None,
        }
    }

    /// The size of the transaction's keys and values in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let program = match &self.program {
            Program::Requests(requests) => requests.iter().map(Request::bytes).sum(),
            Program::Commands(commands) => commands.len(),
            Program::List(command) => command.operation.values().map(Bytes::len).sum(),
        };
        let watched = self.watched.iter().map(|(key, _)| key);
        program + self.keys.iter().chain(watched).map(Bytes::len).sum::<usize>()
    }
}

/// The body of a [`Transaction`].
#[derive(Clone, Debug, PartialEq)]
pub enum Program {
    /// Key reads and writes, run in order. If one fails, none is applied.
    Requests(Vec<Request>),
    /// Input for the [`Interpreter`] of the replica that runs the transaction.
    Commands(Bytes),
    /// One command on a list. Only a move may span two slots.
    List(ListCommand),
}

impl Program {
    /// The most keys that its transaction may declare.
    #[doc(hidden)]
    #[must_use]
    pub const fn max_keys(&self, limits: &Limits) -> usize {
        if matches!(self, Self::Commands(_)) { limits.block_commands() } else { limits.batch_keys }
    }
}

/// The output of a [`Program`]. The variant corresponds to the program's variant.
#[derive(Clone, Debug, PartialEq)]
pub enum Results {
    /// One outcome per request.
    Outcomes(Vec<Outcome>),
    /// The interpreter's output.
    Replies(Bytes),
    /// The outcome of a list command.
    List(ListOutcome),
}

/// Identifies a state of a key. Every write, delete and expiry of the key changes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct KeyVersion(pub u128);

/// The result of a [`Transaction`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TransactionOutcome {
    /// The program's output; `None` if a watched key had changed and nothing ran.
    pub results: Option<Results>,
    /// The versions of [`Transaction::keys`] afterwards, if requested.
    pub versions: Vec<KeyVersion>,
    /// The timestamp of the last write; zero if nothing was written.
    pub stamp: Hlc,
    /// The updated session token, if the transaction was part of a session.
    pub session: Option<Bytes>,
}

/// Decides on a transaction across slots while they are held.
#[doc(hidden)]
pub trait Reviser: Sync {
    /// Returns `None` to commit the parts that have these outcomes, or the parts to run instead. A
    /// part keeps its hold if its table and keys stay the same. An error aborts the transaction.
    fn revise(
        &self,
        outcomes: Vec<TransactionOutcome>,
    ) -> Transacting<'_, Option<Vec<Transaction>>>;
}

/// The keys of one hash slot, as a running transaction sees them.
pub trait Slot {
    /// Runs a key read or write. It sees the transaction's earlier writes, and its consistency
    /// level and write ID are ignored.
    ///
    /// # Errors
    /// The request changed nothing. The transaction's earlier writes remain pending.
    fn run(&mut self, request: Request) -> Result<Outcome, RequestError>;

    /// Runs a list command, as [`Self::run`] does a request. The default refuses it.
    ///
    /// # Errors
    /// As [`Self::run`].
    fn list(&mut self, _command: &ListCommand) -> Result<ListOutcome, RequestError> {
        let why = "this transaction does not support lists".to_owned();
        Err(RequestError::InvalidArgument { what: "transaction", why })
    }

    /// Reads or writes a stream's rows, as [`Self::run`] does a request. The default refuses it.
    #[doc(hidden)]
    fn stream(&mut self, _key: &Bytes, _access: &StreamAccess) -> Result<StreamRows, RequestError> {
        let why = "this transaction does not support streams".to_owned();
        Err(RequestError::InvalidArgument { what: "transaction", why })
    }

    /// Reads or writes a partition, as [`Self::run`] does a request. The default refuses it.
    #[doc(hidden)]
    fn items(&mut self, _access: &ItemAccess) -> Result<ItemOutcome, RequestError> {
        let why = "this transaction does not support sort keys".to_owned();
        Err(RequestError::InvalidArgument { what: "transaction", why })
    }

    /// Reads or writes a bounded counter, as [`Self::run`] does a request. The default refuses it.
    #[doc(hidden)]
    fn bounded(
        &mut self,
        _key: &Bytes,
        _operation: BoundedOperation,
    ) -> Result<BoundedOutcome, RequestError> {
        let why = "this transaction does not support bounded counters".to_owned();
        Err(RequestError::InvalidArgument { what: "transaction", why })
    }

    /// Tells watchers what the program's last writes to a key mean. An empty text hides them. A
    /// label that cannot be stored is left out.
    #[doc(hidden)]
    fn label(&mut self, _key: &Bytes, _text: Bytes) {}

    /// Makes the next requests repeatable: random choices follow `seed`, and the default TTL counts
    /// from `began`. A read-only transaction then accepts writes, and discards them at its end.
    #[doc(hidden)]
    fn make_repeatable(&mut self, _seed: u64, _began: Millis) {}

    /// The account that pays for the program's work.
    #[doc(hidden)]
    fn account(&self) -> Option<&Account> {
        None
    }

    /// The time by which values expire. It is constant during a transaction.
    fn time(&self) -> Millis;

    /// Whether a replica runs the program only to list the rows that it reads. The leading replica
    /// waits for that, so a long program should stop early.
    fn is_trial(&self) -> bool {
        false
    }
}

/// Runs [`Program::Commands`]. A protocol listener supplies it, so that the node needs no
/// knowledge of that protocol's commands.
pub trait Interpreter: Send + Sync + 'static {
    /// Runs the commands and returns their encoded replies. It must not wait for I/O, and it may be
    /// called again for the same transaction after its pending writes were discarded.
    ///
    /// # Errors
    /// An error aborts the transaction, and nothing is written.
    fn run(
        &self,
        table: &TableName,
        commands: &Bytes,
        slot: &mut dyn Slot,
    ) -> Result<Bytes, RequestError>;

    /// Whether the commands use only [`Transaction::keys`]. Otherwise they conflict with every
    /// transaction in the slots of those keys.
    #[doc(hidden)]
    fn declares_all_keys(&self, _commands: &Bytes) -> bool {
        false
    }

    /// Requests that name the elements and undeclared keys which the commands are known to use.
    /// They never run, and only tell the node which rows to load ahead.
    #[doc(hidden)]
    fn foresee(&self, _table: &TableName, _commands: &Bytes) -> Vec<Request> {
        Vec::new()
    }
}

/// The error of a service that cannot run transactions.
pub(crate) fn unsupported<'a, T: Send + 'a>() -> Transacting<'a, T> {
    let why = "this service does not support transactions".to_owned();
    Box::pin(std::future::ready(Err(RequestError::InvalidArgument { what: "transaction", why })))
}
