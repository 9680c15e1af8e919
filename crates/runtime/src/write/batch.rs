//! Admits a [`Batch`] of commands, opens its session, and retries the commands that may be retried.

use std::sync::Arc;

use bytes::Bytes;
use meridian_base::boxed::pin_with;
use meridian_command::{Program, Transaction};
use meridian_evaluator::check_count;
use meridian_service::{CallContext, RequestError, TransactionOutcome};
use meridian_store::WantedRow;
use meridian_types::WriteId;
use smallvec::SmallVec;

use super::atomic::AtomicBatches;
use super::evaluate::RowEvaluator;
use super::plan::Planner;
use super::route::Dispatcher;
use super::scope::{Origin, Scope};
use super::validate::Validator;

use super::order::{PendingWrites, scope_of};
use crate::cluster::ClusterView;
use crate::command::{Command, MAX_ANSWER_BYTES, Reply, Resolver, run_steps, unexpected_reply};
use crate::coordinate::{OpenSession, RetryRule};
use crate::env::{Env, account};
use crate::load::{Budget, Load, interruption};
use crate::repair::Completeness;
use crate::replica::{DiskReads, Prefetch, wanted_by};

/// How the commands of a batch relate to each other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The keys of one request run concurrently, fail separately, and share the limit of a reply.
    Keys,
    /// Requests of a pipeline have a reply each. Ordered ones take effect one after another.
    Pipeline { is_ordered: bool },
    /// All apply or none.
    Atomic,
}

/// Commands that share an admission, a deadline and a session.
pub(crate) struct Batch<'a> {
    pub(crate) commands: SmallVec<Command, 1>,
    pub(crate) mode: Mode,
    /// The tokens of the client's session.
    pub(crate) session: Option<Vec<Bytes>>,
    origin: Origin<'a>,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(origin: Origin<'a>) -> Self {
        Self { commands: SmallVec::new(), mode: Mode::Keys, session: None, origin }
    }
}

type Results = SmallVec<Result<Reply, RequestError>, 1>;

/// The results of a batch in the order of its commands, and its session's new token.
pub(crate) struct Replies {
    pub(crate) results: Results,
    pub(crate) session: Option<Bytes>,
}

impl Replies {
    /// The result of a batch of one command.
    pub(crate) fn take_only(&mut self) -> Result<Reply, RequestError> {
        self.results.pop().ok_or_else(unexpected_reply)?
    }
}

/// Runs batches.
pub(crate) struct RequestPath {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) load: Arc<Load>,
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) planner: Arc<Planner>,
    pub(crate) validator: Arc<Validator>,
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) atomic: Arc<AtomicBatches>,
    pub(crate) completeness: Arc<Completeness>,
    pub(crate) pending: Arc<PendingWrites>,
    pub(crate) disk: Arc<DiskReads>,
}

impl RequestPath {
    /// Runs a batch, or refuses it without any work if it cannot finish in time.
    pub(crate) async fn run(
        &self,
        mut call: CallContext,
        Batch { commands, mode, session, origin }: &mut Batch<'_>,
    ) -> Result<Replies, RequestError> {
        check_count(commands.len(), &self.env.options().limits)?;
        let sizes = commands.iter().map(Command::size);
        let size = sizes.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1));
        if self.load.brake.is_on() && commands.iter().any(Command::may_write) {
            call = Box::pin(self.load.brake.wait(&self.env, &call)).await;
        }
        let mut now = self.env.now();
        let _permit = self.load.admit(&call, size, now)?;
        if !self.env.clock().is_confirmed() {
            call = Box::pin(self.load.await_clock(&call, origin.forwarded)).await?;
            now = self.env.now();
        }
        for command in commands.iter_mut() {
            if let Command::Program(transaction) = command {
                transaction.account = account::current();
            }
        }
        let key = self.resolver.token_key();
        let open = |tokens| OpenSession::open(key, tokens, &self.env, &self.completeness);
        let session = session.as_deref().map(open).transpose()?;
        let budget = Budget::new(&call, now);
        let scope = Scope { budget, origin, session: session.as_ref() };
        let results = match &mut commands[..] {
            all if *mode == Mode::Atomic => Box::pin(self.run_atomically(scope, all)).await?,
            [Command::Value(put)] if self.must_guard(scope, put) => {
                SmallVec::inline([Box::pin(self.put_guarded(scope, put)).await.map(Reply::Value)])
            }
            [only] => SmallVec::inline([self.run_command(scope, only).await]),
            all => Box::pin(self.run_separately(scope, all, *mode)).await,
        };
        Ok(Replies { results, session: session.map(|session| session.seal(key)) })
    }

    /// The token of a session that has seen nothing new.
    pub(crate) fn resealed(&self, tokens: Option<&[Bytes]>) -> Result<Option<Bytes>, RequestError> {
        let key = self.resolver.token_key();
        let open = |tokens| OpenSession::open(key, tokens, &self.env, &self.completeness);
        Ok(tokens.map(open).transpose()?.map(|session| session.seal(key)))
    }

    /// Runs a transaction for an operation that has been admitted already.
    pub(crate) async fn run_program(
        &self,
        call: &CallContext,
        transaction: Transaction,
        origin: Origin<'_>,
    ) -> Result<TransactionOutcome, RequestError> {
        let scope =
            Scope { budget: Budget::new(call, self.env.now()), origin: &origin, session: None };
        Box::pin(self.run_command(scope, &mut Command::Program(transaction))).await?.into_program()
    }

    async fn run_separately(
        &self,
        scope: Scope<'_>,
        commands: &mut [Command],
        mode: Mode,
    ) -> Results {
        let size = |result: &Result<Reply, RequestError>| match result {
            Ok(Reply::Value(reply)) => reply.values.iter().map(|it| it.value.len()).sum(),
            _ => 0,
        };
        let (count, mut rest) = (commands.len(), commands.iter_mut());
        let is_ordered = mode == Mode::Pipeline { is_ordered: true };
        let (fetches, mut ahead) = (self.disk.fetches(), None);
        let runs = std::iter::from_fn(move || {
            // Ordered commands would wait for the disk one after another.
            if is_ordered && self.disk.fetches() != fetches {
                ahead.get_or_insert_with(|| self.prefetch(rest.as_slice()));
            }
            rest.next().map(|it| pin_with(|| self.run_command(scope, it)))
        });
        let room = if mode == Mode::Keys { MAX_ANSWER_BYTES } else { usize::MAX };
        let mut results = run_steps(runs, (room, size), is_ordered).await;
        results.resize_with(count, || Err(RequestError::AnswerFull { limit: MAX_ANSWER_BYTES }));
        results.into()
    }

    /// Starts to load the rows that these commands will read on this node.
    fn prefetch(&self, commands: &[Command]) -> Option<Prefetch> {
        let mut rows = Vec::new();
        for command in commands {
            let Ok(table) = self.cluster.table(command.table()) else { continue };
            match command {
                Command::Program(transaction) => rows.extend(wanted_by(&table, transaction)),
                Command::Value(it)
                    if table.is_typed()
                        || !it.action.writes()
                        || it.has_condition()
                        || RowEvaluator::must_read(&table, it) =>
                {
                    rows.push(WantedRow::key(table.def.id, it.key.clone()));
                }
                _ => {}
            }
        }
        self.disk.prefetch(&rows, || 0)
    }

    pub(super) async fn run_command(
        &self,
        scope: Scope<'_>,
        command: &mut Command,
    ) -> Result<Reply, RequestError> {
        let (writes, given_id, may_repeat) = match command {
            Command::Value(it) => (it.action.writes(), it.write_id, it.write_id.is_some()),
            Command::Program(it) => (!it.read_only, it.write_id, false),
            _ => (false, None, false),
        };
        let budget = if writes && scope.is_forwarded() {
            let Origin { submission, attempt, .. } = scope.origin;
            let sent = submission.map(|it| it.sent).or(attempt.map(|it| it.sent));
            interruption::of_forwarded(&self.env, scope.budget, sent)
        } else if writes && given_id.is_some_and(|id| !id.is_internal()) {
            interruption::of_repeatable(&self.env, scope.budget).await
        } else {
            scope.budget
        };
        let scope = Scope { budget, origin: &Origin { may_repeat, ..*scope.origin }, ..scope };
        let (id, is_repeatable) = self.assign_write_id(command, false);
        let (mut retry, mut is_unchecked) = (RetryRule::new(scope.budget), !scope.is_forwarded());
        loop {
            let result = match self.planner.plan(command, scope.session.is_some()) {
                Ok(mut plan) => {
                    let is_first = std::mem::take(&mut is_unchecked);
                    if is_first && plan.table.validator().is_some() {
                        Box::pin(self.validator.check(&scope.budget, command)).await?;
                    }
                    if is_first && plan.table.is_write_behind() {
                        Box::pin(self.await_queued_writes(scope, command)).await?;
                    }
                    self.dispatcher.dispatch(scope, &mut plan, id).await
                }
                Err(error) => Err(error),
            };
            match result {
                Ok(reply) => return Ok(reply),
                Err(error) => {
                    let are_alive = || self.planner.are_replicas_alive(command);
                    let is_transient = self.is_transient(scope, &error, &retry, are_alive);
                    retry.after(&self.env, error, (is_transient, is_repeatable)).await?;
                }
            }
        }
    }

    async fn run_atomically(
        &self,
        scope: Scope<'_>,
        commands: &mut [Command],
    ) -> Result<Results, RequestError> {
        let (mut retry, mut is_repeatable) = (RetryRule::new(scope.budget), true);
        for command in commands.iter_mut() {
            self.validator.check(&scope.budget, command).await?;
            self.await_queued_writes(scope, command).await?;
            is_repeatable &= self.assign_write_id(command, true).1;
        }
        let has_commands = |it: &Command| {
            matches!(it, Command::Program(Transaction { program: Program::Commands(_), .. }))
        };
        let mut may_merge = scope.origin.reviser.is_none() && commands.iter().any(has_commands);
        loop {
            match self.atomic.commit(scope, commands, may_merge).await {
                Ok(replies) => return Ok(replies.into_iter().map(Ok).collect()),
                // A program's limits hold for each slot, however the slots share their vnodes.
                Err(RequestError::InvalidArgument { what: "transaction", .. }) if may_merge => {
                    may_merge = false;
                }
                Err(error) => {
                    let are_alive =
                        || commands.iter().all(|it| self.planner.are_replicas_alive(it));
                    let is_transient = self.is_transient(scope, &error, &retry, are_alive);
                    retry.after(&self.env, error, (is_transient, is_repeatable)).await?;
                }
            }
        }
    }

    /// A TTL change, a precondition or a transaction acts on what the replicas hold, so it must not overtake the
    /// write-behind queue. Timestamps order blind writes.
    async fn await_queued_writes(
        &self,
        scope: Scope<'_>,
        command: &Command,
    ) -> Result<(), RequestError> {
        let key = match command {
            Command::Value(it) if it.action.reads_expiry() || it.precondition.is_some() => {
                Some(&it.key)
            }
            Command::Program(it) => it.keys.first(),
            _ => None,
        };
        if let Some(key) = key
            && let Ok(table) = self.cluster.table(command.table())
            && table.is_write_behind()
        {
            let call = scope.budget.left(self.env.now());
            self.pending.await_queues(&call, &table, key.clone()).await?;
        }
        Ok(())
    }

    /// Whether a new plan may succeed: the owners were unknown, or replicas were paused or lag behind
    /// the session.
    fn is_transient(
        &self,
        scope: Scope<'_>,
        error: &RequestError,
        retry: &RetryRule,
        are_replicas_alive: impl FnOnce() -> bool,
    ) -> bool {
        match error {
            // The missing writes are on their way.
            RequestError::SessionBehind { .. } => {
                !scope.is_forwarded() && retry.is_early(self.env.now()) && are_replicas_alive()
            }
            // While nothing is written, the coordinator may have to choose another replica.
            RequestError::OwnersChanged { write, .. } => *write || !scope.is_forwarded(),
            _ => interruption::may_resend(&self.env, &scope.budget, error),
        }
    }

    /// Returns the ID of a write for all its attempts, and whether it may be repeated after an unknown
    /// outcome. Every replica must remember an ID, so most writes get theirs only if they may be resent.
    fn assign_write_id(&self, command: &mut Command, is_atomic: bool) -> (Option<WriteId>, bool) {
        let (given, is_repeatable, is_needed) = match command {
            Command::Value(command) if command.action.writes() => {
                let may_move = self.cluster.catalog().has_changed || !self.cluster.is_informed();
                (
                    &mut command.write_id,
                    true,
                    is_atomic || may_move || scope_of(command.level).is_some(),
                )
            }
            Command::Program(part) => (&mut part.write_id, false, is_atomic),
            _ => return (None, false),
        };
        let id = Some(given.unwrap_or_else(|| self.env.fresh_write_id()));
        if is_needed {
            *given = id;
        }
        (id, is_repeatable && given.is_some())
    }
}
