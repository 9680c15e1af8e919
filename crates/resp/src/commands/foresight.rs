//! Finds the rows that a program will use without running it, so that its replica can load them
//! together (ADR 0116).

use std::sync::Arc;

use super::across::call::decode_access;
use super::db::slot::Access;
use super::interpreter::{parse, parse_as};
use super::prelude::*;
use super::shared::Shared;
use super::spec::{Spec, find_command};
use crate::codec::program::{self, Decoded, Job};

/// A replica loads no more rows than this ahead.
const MAX_COMMANDS: usize = 1_024;

/// See [`meridian_service::Interpreter::foresee`].
pub(crate) fn foresee(shared: &Arc<Shared>, table: &TableName, commands: &Bytes) -> Vec<Request> {
    let Some(Decoded { job, lists, .. }) = program::decode(commands.clone()) else {
        return Vec::new();
    };
    let session = &mut Session::of_table(table.clone(), &shared.options);
    // The time affects only deadlines.
    let cx = &mut Ctx { session, shared, now: &|| Millis(0) };
    let lists = lists.iter().take(MAX_COMMANDS);
    match job {
        // These declare their keys, so most of them need no parsing.
        Job::Commands(_) => lists.filter_map(|words| on_elements(cx, words)).collect(),
        // The first list holds the expected answer.
        Job::Calls => lists.skip(1).filter_map(|call| of_call(cx, call)).flatten().collect(),
        Job::Dump | Job::Restore => Vec::new(),
    }
}

/// The request of a command that may name elements.
fn on_elements(cx: &mut Ctx<'_>, words: &[Bytes]) -> Option<Request> {
    let [name, _key, _element, ..] = words else { return None };
    let command =
        find_command(name).filter(|it| matches!(it.group, "hash" | "set" | "sorted-set"))?;
    let args = Args::Words(words);
    request_of(plan_of(parse_as(Spec::of(command, args), cx, args))?)
}

fn plan_of(parsed: Parsed) -> Option<Plan> {
    if let Ok(Action::Run(plan)) = parsed { Some(plan) } else { None }
}

fn request_of(plan: Plan) -> Option<Request> {
    if let Body::Request(request, _) = plan.body { Some(*request) } else { None }
}

/// A call declares no key, so a read of its type stands for each.
fn of_call(cx: &mut Ctx<'_>, call: &[Bytes]) -> Option<Vec<Request>> {
    let (tag, words) = call.split_first()?;
    let (keys, request) = match decode_access(tag, words) {
        Some(Access::Request(request)) => (Vec::new(), Some(request)),
        Some(Access::List(command)) => (command.keys().cloned().collect(), None),
        Some(Access::Stream(key, _) | Access::Bounded(key, _) | Access::Label(key, _)) => {
            (vec![key], None)
        }
        None => {
            plan_of(parse(cx, Args::Words(words))).map(|plan| (plan.keys(), request_of(plan)))?
        }
    };
    let read = |key| Request::ReadKey(cx.target().read(key, KeyPart::Kind));
    Some(keys.into_iter().map(read).chain(request).collect())
}

#[cfg(test)]
mod tests {
    use meridian_service::{Program, ReadKey};
    use meridian_telemetry::ScriptMetrics;

    use super::*;
    use crate::codec::program::Writer;
    use crate::codec::reply::Protocol;

    /// The key of each foreseen request, followed by the fields or members that it reads.
    fn foreseen(job: Job, lines: &[&str]) -> Vec<Vec<Bytes>> {
        let mut writer = Writer::new(job, 0);
        lines.iter().for_each(|line| writer.push(&line.split(' ').collect::<Vec<_>>()));
        let Program::Commands(commands) = writer.finish() else { panic!("no commands") };
        let shared = Arc::new(Shared::new(Arc::default(), ScriptMetrics::default()));
        let names = |request| match request {
            Request::ReadKey(ReadKey { key, part: KeyPart::Members(_, names), .. }) => {
                [vec![key], names].concat()
            }
            Request::ReadKey(read) => vec![read.key],
            Request::Change(Change { key, steps, .. }) => {
                [key].into_iter().chain(steps.into_iter().filter_map(|it| it.field)).collect()
            }
            other => panic!("{other:?}"),
        };
        foresee(&shared, &"a.b".parse().unwrap(), &commands).into_iter().map(names).collect()
    }

    #[test]
    fn a_block_reveals_the_elements_that_its_commands_name() {
        let block = ["GET k", "HGET h a", "HSET h b 1 c 2", "HSET h x", "SISMEMBER s m", "NO k x"];
        let expected = [vec!["h", "a"], vec!["h", "b", "c"], vec!["s", "m"]];
        assert_eq!(foreseen(Job::Commands(Protocol::Resp2), &block), expected);
    }

    #[test]
    fn calls_also_reveal_their_keys() {
        let calls = ["digest", "\x02 RENAME a b", "\x03 HGET h f", "l stream", "\x02 NO k"];
        let expected = [vec!["a"], vec!["b"], vec!["h"], vec!["h", "f"], vec!["stream"]];
        assert_eq!(foreseen(Job::Calls, &calls), expected);
    }
}
