//! Takes a planned command to the node that runs it, within its session.

use std::borrow::Cow;
use std::sync::Arc;

use futures::FutureExt;
use meridian_base::boxed::pin_with;
use meridian_command::Transaction;
use meridian_coordinator::dedup::Verdict;
use meridian_coordinator::leadership::ForwardedTransaction;
use meridian_coordinator::offer::{OfferedWrite, Withdrawal, WriteAttempt};
use meridian_crdt::Context;
use meridian_service::{Effect, Outcome, RequestError, Results};
use meridian_types::{ConsistencyLevel, Hlc, NodeId, VnodeId, WriteId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::commit::{Committer, Task, row_of};
use super::order::{
    Home, Homes, LeaderRouter, Offers, SerialOps, refused, undecided, unreplicated,
};
use super::plan::{Plan, Step, Strategy, has_ordered_puts};
use super::scope::{Origin, Scope};
use crate::cache::L2;
use crate::cluster::{ClusterView, TableRef};
use crate::command::{Action, Reply, Resolver, ValueCommand, ValueReply, guard_of};
use crate::coordinate::{Candidates, OpenSession, ReplicaAttempt, fail_over, read_level};
use crate::env::Env;
use crate::load::{Budget, interruption};
use crate::net::Rpc;
use crate::read::{Reads, Scans};
use crate::replica::is_ordered;

type Replied = Result<Reply, RequestError>;

/// Runs reads, and finds a replica for every other command.
pub(crate) struct Dispatcher {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) leaders: Arc<LeaderRouter>,
    pub(crate) offers: Arc<Offers>,
    pub(crate) homes: Arc<Homes>,
    pub(crate) l2: Arc<L2>,
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) scans: Arc<Scans>,
    pub(crate) serial: Arc<SerialOps>,
    pub(crate) committer: Arc<Committer>,
}

impl Dispatcher {
    pub(super) async fn dispatch(
        &self,
        scope: Scope<'_>,
        plan: &mut Plan<'_>,
        write_id: Option<WriteId>,
    ) -> Replied {
        let reply = self.run(scope, plan, write_id).await?;
        // A blind put is not applied only if its minter could not order it.
        let (Step::Execute(vnode, Strategy::Quorum(put)), Reply::Value(unordered)) =
            (&plan.step, &reply)
        else {
            return Ok(reply);
        };
        if unordered.applied || scope.is_forwarded() {
            return Ok(reply);
        }
        let (level, was_offered) = (put.level, unordered.stamp != Hlc::ZERO);
        plan.step = Step::Execute(*vnode, Strategy::led(put.clone()));
        pin_with(|| self.run(scope, plan, write_id)).await.map_err(|error| match error.effect() {
            Effect::NotApplied if was_offered => undecided(level, error),
            _ => error,
        })
    }

    async fn run(
        &self,
        scope: Scope<'_>,
        plan: &mut Plan<'_>,
        write_id: Option<WriteId>,
    ) -> Replied {
        if let Step::Execute(vnode, strategy) = &mut plan.step
            && self.is_submitted(scope, (&plan.table, *vnode), strategy)
        {
            strategy.set_write_id(write_id);
        }
        let (Scope { budget, session, .. }, table) = (&scope, &plan.table);
        let task = match &plan.step {
            Step::Get(get) => {
                return self.reads.get(budget, table, get, *session).await.map(Reply::Value);
            }
            Step::Elements(read) => {
                let read = pin_with(|| self.reads.typed.read(budget, table, read, *session));
                return read.await.map(Reply::Elements);
            }
            Step::Query(query) => {
                let read_items = |read| self.read_items(scope, table, read).boxed();
                let query =
                    pin_with(|| self.scans.query(budget, table, (query, &read_items), *session));
                return query.await.map(Reply::Matches);
            }
            Step::Scan(scan) => {
                let scan = Box::pin(self.scans.scan(budget, table, scan, *session));
                return scan.await.map(Reply::Page);
            }
            Step::Execute(vnode, strategy) => {
                Task { table, vnode: *vnode, strategy, write_id, home: None }
            }
        };
        let mut reply = match (task.strategy, session) {
            (Strategy::Paxos(command), _) => Box::pin(self.serial(scope, task, command)).await,
            (_, Some(session)) if !scope.is_forwarded() => {
                Box::pin(self.in_session(scope, task, session)).await
            }
            (Strategy::Quorum(command) | Strategy::Log(command), _)
                if matches!(command.action, Action::Delete { reports_existed: true }) =>
            {
                Box::pin(self.delete_behind(scope, task, command)).await
            }
            _ => self.execute(scope, task).await,
        }?;
        // The evaluator of typed tables cannot seal a context.
        if let Some(command) = task.strategy.command().filter(|command| command.with_context)
            && let Reply::Program(outcome) = &mut reply
            && let Some(Results::Outcomes(outcomes)) = &mut outcome.results
            && let ([Outcome::Put(put)], true) = (&mut outcomes[..], table.is_typed())
        {
            let context =
                self.resolver.written_context(table, command, &Context::default(), put.stamp);
            put.context = context.filter(|_| put.applied);
        }
        Ok(reply)
    }

    /// Runs a read of items for an index query.
    async fn read_items(
        &self,
        scope: Scope<'_>,
        table: &Arc<TableRef>,
        (vnode, read): (VnodeId, Transaction),
    ) -> Replied {
        let strategy = &Strategy::Leader { transaction: Cow::Owned(read), command: None };
        let task = Task { table, vnode, strategy, write_id: None, home: None };
        match scope.session {
            Some(session) => self.in_session(scope, task, session).await,
            None => self.execute(scope, task).await,
        }
    }

    /// Orders a write after everything that its session has seen of the vnode.
    async fn in_session(&self, scope: Scope<'_>, task: Task<'_>, session: &OpenSession) -> Replied {
        let (part, read_at) = match task.strategy {
            Strategy::Quorum(command) => {
                let rows = &self.reads.rows;
                (rows.session_for_write(&scope.budget, task.table, command, session).await?, None)
            }
            other => session.split_for_write(task.table.def.keyspace, task.vnode, other.level()),
        };
        let origin = &Origin { read_at, ..*scope.origin };
        let result = self.execute(Scope { origin, session: Some(&part), ..scope }, task).await;
        session.merge(part);
        result
    }

    /// Paxos knows no sessions. A read before it brings what the session has seen to a quorum, and
    /// one after it adds the result to the session.
    async fn serial(&self, scope: Scope<'_>, task: Task<'_>, command: &ValueCommand) -> Replied {
        let (budget, target) = (&scope.budget, &self.serial.target_of(task.table, command)?);
        let follow_session = |has_written| async move {
            let Some(session) = scope.session else { return Ok(()) };
            let key = (task.table, &command.key);
            match self.reads.observe(budget, key, target.quorum(), Some(session)).await {
                Ok(()) | Err(RequestError::Mistyped(_)) => Ok(()),
                Err(error) => Err(target.relabel(error, has_written)),
            }
        };
        follow_session(false).await?;
        let forwarded = scope.origin.forwarded;
        let reply = match self.serial.answer_directly(budget, target, command, forwarded).await? {
            Some(reply) => Reply::Value(reply),
            None => self.execute(Scope { session: None, ..scope }, task).await?,
        };
        follow_session(command.action.writes()).await.map(|()| reply)
    }

    /// Runs a serial command in a round of its key, without converting the key first.
    pub(crate) async fn propose(
        &self,
        budget: Budget,
        table: &Arc<TableRef>,
        command: ValueCommand,
    ) -> Result<ValueReply, RequestError> {
        let task = Task {
            table,
            vnode: self.serial.store.vnode_of(&command.key),
            write_id: command.write_id,
            strategy: &Strategy::Paxos(Cow::Owned(command)),
            home: None,
        };
        let scope = Scope { budget, origin: &Origin::CLIENT, session: None };
        Box::pin(self.execute(scope, task)).await?.into_value()
    }

    /// A write-behind delete reports what a read at ONE finds, and does not depend on that read.
    async fn delete_behind(
        &self,
        scope: Scope<'_>,
        task: Task<'_>,
        delete: &ValueCommand,
    ) -> Replied {
        let get =
            ValueCommand { action: Action::Get, level: ConsistencyLevel::One, ..delete.clone() };
        let found =
            self.reads.get(&scope.budget.half(self.env.now()), task.table, &get, None).await;
        let mut reply = self.execute(scope, task).await?.into_value()?;
        reply.existed = Some(found.is_ok_and(|found| !found.values.is_empty()));
        Ok(Reply::Value(reply))
    }

    /// Whether this node retries the task at the next leader or proposer after an unknown outcome.
    fn is_submitted(
        &self,
        scope: Scope<'_>,
        (table, vnode): (&TableRef, VnodeId),
        strategy: &Strategy<'_>,
    ) -> bool {
        match strategy {
            _ if scope.is_forwarded() || !strategy.writes() => false,
            Strategy::Leader { .. } if !strategy.is_serial() => {
                let replicas = table.keyspace.placement.replicas(vnode);
                replicas.in_dc(self.env.dc()).len() != 1 && is_ordered(strategy.level())
            }
            Strategy::Leader { .. } | Strategy::Paxos(_) => true,
            Strategy::Quorum(_) | Strategy::Log(_) => false,
        }
    }

    /// Executes a task on the first candidate that accepts it.
    async fn execute(&self, scope: Scope<'_>, mut task: Task<'_>) -> Replied {
        if task.strategy.level() == ConsistencyLevel::Quorum && !scope.is_forwarded() {
            match Box::pin(self.home_of(scope, task)).await? {
                Some(Home::Holder(node)) => {
                    let repeat = pin_with(|| self.execute_on(scope, task, node));
                    return repeat.await.map_err(|error| match error.effect() {
                        Effect::Unknown => error,
                        _ => unreplicated(ConsistencyLevel::Quorum, &error),
                    });
                }
                Some(Home::Datacenter(dc)) => task.home = Some(dc),
                None => {}
            }
        }
        if self.is_submitted(scope, (task.table, task.vnode), task.strategy) {
            return pin_with(|| self.submit(scope, task)).await;
        }
        let (replicas, strategy) =
            (task.table.keyspace.placement.replicas(task.vnode), task.strategy);
        // A command is forwarded at most once.
        let has_no_choice = matches!(strategy, Strategy::Leader { .. } | Strategy::Quorum(_))
            && replicas.all() == [self.env.id()];
        if has_no_choice || scope.is_forwarded() {
            return self.execute_on(scope, task, self.env.id()).await;
        }
        pin_with(|| self.try_candidates(scope, task)).await
    }

    async fn home_of(
        &self,
        scope: Scope<'_>,
        task: Task<'_>,
    ) -> Result<Option<Home>, RequestError> {
        let (key, is_led) = match task.strategy {
            strategy if !strategy.writes() => return Ok(None),
            Strategy::Leader { transaction, .. } => (transaction.keys.first(), true),
            Strategy::Quorum(command) => (Some(&command.key), false),
            Strategy::Log(_) | Strategy::Paxos(_) => return Ok(None),
        };
        let Some((key, id)) = key.zip(task.write_id) else { return Ok(None) };
        let (call, row) = (scope.budget.left(self.env.now()), row_of(task.table, task.vnode, key));
        self.homes.find(&call, task.table, (&row, id), is_led).await
    }

    async fn try_candidates(&self, scope: Scope<'_>, task: Task<'_>) -> Replied {
        let Task { table, vnode, strategy, .. } = task;
        let attempt = |attempt: ReplicaAttempt<'_>| {
            let (node, is_last, mut scope) = (attempt.node, attempt.is_last, scope);
            if matches!(strategy, Strategy::Leader { .. }) && !strategy.writes() {
                scope.budget = attempt.share_of(scope.budget, &self.env);
            }
            async move {
                if let Strategy::Quorum(command) = strategy
                    && node != self.env.id()
                    && !is_last
                    && let Some(id) = command.write_id.or(task.write_id)
                    && let Some(attempt) =
                        self.leaders.write_attempt((table, vnode, command.level), id, node)
                {
                    return pin_with(|| self.attempt(scope, task, (command, id), attempt)).await;
                }
                self.execute_on(scope, task, node).await
            }
        };
        let (command, route) = ((scope.budget, table, strategy.level()), |_: &_| self.route(task));
        fail_over((&self.env, &self.cluster), command, route, attempt).await
    }

    /// Forwards a plain write. If its minter fails, a witness that has the write completes it;
    /// otherwise it is void, and the next replica can mint it.
    async fn attempt(
        &self,
        scope: Scope<'_>,
        task: Task<'_>,
        (command, id): (&ValueCommand, WriteId),
        attempt: WriteAttempt,
    ) -> Replied {
        let (since, minter) = (self.env.now(), attempt.minter);
        let origin = &Origin { attempt: Some(&attempt), ..*scope.origin };
        let reply = pin_with(|| self.execute_on(Scope { origin, ..scope }, task, minter));
        let place = (&**task.table, task.vnode, command.level);
        let error = match self.leaders.await_reply(place, minter, reply).await {
            Err(error)
                if error.effect() == Effect::Unknown
                    && self.env.now() < scope.budget.deadline() =>
            {
                error
            }
            result => return result,
        };
        let (row, write) = (row_of(task.table, task.vnode, &command.key), OfferedWrite::Id(id));
        let call = scope.budget.left(self.env.now());
        let asked = Withdrawal { attempt, row, write };
        match self.offers.withdraw(&call, asked, since).await.into_verdict() {
            Verdict::Repeated(witness) => {
                pin_with(|| self.execute_on(scope, task, witness)).await.or(Err(error))
            }
            Verdict::New => {
                let why = format!("{} did not complete the write", self.cluster.name_of(minter));
                Err(refused(command.level, why))
            }
            Verdict::Unknown => Err(error),
        }
    }

    /// Executes a task exactly once, also if its leader or proposer fails.
    async fn submit<'t>(&self, scope: Scope<'_>, task: Task<'t>) -> Replied {
        let send = |table: Cow<'t, Arc<TableRef>>, node, submission| async move {
            let origin = &Origin { submission: Some(submission), ..*scope.origin };
            let task = Task { table: &table, ..task };
            self.execute_on(Scope { origin, ..scope }, task, node).await
        };
        let place = (task.table, task.vnode, task.strategy.level());
        self.leaders.submit(scope.budget, place, task.home, send).await
    }

    async fn execute_on(&self, scope: Scope<'_>, task: Task<'_>, node: NodeId) -> Replied {
        interruption::check(&self.env, &scope.budget, task.strategy.level())?;
        let reply = match node == self.env.id() {
            true => self.committer.execute(scope, task).await,
            false if task.strategy.writes() => pin_with(|| self.forward(scope, task, node)).await,
            false => pin_with(|| self.forward_read(scope, task, node)).await,
        };
        if task.table.l2.is_some() && reply.as_ref().is_ok_and(Reply::has_written) {
            Box::pin(self.update_cache(scope.budget, task, node)).await;
        }
        reply
    }

    /// The nodes that may execute a task.
    fn route(
        &self,
        Task { table, vnode, strategy, home, .. }: Task<'_>,
    ) -> Result<Candidates, RequestError> {
        let (at, me) = ((&**table, vnode, strategy.level()), self.env.id());
        let runs_anywhere = match strategy {
            Strategy::Log(command) if table.is_write_behind() => {
                let mut nodes = Candidates::inline([self.queue_holder(&command.key), me]);
                nodes.dedup();
                return Ok(nodes);
            }
            Strategy::Log(_) => return Ok(Candidates::inline([me])),
            Strategy::Quorum(_) => true,
            // Without a vote, only a condition gains from meeting the other writes on one replica.
            Strategy::Leader { transaction, command: Some(command) }
                if !table.is_typed() && command.action.writes() =>
            {
                let is_conditional = command.condition.is_some() || !transaction.watched.is_empty();
                let is_guarded = is_conditional || !guard_of(table, command).is_open();
                !is_ordered(command.level) && !is_guarded && !transaction.with_versions
            }
            // Key versions are valid only on the replica that issued them.
            Strategy::Leader { transaction: it, .. } => {
                it.read_only && !it.with_versions && it.watched.is_empty() && !strategy.is_serial()
            }
            Strategy::Paxos(_) => false,
        };
        let mut nodes = match home {
            Some(home) => self.leaders.at_home(at, home),
            None if runs_anywhere => self.leaders.candidates(at),
            None => self.leaders.leaders(at),
        }?;
        nodes.sort_by_key(|node| runs_anywhere && *node != me);
        if matches!(strategy, Strategy::Quorum(_)) && has_ordered_puts(table, strategy.level()) {
            let (decides, all) = (self.leaders.decides(table, vnode), nodes.clone());
            let can_order = |minter: &NodeId| all.iter().any(|it| decides(*minter, *it));
            if let Some(first) = nodes.iter().position(can_order) {
                nodes[..=first].rotate_right(1);
            }
        }
        Ok(nodes)
    }

    /// The live node of this datacenter that queues the writes of a key, and so keeps their order.
    fn queue_holder(&self, key: &[u8]) -> NodeId {
        let local = self.cluster.topology().nodes_in(self.env.dc()).map(|node| node.id);
        let live = local.filter(|node| self.cluster.is_alive(*node));
        live.max_by_key(|node| xxh3_64_with_seed(key, node.0.into())).unwrap_or(self.env.id())
    }

    async fn forward_read(&self, scope: Scope<'_>, task: Task<'_>, node: NodeId) -> Replied {
        let (level, reply) = (task.strategy.level(), pin_with(|| self.forward(scope, task, node)));
        let reply = self.leaders.await_reply((task.table, task.vnode, level), node, reply).await;
        reply.map_err(|error| match error.effect() {
            Effect::Unknown => without_effect(level, error),
            _ => error,
        })
    }

    /// Has another node execute a task, and adds what it has seen to the session.
    async fn forward(&self, scope: Scope<'_>, task: Task<'_>, node: NodeId) -> Replied {
        let (call, key) = (scope.budget.left(self.env.now()), self.resolver.token_key());
        let (level, writes) = (task.strategy.level(), task.strategy.writes());
        let tokens = scope.session.map(|session| vec![session.seal(key)]);
        // The link may deliver the request twice.
        let id = task.write_id.filter(|_| writes);
        let Origin { submission, read_at, attempt, .. } = *scope.origin;
        let transact = |transaction, read_at| {
            let request = ForwardedTransaction { transaction, read_at, submission };
            self.rpc.forward_transaction(&call, node, request)
        };
        let (reply, token) = match task.strategy {
            Strategy::Leader { transaction, .. } => {
                let mut transaction = Transaction::clone(transaction);
                (transaction.write_id, transaction.session) = (transaction.write_id.or(id), tokens);
                let mut outcome =
                    transact(transaction, read_at.unwrap_or(read_level(level))).await?;
                let token = outcome.session.take();
                (Reply::Program(outcome), token)
            }
            // Only a transaction carries a submission.
            Strategy::Paxos(command) if submission.is_some() => {
                let outcome =
                    transact(ValueCommand::clone(command).into_transaction(), level).await?;
                (Reply::Value(Reply::Program(outcome).into_value()?), None)
            }
            Strategy::Quorum(command) | Strategy::Log(command) | Strategy::Paxos(command) => {
                let write_id = command.write_id.or(id);
                let command = ValueCommand { write_id, ..ValueCommand::clone(command) };
                let (reply, token) =
                    self.rpc.forward_command(&call, node, command, tokens, attempt).await?;
                (Reply::Value(reply), token)
            }
        };
        if let Some((session, token)) = scope.session.zip(token) {
            session.join(key, &token)?;
        }
        Ok(reply)
    }

    /// Updates this datacenter's L2 entry before a write is acknowledged, unless the node that
    /// executed the write has done so.
    async fn update_cache(&self, budget: Budget, task: Task<'_>, node: NodeId) {
        let Some((policy, command)) = task.table.l2.as_ref().zip(task.strategy.command()) else {
            return;
        };
        let is_local = node == self.env.id();
        let is_logged = matches!(task.strategy, Strategy::Log(_));
        if !is_local && self.cluster.is_near(node) || is_logged && task.table.is_write_behind() {
            return;
        }
        let (call, is_stored_here) = (budget.left(self.env.now()), is_local && !is_logged);
        self.l2.written(&call, (task.table, policy), &command.key, is_stored_here).await;
    }
}

/// The error of a read whose replica did not answer.
fn without_effect(level: ConsistencyLevel, error: RequestError) -> RequestError {
    let why = if let RequestError::Failed { why, .. } = error { why } else { error.to_string() };
    RequestError::Failed { level, acks: Vec::new(), why, write: false }
}
