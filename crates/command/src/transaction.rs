//! Programs that one replica runs atomically on the keys of one vnode.

use std::sync::Arc;

use bytes::Bytes;
use meridian_service::account::Account;
use meridian_service::{self as released, KeyVersion, ListCommand, RequestError};
use meridian_types::{ConsistencyLevel, DcId, Limits, TableName, WriteId};

use crate::steps::Step;
use crate::{KeyCommand, items};

/// A [`released::Transaction`] whose program can be any of a node's operations.
#[derive(Clone, Debug, PartialEq)]
pub struct Transaction {
    /// The table.
    pub table: TableName,
    /// The keys that the program uses: at least one, all on one vnode.
    pub keys: Vec<Bytes>,
    /// What to run.
    pub program: Program,
    /// How many replicas must answer and acknowledge.
    pub consistency: ConsistencyLevel,
    /// The name under which replicas recognise a retry.
    pub write_id: Option<WriteId>,
    /// The program runs only if each of these keys still has this version.
    pub watched: Vec<(Bytes, KeyVersion)>,
    /// Whether the program only reads, so that any replica can run it. A write then fails.
    pub read_only: bool,
    /// Whether to return the versions of [`Self::keys`].
    pub with_versions: bool,
    /// The tokens of the client's session.
    pub session: Option<Vec<Bytes>>,
    /// Who pays for the program. Each node sets it, because the program may run outside its
    /// request's task.
    pub account: Option<Account>,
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
            account: None,
        }
    }

    /// The transaction that runs one command on a list.
    #[must_use]
    pub fn on_list(table: TableName, command: ListCommand, level: ConsistencyLevel) -> Self {
        let (keys, read_only) = (command.keys().cloned().collect(), !command.operation.writes());
        Self { read_only, ..Self::new(table, keys, Program::List(command), level) }
    }

    /// The size of the transaction's keys and values in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let watched = self.watched.iter().map(|(key, _)| key);
        self.program.bytes() + self.keys.iter().chain(watched).map(Bytes::len).sum::<usize>()
    }
}

impl TryFrom<released::Transaction> for Transaction {
    type Error = RequestError;

    fn try_from(it: released::Transaction) -> Result<Self, RequestError> {
        let program = match it.program {
            released::Program::Requests(requests) => {
                let commands = requests.into_iter().map(KeyCommand::try_from);
                Program::Keys(commands.collect::<Result<_, _>>()?)
            }
            released::Program::Commands(commands) => Program::Commands(commands),
            released::Program::List(command) => Program::List(command),
        };
        Ok(Self {
            write_id: it.write_id,
            watched: it.watched,
            read_only: it.read_only,
            with_versions: it.with_versions,
            session: it.session,
            ..Self::new(it.table, it.keys, program, it.consistency)
        })
    }
}

/// The body of a [`Transaction`]. Each attempt, trial and vote clones it, so long lists are shared.
///
/// The variants that [`released::Program`] lacks yield [`released::Results::Replies`], because
/// receipts and votes store their replies in that form.
#[derive(Clone, Debug, PartialEq)]
pub enum Program {
    /// Key reads and writes, run in order. If one fails, none is applied.
    Keys(Vec<KeyCommand>),
    /// Input for a listener's [`released::Interpreter`].
    Commands(Bytes),
    /// One command on a list.
    List(ListCommand),
    /// Several inputs for the interpreter, run in turn. The reply lists their outputs.
    Merged(Vec<Bytes>),
    /// Reads a page of items.
    ReadItems(Arc<items::Read>),
    /// Applies all writes in order, or none if a condition does not hold beforehand.
    WriteItems {
        /// The partition key.
        partition: Bytes,
        /// The writes.
        writes: Arc<[items::Write]>,
        /// Whether they come from a backup, to which the limits on a client's write do not apply.
        is_restore: bool,
    },
    /// The steps of a mixed batch on one vnode. The reply is empty if an earlier attempt has
    /// applied them.
    Steps {
        /// The steps.
        steps: Arc<[Step]>,
        /// Whether they write items, and not keys or counters.
        on_items: bool,
    },
    /// Reads the bounded counter with this key.
    GetBounded(Bytes),
    /// Adds to a bounded counter.
    AddBounded {
        /// The counter.
        key: Bytes,
        /// Negative for a decrement.
        amount: i64,
        /// The bound that the counter must have, or gets.
        bound: Option<i64>,
    },
    /// Gives a part of this datacenter's share of a bounded counter to another one.
    GiveShare {
        /// The counter.
        key: Bytes,
        /// The datacenter that asks.
        to: DcId,
        /// The amount that it has refused its clients.
        needed: u64,
    },
    /// Takes over the shares that removed datacenters have of the bounded counter with this key.
    ReclaimShares(Bytes),
}

impl Program {
    /// The size of its keys and values in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Keys(commands) => commands.iter().map(KeyCommand::bytes).sum(),
            Self::Commands(commands) => commands.len(),
            Self::List(command) => command.operation.values().map(Bytes::len).sum(),
            Self::Merged(inputs) => inputs.iter().map(Bytes::len).sum(),
            Self::ReadItems(read) => read.bytes(),
            Self::WriteItems { partition, writes, .. } => {
                partition.len() + writes.iter().map(items::Write::bytes).sum::<usize>()
            }
            Self::Steps { steps, .. } => steps.iter().map(Step::bytes).sum(),
            Self::GetBounded(key)
            | Self::AddBounded { key, .. }
            | Self::GiveShare { key, .. }
            | Self::ReclaimShares(key) => key.len(),
        }
    }

    /// The most keys that its transaction may declare.
    #[must_use]
    pub const fn max_keys(&self, limits: &Limits) -> usize {
        match self {
            Self::Keys(_) | Self::List(_) => limits.batch_keys,
            _ => limits.block_commands(),
        }
    }

    /// Its commands on keys, if it consists of them.
    #[must_use]
    pub fn key_commands(&self) -> Option<&[KeyCommand]> {
        if let Self::Keys(commands) = self { Some(commands) } else { None }
    }

    /// Whether it needs a table with sort keys.
    #[must_use]
    pub const fn is_on_items(&self) -> bool {
        matches!(
            self,
            Self::ReadItems(_) | Self::WriteItems { .. } | Self::Steps { on_items: true, .. }
        )
    }

    /// A client's writes of items, each with its partition key.
    #[must_use]
    pub fn written_items(&self) -> Vec<(&Bytes, &items::Write)> {
        match self {
            Self::WriteItems { partition, writes, is_restore: false } => {
                writes.iter().map(|write| (partition, write)).collect()
            }
            Self::Steps { steps, on_items: true } => {
                steps.iter().filter_map(|step| Some((&step.key, step.item()?))).collect()
            }
            _ => Vec::new(),
        }
    }
}
