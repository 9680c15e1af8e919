//! The permission of each command.
//!
//! `Front` checks the requests that a command makes. This check also covers the commands that make
//! none, and refuses a command before `MULTI` queues it.

use meridian_auth::{Level, Permission, Resource};

use super::{Command, Desk};
use crate::DoorsOptions;
use crate::access::{Audit, permissions};
use crate::resp::args::Args;
use crate::resp::error::CommandError;

/// Roles treat all pub/sub channels as one table of this name in the Redis keyspace.
const CHANNELS: &str = "channels";

/// The subcommands of `CLIENT` that concern only the connection itself.
const OWN_CONNECTION: [&str; 9] =
    ["ID", "GETNAME", "SETNAME", "INFO", "SETINFO", "GETREDIR", "NO-EVICT", "NO-TOUCH", "REPLY"];

/// Subscribing needs `Read`, and publishing `Write`.
pub(in crate::resp) fn channel_permission(options: &DoorsOptions, level: Level) -> Permission<'_> {
    Permission::Access(level, Resource::Table(&options.resp_keyspace, CHANNELS))
}

/// The permission that a command declares.
pub(super) fn declared<'a>(
    desk: &'a Desk<'_>,
    command: &Command,
    args: Args<'_>,
) -> Option<Permission<'a>> {
    let on_table = |level| Permission::Access(level, (&desk.session.table).into());
    Some(match command.name {
        // Whether and where these write depends on their arguments, which `Front` sees.
        "copy" | "meridian.field" => on_table(Level::Read),
        _ if command.is_of_data() && command.flags.contains(&"write") => on_table(Level::Write),
        _ if command.flags.contains(&"readonly") => on_table(Level::Read),
        "script" if args.is(1, "FLUSH") => Permission::CLUSTER_ADMIN,
        // The commands of a script are checked when it calls them.
        _ if command.group == "scripting" => on_table(Level::Read),
        "watch" => on_table(Level::Read),
        "flushdb" => on_table(Level::Admin),
        "subscribe" | "psubscribe" | "ssubscribe" | "pubsub" => {
            channel_permission(desk.options, Level::Read)
        }
        "publish" | "spublish" => channel_permission(desk.options, Level::Write),
        "client" if OWN_CONNECTION.iter().any(|it| args.is(1, it)) => Permission::Login,
        "client" if args.is(1, "LIST") => Permission::Monitor,
        "latency" => Permission::Monitor,
        "meridian.faults" => Permission::Login,
        // The slow log holds keys and values of all tables.
        "client" | "flushall" | "slowlog" => Permission::CLUSTER_ADMIN,
        // Client libraries send these when they connect. `CONFIG` shows only a few limits.
        "asking" | "auth" | "cluster" | "command" | "config" | "consistency" | "discard"
        | "echo" | "exec" | "hello" | "info" | "multi" | "ping" | "punsubscribe" | "quit"
        | "readonly" | "readwrite" | "reset" | "role" | "select" | "session" | "sunsubscribe"
        | "time" | "unsubscribe" | "unwatch" | "wait" | "waitaof" => Permission::Login,
        _ => return None,
    })
}

/// Refuses a command that the connection may not run.
pub(super) fn check(
    desk: &Desk<'_>,
    command: &Command,
    args: Args<'_>,
) -> Result<(), CommandError> {
    let Some(principal) = &desk.session.principal else {
        return if command.before_auth { Ok(()) } else { Err(CommandError::NoAuth) };
    };
    // The only admin action that does not pass through `Front`.
    let kills = command.name == "client" && args.is(1, "KILL");
    if !principal.is_restricted() && !kills {
        return Ok(());
    }
    let permission = declared(desk, command, args).unwrap_or(Permission::CLUSTER_ADMIN);
    let checked = principal.check(permission);
    if kills || checked.is_err() && permissions::is_admin(permission) {
        let words: Vec<_> = (1..args.len().min(8)).map(|n| super::cut(args.get(n))).collect();
        Audit::new(principal, None, &command.name.to_uppercase(), words.join(" "))
            .finish(checked.as_ref().err());
    }
    Ok(checked?)
}
