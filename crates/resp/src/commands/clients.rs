//! The subcommands of `CLIENT`.

use super::connection::parse_name;
use super::prelude::*;
use super::session::ReplyMode;
use super::shared::clients::{Client, Ending};

pub(super) fn id(cx: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    Reply::count(cx.session.id).into()
}

pub(super) fn getname(cx: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    let name = cx.session.name.clone();
    Ok(Action::Reply(if name.is_empty() { Reply::Null } else { Reply::Text(name) }))
}

pub(super) fn setname(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    cx.session.name = parse_name(args, 2)?;
    cx.session.register(&cx.shared.clients);
    Reply::OK.into()
}

pub(super) fn info(cx: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    Reply::Verbatim(cx.shared.clients.list(Some(&[cx.session.id]))).into()
}

/// `CLIENT LIST [ID id ...]`.
pub(super) fn list(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let ids = (3..args.len()).map(|n| args.integer(n).map(i64::cast_unsigned));
    let ids = match args.len() {
        2 => None,
        4.. if args.is(2, "ID") => Some(ids.collect::<Result<Vec<_>, _>>()?),
        _ => return Err(CommandError::Arity("client|list".to_owned())),
    };
    Reply::Verbatim(cx.shared.clients.list(ids.as_deref())).into()
}

/// There is no client tracking.
pub(super) fn getredir(_: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    Reply::Integer(-1).into()
}

/// `NO-EVICT` and `NO-TOUCH` change nothing, because nothing is evicted.
pub(super) fn no_evict(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    if args.is(2, "ON") || args.is(2, "OFF") { Reply::OK.into() } else { Err(CommandError::Syntax) }
}

pub(super) fn reply(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let modes = [("ON", ReplyMode::On), ("OFF", ReplyMode::Off), ("SKIP", ReplyMode::SkipNext)];
    cx.session.reply_mode = args.choice(2, &modes).ok_or(CommandError::Syntax)?;
    Ok(Action::Reply(if args.is(2, "ON") { Reply::OK } else { Reply::Silence }))
}

/// `CLIENT UNBLOCK id [TIMEOUT | ERROR]`.
pub(super) fn unblock(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let ending = match () {
        () if args.len() == 3 || args.is(3, "TIMEOUT") => Ending::Timeout,
        () if args.is(3, "ERROR") => Ending::Unblocked,
        () => return Err(CommandError::Syntax),
    };
    let was_blocked = cx.shared.clients.unblock(args.integer(2)?.cast_unsigned(), ending);
    Reply::Integer(was_blocked.into()).into()
}

pub(super) fn setinfo(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let value = parse_name(args, 3)?;
    if args.is(2, "LIB-NAME") {
        cx.shared.clients.change(cx.session.id, |client| client.library = value);
    } else if args.is(2, "LIB-VER") {
        cx.shared.clients.change(cx.session.id, |client| client.library_version = value);
    } else {
        let why = format!("Unrecognized option '{}'", args.text(2));
        return Err(refused(why));
    }
    Reply::OK.into()
}

#[derive(Debug)]
enum KillFilter {
    Id(u64),
    Peer(String),
    Local(String),
    Subscribed(bool),
    User(String),
}

impl KillFilter {
    fn matches(&self, id: u64, client: &Client) -> bool {
        match self {
            Self::Id(wanted) => *wanted == id,
            Self::Peer(address) => client.peer.to_string() == *address,
            Self::Local(address) => client.local.is_some_and(|local| local.to_string() == *address),
            Self::Subscribed(is_subscribed) => client.is_subscribed == *is_subscribed,
            Self::User(name) => client.user() == name,
        }
    }
}

/// `CLIENT KILL address`, or with filters that must all match.
pub(super) fn kill(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    if args.len() == 3 {
        let address = args.text(2);
        return match cx.shared.clients.dismiss(|_, client| client.peer.to_string() == address) {
            0 => Err(refused("No such client")),
            _ => Reply::OK.into(),
        };
    }
    let (mut filters, mut spares_itself) = (Vec::new(), true);
    for n in (2..args.len()).step_by(2) {
        let value = args.text(n + 1);
        match args.text(n).to_ascii_uppercase().as_str() {
            _ if n + 1 == args.len() => return Err(CommandError::Syntax),
            "ID" => filters.push(KillFilter::Id(args.integer(n + 1)?.cast_unsigned())),
            "ADDR" => filters.push(KillFilter::Peer(value.into_owned())),
            "LADDR" => filters.push(KillFilter::Local(value.into_owned())),
            "TYPE" => match value.to_ascii_lowercase().as_str() {
                "normal" => filters.push(KillFilter::Subscribed(false)),
                "pubsub" => filters.push(KillFilter::Subscribed(true)),
                _ => return Err(refused(format!("Unknown client type '{value}'"))),
            },
            "USER" => filters.push(KillFilter::User(value.into_owned())),
            "SKIPME" => match value.to_ascii_lowercase().as_str() {
                "yes" => spares_itself = true,
                "no" => spares_itself = false,
                _ => return Err(CommandError::Syntax),
            },
            _ => return Err(CommandError::Syntax),
        }
    }
    let gone = cx.shared.clients.dismiss(|id, client| {
        let is_spared = spares_itself && id == cx.session.id;
        !is_spared && filters.iter().all(|it| it.matches(id, client))
    });
    Reply::count(gone).into()
}
