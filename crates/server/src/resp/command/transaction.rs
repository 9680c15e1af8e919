//! `MULTI`, `EXEC`, `DISCARD`.

use super::{Command, Desk, Understood};
use crate::DoorsOptions;
use crate::resp::action::{Action, Work};
use crate::resp::args::Args;
use crate::resp::error::CommandError;
use crate::resp::reply::Reply;
use crate::resp::transaction::Transaction;
use crate::resp::watch::Watched;

fn refused(why: &str) -> CommandError {
    CommandError::Refused(why.to_owned())
}

pub(super) fn multi(desk: &mut Desk<'_>, _: Args<'_>) -> Understood {
    if desk.transaction.is_some() {
        return Err(refused("MULTI calls can not be nested"));
    }
    *desk.transaction = Some(Transaction::default());
    Ok(Action::Reply(Reply::OK))
}

pub(super) fn discard(desk: &mut Desk<'_>, _: Args<'_>) -> Understood {
    let open = desk.transaction.take();
    desk.session.watched = None;
    open.map(|_| Action::Reply(Reply::OK)).ok_or_else(|| refused("DISCARD without MULTI"))
}

pub(super) fn exec(desk: &mut Desk<'_>, _: Args<'_>) -> Understood {
    let open = desk.transaction.take().ok_or_else(|| refused("EXEC without MULTI"))?;
    let watched = desk.session.watched.take();
    let (together, told) = open.together(&desk.place())?;
    let Some(together) = together else {
        return Ok(Action::Reply(Reply::Array(told.into_iter().map(|(_, reply)| reply).collect())));
    };
    let guarded = match watched {
        Some(watched) => watched.guard(together)?,
        None => together,
    };
    Ok(Action::Run(Work::Together(guarded.and_tell(told))))
}

pub(super) fn watch(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    if desk.transaction.is_some() {
        return Err(refused("WATCH inside MULTI is not allowed"));
    }
    let (place, key) = (desk.place(), args.bytes(1));
    match &desk.session.watched {
        Some(watched) if args.len() == 2 && watched.is_same(&place, &key) => {
            Ok(Action::Reply(Reply::OK))
        }
        None if args.len() == 2 => {
            let watched = Watched::new(place, key)?;
            desk.session.watched = Some(watched.clone());
            Ok(Action::Run(Work::Watch(watched)))
        }
        _ => Err(refused("only one key can be watched at a time")),
    }
}

pub(super) fn unwatch(desk: &mut Desk<'_>, _: Args<'_>) -> Understood {
    desk.session.watched = None;
    Ok(Action::Reply(Reply::OK))
}

/// Whether a command is about the transaction, or ends it.
fn is_outside(command: &Command) -> bool {
    matches!(command.name, "multi" | "exec" | "discard" | "watch" | "quit" | "reset")
}

/// Whether a command tells what is known at once, and changes nothing.
fn only_tells(command: &Command) -> bool {
    matches!(command.name, "command" | "config" | "echo" | "ping" | "time")
}

/// Understands a command for the transaction that is open, if one is.
pub(super) fn queue(desk: &mut Desk<'_>, command: &Command, args: Args<'_>) -> Understood {
    if desk.transaction.is_none() || is_outside(command) {
        return (command.understand)(desk, args);
    }
    // What others change of the connection would hold at once.
    let is_about_keys = !matches!(command.group, "connection" | "server" | "pubsub");
    let understood = match is_about_keys || command.name == "info" || only_tells(command) {
        true => (command.understand)(desk, args),
        false => {
            Err(CommandError::Refused(format!("{} is not allowed in a transaction", command.name)))
        }
    };
    let DoorsOptions { resp_transactions, limits, .. } = desk.options;
    let Some(open) = desk.transaction else { return understood };
    let bytes = (0..args.len()).map(|n| args.get(n).len()).sum();
    match understood {
        Ok(Action::Run(work)) => {
            open.admit(bytes, limits)?;
            open.add(work, *resp_transactions)?;
        }
        Ok(Action::Reply(reply)) if only_tells(command) => {
            open.admit(bytes, limits)?;
            open.tell(reply);
        }
        other => {
            open.fail();
            return other.and(Err(refused("this command is not allowed in a transaction")));
        }
    }
    Ok(Action::Reply(Reply::Simple("QUEUED")))
}

#[cfg(test)]
mod tests {
    use meridian_crdt::typed::Operation;
    use meridian_service::Shows;

    use super::*;
    use crate::resp::command::tests::Bench;
    use crate::resp::keys::Changed;
    use crate::resp::transaction::Together;

    fn queued(lines: &[&str]) -> Bench {
        queued_at(Bench::new(None), lines)
    }

    fn queued_at(mut bench: Bench, lines: &[&str]) -> Bench {
        assert_eq!(bench.reply("MULTI"), Reply::OK);
        for line in lines {
            assert_eq!(bench.reply(line), Reply::Simple("QUEUED"), "{line}");
        }
        bench
    }

    fn together(lines: &[&str]) -> Together {
        match queued(lines).work("EXEC") {
            Work::Together(together) => together,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn changes_of_one_key_are_one_change() {
        let done = together(&["INCR k", "PEXPIREAT k 99999999999999", "PERSIST k"]);
        let Together::Change(change, parts) = done else { panic!("{done:?}") };
        assert_eq!((change.steps.len(), change.shows), (3, Shows::After));
        assert_eq!(change.steps[0].operation, Operation::Add(1));
        let answers = [(1, Changed::Number), (1, Changed::Removed), (1, Changed::AnyNew)];
        assert_eq!((parts.commands, parts.ends_by_table), (answers.to_vec(), vec![]));
        let done = together(&["HSET h f 1 g 2", "HDEL h x", "DEL h"]);
        assert!(matches!(done, Together::Change(_, parts) if parts.commands.len() == 3));
        let done = together(&["INCR k", "SET k 1", "EXPIRE k 60"]);
        let Together::Change(change, parts) = done else { panic!("{done:?}") };
        assert_eq!((change.steps.len(), parts.ends_by_table), (4, vec![2]), "only the table knows");
    }

    #[test]
    fn writes_of_different_keys_are_one_batch() {
        let done = together(&["SET a 1", "MSET b 2 c 3", "DEL d e"]);
        let Together::Batch(batch, answers, None) = done else { panic!("{done:?}") };
        let keys: Vec<_> = batch.writes.iter().map(|write| &write.item.key[..]).collect();
        assert_eq!(keys, [b"a", b"b", b"c", b"d", b"e"]);
        assert_eq!(answers, [Reply::OK, Reply::OK, Reply::Integer(2)]);
        assert!(matches!(together(&["SADD s a"]), Together::Alone(_)));
        assert_eq!(queued(&[]).reply("EXEC"), Reply::Array(Vec::new()));
    }

    #[test]
    fn what_is_no_single_step_is_a_pipeline_where_the_node_says_so() {
        let together = |lines: &[&str]| queued_at(Bench::pipelined(), lines).work("EXEC");
        let Work::Together(Together::Pipelined(works)) = together(&["INCR a", "GET b", "INCR b"])
        else {
            panic!("no single step")
        };
        assert_eq!(works.len(), 3);
        let one = together(&["INCR a", "EXPIRE a 10"]);
        assert!(matches!(one, Work::Together(Together::Change(..))), "{one:?}");
    }

    /// As clients do that look whether the connection is alive before they use it.
    #[test]
    fn what_only_tells_is_in_nobodys_way() {
        let Together::Telling(done, told) = together(&["PING", "INCR k", "ECHO me", "EXPIRE k 60"])
        else {
            panic!("two of them tell")
        };
        assert!(matches!(*done, Together::Change(..)), "{done:?}");
        assert_eq!(told, [(0, Reply::Simple("PONG")), (2, Reply::word("me"))]);
        let alone = queued(&["PING"]).reply("EXEC");
        assert_eq!(alone, Reply::Array(vec![Reply::Simple("PONG")]));
    }

    #[test]
    fn a_transaction_takes_no_more_than_one_request() {
        let mut bench = queued_at(Bench::pipelined(), &[]);
        let value = "x".repeat(20 << 20);
        assert_eq!(bench.reply(&format!("SET a {value}")), Reply::Simple("QUEUED"));
        let error = bench.error(&format!("SET b {value}"));
        assert!(error.starts_with("ERR a transaction is limited to"), "{error}");
        assert!(bench.error("EXEC").starts_with("EXECABORT"));
    }

    #[test]
    fn a_watched_key_is_written_alone() {
        let serial = || {
            let mut bench = Bench::new(None);
            assert_eq!(bench.reply("CONSISTENCY LOCAL_SERIAL"), Reply::OK);
            assert!(matches!(bench.work("WATCH k"), Work::Watch(_)));
            bench
        };
        for (write, value) in [("SET k v", Some(&b"v"[..])), ("DEL k", None)] {
            let Work::Together(Together::Guarded(watched, item)) =
                queued_at(serial(), &[write]).work("EXEC")
            else {
                panic!("{write}")
            };
            assert_eq!((&watched.key()[..], item.value.as_deref()), (&b"k"[..], value));
        }
        for other in ["SET j v", "INCR k", "SET k v NX", "DEL k j"] {
            let error = queued_at(serial(), &[other]).error("EXEC");
            assert!(
                error.starts_with("ERR after WATCH, a transaction must be a single SET"),
                "{error}"
            );
        }
        let mut bench = serial();
        assert_eq!(bench.reply("WATCH k"), Reply::OK, "it is watched");
        assert!(bench.error("WATCH j").starts_with("ERR only one key can be watched at a time"));
        assert_eq!(bench.reply("UNWATCH"), Reply::OK);
        let free = queued_at(bench, &["SET j v"]).work("EXEC");
        assert!(matches!(free, Work::Together(Together::Alone(_))), "{free:?}");
        let error = Bench::new(None).error("WATCH k");
        assert!(error.contains("`CONSISTENCY LOCAL_SERIAL`"), "{error}");
    }

    #[test]
    fn what_would_be_seen_half_done_is_refused() {
        let half = [
            ["INCR a", "INCR b"],
            ["SET a 1", "GET a"],
            ["INCR a", "GET a"],
            ["INCR a", "GETSET a 1"],
        ];
        for [first, second] in half {
            let mut bench = queued(&[first]);
            let error = bench.error(second);
            assert!(error.starts_with("ERR these commands cannot run atomically"), "{error}");
            assert!(bench.error("EXEC").starts_with("EXECABORT Transaction discarded because"));
        }
        let mut bench = queued(&["INCR a"]);
        assert!(bench.error("SELECT 1").starts_with("ERR select is not allowed"));
        let error = "EXECABORT Transaction discarded because of previous errors.";
        assert_eq!(bench.error("EXEC"), error);
        assert_eq!(bench.error("EXEC"), "ERR EXEC without MULTI");
        let mut bench = queued(&["INCR a"]);
        assert_eq!(bench.error("MULTI"), "ERR MULTI calls can not be nested");
        assert_eq!(bench.reply("DISCARD"), Reply::OK);
        assert_eq!(bench.error("DISCARD"), "ERR DISCARD without MULTI");
    }
}
