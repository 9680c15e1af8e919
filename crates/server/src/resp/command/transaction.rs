//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.

use super::{Command, Desk, Understood, table};
use crate::resp::action::{Action, Work};
use crate::resp::args::Args;
use crate::resp::error::CommandError;
use crate::resp::reply::Reply;
use crate::resp::reply_budget::ReplyBudget;
use crate::resp::transaction::{Exec, Queued, Transaction};
use crate::resp::watch::Watches;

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

pub(super) fn discard(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    desk.transaction.take().ok_or_else(|| refused("DISCARD without MULTI"))?;
    unwatch(desk, args)
}

/// The commands are parsed only now. As in Redis, an invalid argument fails its own command and no
/// other, and a TTL counts from `EXEC`.
pub(super) fn exec(desk: &mut Desk<'_>, _: Args<'_>) -> Understood {
    let open = desk.transaction.take().ok_or_else(|| refused("EXEC without MULTI"))?;
    let watched = std::mem::take(&mut desk.session.watched);
    let (mut commands, mut replies) = (Vec::new(), Vec::new());
    let mut budget = ReplyBudget::default();
    for (at, words) in open.into_commands()?.into_iter().enumerate() {
        let args = Args::Words(&words);
        let command = table::find(args.get(0)).ok_or(CommandError::NoTransaction)?;
        replies.push(match (command.understand)(desk, args) {
            Ok(Action::Run(work)) => {
                commands.push(Queued { at, words, work });
                Reply::Null
            }
            Ok(Action::Reply(reply)) => budget.admit(reply)?,
            Ok(Action::Listen(_) | Action::Login(_) | Action::Quit) => {
                return Err(CommandError::NoTransaction);
            }
            Err(error) => error.into(),
        });
    }
    if commands.is_empty() && watched.is_empty() {
        return Ok(Action::Reply(Reply::Array(replies)));
    }
    Ok(Action::Run(Work::Exec(Box::new(Exec { commands, replies, watched }))))
}

pub(super) fn watch(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    if desk.transaction.is_some() {
        return Err(refused("WATCH inside MULTI is not allowed"));
    }
    let (place, limit) = (desk.place(), desk.options.limits.data.batch_keys);
    // The keys outlive the block that they were read in.
    let keys = (1..args.len()).map(|n| args.get(n).to_vec().into()).collect();
    Ok(Action::Run(Work::Watch(desk.session.watched.add(&place, keys, limit)?)))
}

pub(super) fn unwatch(desk: &mut Desk<'_>, _: Args<'_>) -> Understood {
    desk.session.watched = Watches::default();
    Ok(Action::Reply(Reply::OK))
}

/// Whether a command is about the transaction, or ends it.
fn is_outside(command: &Command) -> bool {
    matches!(command.name, "multi" | "exec" | "discard" | "watch" | "quit" | "reset")
}

/// Whether a command can be queued. The others change the connection or a whole table, which could
/// not be undone if the transaction were discarded.
fn is_allowed(command: &Command) -> bool {
    command.is_of_data()
        || !matches!(command.group, "connection" | "server" | "pubsub")
        || matches!(
            command.name,
            "command"
                | "config"
                | "dbsize"
                | "echo"
                | "info"
                | "ping"
                | "publish"
                | "spublish"
                | "time"
        )
}

/// Queues a command if a transaction is open, and otherwise parses it.
pub(super) fn queue(desk: &mut Desk<'_>, command: &Command, args: Args<'_>) -> Understood {
    let Some(open) = desk.transaction.as_mut().filter(|_| !is_outside(command)) else {
        return (command.understand)(desk, args);
    };
    if !is_allowed(command) {
        open.fail();
        return Err(refused(&format!("{} is not allowed in a transaction", command.name)));
    }
    open.add(args.from(0).collect(), &desk.options.limits)?;
    Ok(Action::Reply(Reply::Simple("QUEUED")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::command::tests::Bench;

    fn queued(lines: &[&str]) -> Bench {
        let mut bench = Bench::new(None);
        assert_eq!(bench.reply("MULTI"), Reply::OK);
        for line in lines {
            assert_eq!(bench.reply(line), Reply::Simple("QUEUED"), "{line}");
        }
        bench
    }

    #[test]
    fn an_invalid_argument_fails_only_its_command() {
        let work = queued(&["PING", "INCRBY k x", "INCR k"]).work("EXEC");
        let Work::Exec(exec) = work else { panic!("{work:?}") };
        assert_eq!(exec.replies[..2], [Reply::Simple("PONG"), CommandError::NotANumber.into()]);
        assert!(matches!(exec.commands[..], [Queued { at: 2, .. }]));
        assert_eq!(queued(&[]).reply("EXEC"), Reply::Array(Vec::new()));
    }

    #[test]
    fn a_command_that_cannot_be_queued_discards_the_transaction() {
        for line in ["SELECT 1", "NOSUCH", "GET", "FLUSHDB"] {
            let mut bench = queued(&["INCR a"]);
            assert!(bench.error(line).starts_with("ERR "), "{line}");
            let error = "EXECABORT Transaction discarded because of previous errors.";
            assert_eq!(bench.error("EXEC"), error);
            assert_eq!(bench.error("EXEC"), "ERR EXEC without MULTI");
        }
        let mut bench = queued(&["INCR a"]);
        assert_eq!(bench.error("MULTI"), "ERR MULTI calls can not be nested");
        assert_eq!(bench.reply("DISCARD"), Reply::OK);
        assert_eq!(bench.error("DISCARD"), "ERR DISCARD without MULTI");
    }

    #[test]
    fn a_transaction_takes_no_more_than_one_request() {
        let value = "x".repeat(20 << 20);
        let mut bench = queued(&[&format!("SET a {value}")]);
        let error = bench.error(&format!("SET b {value}"));
        assert!(error.starts_with("ERR a transaction is limited to"), "{error}");
        assert!(bench.error("EXEC").starts_with("EXECABORT"));
    }

    #[test]
    fn a_key_is_watched_from_its_first_watch_until_exec() {
        let mut bench = Bench::new(None);
        assert_eq!(bench.work("WATCH a b a").keys(), ["a", "b"]);
        assert_eq!(bench.work("WATCH b c").keys(), ["c"]);
        bench.reply("MULTI");
        assert_eq!(bench.work("EXEC").keys(), ["a", "b", "c"]);
        assert_eq!(bench.work("WATCH a").keys(), ["a"]);
    }
}
