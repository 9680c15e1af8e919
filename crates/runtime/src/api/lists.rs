//! Serves list commands, including moves between slots.
//!
//! Such a move reads the source's end, and then commits two parts through the batchlog: a pop that
//! expects this value, and the push. Both are applied or neither, even if a node crashes.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{Either, select};
use meridian_crdt::typed::list::Side;
use meridian_service::{
    CallContext, ListCommand, ListOperation, ListOutcome, Program, RequestError, Transaction,
    TransactionOutcome,
};
use meridian_store::Store;
use tokio::sync::Mutex;

use super::data::Resolver;
use super::{Router, TransactApi};
use crate::env::{Env, millis};
use crate::load::Budget;

/// The number of locks that the sources of moves share.
const TURNS: usize = 256;

/// The longest pause after another node has taken the element.
const MAX_PAUSE_MS: u64 = 8;

/// The entry point for transactions with a [`Program::List`].
pub(crate) struct ListApi {
    env: Arc<Env>,
    store: Store,
    resolver: Arc<Resolver>,
    transact: Arc<TransactApi>,
    router: Arc<Router>,
    /// Concurrent moves from one list would all read the same element, so they take turns.
    turns: Vec<Mutex<()>>,
}

impl ListApi {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        resolver: Arc<Resolver>,
        transact: Arc<TransactApi>,
        router: Arc<Router>,
    ) -> Self {
        let turns = (0..TURNS).map(|_| Mutex::new(())).collect();
        Self { env, store, resolver, transact, router, turns }
    }

    pub(crate) async fn serve(
        &self,
        context: CallContext,
        transaction: Transaction,
    ) -> Result<TransactionOutcome, RequestError> {
        self.resolver.typed_table(&transaction.table, transaction.consistency)?;
        if let Program::List(command) = &transaction.program
            && let ListOperation::Move { from, destination, to } = &command.operation
            && self.store.vnode_of(&command.key) != self.store.vnode_of(destination)
        {
            let moving =
                self.move_across(context, &transaction, command, (*from, destination, *to));
            return Box::pin(moving).await;
        }
        self.transact.serve(context, transaction).await
    }

    async fn move_across(
        &self,
        context: CallContext,
        request: &Transaction,
        source: &ListCommand,
        (from, destination, to): (Side, &Bytes, Side),
    ) -> Result<TransactionOutcome, RequestError> {
        // A retry would read another element, and could not tell whether the first one was moved.
        if request.write_id.is_some() || !request.watched.is_empty() {
            let why = "a move between slots takes no write ID or watched keys".to_owned();
            return Err(RequestError::InvalidArgument { what: "write_id", why });
        }
        let (level, now) = (request.consistency, self.env.now());
        let part = |command: ListCommand| {
            let mut part = command.into_transaction(request.table.clone(), level);
            part.session.clone_from(&request.session);
            part
        };
        let budget = Budget::new(&context, now);
        let turn = &self.turns[self.store.vnode_of(&source.key).0 as usize % TURNS];
        let timer = self.env.sleep(now.plus(millis(context.timeout)));
        let Either::Left((_turn, _)) = select(Box::pin(turn.lock()), timer).await else {
            return Err(RequestError::Timeout { level, acks: Vec::new(), write: false });
        };
        let index = if from == Side::Left { 0 } else { -1 };
        loop {
            let end = ListOperation::Range { start: index, stop: index };
            let read = part(ListCommand::new(source.key.clone(), end));
            let read = self.transact.serve(budget.left(self.env.now()), read).await?;
            let Some(value) = ListOutcome::try_from(read.clone())?.values.pop() else {
                return Ok(read);
            };
            let mut pop = source.clone();
            pop.operation = ListOperation::PopExpected { side: from, value: value.clone() };
            let push = ListOperation::Push { side: to, values: vec![value], only_existing: false };
            let parts = vec![part(pop), part(ListCommand::new(destination.clone(), push))];
            match self.router.transact_all(budget.left(self.env.now()), parts).await {
                Err(error) if error == RequestError::list_changed() => {
                    self.env.pause(self.env.random() % MAX_PAUSE_MS).await;
                }
                outcomes => {
                    let mut outcomes = outcomes?.into_iter();
                    let popped = outcomes.next().unwrap_or_default();
                    let session = outcomes.next().and_then(|pushed| pushed.session);
                    return Ok(TransactionOutcome { session, ..popped });
                }
            }
        }
    }
}
