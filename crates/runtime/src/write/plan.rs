//! Decides how a command runs, or refuses it. The planner waits for nothing and changes nothing.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use meridian_command::{KeyCommand, Program, Transaction};
use meridian_crdt::typed::{Kind, Operation};
use meridian_evaluator::{check_change, check_count, check_read};
use meridian_service::{Change, Condition, KeyPart, Only, ReadKey, RequestError, Scan, Shows};
use meridian_store::Store;
use meridian_types::{ConflictPolicy, ConsistencyLevel, Limits, VnodeId, WriteId};

use super::evaluate::RowEvaluator;
use super::order::scope_of;
use crate::cluster::{ClusterView, TableRef};
use crate::command::{Action, Command, IndexQuery, Resolver, ValueCommand, guard_of};
use crate::coordinate::read_level;
use crate::env::{Env, invalid};
use crate::replica::is_ordered;

/// A checked command and the way in which it runs.
pub(super) struct Plan<'c> {
    pub(super) table: Arc<TableRef>,
    pub(super) step: Step<'c>,
}

#[expect(clippy::large_enum_variant, reason = "a box would cost each write an allocation")]
pub(super) enum Step<'c> {
    // The coordinator reads from the replicas itself, which saves a hop.
    Get(Cow<'c, ValueCommand>),
    Elements(&'c ReadKey),
    Scan(&'c Scan),
    Query(&'c IndexQuery),
    /// One replica of the vnode evaluates the command and commits its result.
    Execute(VnodeId, Strategy<'c>),
}

/// How a command is ordered and committed.
#[expect(clippy::large_enum_variant, reason = "a box would cost each write an allocation")]
#[derive(Clone)]
pub(super) enum Strategy<'c> {
    /// Any replica writes and replicates. The table's policy resolves concurrent writes.
    Quorum(Cow<'c, ValueCommand>),
    /// No replica can take the write now, so a node of this datacenter logs it.
    Log(Cow<'c, ValueCommand>),
    /// The vnode's leading replica orders the transaction within its datacenter. At a serial level it
    /// proposes it to the register of its partition.
    Leader {
        transaction: Cow<'c, Transaction>,
        /// The value command that the transaction runs or stands for.
        command: Option<Cow<'c, ValueCommand>>,
    },
    Paxos(Cow<'c, ValueCommand>),
}

impl<'c> Strategy<'c> {
    /// The strategy of a value command that the leading replica orders.
    pub(super) fn led(command: Cow<'c, ValueCommand>) -> Self {
        let transaction = Cow::Owned(ValueCommand::clone(&command).into_transaction());
        Self::Leader { transaction, command: Some(command) }
    }

    pub(super) fn level(&self) -> ConsistencyLevel {
        match self {
            Self::Quorum(command) | Self::Log(command) | Self::Paxos(command) => command.level,
            Self::Leader { transaction, .. } => transaction.consistency,
        }
    }

    pub(super) fn is_serial(&self) -> bool {
        scope_of(self.level()).is_some()
    }

    pub(super) fn command(&self) -> Option<&ValueCommand> {
        match self {
            Self::Quorum(command) | Self::Log(command) | Self::Paxos(command) => Some(command),
            Self::Leader { command, .. } => command.as_deref(),
        }
    }

    /// Gives the command a write ID, unless it has one.
    pub(super) fn set_write_id(&mut self, id: Option<WriteId>) {
        match self {
            Self::Quorum(it) | Self::Log(it) | Self::Paxos(it) if it.write_id.is_none() => {
                it.to_mut().write_id = id;
            }
            Self::Leader { transaction, .. } if transaction.write_id.is_none() => {
                transaction.to_mut().write_id = id;
            }
            _ => {}
        }
    }

    pub(super) fn writes(&self) -> bool {
        match self {
            Self::Leader { transaction, .. } => !transaction.read_only,
            _ => self.command().is_some_and(|command| command.action.writes()),
        }
    }
}

/// The kinds of command that some policies or levels do not support.
#[derive(Clone, Copy)]
enum Feature {
    /// A put or delete. A blind one has no condition, kept TTL or session.
    Write {
        is_blind: bool,
    },
    Collection,
    Transaction,
    /// A scan, or a write of an atomic batch.
    ManyKeys,
}

/// The table of unsupported combinations.
fn check_support(
    feature: Feature,
    table: &TableRef,
    level: ConsistencyLevel,
) -> Result<(), RequestError> {
    let is_serial = scope_of(level).is_some();
    let why = match feature {
        Feature::Collection if !table.is_typed() => {
            let (name, policy) = (&table.def.name, table.def.options.policy_name());
            let why = "collections need a table with the policy `typed`";
            return Err(invalid("table", format!("{name} has the policy {policy}; {why}")));
        }
        Feature::Collection if is_serial => {
            "is not supported on typed tables, except to get, put and delete strings"
        }
        Feature::Transaction if is_serial && table.item_policy.is_none() => {
            "is not supported in transactions"
        }
        Feature::ManyKeys if is_serial => {
            "is for single keys; use QUORUM, LOCAL_QUORUM or EACH_QUORUM"
        }
        Feature::Write { .. } if table.is_write_behind() && level != ConsistencyLevel::Any => {
            "cannot be honoured by a write-behind table; write at ANY or change its l2_strategy"
        }
        Feature::Write { is_blind: false } if table.is_write_behind() => {
            "on a write-behind table supports no condition, context, kept TTL or session"
        }
        _ => return Ok(()),
    };
    Err(RequestError::Level { level, why })
}

/// Plans commands with this node's view of the cluster.
pub(crate) struct Planner {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) resolver: Arc<Resolver>,
}

impl Planner {
    fn limits(&self) -> &Limits {
        &self.env.options().limits
    }

    /// The table of a command. Both must have sort keys, or neither.
    fn table_of(&self, command: &Command) -> Result<Arc<TableRef>, RequestError> {
        let (level, writes) = match command {
            Command::Value(it) => (it.level, it.action.writes()),
            Command::Program(it) => (it.consistency, !it.read_only),
            Command::Elements(it) => (it.consistency, false),
            Command::Scan(it) => (it.consistency, false),
            Command::Query(it) => (it.level, false),
        };
        // Only these levels allow the outdated data of a removed node.
        if writes || !matches!(level, ConsistencyLevel::One | ConsistencyLevel::LocalOne) {
            self.cluster.check_member_for(level)?;
        }
        let table = self.cluster.table_to_relay(command.table())?;
        let on_items = matches!(command, Command::Program(it) if it.program.is_on_items());
        if on_items == table.item_policy.is_some()
            || matches!(command, Command::Scan(_) | Command::Query(_))
        {
            return Ok(table);
        }
        let why = match on_items {
            true => "has no sort key; create a table with `--sort-key`",
            false => "has a sort key; use `meridian item`, /v1/items or the Items service",
        };
        Err(invalid("table", format!("{} {why}", table.def.name)))
    }

    pub(super) fn plan<'c>(
        &self,
        command: &'c Command,
        in_session: bool,
    ) -> Result<Plan<'c>, RequestError> {
        let table = self.table_of(command)?;
        let step = match command {
            Command::Value(command) => self.plan_value(&table, Cow::Borrowed(command), in_session),
            Command::Program(transaction) => self.plan_program(&table, transaction),
            Command::Elements(read) => self.plan_elements(&table, read),
            Command::Scan(scan) => {
                self.check_page(&table, scan.limit, scan.consistency).map(|()| Step::Scan(scan))
            }
            Command::Query(query) => {
                self.check_page(&table, query.limit, query.level).map(|()| Step::Query(query))
            }
        }?;
        if matches!(&step, Step::Execute(_, it) if it.is_serial() || matches!(it, Strategy::Log(_)))
        {
            table.check_inside()?;
        }
        Ok(Plan { table, step })
    }

    /// Checks a command of an atomic batch, and returns its table and vnode.
    pub(super) fn plan_atomic(
        &self,
        command: &Command,
    ) -> Result<(Arc<TableRef>, VnodeId), RequestError> {
        let table = self.table_of(command)?;
        table.check_inside()?;
        let vnode = match command {
            Command::Value(command) if command.action.reads_expiry() => {
                let why = "an atomic batch cannot keep an existing expiry, because it does not \
                           read the key";
                return Err(invalid("expiry", why));
            }
            Command::Value(command) if command.action.writes() && !command.has_condition() => {
                check_support(Feature::ManyKeys, &table, command.level)?;
                if !guard_of(&table, command).is_open() {
                    let why = "on a table without siblings a context is a condition, which an atomic \
                               batch cannot check; write this key by itself, or without a context";
                    return Err(invalid("context", why));
                }
                self.check_value(&table, command)?;
                self.store.vnode_of(&command.key)
            }
            Command::Program(part) if Self::can_stage_row(&table, part) => {
                only_command(part)?.iter().try_for_each(|it| self.check_value(&table, it))?;
                self.locate(part)?
            }
            Command::Program(part) if !part.with_versions => {
                check_support(Feature::Collection, &table, part.consistency)?;
                self.locate(part)?
            }
            _ => {
                return Err(invalid(
                    "transaction",
                    "an atomic batch returns no values or versions",
                ));
            }
        };
        Ok((table, vnode))
    }

    /// Checks a part of a transaction at a serial level, which must be one compare-and-set or
    /// assignment. Returns the former, or the read that must precede the latter.
    pub(super) fn plan_serial_part(
        &self,
        command: &Command,
    ) -> Result<(Arc<TableRef>, ValueCommand), RequestError> {
        let table = self.table_of(command)?;
        table.check_inside()?;
        if let Command::Program(part) = command
            && let Some([KeyCommand::Change(change)]) = part.program.key_commands()
            && is_serial_assignment(change)
        {
            let (name, key) = (part.table.clone(), change.key.clone());
            return Ok((table, ValueCommand::new(name, key, part.consistency, Action::Get)));
        }
        if let Command::Program(part) = command
            && part.watched.is_empty()
            && !part.with_versions
            && let Some(write) = only_command(part)?.filter(replaces_value)
            && write.context.is_some()
        {
            check_support(Feature::Write { is_blind: false }, &table, write.level)?;
            return self.check_value(&table, &write).map(|()| (table, write));
        }
        let why = "at a serial level each part must be one put or delete with a context";
        Err(invalid("transaction", why))
    }

    /// Whether a part is one write of a plain key: without a context it replaces all siblings, as
    /// in a rename, and with an empty one none.
    fn can_stage_row(table: &TableRef, part: &Transaction) -> bool {
        let is_blind = |it: ValueCommand| {
            replaces_value(&it) && it.context.as_ref().is_none_or(Bytes::is_empty)
        };
        !table.is_typed()
            && !part.with_versions
            && only_command(part).is_ok_and(|command| command.is_some_and(is_blind))
    }

    fn check_value(&self, table: &TableRef, command: &ValueCommand) -> Result<(), RequestError> {
        self.limits().check_key(&command.key)?;
        self.limits().check_value(command.value().map_or(0, Bytes::len))?;
        // The evaluator of typed tables cannot authenticate a context.
        if table.is_typed() && scope_of(command.level).is_none() {
            self.resolver.open_context(table, command)?;
        }
        Ok(())
    }

    fn plan_value<'c>(
        &self,
        table: &TableRef,
        mut command: Cow<'c, ValueCommand>,
        in_session: bool,
    ) -> Result<Step<'c>, RequestError> {
        self.check_value(table, &command)?;
        let (level, is_serial) = (command.level, scope_of(command.level).is_some());
        let is_conditional = command.condition.is_some() || !guard_of(table, &command).is_open();
        let is_blind = !is_conditional && !command.action.reads_expiry() && !in_session;
        match command.action {
            Action::Get if !is_serial => return Ok(Step::Get(command)),
            // These wait for a write-behind queue, and then bypass it.
            Action::Get | Action::Touch(_) => {}
            _ if command.precondition.is_some() => {}
            _ => check_support(Feature::Write { is_blind }, table, level)?,
        }
        // A typed write reports it anyway, and write-behind must not wait for a replica. An LWW delete
        // that finds nothing must still win over an earlier put that has not arrived.
        let reports_existed = matches!(command.action, Action::Delete { reports_existed: true });
        let finds_key = reports_existed && !table.is_typed() && !table.is_write_behind();
        if is_serial && reports_existed
            || finds_key && table.def.options.policy != ConflictPolicy::Lww
        {
            command.to_mut().condition = Some(Condition::Present);
        }
        let reads = finds_key || is_conditional || RowEvaluator::must_read(table, &command);
        // A hint satisfies ANY, and may be applied long after the values that were read are gone.
        let needs_replica = command.precondition.is_some() || reads && !table.is_typed();
        if needs_replica && level == ConsistencyLevel::Any {
            command.to_mut().level = read_level(level);
        }
        let vnode = self.store.vnode_of(&command.key);
        let strategy = if is_serial {
            Strategy::Paxos(command)
        } else if table.is_typed() || reads {
            Strategy::led(command)
        } else if command.level != ConsistencyLevel::Any || self.has_replica(table, vnode) {
            Strategy::Quorum(command)
        } else if is_blind {
            Strategy::Log(command)
        } else {
            let why = "needs a live replica when used in a session; nothing was written";
            return Err(RequestError::Level { level, why });
        };
        Ok(Step::Execute(vnode, strategy))
    }

    /// Whether a replica can take a write at ANY. Write-behind never waits for another datacenter
    /// merely because this one has no replicas.
    fn has_replica(&self, table: &TableRef, vnode: VnodeId) -> bool {
        let replicas = table.keyspace.placement.replicas(vnode);
        let is_queued = table.is_write_behind() && replicas.in_dc(self.env.dc()).is_empty();
        replicas.contains(self.env.id())
            || !is_queued && replicas.all().iter().any(|node| self.cluster.is_alive(*node))
    }

    /// Whether all replicas of a command's keys are alive.
    pub(super) fn are_replicas_alive(&self, command: &Command) -> bool {
        let key = match command {
            Command::Value(command) => Some(&command.key),
            Command::Program(transaction) => transaction.keys.first(),
            Command::Elements(read) => Some(&read.key),
            Command::Scan(_) | Command::Query(_) => None,
        };
        let (Some(key), Ok(table)) = (key, self.cluster.table_to_relay(command.table())) else {
            return self.cluster.down().is_empty();
        };
        let replicas = table.keyspace.placement.replicas(self.store.vnode_of(key));
        replicas.all().iter().all(|node| self.cluster.is_alive(*node))
    }

    fn plan_program<'c>(
        &self,
        table: &TableRef,
        transaction: &'c Transaction,
    ) -> Result<Step<'c>, RequestError> {
        let feature = match &transaction.program {
            Program::List(_) => Feature::Collection,
            Program::Keys(commands) => match &commands[..] {
                [KeyCommand::Change(change)] => {
                    check_change(change, self.limits()).map(|_| Feature::Collection)?
                }
                _ => Feature::Transaction,
            },
            _ => Feature::Transaction,
        };
        check_support(feature, table, transaction.consistency)?;
        let vnode = self.locate(transaction)?;
        let command = if table.is_typed() { None } else { only_command(transaction)? };
        command.iter().try_for_each(|command| self.check_value(table, command))?;
        let (transaction, command) = (Cow::Borrowed(transaction), command.map(Cow::Owned));
        Ok(Step::Execute(vnode, Strategy::Leader { transaction, command }))
    }

    /// Checks the keys of a transaction, and returns their vnode.
    fn locate(
        &self,
        Transaction { keys, watched, program, .. }: &Transaction,
    ) -> Result<VnodeId, RequestError> {
        let limits = Limits { batch_keys: program.max_keys(self.limits()), ..*self.limits() };
        check_count(keys.len().max(watched.len()), &limits)?;
        let first = keys.first().ok_or_else(|| invalid("keys", "at least one key is needed"))?;
        let vnode = self.store.vnode_of(first);
        for key in keys.iter().chain(watched.iter().map(|(key, _)| key)) {
            self.limits().check_key(key)?;
            if key != first && self.store.vnode_of(key) != vnode {
                return Err(invalid("keys", "the keys of a transaction must share one hash slot"));
            }
        }
        Ok(vnode)
    }

    fn plan_elements<'c>(
        &self,
        table: &TableRef,
        read: &'c ReadKey,
    ) -> Result<Step<'c>, RequestError> {
        let ReadKey { table: name, key, field, part, consistency: level } = read;
        let is_string = matches!(part, KeyPart::Kind | KeyPart::Members(Kind::Value, _));
        // Paxos reads only strings, which is enough for a key's existence and TTL.
        let is_serial_lookup = *part == KeyPart::Kind && scope_of(*level).is_some();
        if field.is_none() && (is_string && !table.is_typed() || is_serial_lookup) {
            let get = ValueCommand::new(name.clone(), key.clone(), *level, Action::Get);
            return self.plan_value(table, Cow::Owned(get), false);
        }
        check_support(Feature::Collection, table, *level)?;
        self.limits().check_key(key)?;
        check_read(read, self.limits()).map(|()| Step::Elements(read))
    }

    fn check_page(
        &self,
        table: &TableRef,
        limit: usize,
        level: ConsistencyLevel,
    ) -> Result<(), RequestError> {
        let most = self.limits().page_rows;
        if !(1..=most).contains(&limit) {
            return Err(invalid(
                "limit",
                format!("invalid page size {limit}; use 1 to {most} rows"),
            ));
        }
        check_support(Feature::ManyKeys, table, level)
    }
}

/// Whether [fences](meridian_coordinator::key_fence) order the blind puts of a table. On a siblings
/// table such a put only adds, and on a typed one it passes the leader.
pub(super) fn has_ordered_puts(table: &TableRef, level: ConsistencyLevel) -> bool {
    table.def.options.policy == ConflictPolicy::Lww && is_ordered(level)
}

/// Whether a change at a serial level writes a string unless its key has another type. The leader
/// orders the commands on collections, so Paxos alone cannot check that; an atomic batch can.
pub(crate) fn is_serial_assignment(change: &Change) -> bool {
    let assigns = |step: &meridian_service::Step| {
        matches!(step.operation, Operation::Set(_) | Operation::Expire(_))
            && step.field.is_none()
            && step.only == Only::Always
    };
    scope_of(change.consistency).is_some()
        && (change.kind, change.condition, change.shows)
            == (Some(Kind::Value), None, Shows::Nothing)
        && !change.replaces
        && change.steps.first().is_some_and(|step| matches!(step.operation, Operation::Set(_)))
        && change.steps.iter().all(assigns)
}

const fn replaces_value(command: &ValueCommand) -> bool {
    command.action.writes() && !command.action.reads_expiry() && !command.has_condition()
}

/// The command of a transaction on an LWW or siblings table, unless it only checks a version.
pub(crate) fn only_command(
    transaction: &Transaction,
) -> Result<Option<ValueCommand>, RequestError> {
    let Transaction { table, keys, program, watched, read_only, .. } = transaction;
    let only_key =
        keys.first().filter(|key| keys.len() == 1 && watched.iter().all(|it| it.0 == **key));
    match (only_key, program.key_commands()) {
        (Some(_), Some([])) => return Ok(None),
        (Some(key), Some([KeyCommand::Value(it)]))
            if (&it.table, &it.key) == (table, key) && !(*read_only && it.action.writes()) =>
        {
            let (level, write_id) = (transaction.consistency, transaction.write_id);
            return Ok(Some(ValueCommand { level, write_id, ..it.clone() }));
        }
        _ => {}
    }
    let why = "on a table that is not typed, a transaction is at most one get, put, delete or \
               touch of its only key";
    Err(invalid("transaction", why))
}
