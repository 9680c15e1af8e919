//! `EVAL`, `EVALSHA`, their read-only forms and `SCRIPT`, and the commands that a script may call.

use bytes::Bytes;
use meridian_auth::{Level, Permission};

use super::{Desk, Understood, absent, channel_permission, integer, table, unknown, unknown_part};
use crate::resp::action::{Action, Work};
use crate::resp::args::Args;
use crate::resp::error::CommandError;
use crate::resp::reply::Reply;
use crate::resp::script::{Call, ScriptWork, Writes};

const HELP: [&str; 9] = [
    "SCRIPT <subcommand> [<arg> ...]. Subcommands are:",
    "EXISTS <sha1> [<sha1> ...]",
    "    Report whether this node has each script.",
    "FLUSH [ASYNC|SYNC]",
    "    Remove all scripts from the nodes of this datacenter.",
    "KILL",
    "    Always fails: a script is stopped when it reaches a limit.",
    "LOAD <script>",
    "    Add a script to the nodes of this datacenter, and return its SHA-1.",
];

fn refused<T>(why: &str) -> Result<T, CommandError> {
    Err(CommandError::Refused(why.to_owned()))
}

fn run(work: ScriptWork) -> Action {
    Action::Run(Work::Script(Box::new(work)))
}

fn call(desk: &Desk<'_>, args: Args<'_>, is_read_only: bool) -> Result<Call, CommandError> {
    let count = match usize::try_from(integer(args, 2)?) {
        Ok(count) if count <= args.len() - 3 => count,
        Ok(_) => return refused("Number of keys can't be greater than number of args"),
        Err(_) => return refused("Number of keys can't be negative"),
    };
    let may = |permission| desk.session.principal.as_ref().is_some_and(|it| it.allows(permission));
    let may_write = may(Permission::Access(Level::Write, (&desk.session.table).into()));
    Ok(Call {
        text: args.bytes(1),
        keys: args.from(3).take(count).collect(),
        arguments: args.from(3 + count).collect(),
        writes: match (is_read_only, may_write) {
            (true, _) => Writes::ReadOnlyScript,
            (false, true) => Writes::Allowed,
            (false, false) => Writes::Forbidden,
        },
        may_publish: may(channel_permission(desk.options, Level::Write)),
        has_slots: false,
        first_used: Bytes::new(),
    })
}

pub(super) fn eval(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    call(desk, args, false).map(ScriptWork::Text).map(run)
}

pub(super) fn eval_ro(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    call(desk, args, true).map(ScriptWork::Text).map(run)
}

pub(super) fn evalsha(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    call(desk, args, false).map(ScriptWork::Digest).map(run)
}

pub(super) fn evalsha_ro(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    call(desk, args, true).map(ScriptWork::Digest).map(run)
}

pub(super) fn script(_: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let name = args.get(1).to_ascii_lowercase();
    Ok(match (&name[..], args.len()) {
        (b"load", 3) => run(ScriptWork::Load(args.bytes(2))),
        (b"exists", 3..) => run(ScriptWork::Exists(args.from(2).collect())),
        (b"flush", 2) => run(ScriptWork::Flush),
        (b"flush", 3) if args.is(2, "SYNC") || args.is(2, "ASYNC") => run(ScriptWork::Flush),
        (b"flush", _) => return refused("SCRIPT FLUSH only support SYNC|ASYNC option"),
        (b"kill", 2) => {
            Action::Reply(Reply::Error("NOTBUSY No scripts in execution right now.".to_owned()))
        }
        (b"help", 2) => Action::Reply(Reply::Array(HELP.map(Reply::Simple).into())),
        (b"debug", _) => return refused("SCRIPT DEBUG is not supported"),
        (b"load" | b"exists" | b"kill" | b"help", _) => {
            return Err(CommandError::Arity(format!("script|{}", name.escape_ascii())));
        }
        _ => return Err(unknown_part("SCRIPT", args)),
    })
}

/// Parses a command that a script calls.
pub(in crate::resp) fn understand_scripted(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let command = match table::find(args.get(0)) {
        Some(command) => command,
        None if absent::why(args.get(0)).is_some() => return Err(unknown(args)),
        None => return refused("Unknown Redis command called from script"),
    };
    if !command.accepts(args.len()) {
        return refused("Wrong number of args calling Redis command from script");
    }
    if command.is_of_data()
        || ["echo", "ping", "publish", "spublish", "time"].contains(&command.name)
    {
        return (command.understand)(desk, args);
    }
    if command.flags.contains(&"noscript") {
        return refused("This Redis command is not allowed from script");
    }
    let name = command.name.to_uppercase();
    refused(&format!("{name} is not allowed from script: a script can use only one hash slot"))
}
