//! Moves list elements between slots.
//!
//! Such a move reads the source's end, and then commits two parts through the batchlog: a pop that
//! expects this value, and the push. Both are applied or neither, even if a node crashes.
//! Both carry the write ID, so their leaders answer a retry whatever element it has read.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{Either, select};
use meridian_command::{Program, Transaction};
use meridian_crdt::typed::list::Side;
use meridian_service::{
    CallContext, ListCommand, ListOperation, ListOutcome, RequestError, Results, TransactionOutcome,
};
use meridian_store::Store;
use tokio::sync::Mutex;

use super::adapter::{transact, transact_all};
use crate::env::{Env, invalid, millis};
use crate::load::Budget;
use crate::write::{Origin, RequestPath};

/// The number of locks that the sources of moves share.
const TURNS: usize = 256;

/// The longest pause after another node has taken the element.
const MAX_PAUSE_MS: u64 = 8;

/// A move's command, the side that it pops, and the key and side to which it pushes.
type Move<'t> = (&'t ListCommand, Side, &'t Bytes, Side);

/// Runs a move between slots as several batches.
pub(crate) struct ListMoves {
    env: Arc<Env>,
    store: Store,
    path: Arc<RequestPath>,
    /// Concurrent moves from one list would all read the same element, so they take turns.
    turns: Vec<Mutex<()>>,
}

impl ListMoves {
    pub(crate) fn new(env: Arc<Env>, store: Store, path: Arc<RequestPath>) -> Self {
        let turns = (0..TURNS).map(|_| Mutex::new(())).collect();
        Self { env, store, path, turns }
    }

    /// The move that a transaction makes, if its lists are on different vnodes.
    pub(crate) fn across_slots<'t>(&self, transaction: &'t Transaction) -> Option<Move<'t>> {
        let Program::List(source) = &transaction.program else { return None };
        let ListOperation::Move { from, destination, to } = &source.operation else { return None };
        let is_across = self.store.vnode_of(&source.key) != self.store.vnode_of(destination);
        is_across.then_some((source, *from, destination, *to))
    }

    pub(crate) async fn run(
        &self,
        context: CallContext,
        request: &Transaction,
        (source, from, destination, to): Move<'_>,
    ) -> Result<TransactionOutcome, RequestError> {
        if !request.watched.is_empty() {
            return Err(invalid("watched", "a move between slots takes no watched keys"));
        }
        let (level, now) = (request.consistency, self.env.now());
        let part = |command: ListCommand| {
            let mut part = Transaction::on_list(request.table.clone(), command, level);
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
            let read =
                transact(&self.path, budget.left(self.env.now()), read, Origin::CLIENT).await?;
            let found = ListOutcome::try_from(read.clone())?.values.pop();
            let (is_empty, value) = (found.is_none(), found.unwrap_or_default());
            // The first attempt may have taken the last element.
            if is_empty && request.write_id.is_none() {
                return Ok(read);
            }
            let mut pop = source.clone();
            pop.operation = ListOperation::PopExpected { side: from, value: value.clone() };
            let push = ListOperation::Push { side: to, values: vec![value], only_existing: false };
            let mut parts = vec![part(pop), part(ListCommand::new(destination.clone(), push))];
            parts.iter_mut().for_each(|it| it.write_id = request.write_id);
            match transact_all(&self.path, budget.left(self.env.now()), parts, None).await {
                Err(error)
                    if is_empty
                        && (error == RequestError::list_changed()
                            || matches!(error, RequestError::Mistyped(_))) =>
                {
                    return Ok(read);
                }
                Err(error) if error == RequestError::list_changed() => {
                    self.env.pause(self.env.random() % MAX_PAUSE_MS).await;
                }
                outcomes => {
                    let mut outcomes = outcomes?.into_iter();
                    let mut popped = outcomes.next().unwrap_or_default();
                    let TransactionOutcome { results, session, .. } =
                        outcomes.next().unwrap_or_default();
                    if let (Some(Results::List(popped)), Some(Results::List(pushed))) =
                        (&mut popped.results, results)
                        && popped.values.is_empty()
                    {
                        popped.values = pushed.values;
                    }
                    return Ok(TransactionOutcome { session, ..popped });
                }
            }
        }
    }
}
