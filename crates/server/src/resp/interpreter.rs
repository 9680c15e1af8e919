//! Runs Redis commands inside a transaction, on the replica that evaluates it.
//!
//! The commands are the same futures that a connection runs. Their requests go into a queue, which
//! the interpreter serves from the slot between two polls, so nothing ever waits.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use futures::channel::oneshot;
use meridian_script::Budget;
use meridian_service::{
    Interpreter, ListCommand, ListOutcome, Outcome, Request, RequestError, Slot,
};
use meridian_telemetry::ScriptMetrics;
use meridian_types::{Millis, TableName};
use parking_lot::Mutex;

use super::action::{Action, Work, is_write};
use super::args::Args;
use super::asking::Asking;
use super::channels::Channels;
use super::clients::Clients;
use super::command::{Desk, understand_data};
use super::error::CommandError;
use super::keys::{MAX_COLLECTION_BYTES, Place};
use super::program::{self, Decoded, Job};
use super::reply::{Protocol, Reply};
use super::script::{self, ScriptHost};
use super::session::Session;
use super::slow::SlowLog;
use crate::validate::{check, check_list};
use crate::{DoorLimits, DoorsOptions};

/// Polls in a row without a request after which a command counts as stuck. Stream combinators yield
/// now and then, so a few are normal.
const MAX_IDLE_POLLS: usize = 1_024;

type Answer<T> = oneshot::Sender<Result<T, RequestError>>;

enum Call {
    Request(Request, Answer<Outcome>),
    List(ListCommand, Answer<ListOutcome>),
}

impl Call {
    /// Runs the call, and returns whether it wrote. An error aborts the transaction.
    fn serve(self, slot: &mut dyn Slot) -> Result<bool, RequestError> {
        match self {
            Self::Request(request, sender) => {
                let writes = is_write(&request);
                // A pop from an empty key, or a change whose condition failed, ran no steps.
                answer(slot.run(request), sender, |outcome| {
                    writes && !matches!(outcome, Outcome::Changed(done) if done.steps.is_empty())
                })
            }
            Self::List(command, sender) => answer(slot.list(&command), sender, |it| it.changed > 0),
        }
    }
}

fn answer<T>(
    result: Result<T, RequestError>,
    sender: Answer<T>,
    wrote: impl FnOnce(&T) -> bool,
) -> Result<bool, RequestError> {
    let has_written = match &result {
        Err(error) if is_fault(error) => return Err(error.clone()),
        result => result.as_ref().is_ok_and(wrote),
    };
    // The command drops a read whose result it no longer needs.
    let _ = sender.send(result);
    Ok(has_written)
}

/// One command's access to the slot.
pub(super) struct SlotCalls<'a> {
    pub(super) limits: &'a DoorLimits,
    pub(super) now: Millis,
    pub(super) seed: u64,
    queue: Mutex<Vec<Call>>,
}

impl<'a> SlotCalls<'a> {
    pub(super) fn new(limits: &'a DoorLimits, now: Millis, seed: u64) -> Self {
        Self { limits, now, seed, queue: Mutex::default() }
    }

    /// Runs the work of one command; see [`Self::drive`].
    pub(super) fn perform(
        &self,
        slot: &mut dyn Slot,
        work: Work,
    ) -> Result<Result<Reply, CommandError>, RequestError> {
        self.drive(slot, Asking::Slot(self).perform(work))
    }

    pub(super) async fn call(&self, request: Request) -> Result<Outcome, RequestError> {
        check(self.limits, &request)?;
        let (sender, receiver) = oneshot::channel();
        self.queue.lock().push(Call::Request(request, sender));
        receiver.await.unwrap_or(Err(RequestError::Stopping))
    }

    pub(super) async fn list(&self, command: ListCommand) -> Result<ListOutcome, RequestError> {
        check_list(self.limits, &command)?;
        let (sender, receiver) = oneshot::channel();
        self.queue.lock().push(Call::List(command, sender));
        receiver.await.unwrap_or(Err(RequestError::Stopping))
    }

    /// Runs a command to its end. The outer error aborts the transaction; the inner one is the
    /// command's reply and means that the command wrote nothing.
    fn drive<T>(
        &self,
        slot: &mut dyn Slot,
        command: impl Future<Output = Result<T, CommandError>>,
    ) -> Result<Result<T, CommandError>, RequestError> {
        let (mut command, mut cx) = (pin!(command), Context::from_waker(Waker::noop()));
        let (mut has_written, mut idle) = (false, 0);
        while idle < MAX_IDLE_POLLS {
            match command.as_mut().poll(&mut cx) {
                Poll::Ready(Err(error)) if has_written => return Err(error.into_request()),
                Poll::Ready(result) => return Ok(result),
                Poll::Pending => idle += 1,
            }
            let calls = std::mem::take(&mut *self.queue.lock());
            for call in calls {
                (has_written, idle) = (call.serve(slot)? || has_written, 0);
            }
        }
        Err(CommandError::OtherOutcome.into_request())
    }
}

/// Whether an error concerns the node rather than the command.
fn is_fault(error: &RequestError) -> bool {
    match error {
        RequestError::AnswerFull { .. } => false,
        RequestError::Storage { .. } => true,
        other => other.is_retryable(),
    }
}

/// A clock without keys.
struct NoSlot(Millis);

impl Slot for NoSlot {
    fn run(&mut self, _: Request) -> Result<Outcome, RequestError> {
        Err(program::malformed())
    }

    fn time(&self) -> Millis {
        self.0
    }
}

/// See the module. It holds no handle to the service, which owns it.
pub(super) struct RedisInterpreter {
    options: Arc<DoorsOptions>,
    channels: Arc<Channels>,
    metrics: ScriptMetrics,
    // The parser's context needs these, although no data command uses them.
    clients: Clients,
    slow: SlowLog,
}

impl RedisInterpreter {
    pub(super) fn new(
        options: Arc<DoorsOptions>,
        channels: Arc<Channels>,
        metrics: ScriptMetrics,
    ) -> Self {
        let (clients, slow) = Default::default();
        Self { options, channels, metrics, clients, slow }
    }

    /// Runs a script that declares no keys, until it ends or uses one.
    pub(super) fn without_slot(
        &self,
        table: &TableName,
        (protocol, seed): (Protocol, u64),
        now: Millis,
        call: &script::Call,
    ) -> Result<Bytes, RequestError> {
        let mut output =
            self.commands(table, (protocol, seed), &[call.encode()], &mut NoSlot(now))?;
        output.pop().ok_or_else(program::malformed)
    }

    fn calls(&self, now: Millis, seed: u64) -> SlotCalls<'_> {
        SlotCalls::new(&self.options.limits, now, seed)
    }

    fn commands(
        &self,
        table: &TableName,
        (protocol, seed): (Protocol, u64),
        commands: &[Vec<Bytes>],
        slot: &mut dyn Slot,
    ) -> Result<Vec<Bytes>, RequestError> {
        let now = slot.time();
        let mut desk = Desk {
            session: &mut Session::of_table(table.clone(), &self.options),
            options: &self.options,
            clients: &self.clients,
            channels: &self.channels,
            slow: &self.slow,
            now: &|| now,
            listener: &mut None,
            transaction: &mut None,
        };
        let (mut replies, mut out, mut bytes) = (Vec::new(), BytesMut::new(), 0);
        // The leader's lease must outlast a trial.
        let mut budget = if slot.is_trial() { Budget::BRIEF } else { Budget::default() };
        for (n, words) in (0..).zip(commands) {
            let action = match script::Call::decode(words) {
                Some(call) => {
                    let host = ScriptHost::new(&call, &mut desk, slot, seed.wrapping_add(n));
                    let output = host.run(protocol, &mut budget, &self.metrics)?;
                    Ok(Action::Reply(Reply::Encoded(output)))
                }
                None => understand_data(&mut desk, Args::Words(words)),
            };
            let reply = match action {
                Ok(Action::Run(work)) => {
                    self.calls(now, seed.wrapping_add(n)).perform(slot, work)?
                }
                Ok(Action::Reply(reply)) => Ok(reply),
                Ok(Action::Listen(_) | Action::Login(_) | Action::Quit) => {
                    return Err(program::malformed());
                }
                Err(error) => Err(error),
            };
            reply.unwrap_or_else(Reply::from).encode(protocol, &mut out);
            bytes += out.len();
            if bytes > MAX_COLLECTION_BYTES {
                return Err(RequestError::AnswerFull { limit: MAX_COLLECTION_BYTES });
            }
            replies.push(out.split().freeze());
        }
        Ok(replies)
    }

    /// Runs [`Job::Dump`] or [`Job::Restore`].
    fn transfer(
        &self,
        mut place: Place,
        job: Job,
        words: &[Bytes],
        slot: &mut dyn Slot,
    ) -> Result<Bytes, RequestError> {
        let calls = self.calls(slot.time(), 0);
        let by = Asking::Slot(&calls);
        let result = match (job, words) {
            (Job::Dump, [key, field @ ..]) => {
                place.field = field.first().cloned().map(Box::new);
                calls.drive(slot, by.contents(&place, key))?.map(program::encode_contents)
            }
            (Job::Restore, [key, contents, only_new]) => {
                let contents = program::decode_contents(contents.clone());
                let contents = contents.ok_or_else(program::malformed)?;
                let restore = by.write_contents(&place, key, contents, only_new == "1");
                calls.drive(slot, restore)?.map(|done| if done { "1" } else { "0" }.into())
            }
            _ => return Err(program::malformed()),
        };
        result.map_err(CommandError::into_request)
    }
}

impl Interpreter for RedisInterpreter {
    fn run(
        &self,
        table: &TableName,
        commands: &Bytes,
        slot: &mut dyn Slot,
    ) -> Result<Bytes, RequestError> {
        let Decoded { job, seed, lists } =
            program::decode(commands.clone()).ok_or_else(program::malformed)?;
        let output = match (job, &lists[..]) {
            (Job::Commands(protocol), _) => self.commands(table, (protocol, seed), &lists, slot)?,
            (_, [words]) => {
                let place = Place::of(table, self.options.default_consistency);
                vec![self.transfer(place, job, words, slot)?]
            }
            _ => return Err(program::malformed()),
        };
        Ok(program::encode_output(&output))
    }
}

#[cfg(test)]
mod tests {
    use meridian_service::{
        ChangeOutcome, Effect, KeyOutcome, Mistyped, Program, Results, StepOutcome,
        TransactionOutcome,
    };

    use super::*;

    /// Answers requests from a list.
    struct Scripted(std::vec::IntoIter<Result<Outcome, RequestError>>);

    impl Slot for Scripted {
        fn run(&mut self, _: Request) -> Result<Outcome, RequestError> {
            self.0.next().expect("an answer for each request")
        }

        fn time(&self) -> Millis {
            Millis(1)
        }
    }

    fn run(
        lines: &[&str],
        answers: Vec<Result<Outcome, RequestError>>,
    ) -> Result<Vec<Bytes>, RequestError> {
        let mut writer = program::Writer::new(Job::Commands(Protocol::Resp2), 0);
        lines.iter().for_each(|line| writer.push(&line.split(' ').collect::<Vec<_>>()));
        let Program::Commands(commands) = writer.finish() else { panic!("no commands") };
        let (table, mut slot) = ("a.b".parse().unwrap(), Scripted(answers.into_iter()));
        let replies =
            RedisInterpreter::new(Arc::default(), Arc::default(), ScriptMetrics::default())
                .run(&table, &commands, &mut slot)?;
        let results = Some(Results::Replies(replies));
        Ok(program::output(TransactionOutcome { results, ..Default::default() }).unwrap().unwrap())
    }

    fn added() -> Result<Outcome, RequestError> {
        let steps = vec![StepOutcome { applied: true, ..StepOutcome::default() }];
        Ok(Outcome::Changed(ChangeOutcome { applied: true, steps, ..ChangeOutcome::default() }))
    }

    #[test]
    fn a_failed_command_is_a_reply_and_the_next_one_runs() {
        let answers = vec![Err(Mistyped::OtherKind.into()), added()];
        let replies = run(&["SADD a m", "FLUSHDB", "SADD b m"], answers).unwrap();
        assert!(replies[0].starts_with(b"-WRONGTYPE") && replies[1].starts_with(b"-ERR"));
        assert_eq!(replies[2], ":1\r\n");
    }

    #[test]
    fn a_command_that_fails_after_an_empty_pop_is_a_reply() {
        let nothing = Ok(Outcome::Changed(ChangeOutcome::default()));
        let replies = run(&["ZMPOP 2 a b MIN"], vec![nothing, Err(Mistyped::OtherKind.into())]);
        assert!(replies.unwrap()[0].starts_with(b"-WRONGTYPE"));
    }

    #[test]
    fn a_storage_error_aborts_the_transaction() {
        let error = RequestError::Storage { why: "disk".to_owned(), effect: Effect::NotApplied };
        assert_eq!(run(&["SADD a m", "SADD b m"], vec![added(), Err(error.clone())]), Err(error));
    }

    #[test]
    fn a_command_that_fails_after_a_write_aborts_the_transaction() {
        let element = meridian_service::KeyElement {
            field: None,
            element: meridian_crdt::typed::Element::Member("m".into()),
            stamp: meridian_types::Hlc::ZERO,
        };
        let kind = Some(meridian_crdt::typed::Kind::Set);
        let source = KeyOutcome { kind, elements: vec![element], ..KeyOutcome::default() };
        let error = RequestError::from(Mistyped::OtherKind);
        let read = |key| Ok(Outcome::Key(key));
        let answers = vec![read(source), read(KeyOutcome::default()), added(), Err(error.clone())];
        assert_eq!(run(&["SMOVE a b m"], answers), Err(error));
    }
}
