//! Runs a program on the replica that evaluates its transaction. It parses the commands with the
//! same table and evaluates the same plans as a connection does.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use meridian_front::Cost;
use meridian_script::Budget;
use meridian_service::account::{Account, Work};
use meridian_service::pool::Holder;
use meridian_service::{Interpreter, Slot};
use tokio::runtime::{Handle, RuntimeFlavor};

use super::across::remote::Remote;
use super::across::{call, other_slot};
use super::db::slot::{Access, Served, SlotCalls};
use super::foresight::foresee;
use super::notifications::recorder;
use super::prelude::*;
use super::scripts::call::ScriptCall;
use super::scripts::host::ScriptHost;
use super::shared::Shared;
use super::spec::{Spec, unknown_command};
use crate::codec::budget::MAX_REPLY_BYTES;
use crate::codec::program;
use crate::codec::program::{Decoded, Job};
use crate::codec::reply::Protocol;

/// Room for a status or a number, so that the replies of most writes share one buffer.
const SHORT_REPLY_BYTES: usize = 24;

pub(crate) struct RedisInterpreter(pub(crate) Arc<Shared>);

impl Interpreter for RedisInterpreter {
    fn run(
        &self,
        table: &TableName,
        commands: &Bytes,
        slot: &mut dyn Slot,
    ) -> Result<Bytes, RequestError> {
        let Decoded { job, seed, lists } =
            program::decode(commands.clone()).ok_or_else(program::malformed)?;
        let session = &mut Session::of_table(table.clone(), &self.0.options);
        let now = if job == Job::Calls { Millis(seed) } else { slot.time() };
        let cx = &mut Ctx { session, shared: &self.0, now: &|| now };
        let mut cost = Cost::default();
        let output = match (job, &lists[..]) {
            (Job::Commands(protocol), _) => {
                run_commands(cx, (protocol, seed), &lists, &mut Keys::Slot(slot, &mut cost))
            }
            (Job::Calls, [expected, calls @ ..]) => {
                call::serve(cx, expected.first(), calls, slot, &mut cost)
            }
            (_, [words]) => transfer(cx, job, words, slot, &mut cost.keys).map(|it| vec![it]),
            _ => Err(program::malformed()),
        };
        // An aborted program pays for its commands too.
        if let Some(account) = slot.account() {
            account.charge(Work { keys: cost.keys, bytes: cost.bytes, examined: 0 });
        }
        output.map(|words| program::encode_output(&words))
    }

    /// A script computes its keys, and a list of calls declares only its first.
    fn declares_all_keys(&self, commands: &Bytes) -> bool {
        program::decode(commands.clone()).is_some_and(|Decoded { job, lists, .. }| {
            job != Job::Calls && lists.iter().all(|words| ScriptCall::decode(words).is_none())
        })
    }

    fn foresee(&self, table: &TableName, commands: &Bytes) -> Vec<Request> {
        foresee(&self.0, table, commands)
    }
}

/// The keys of a running transaction.
pub(crate) enum Keys<'a> {
    /// One slot, on a replica, and what the commands on it have cost.
    Slot(&'a mut dyn Slot, &'a mut Cost),
    /// All slots, on the client's node.
    Remote(&'a mut Remote),
}

impl Keys<'_> {
    /// Whether another run of the same commands counts in the metrics.
    pub(crate) fn is_repetition(&self) -> bool {
        match self {
            Self::Slot(slot, _) => slot.is_trial(),
            Self::Remote(remote) => remote.runs > 0,
        }
    }

    /// The user who runs the commands.
    pub(crate) fn holder(&self) -> Holder {
        match self {
            Self::Slot(slot, _) => slot.account().map_or(Holder::NODE, Account::holder),
            Self::Remote(remote) => remote.holder,
        }
    }

    /// Whether the commands are counted here. Calls to other slots are counted where they run.
    fn is_metered(&self) -> bool {
        matches!(self, Self::Slot(slot, _) if slot.account().is_some())
    }

    /// Adds to the cost of the commands, if they are counted here.
    pub(crate) fn charge(&mut self, more: impl FnOnce() -> Cost) {
        if self.is_metered()
            && let Self::Slot(_, cost) = self
        {
            **cost = **cost + more();
        }
    }

    /// Returns a command's reply, and whether it wrote. An error aborts the transaction.
    pub(crate) fn run(
        &mut self,
        cx: &Ctx<'_>,
        (words, plan): (&[Bytes], Plan),
        (protocol, seed): (Protocol, u64),
    ) -> Result<(Reply, bool), RequestError> {
        let (calls, leaves_slot) =
            (SlotCalls::new((cx.now)(), seed), plan.has(Flags::OTHER_TABLE | Flags::OTHER_KEYS));
        let (mut named, mut elements) = (0_usize, 0);
        if self.is_metered() {
            plan.each_key(|_| named += 1);
        }
        let serve: &mut dyn FnMut(&TableName, Access) -> Served = match self {
            Self::Slot(..) if leaves_slot => return Err(other_slot()),
            Self::Slot(slot, _) => &mut |_, access| access.run(*slot, &mut elements),
            Self::Remote(remote) if !leaves_slot && remote.is_one_slot(&plan.keys()) => {
                return remote.command(&cx.session.table, (words, &plan), (protocol, seed));
            }
            Self::Remote(remote) => &mut |table, access| remote.access(table, access),
        };
        let reply = match cx.shared.labels(&cx.session.table) && plan.writes() {
            true => recorder::drive(cx, &calls, (words, plan), serve),
            false => calls.drive(serve, plan.evaluate(cx.db(&calls))),
        };
        self.charge(|| Cost { keys: named.max(elements), bytes: 0 });
        Ok((reply?.unwrap_or_else(Reply::from), calls.has_written()))
    }

    /// As [`Self::run`], for a command that is not parsed yet.
    pub(crate) fn parse_and_run(
        &mut self,
        cx: &mut Ctx<'_>,
        words: &[Bytes],
        how: (Protocol, u64),
    ) -> Result<(Reply, bool), RequestError> {
        match parse(cx, Args::Words(words)) {
            Ok(Action::Run(plan)) => self.run(cx, (words, plan), how),
            Ok(Action::Reply(reply)) => Ok((reply, false)),
            Ok(_) => Err(program::malformed()),
            Err(error) => Ok((error.into(), false)),
        }
    }
}

/// Returns the encoded reply of each command.
pub(crate) fn run_commands(
    cx: &mut Ctx<'_>,
    (protocol, seed): (Protocol, u64),
    commands: &[Vec<Bytes>],
    keys: &mut Keys<'_>,
) -> Result<Vec<Bytes>, RequestError> {
    let (mut replies, mut bytes) = (Vec::with_capacity(commands.len()), 0);
    let mut out = BytesMut::with_capacity(SHORT_REPLY_BYTES * commands.len());
    let mut budget = match keys {
        // The leader waits for a trial.
        Keys::Slot(slot, _) if slot.is_trial() => Budget::brief(),
        Keys::Slot(..) => Budget::default().calling(leave_worker),
        Keys::Remote(_) => Budget::default(),
    };
    for (n, words) in (0..).zip(commands) {
        let seed = seed.wrapping_add(n);
        let reply = match ScriptCall::decode(words) {
            Some(call) => {
                budget.take_turns(cx.shared.script_memory.share_of(keys.holder()));
                Reply::Encoded(ScriptHost::new(&call, cx, keys, seed).run(protocol, &mut budget)?)
            }
            None => keys.parse_and_run(cx, words, (protocol, seed))?.0,
        };
        reply.encode(protocol, &mut out);
        bytes += out.len();
        if bytes > MAX_REPLY_BYTES {
            return Err(RequestError::AnswerFull { limit: MAX_REPLY_BYTES });
        }
        replies.push(out.split().freeze());
    }
    Ok(replies)
}

/// Lets another thread take over this worker's tasks for the rest of the script. Otherwise the node
/// would miss its pings, and the coordinator would run the script again at the next leader.
fn leave_worker() {
    if Handle::try_current().is_ok_and(|it| it.runtime_flavor() == RuntimeFlavor::MultiThread) {
        // Tokio takes the tasks back if the call ends before the other thread has started.
        tokio::task::block_in_place(|| std::thread::park_timeout(Duration::from_millis(2)));
    }
}

pub(super) fn parse(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    parse_as(Spec::find(args)?, cx, args)
}

/// As [`parse`], for a command that has been looked up.
pub(super) fn parse_as(spec: Spec, cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    if !spec.command.is_data() {
        return Err(unknown_command(args));
    }
    spec.check_arity(args)?;
    spec.parse(cx, args)
}

/// Runs [`Job::Dump`] or [`Job::Restore`].
fn transfer(
    cx: &Ctx<'_>,
    job: Job,
    words: &[Bytes],
    slot: &mut dyn Slot,
    elements: &mut usize,
) -> Result<Bytes, RequestError> {
    let calls = SlotCalls::new(slot.time(), 0);
    let result = match (job, words) {
        (Job::Dump, [key, field @ ..]) => {
            let db = Db { field: field.first(), ..cx.db(&calls) };
            calls
                .drive(|_, access| access.run(slot, elements), db.contents(key))?
                .map(program::encode_contents)
        }
        (Job::Restore, [key, contents, only_new]) => {
            let contents =
                program::decode_contents(contents.clone()).ok_or_else(program::malformed)?;
            let restore = cx.db(&calls).restore(key, contents, only_new == "1");
            calls
                .drive(|_, access| access.run(slot, elements), restore)?
                .map(|done| if done { "1" } else { "0" }.into())
        }
        _ => return Err(program::malformed()),
    };
    result.map_err(CommandError::into_request)
}

#[cfg(test)]
mod tests {
    use meridian_service::{
        ChangeOutcome, Effect, Program, Results, StepOutcome, TransactionOutcome,
    };

    use meridian_telemetry::ScriptMetrics;

    use super::*;

    /// Replies requests from a list.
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
            RedisInterpreter(Arc::new(Shared::new(Arc::default(), ScriptMetrics::default())))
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
    fn scripts_and_calls_may_use_undeclared_keys() {
        let shared = Arc::new(Shared::new(Arc::default(), ScriptMetrics::default()));
        let declares = |job, last: &[&str]| {
            let mut writer = program::Writer::new(job, 0);
            writer.push(&["GET", "a"]);
            writer.push(last);
            let Program::Commands(commands) = writer.finish() else { panic!("no commands") };
            RedisInterpreter(Arc::clone(&shared)).declares_all_keys(&commands)
        };
        let job = Job::Commands(Protocol::Resp2);
        assert!(declares(job, &["INCR", "a"]));
        assert!(!declares(job, &["", "\0\0\0", "", "return 1", "0"]));
        assert!(!declares(Job::Calls, &["INCR", "a"]));
    }

    #[test]
    fn a_storage_error_aborts_the_transaction() {
        let error = RequestError::Storage { why: "disk".to_owned(), effect: Effect::NotApplied };
        assert_eq!(run(&["SADD a m", "SADD b m"], vec![added(), Err(error.clone())]), Err(error));
    }

    #[test]
    fn a_command_that_fails_after_a_write_aborts_the_transaction() {
        let element = KeyElement {
            field: None,
            element: Element::Member("m".into()),
            stamp: meridian_types::Hlc::ZERO,
        };
        let kind = Some(Kind::Set);
        let source = KeyOutcome { kind, elements: vec![element], ..KeyOutcome::default() };
        let error = RequestError::from(Mistyped::OtherKind);
        let read = |key| Ok(Outcome::Key(key));
        let answers = vec![read(source), read(KeyOutcome::default()), added(), Err(error.clone())];
        assert_eq!(run(&["SMOVE a b m"], answers), Err(error));
    }
}
