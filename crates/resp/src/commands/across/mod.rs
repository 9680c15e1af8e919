//! Transactions whose commands carry data from one slot to another (ADR 0084).
//!
//! 1. The commands run on the client's node. A dry run on a replica answers each of their calls.
//! 2. The calls to each slot are staged as one part, which holds the slot.
//! 3. If every part got the answers that the run had, the transaction commits. Otherwise the commands
//!    run again while the slots stay held, and the parts that changed are replaced.

pub(crate) mod call;
mod part;
mod preload;
pub(crate) mod remote;

use std::sync::Arc;
use std::time::Duration;

use meridian_service::{
    CallContext, KeyVersion, Reviser, Transacting, Transaction, TransactionOutcome,
};
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, timeout_at};

use self::part::Part;
use self::remote::{Parts, Remote, part_of};
use super::db::caller::Caller;
use super::interpreter::{Keys, run_commands};
use super::prelude::*;
use super::scripts::abort;
use crate::codec::args::RawCommand;
use crate::codec::program;

/// How long a transaction may hold its slots. It may wait for its turn, and then run, for as long or
/// for the request timeout, whichever is longer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Aborts a program that needs more than its replica's slot, so that it runs again across slots.
pub(crate) fn other_slot() -> RequestError {
    abort("CROSSSLOT Keys in request don't hash to the same slot; nothing was written")
}

pub(crate) fn is_other_slot(error: &RequestError) -> bool {
    matches!(error, RequestError::InvalidArgument { why, .. } if why.starts_with("CROSSSLOT"))
}

/// Runs one command as a transaction: in the slot of its `keys` if that is enough, or else across slots.
pub(crate) async fn run_command(
    db: Db<'_>,
    keys: &[Bytes],
    command: &RawCommand,
    writes: bool,
) -> Replied {
    if db.is_one_slot(keys) {
        match db.run_commands(keys.to_vec(), std::slice::from_ref(command), writes).await {
            Err(CommandError::Request(error)) if is_other_slot(&error) => {}
            replies => return replies?.pop().ok_or(CommandError::UnexpectedOutcome),
        }
    }
    Ok(Reply::Encoded(run_alone(db, keys, command.to_words()).await?))
}

/// As [`run`], for one command.
pub(crate) async fn run_alone(
    db: Db<'_>,
    keys: &[Bytes],
    words: Vec<Bytes>,
) -> Result<Bytes, RequestError> {
    let replies = Box::pin(run(db, keys, vec![words], Vec::new())).await?;
    replies.and_then(|mut it| it.pop()).ok_or_else(program::malformed)
}

/// A watched key, with its table and version.
pub(crate) type WatchedKey = (TableName, Bytes, KeyVersion);

/// Runs commands as one transaction, and returns their encoded replies; `None` if a watched key has
/// changed. `keys` are those that are known in advance.
pub(crate) async fn run(
    db: Db<'_>,
    keys: &[Bytes],
    commands: Vec<Vec<Bytes>>,
    watched: Vec<WatchedKey>,
) -> Result<Option<Vec<Bytes>>, RequestError> {
    let (caller, mut parts) = (db.caller()?, Parts::new());
    let timeout = caller.context.timeout.max(TIMEOUT);
    let turn = timeout_at(Instant::now() + timeout, db.shared.across.take_turn(keys)).await;
    let _turn =
        turn.or(Err(RequestError::Overloaded { queue: "atomic batches on one key", limit: 1 }))?;
    for (table, key, version) in watched {
        part_of(&mut parts, caller.front, &table, &key).watched.push((key, version));
    }
    let state =
        State { parts, runs: 0, deadline: Instant::now() + timeout, output: Ok(Vec::new()) };
    let (commands, began) = (commands.into(), db.now());
    let across = Across { db, caller, commands, began, state: Mutex::new(state) };
    let loads = preload::loads_of(db.table, keys, |key| db.slot_of(key));
    if across.commit(loads).await? { across.state.into_inner().output.map(Some) } else { Ok(None) }
}

struct State {
    parts: Parts,
    runs: usize,
    deadline: Instant,
    /// An error too counts only once the parts confirm the answers that led to it.
    output: Result<Vec<Bytes>, RequestError>,
}

struct Across<'a> {
    db: Db<'a>,
    caller: &'a Caller<'a>,
    commands: Arc<[Vec<Bytes>]>,
    /// The time of every run.
    began: Millis,
    state: Mutex<State>,
}

impl Across<'_> {
    /// Returns false if a watched key has changed.
    async fn commit(&self, loads: Vec<Transaction>) -> Result<bool, RequestError> {
        let mut state = self.state.lock().await;
        let first_run = Box::pin(self.run_once(&mut state));
        let parts = preload::beside(self.caller, loads, first_run).await?;
        if parts.is_empty() {
            return Ok(true);
        }
        state.deadline = state.deadline.min(Instant::now() + TIMEOUT);
        let context =
            CallContext { timeout: state.deadline - Instant::now(), ..self.caller.context };
        drop(state);
        let outcomes = self.caller.transact_revising(context, parts, Some(self)).await?;
        Ok(outcomes.iter().all(|outcome| outcome.results.is_some()))
    }

    /// Runs the commands, and returns the parts to stage.
    async fn run_once(&self, state: &mut State) -> Result<Vec<Transaction>, RequestError> {
        let (level, ran) =
            (self.db.level, timeout_at(state.deadline, self.run_on_thread(state)).await);
        ran.or(Err(RequestError::Timeout { level, acks: Vec::new(), write: false }))??;
        Ok(state.parts.values().map(|part| part.to_stage(level, self.began)).collect())
    }

    async fn run_on_thread(&self, state: &mut State) -> Result<(), RequestError> {
        let (&Self { db, began, .. }, &Caller { front, context, .. }) = (self, self.caller);
        let principal = &*self.caller.rights();
        let holder = principal.holder();
        let permit = db.shared.across.threads.claim(holder, 1).await;
        let ((dry_runs, mut asked), parts) = (mpsc::channel(1), std::mem::take(&mut state.parts));
        let mut remote = Remote {
            front: front.clone(),
            holder,
            began,
            runs: state.runs,
            parts,
            dry_runs,
            bytes: 0,
        };
        let (shared, commands) = (Arc::clone(db.shared), Arc::clone(&self.commands));
        let (table, how) = (db.table.clone(), (db.protocol, db.seed()));
        let thread = tokio::task::spawn_blocking(move || {
            let session = &mut Session::of_table(table, &shared.options);
            let cx = &mut Ctx { session, shared: &shared, now: &|| began };
            let output = run_commands(cx, how, &commands, &mut Keys::Remote(&mut remote));
            drop(permit);
            remote.check_size().map(|()| (remote.parts, output))
        });
        while let Some((dry_run, answer)) = asked.recv().await {
            let outcome = front.transact(principal, context, dry_run).await?;
            drop(answer.send(output_of(outcome)?.pop().unwrap_or_default()));
        }
        (state.parts, state.output) = meridian_front::join(thread).await??;
        state.runs += 1;
        Ok(())
    }
}

impl Reviser for Across<'_> {
    fn revise(
        &self,
        outcomes: Vec<TransactionOutcome>,
    ) -> Transacting<'_, Option<Vec<Transaction>>> {
        Box::pin(async move {
            let (state, mut is_confirmed) = (&mut *self.state.lock().await, true);
            for (part, outcome) in state.parts.values_mut().zip(outcomes) {
                is_confirmed &= part.confirms(output_of(outcome)?);
            }
            if !is_confirmed {
                state.parts.values_mut().for_each(Part::begin_run);
                let parts = self.run_once(state).await?;
                if !state.parts.values().all(Part::is_confirmed) {
                    return self
                        .caller
                        .front
                        .check_parts(self.caller.principal, &parts)
                        .map(|()| Some(parts));
                }
            }
            state.output.as_ref().map(|_| None).map_err(Clone::clone)
        })
    }
}

fn output_of(outcome: TransactionOutcome) -> Result<Vec<Bytes>, RequestError> {
    Ok(program::output(outcome).map_err(CommandError::into_request)?.unwrap_or_default())
}
