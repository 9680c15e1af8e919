//! Commands about the connection itself.

use std::net::IpAddr;

use meridian_auth::DEFAULT_USER;
use meridian_front::Front;

use super::prelude::*;
use super::shared::DATABASES;
use crate::codec::reply::Protocol;

/// The version that clients see, and by which they decide what they may send.
pub(crate) const REDIS_VERSION: &str = "7.2.0";
/// The longest name of a connection, in bytes.
const MAX_NAME: usize = 128;

pub(super) fn ping(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    match args.len() {
        1 | 2 if cx.session.is_resp2_subscriber() => {
            Reply::Array(vec![Reply::word("pong"), Reply::Bulk(args.bytes(1))]).into()
        }
        1 => Reply::Simple("PONG").into(),
        2 => Reply::Bulk(args.bytes(1)).into(),
        _ => Err(CommandError::Arity("ping".to_owned())),
    }
}

pub(super) fn echo(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    Reply::Bulk(args.bytes(1)).into()
}

pub(super) fn quit(_: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    Ok(Action::Quit)
}

pub(super) fn reset(cx: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    let fresh = Session::new(cx.session.id, cx.session.in_cluster, cx.shared)?;
    *cx.session = Session { written: std::mem::take(&mut cx.session.written), ..fresh };
    cx.session.register(&cx.shared.clients);
    Reply::Simple("RESET").into()
}

/// The credentials of `AUTH` or `HELLO`. Later commands wait until they are checked.
pub(crate) struct Login {
    user: Option<Bytes>,
    secret: Bytes,
    /// What `HELLO` changes if the login succeeds.
    hello: Option<Hello>,
}

impl Login {
    /// Checks the credentials. A failure leaves the session as it was.
    pub(crate) async fn run(self, front: &Front, peer: IpAddr, session: &mut Session) -> Replied {
        let authenticator = front.authenticator();
        if self.user.is_none() && authenticator.anonymous(peer).is_some() {
            return Err(CommandError::NoPassword);
        }
        let user = self.user.as_deref().unwrap_or(DEFAULT_USER.as_bytes());
        let principal = authenticator.login(peer, (user, &self.secret), front.now()).await?;
        session.principal = Some(principal);
        Ok(self.hello.map_or(Reply::OK, |hello| hello.apply(session)))
    }
}

pub(super) fn auth(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (user, secret) = match args.len() {
        2 => (None, args.bytes(1)),
        3 => (Some(args.bytes(1)), args.bytes(2)),
        _ => return Err(CommandError::Syntax),
    };
    Ok(Action::Login(Box::new(Login { user, secret, hello: None })))
}

/// The changes that `HELLO` asks for.
struct Hello {
    protocol: Protocol,
    name: Option<String>,
}

impl Hello {
    /// Makes the changes and returns the reply.
    fn apply(self, session: &mut Session) -> Reply {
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

pub(super) fn hello(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let mut hello = Hello { protocol: cx.session.protocol, name: None };
    if args.len() > 1 {
        hello.protocol = match args.integer(1) {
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
            hello.name = Some(parse_name(args, n + 1)?);
            n += 2;
        } else {
            return Err(refused(format!("Syntax error in HELLO option '{}'", args.text(n))));
        }
    }
    if let Some((user, secret)) = credentials {
        return Ok(Action::Login(Box::new(Login { user, secret, hello: Some(hello) })));
    }
    if cx.session.principal.is_none() {
        return Err(CommandError::NoAuthHello);
    }
    let reply = hello.apply(cx.session);
    cx.session.register(&cx.shared.clients);
    Ok(Action::Reply(reply))
}

pub(crate) fn parse_name(args: Args<'_>, n: usize) -> Result<String> {
    let name = args.get(n);
    if name.len() > MAX_NAME || !name.iter().all(u8::is_ascii_graphic) {
        let why = "Client names cannot contain spaces, newlines or special characters.";
        return Err(refused(why));
    }
    Ok(args.text(n).into_owned())
}

/// The numbered database that an argument names, and its table.
pub(crate) fn parse_database(cx: &Ctx<'_>, args: Args<'_>, n: usize) -> Result<(u8, TableName)> {
    let number = u8::try_from(args.integer(n)?).ok().filter(|n| *n < DATABASES);
    let number = number.ok_or(refused("DB index is out of range"))?;
    Ok((number, cx.shared.database(number)?))
}

pub(super) fn select(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let word = args.text(1);
    if cx.session.in_cluster && word != "0" {
        return Err(refused("SELECT is not allowed in cluster mode"));
    }
    if word.contains('.') {
        let table = word.parse::<TableName>().map_err(refused)?;
        (cx.session.table, cx.session.database) = (table, None);
    } else {
        let (number, table) = parse_database(cx, args, 1)?;
        (cx.session.table, cx.session.database) = (table, Some(number));
    }
    cx.session.register(&cx.shared.clients);
    Reply::OK.into()
}
