//! Commits the commands of an atomic batch through the batchlog.
//!
//! A write that needs no place in its datacenter's order is logged as it is. The leader of its key or
//! slot stages any other first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt, TryStreamExt};
use meridian_command::{KeyCommand, Program, Transaction};
use meridian_coordinator::batch::{COPIES, keepers, replica_keepers};
use meridian_coordinator::{BatchPlan, BatchWrite, WritePlan};
use meridian_crdt::Context;
use meridian_service::{
    Effect, Outcome, PartialContext, RequestError, Results, Reviser, TransactionOutcome,
};
use meridian_store::{LocalWrite, Store, WriteContext};
use meridian_types::{
    BatchId, ConflictPolicy, ConsistencyLevel, Hlc, KeyspaceId, Mutation, TableId, VnodeId,
    WriteId, broken,
};
use tokio::sync::mpsc;

use super::evaluate::RowEvaluator;
use super::order::{
    BatchCoordinator, BatchRequest, Committed, Gate, Home, Homes, PartPlan, Revision,
    StagedBatches, refused, scope_of, undecided,
};
use super::partial_contexts::PartialContexts;
use super::plan::{Planner, has_ordered_puts};
use super::scope::Scope;
use super::serial_batch::{SerialBatches, SerialGuard};
use super::sibling_caps::SiblingCaps;
use crate::cache::L2;
use crate::cluster::{ClusterView, TableRef};
use crate::command::{
    Command, KEYS_AT_ONCE, MAX_ATOMIC_BYTES, Reply, Resolver, ValueCommand, ValueReply, accept,
    unexpected_reply,
};
use crate::coordinate::read_level;
use crate::env::{Env, invalid, millis};
use crate::load::Budget;
use crate::read::RowReader;
use crate::replica::{held_unit, is_ordered};

/// The longest that a batch with staged parts may take, and so hold its keys.
const MAX_DURATION: Duration = Duration::from_secs(10);

/// A table and a slot or key. Every coordinator stages parts in this order.
type Rank = (TableId, u128);

/// The commands of a batch, sorted by the way in which they are committed.
#[derive(Default)]
struct Sorted<'c> {
    /// The writes that are not staged, with their positions in the batch.
    rows: Vec<(usize, Arc<TableRef>, &'c ValueCommand)>,
    parts: BTreeMap<Rank, Part>,
}

/// A transaction on one vnode.
struct Part {
    table: Arc<TableRef>,
    vnode: (KeyspaceId, VnodeId),
    transaction: Transaction,
    /// The positions of its commands in the batch.
    positions: Vec<usize>,
}

/// Applies all commands of a batch or none.
pub(crate) struct AtomicBatches {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) batches: Arc<BatchCoordinator>,
    pub(crate) staged: Arc<StagedBatches>,
    pub(crate) homes: Arc<Homes>,
    pub(crate) l2: Arc<L2>,
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) row_reader: Arc<RowReader>,
    pub(crate) sibling_caps: Arc<SiblingCaps>,
    pub(crate) partial: Arc<PartialContexts>,
    pub(crate) planner: Arc<Planner>,
    pub(crate) rows: Arc<RowEvaluator>,
    pub(crate) serial: Arc<SerialBatches>,
}

impl AtomicBatches {
    /// Every command must have a write ID. If a watched key has changed, no reply has results.
    pub(super) async fn commit(
        &self,
        scope: Scope<'_>,
        commands: &[Command],
        may_merge: bool,
    ) -> Result<Vec<Reply>, RequestError> {
        let (level, first) = check_batch(commands)?;
        if scope_of(level).is_none() || !matches!(commands[0], Command::Program(_)) {
            return self.commit_guarded(scope, (commands, &[]), (level, first), may_merge).await;
        }
        let (mut writes, mut guards) = (Vec::new(), Vec::new());
        for command in commands {
            let (write, guard) = self.serial.split(scope.budget, command).await?;
            writes.push(write);
            guards.push(guard);
        }
        match self.commit_guarded(scope, (&writes, &guards), check_batch(&writes)?, false).await {
            // The request path must not repeat it: the guards would fail on its own writes.
            Err(error) if error.effect() == Effect::Unknown => Err(undecided(level, error)),
            result => result,
        }
    }

    /// There is a guard for each command, or for none.
    async fn commit_guarded(
        &self,
        scope: Scope<'_>,
        (commands, guards): (&[Command], &[SerialGuard]),
        (level, first): (ConsistencyLevel, WriteId),
        may_merge: bool,
    ) -> Result<Vec<Reply>, RequestError> {
        let mut sorted = self.sort(commands)?;
        let reports = self.check_contexts(&scope.budget, &sorted).await?;
        let batch = self.log_record(scope, &sorted, (level, first)).await?;
        let (plans, id) = (plans_of(scope, &sorted.parts), batch.plan.id);
        let precondition = (!guards.is_empty()).then(|| {
            let guards = sorted.parts.values().enumerate().flat_map(|(index, part)| {
                part.positions.iter().map(move |at| (index, guards[*at].clone()))
            });
            self.serial.precondition(
                Budget::new(&batch.call, self.env.now()),
                &batch.plan,
                guards.collect(),
            )
        });
        let committed = match scope.origin.reviser {
            _ if plans.is_empty() => Some((Vec::new(), self.batches.run_batch(batch).await?)),
            None => {
                self.staged
                    .run(plans, batch, Gate { precondition, revisions: None, may_merge })
                    .await?
            }
            Some(reviser) => {
                Box::pin(self.run_revising(scope, (plans, batch), &mut sorted.parts, reviser))
                    .await?
            }
        };
        self.serial.end(&scope.budget, id, guards).await;
        let mut replies = Vec::new();
        replies.resize_with(commands.len().max(sorted.parts.len()), || {
            Reply::Program(TransactionOutcome::default())
        });
        let Some((staged, done)) = committed else { return Ok(replies) };
        self.partial.report(reports);
        for ((at, table, command), (dot, stamp)) in sorted.rows.iter().zip(done.writes) {
            if let Some(session) = scope.session {
                let vnode = self.store.vnode_of(&command.key);
                session.note_written(table.def.keyspace, vnode, dot, level);
            }
            replies[*at] = Reply::Value(ValueReply::written(stamp));
        }
        for (part, mut staged) in sorted.parts.values().zip(staged) {
            if let Some(session) = scope.session {
                session.note_transaction(part.vnode, &staged.group, &staged.clock, level);
            }
            if let Some((policy, key)) = part.table.l2.as_ref().zip(part.transaction.keys.first()) {
                let call = scope.budget.left(self.env.now());
                self.l2.written(&call, (&part.table, policy), key, false).await;
            }
            for (index, &at) in part.positions.iter().enumerate() {
                replies[at] = match commands.get(at) {
                    Some(Command::Program(_)) | None => {
                        Reply::Program(std::mem::take(&mut staged.outcome))
                    }
                    _ => Reply::Value(ValueReply::written(stamp_of(&staged.outcome, index))),
                };
            }
        }
        Ok(replies)
    }

    /// A logged batch cannot be refused, so its contexts are checked first.
    async fn check_contexts(
        &self,
        budget: &Budget,
        Sorted { rows, parts }: &Sorted<'_>,
    ) -> Result<Vec<PartialContext>, RequestError> {
        let mut writes = Vec::new();
        writes.extend(rows.iter().filter_map(|(_, table, it)| self.partial.of_key(table, it)));
        writes.extend(
            parts.values().flat_map(|it| self.partial.of_items(&it.table, &it.transaction)),
        );
        if writes.is_empty() {
            return Ok(Vec::new());
        }
        Box::pin(self.partial.check(budget, &writes)).await
    }

    /// Commits the parts that `reviser` accepts, and leaves them in `parts`.
    async fn run_revising(
        &self,
        scope: Scope<'_>,
        (plans, batch): (Vec<PartPlan>, BatchRequest),
        parts: &mut BTreeMap<Rank, Part>,
        reviser: &dyn Reviser,
    ) -> Result<Committed, RequestError> {
        let ((sender, mut revisions), level, mut was_asked) =
            (mpsc::channel(1), batch.level, false);
        let run = self.staged.run(
            plans,
            batch,
            Gate { precondition: None, revisions: Some(sender), may_merge: false },
        );
        let answer = async {
            while let Some(Revision { outcomes, reply }) = revisions.recv().await {
                was_asked = true;
                let positions = parts.values().map(|part| part.positions[0]);
                let outcomes = BTreeMap::from_iter(positions.zip(outcomes)).into_values().collect();
                let revised = reviser.revise(outcomes).await;
                let replace =
                    |revised| self.replace(parts, revised).map(|()| plans_of(scope, parts));
                drop(reply.send(revised.and_then(|it| it.map(replace).transpose())));
            }
        };
        match futures::future::join(run, answer).await.0 {
            // The request path would repeat the first parts, which the reviser may have given up.
            Err(
                error @ (RequestError::OwnersChanged { .. } | RequestError::SessionBehind { .. }),
            ) if was_asked => Err(if error.effect() == Effect::Unknown {
                undecided(level, error)
            } else {
                refused(level, error)
            }),
            result => result,
        }
    }

    /// A part keeps its write ID, under which nothing has been applied yet.
    fn replace(
        &self,
        parts: &mut BTreeMap<Rank, Part>,
        revised: Vec<meridian_service::Transaction>,
    ) -> Result<(), RequestError> {
        let revised = revised.into_iter().map(|part| accept(part).map(Command::Program));
        let mut revised = self.sort(&revised.collect::<Result<Vec<_>, _>>()?)?.parts;
        for (rank, part) in &mut revised {
            let earlier = parts.get(rank).and_then(|part| part.transaction.write_id);
            part.transaction.write_id = earlier.or_else(|| Some(self.env.fresh_write_id()));
        }
        *parts = revised;
        Ok(())
    }

    /// Plans each command. The value commands on one vnode of a typed table become one part.
    fn sort<'c>(&self, commands: &'c [Command]) -> Result<Sorted<'c>, RequestError> {
        let (mut sorted, mut ranks) = (Sorted::default(), BTreeMap::new());
        for (at, command) in commands.iter().enumerate() {
            let (table, vnode) = self.planner.plan_atomic(command)?;
            let transaction = match command {
                Command::Value(command) if !is_staged(&table, command) => {
                    sorted.rows.push((at, table, command));
                    continue;
                }
                Command::Value(command) => {
                    let own = self.rank(&table, &command.key);
                    let rank = ranks.entry((table.def.id, vnode)).or_insert(own);
                    if let Some(Part { transaction, positions, .. }) = sorted.parts.get_mut(rank)
                        && table.is_typed()
                        && let Program::Keys(commands) = &mut transaction.program
                    {
                        transaction.keys.push(command.key.clone());
                        commands.push(KeyCommand::Value(command.clone()));
                        positions.push(at);
                        continue;
                    }
                    command.clone().into_transaction()
                }
                Command::Program(transaction) => transaction.clone(),
                Command::Elements(_) | Command::Scan(_) | Command::Query(_) => continue,
            };
            let rank = self.rank(&table, transaction.keys.first().map_or(&[][..], |key| key));
            let part = Part {
                vnode: (table.def.keyspace, vnode),
                table,
                transaction,
                positions: vec![at],
            };
            if sorted.parts.insert(rank, part).is_some() {
                return Err(invalid("transaction", "two parts use the same slot of one table"));
            }
        }
        Ok(sorted)
    }

    fn rank(&self, table: &TableRef, key: &[u8]) -> Rank {
        let partitioner = self.cluster.topology().partitioner();
        (table.def.id, held_unit(table, partitioner, partitioner.token(key)))
    }

    /// The batchlog record with the writes to rows. `first` is the batch's first write ID.
    async fn log_record(
        &self,
        scope: Scope<'_>,
        Sorted { rows, parts }: &Sorted<'_>,
        (level, first): (ConsistencyLevel, WriteId),
    ) -> Result<BatchRequest, RequestError> {
        let tables = Vec::from_iter(rows.iter().map(|(_, table, _)| Arc::clone(table)));
        let writes = stream::iter(0..rows.len());
        let writes = writes.map(|at| self.row_write(scope, &rows[at].1, rows[at].2));
        let writes: Vec<_> = writes.buffered(KEYS_AT_ONCE).try_collect().await?;
        let (mut writes, floors): (Vec<_>, Vec<_>) = writes.into_iter().unzip();
        let left = || scope.budget.left(self.env.now());
        self.sibling_caps.cap_batch(&left(), &tables, &mut writes).await?;
        let stamp = self.store.tick(self.env.wall()).map_err(|error| RequestError::Storage {
            why: error.to_string(),
            effect: Effect::NotApplied,
        })?;
        let (stamp, mut call) = (floors.into_iter().fold(stamp, Hlc::max), left());
        if !parts.is_empty() {
            call.timeout = call.timeout.min(MAX_DURATION);
        }
        let (mut home, mut replicas) = (None, None);
        if let Some(((_, table, _), write)) = rows.first().zip(writes.first())
            && self.needs_replica_keepers(level, write.write_id)
        {
            if level == ConsistencyLevel::Quorum {
                home = Box::pin(self.homes.find(&call, table, (&write.row, write.write_id), false))
                    .await?;
            }
            replicas = Some(table.keyspace.placement.replicas(write.row.vnode));
        }
        // A retry through any node picks the same batchlog nodes.
        let ((high, low), alive) = (first.0.as_u64_pair(), |node| self.cluster.is_alive(node));
        let (dc, me) = (self.env.dc(), self.env.id());
        let by_id = keepers(self.cluster.topology(), dc, me, high ^ low, alive);
        let dc = if let Some(Home::Datacenter(home)) = home { home } else { dc };
        let is_repeat = matches!(home, Some(Home::Holder(_)));
        let (mut candidates, copies) = match replicas.map(|it| it.in_dc(dc)).filter(|_| !is_repeat)
        {
            None | Some([]) => by_id,
            Some(replicas) => replica_keepers(replicas, &by_id.0, me, alive),
        };
        let is_stalled = |it: &_| self.cluster.is_stalled(*it);
        if let Some(at) =
            candidates.iter().position(is_stalled).filter(|_| candidates.len() > copies)
        {
            candidates.remove(at);
        }
        let (id, deadline) =
            (BatchId(self.env.fresh_uuid()), self.env.now().plus(millis(call.timeout)));
        let plan = BatchPlan { id, stamp, writes, candidates, copies, deadline };
        Ok(BatchRequest { call, level, plan, staged: Vec::new(), is_repeat })
    }

    /// Whether a partition could hide all nodes that have logged an attempt from a client's retry.
    fn needs_replica_keepers(&self, level: ConsistencyLevel, id: WriteId) -> bool {
        self.cluster.topology().nodes_in(self.env.dc()).count() >= 2 * COPIES
            && is_ordered(level)
            && !id.is_internal()
            && !broken(Mutation::IgnoreRetryFence)
    }

    /// Evaluates a write to a row. Returns it with the lowest timestamp at which it wins.
    async fn row_write(
        &self,
        scope: Scope<'_>,
        table: &TableRef,
        command: &ValueCommand,
    ) -> Result<(BatchWrite, Hlc), RequestError> {
        let (row, level) = (self.store.row_key(&table.def, command.key.clone()), command.level);
        let edit = self.resolver.row_edit(table, command)?;
        // A logged batch cannot be refused, so its level is checked first.
        let (replicas, topology) =
            (table.keyspace.placement.replicas(row.vnode), self.cluster.topology());
        let alive = |node| self.cluster.is_alive(node);
        WritePlan::named(level, self.env.dc(), self.env.id(), replicas, alive, topology)?;
        let (mut seen, mut found) = (None, None);
        if let Some(session) = scope.session {
            let part = self.row_reader.session_for_write(&scope.budget, table, command, session);
            seen = Some(part.await?.need(row.keyspace, row.vnode, level).dots.unwrap_or_default());
        }
        if RowEvaluator::must_read(table, command) {
            found = Some(self.rows.read(Scope { session: None, ..scope }, table, command).await?);
        }
        if RowEvaluator::replaces_siblings(table, command) {
            self.rows.load_row(table, command).await;
        }
        let over_what_is_here =
            edit.as_ref().is_some_and(|it| it.context == WriteContext::WhatIsHere);
        let Some(LocalWrite { value, expires, context, write_id: Some(write_id), .. }) =
            self.rows.evaluate(table, (command, edit), found.as_ref())?.1
        else {
            return Err(unexpected_reply());
        };
        let context =
            if let WriteContext::Seen(seen) = context { seen } else { Context::default() };
        // A logged batch cannot be refused, so the replica that reserves its dot must be able to apply it.
        if let Some(prerequisite) = context.prerequisite() {
            seen.get_or_insert_default().insert(prerequisite);
        }
        let replaced = found.filter(|_| table.def.options.policy == ConflictPolicy::Lww);
        let entries = replaced.iter().flat_map(|(row, _)| row.entries());
        let floor = entries.map(|entry| entry.stamp.later()).max().unwrap_or_default();
        let reservers = self.cluster.live_replicas(&row);
        let write = BatchWrite {
            row,
            value,
            expires,
            context,
            over_what_is_here,
            seen,
            write_id,
            reservers,
        };
        Ok((write, floor))
    }
}

/// Whether a command of a batch passes the leader of its key. Only a put that adds a sibling, or a
/// write that names the siblings which it replaces, gives the same result in any order.
fn is_staged(table: &TableRef, command: &ValueCommand) -> bool {
    let needs_order = has_ordered_puts(table, command.level)
        || is_ordered(command.level) && RowEvaluator::must_read(table, command);
    table.is_typed() || needs_order
}

fn plans_of(scope: Scope<'_>, parts: &BTreeMap<Rank, Part>) -> Vec<PartPlan> {
    let plan = |Part { vnode, transaction, .. }: &Part| {
        let level = read_level(transaction.consistency);
        let need = scope.session.map(|it| it.need(vnode.0, vnode.1, level));
        let (read_at, seen) = need.map_or((level, None), |it| (it.level, it.dots));
        PartPlan { transaction: transaction.clone(), read_at, seen }
    };
    parts.values().map(plan).collect()
}

/// Checks the rules for a batch as a whole, and returns its level and first write ID.
fn check_batch(commands: &[Command]) -> Result<(ConsistencyLevel, WriteId), RequestError> {
    let identity = |command: &Command| match command {
        Command::Value(command) => Some((command.level, command.write_id?)),
        Command::Program(part) => Some((part.consistency, part.write_id?)),
        Command::Elements(_) | Command::Scan(_) | Command::Query(_) => None,
    };
    let Some((level, first)) = commands.first().and_then(identity) else {
        return Err(invalid("writes", "an atomic batch needs at least one write"));
    };
    let (keyspace, mut keys, mut bytes) = (commands[0].table().keyspace(), BTreeSet::new(), 0);
    for command in commands {
        if identity(command).is_some_and(|(own, _)| own != level) {
            return Err(invalid("transaction", "all parts must have one consistency level"));
        }
        let Command::Value(command @ ValueCommand { table, key, .. }) = command else { continue };
        if table.keyspace() != keyspace {
            let why = "an atomic batch must stay within one keyspace";
            return Err(invalid("writes", format!("{table} is not in {keyspace}; {why}")));
        }
        // Two writes of one row would be concurrent with each other.
        if !keys.insert((table, key)) {
            let why = format!("the key {key:?} is written twice in one atomic batch");
            return Err(invalid("writes", why));
        }
        bytes += command.bytes();
    }
    if bytes > MAX_ATOMIC_BYTES {
        let why = format!("the atomic batch is {bytes} bytes; the limit is {MAX_ATOMIC_BYTES}");
        return Err(invalid("writes", why));
    }
    Ok((level, first))
}

/// The timestamp of a part's put.
fn stamp_of(part: &TransactionOutcome, index: usize) -> Hlc {
    let Some(Results::Outcomes(outcomes)) = &part.results else { return part.stamp };
    if let Some(Outcome::Put(put)) = outcomes.get(index) { put.stamp } else { part.stamp }
}
