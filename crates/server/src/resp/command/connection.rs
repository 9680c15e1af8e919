//! Commands about the connection itself.

use meridian_types::{ConsistencyLevel, TableName};

use super::channels::only_listens;
use super::{Desk, Understood, integer};
use crate::resp::action::{Action, Work};
use crate::resp::args::Args;
use crate::resp::asking::KeptSession;
use crate::resp::error::CommandError;
use crate::resp::login::Login;
use crate::resp::reply::{Protocol, Reply};
use crate::resp::session::{DATABASES, Session, database};

/// The version of Redis whose commands these are: clients look at it to know what they may send.
pub(in crate::resp) const REDIS_VERSION: &str = "7.2.0";
/// Longest name of a connection, in bytes. Each is kept as long as its connection.
const MAX_NAME: usize = 128;

pub(super) fn ok() -> Understood {
    Ok(Action::Reply(Reply::OK))
}

pub(super) fn ping(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    match args.len() {
        1 | 2 if only_listens(desk) => {
            Ok(Action::Reply(Reply::Array(vec![Reply::word("pong"), Reply::Bulk(args.bytes(1))])))
        }
        1 => Ok(Action::Reply(Reply::Simple("PONG"))),
        2 => Ok(Action::Reply(Reply::Bulk(args.bytes(1)))),
        _ => Err(CommandError::Arity("ping".to_owned())),
    }
}

pub(super) fn echo(_: &mut Desk<'_>, args: Args<'_>) -> Understood {
    Ok(Action::Reply(Reply::Bulk(args.bytes(1))))
}

pub(super) fn quit(_: &mut Desk<'_>, _: Args<'_>) -> Understood {
    Ok(Action::Quit)
}

pub(super) fn reset(desk: &mut Desk<'_>, _: Args<'_>) -> Understood {
    let fresh = Session::new(desk.session.id, desk.session.in_cluster, desk.options);
    let fresh = fresh.map_err(|why| CommandError::Refused(why.to_string()))?;
    let written = std::mem::take(&mut desk.session.written);
    *desk.session = Session { written, ..fresh };
    *desk.transaction = None;
    *desk.listener = None;
    desk.clients.update(desk.session);
    Ok(Action::Reply(Reply::Simple("RESET")))
}

pub(super) fn auth(_: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let (user, secret) = match args.len() {
        2 => (None, args.bytes(1)),
        3 => (Some(args.bytes(1)), args.bytes(2)),
        _ => return Err(CommandError::Syntax),
    };
    Ok(Action::Login(Box::new(Login { user, secret, hello: None })))
}

/// The changes that `HELLO` asks for.
pub(in crate::resp) struct Hello {
    protocol: Protocol,
    name: Option<String>,
}

impl Hello {
    /// Makes the changes and returns the reply.
    pub(in crate::resp) fn apply(self, session: &mut Session) -> Reply {
        session.protocol = self.protocol;
        if let Some(name) = self.name {
            session.name = name;
        }
        let word = Reply::word;
        Reply::Map(vec![
            (word("server"), word("meridian")),
            (word("version"), word(REDIS_VERSION)),
            (word("proto"), Reply::Integer(session.protocol.version().into())),
            (word("id"), Reply::Integer(session.id.cast_signed())),
            (word("mode"), word(if session.in_cluster { "cluster" } else { "standalone" })),
            (word("role"), word("master")),
            (word("modules"), Reply::Array(Vec::new())),
        ])
    }
}

pub(super) fn hello(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let mut hello = Hello { protocol: desk.session.protocol, name: None };
    if args.len() > 1 {
        hello.protocol = match integer(args, 1) {
            Ok(2) => Protocol::Resp2,
            Ok(3) => Protocol::Resp3,
            _ => return Err(CommandError::NoProtocol),
        };
    }
    let (mut n, mut credentials) = (2, None);
    while n < args.len() {
        if args.is(n, "AUTH") && n + 2 < args.len() {
            credentials = Some((Some(args.bytes(n + 1)), args.bytes(n + 2)));
            n += 3;
        } else if args.is(n, "SETNAME") && n + 1 < args.len() {
            hello.name = Some(name(args, n + 1)?);
            n += 2;
        } else {
            return Err(CommandError::Refused(format!(
                "Syntax error in HELLO option '{}'",
                args.text(n)
            )));
        }
    }
    if let Some((user, secret)) = credentials {
        return Ok(Action::Login(Box::new(Login { user, secret, hello: Some(hello) })));
    }
    if desk.session.principal.is_none() {
        return Err(CommandError::NoAuthHello);
    }
    let reply = hello.apply(desk.session);
    desk.clients.update(desk.session);
    Ok(Action::Reply(reply))
}

pub(super) fn name(args: Args<'_>, n: usize) -> Result<String, CommandError> {
    let name = args.get(n);
    if name.len() > MAX_NAME || !name.iter().all(u8::is_ascii_graphic) {
        let why = "Client names cannot contain spaces, newlines or special characters.";
        return Err(CommandError::Refused(why.to_owned()));
    }
    Ok(args.text(n).into_owned())
}

/// The numbered database that an argument names, and its table.
pub(super) fn numbered(
    desk: &Desk<'_>,
    args: Args<'_>,
    n: usize,
) -> Result<(u8, TableName), CommandError> {
    let number = u8::try_from(integer(args, n)?).ok().filter(|n| *n < DATABASES);
    let number = number.ok_or(CommandError::Refused("DB index is out of range".to_owned()))?;
    let table = database(desk.options, number);
    Ok((number, table.map_err(|why| CommandError::Refused(why.to_string()))?))
}

pub(super) fn select(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let word = args.text(1);
    if desk.session.in_cluster && word != "0" {
        return Err(CommandError::Refused("SELECT is not allowed in cluster mode".to_owned()));
    }
    if word.contains('.') {
        let table = word.parse().map_err(|why: meridian_types::TableNameError| {
            CommandError::Refused(why.to_string())
        })?;
        (desk.session.table, desk.session.database) = (table, None);
    } else {
        let (number, table) = numbered(desk, args, 1)?;
        (desk.session.table, desk.session.database) = (table, Some(number));
    }
    desk.clients.update(desk.session);
    ok()
}

pub(super) fn consistency(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    match args.len() {
        1 => Ok(Action::Reply(Reply::word(desk.session.level.name()))),
        2 => {
            let level = args.text(1).parse::<ConsistencyLevel>();
            desk.session.level = level.map_err(|why| CommandError::Refused(why.to_string()))?;
            ok()
        }
        _ => Err(CommandError::Arity("consistency".to_owned())),
    }
}

pub(super) fn session(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let kept = &mut desk.session.kept;
    match args.len() {
        1 => return Ok(Action::Reply(Reply::word(if kept.is_some() { "ON" } else { "OFF" }))),
        2 if args.is(1, "ON") => {
            kept.get_or_insert_with(KeptSession::begin);
        }
        2 if args.is(1, "OFF") => *kept = None,
        2 if args.is(1, "TOKEN") => return Ok(Action::Run(Work::ShowSession)),
        3 if args.is(1, "TOKEN") => *kept = Some(KeptSession::go_on(args.get(2))?),
        _ => return Err(CommandError::Syntax),
    }
    ok()
}
