//! The commands: one table that says how each is called, and functions that understand it.
//!
//! A function here parses and stops: it asks nobody and writes to no socket.

mod absent;
mod bits;
mod blocking;
mod channels;
mod clients;
mod cluster;
mod combined;
mod connection;
mod contexts;
mod counters;
mod expire;
mod hashes;
mod keys;
mod lists;
mod permission;
mod scan;
mod scripts;
mod server;
mod sets;
mod sorted;
mod strings;
mod table;
mod transaction;

pub(super) use connection::{Hello, REDIS_VERSION};
pub(super) use permission::channel_permission;
pub(super) use scripts::understand_scripted;
use table::{COMMANDS, Command};

use super::action::Action;
use super::args::Args;
use super::channels::Channels;
use super::clients::Clients;
use super::error::CommandError;
use super::frame::number;
use super::key_scan::KeyScan;
use super::keys::Place;
use super::listener::Listener;
use super::session::Session;
use super::slow::SlowLog;
use super::transaction::Transaction;
use crate::DoorsOptions;

/// What a command may see and change.
pub(super) struct Desk<'a> {
    pub(super) session: &'a mut Session,
    pub(super) options: &'a DoorsOptions,
    pub(super) clients: &'a Clients,
    pub(super) channels: &'a Channels,
    pub(super) slow: &'a SlowLog,
    /// Reads the service's clock, which most commands do not need.
    pub(super) now: &'a dyn Fn() -> meridian_types::Millis,
    /// What the connection listens to, if it does.
    pub(super) listener: &'a mut Option<Listener>,
    /// The commands behind a `MULTI`.
    pub(super) transaction: &'a mut Option<Transaction>,
}

impl Desk<'_> {
    /// Where the keys of a command are.
    fn place(&self) -> Place {
        Place { table: self.session.table.clone(), field: None, level: self.session.level }
    }

    fn key_scan(&self, request: meridian_service::Scan) -> KeyScan {
        KeyScan { request, in_cluster: self.session.in_cluster }
    }
}

type Understood = Result<Action, CommandError>;

/// Longest name or argument that an error repeats.
const MAX_QUOTED: usize = 128;

/// Understands one command.
pub(super) fn understand(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let Some(command) = table::find(args.get(0)) else {
        if let Some(open) = desk.transaction {
            open.fail();
        }
        return Err(unknown(args));
    };
    if let Err(denied) = permission::check(desk, command, args) {
        if let Some(open) = desk.transaction {
            open.fail();
        }
        return Err(denied);
    }
    channels::check(desk, command)?;
    if !command.accepts(args.len()) {
        if let Some(open) = desk.transaction {
            open.fail();
        }
        return Err(CommandError::Arity(command.name.to_owned()));
    }
    transaction::queue(desk, command, args)
}

/// Understands a command inside a transaction, where only commands on keys are allowed.
pub(super) fn understand_data(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let command = table::find(args.get(0)).filter(|command| command.is_of_data());
    let command = command.ok_or_else(|| unknown(args))?;
    if !command.accepts(args.len()) {
        return Err(CommandError::Arity(command.name.to_owned()));
    }
    (command.understand)(desk, args)
}

/// Whether the command with this name writes keys.
pub(super) fn writes_keys(name: &[u8]) -> bool {
    table::find(name).is_some_and(|it| it.is_of_data() && it.flags.contains(&"write"))
}

fn cut(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_QUOTED)]).into_owned()
}

fn unknown(args: Args<'_>) -> CommandError {
    if let Some(why) = absent::why(args.get(0)) {
        let name = cut(args.get(0)).to_uppercase();
        return CommandError::Refused(format!("{name} is not supported: {why}"));
    }
    let mut quoted = String::new();
    for n in 1..args.len() {
        if quoted.len() >= MAX_QUOTED {
            break;
        }
        quoted.push_str(&format!("'{}' ", cut(args.get(n))));
    }
    CommandError::Unknown { name: cut(args.get(0)), args: quoted }
}

fn integer(args: Args<'_>, n: usize) -> Result<i64, CommandError> {
    number(args.get(n)).ok_or(CommandError::NotANumber)
}

fn unknown_part(command: &'static str, args: Args<'_>) -> CommandError {
    CommandError::UnknownPart { command, subcommand: cut(args.get(1)) }
}

#[cfg(test)]
mod tests;
