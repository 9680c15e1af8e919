//! `CLIENT`: this connection and the others.

use super::connection::{name, ok};
use super::{Desk, Understood, integer, unknown_part};
use crate::resp::action::Action;
use crate::resp::args::Args;
use crate::resp::blocking::Ending;
use crate::resp::clients::Client;
use crate::resp::error::CommandError;
use crate::resp::reply::Reply;
use crate::resp::session::Answers;

pub(super) fn client(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let id = desk.session.id;
    let arity = |ok: bool| {
        let part = || format!("client|{}", args.text(1).to_lowercase());
        if ok { Ok(()) } else { Err(CommandError::Arity(part())) }
    };
    arity(
        args.len() == 2 || !["ID", "GETNAME", "INFO", "GETREDIR"].iter().any(|it| args.is(1, it)),
    )?;
    if args.is(1, "ID") {
        Ok(Action::Reply(Reply::Integer(id.cast_signed())))
    } else if args.is(1, "GETNAME") {
        let name = desk.session.name.clone();
        Ok(Action::Reply(if name.is_empty() { Reply::Null } else { Reply::Text(name) }))
    } else if args.is(1, "SETNAME") {
        arity(args.len() == 3)?;
        desk.session.name = name(args, 2)?;
        desk.clients.update(desk.session);
        ok()
    } else if args.is(1, "INFO") {
        Ok(Action::Reply(Reply::Verbatim(desk.clients.list(Some(&[id])))))
    } else if args.is(1, "LIST") && args.is(2, "ID") {
        let ids = (3..args.len()).map(|n| integer(args, n).map(i64::cast_unsigned));
        let ids = ids.collect::<Result<Vec<_>, _>>()?;
        arity(!ids.is_empty())?;
        Ok(Action::Reply(Reply::Verbatim(desk.clients.list(Some(&ids)))))
    } else if args.is(1, "KILL") {
        arity(args.len() > 2)?;
        kill(desk, args)
    } else if args.is(1, "LIST") {
        arity(args.len() == 2)?;
        Ok(Action::Reply(Reply::Verbatim(desk.clients.list(None))))
    } else if args.is(1, "SETINFO") {
        arity(args.len() == 4)?;
        set_info(desk, args)
    } else if args.is(1, "GETREDIR") {
        // Nobody is told what others write.
        Ok(Action::Reply(Reply::Integer(-1)))
    } else if args.is(1, "UNBLOCK") {
        arity(args.len() == 3 || args.len() == 4)?;
        unblock(desk, args)
    } else if args.is(1, "NO-EVICT") || args.is(1, "NO-TOUCH") {
        arity(args.len() == 3)?;
        if args.is(2, "ON") || args.is(2, "OFF") { ok() } else { Err(CommandError::Syntax) }
    } else if args.is(1, "REPLY") {
        arity(args.len() == 3)?;
        replies(desk, args)
    } else {
        Err(unknown_part("CLIENT", args))
    }
}

/// `CLIENT UNBLOCK id [TIMEOUT | ERROR]`.
fn unblock(desk: &Desk<'_>, args: Args<'_>) -> Understood {
    let ending = match () {
        () if args.len() == 3 || args.is(3, "TIMEOUT") => Ending::Timeout,
        () if args.is(3, "ERROR") => Ending::Unblocked,
        () => return Err(CommandError::Syntax),
    };
    let was_blocked = desk.clients.unblock(integer(args, 2)?.cast_unsigned(), ending);
    Ok(Action::Reply(Reply::Integer(was_blocked.into())))
}

fn set_info(desk: &Desk<'_>, args: Args<'_>) -> Understood {
    let value = name(args, 3)?;
    if args.is(2, "LIB-NAME") {
        desk.clients.change(desk.session.id, |client| client.library = value);
    } else if args.is(2, "LIB-VER") {
        desk.clients.change(desk.session.id, |client| client.library_version = value);
    } else {
        let why = format!("Unrecognized option '{}'", args.text(2));
        return Err(CommandError::Refused(why));
    }
    ok()
}

fn replies(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    desk.session.answers = if args.is(2, "ON") {
        Answers::On
    } else if args.is(2, "OFF") {
        Answers::Off
    } else if args.is(2, "SKIP") {
        // Two are left out: the answer to this command, and the next one.
        Answers::SkipNext
    } else {
        return Err(CommandError::Syntax);
    };
    match desk.session.answers {
        Answers::On => ok(),
        _ => Ok(Action::Reply(Reply::Silence)),
    }
}

/// What a client must be to be sent away.
#[derive(Debug)]
enum Trait {
    Id(u64),
    Peer(String),
    Here(String),
    Listens(bool),
    User(String),
}

impl Trait {
    fn is_of(&self, id: u64, client: &Client) -> bool {
        match self {
            Self::Id(wanted) => *wanted == id,
            Self::Peer(address) => client.peer.to_string() == *address,
            Self::Here(address) => client.here.is_some_and(|here| here.to_string() == *address),
            Self::Listens(listens) => client.listens == *listens,
            Self::User(name) => client.user() == name,
        }
    }
}

/// `CLIENT KILL address`, or with filters that must all fit.
fn kill(desk: &Desk<'_>, args: Args<'_>) -> Understood {
    if args.len() == 3 {
        let address = args.text(2);
        return match desk.clients.dismiss(|_, client| client.peer.to_string() == address) {
            0 => Err(CommandError::Refused("No such client".to_owned())),
            _ => ok(),
        };
    }
    let (mut traits, mut spares_itself) = (Vec::new(), true);
    for n in (2..args.len()).step_by(2) {
        let value = args.text(n + 1);
        match args.text(n).to_ascii_uppercase().as_str() {
            _ if n + 1 == args.len() => return Err(CommandError::Syntax),
            "ID" => traits.push(Trait::Id(integer(args, n + 1)?.cast_unsigned())),
            "ADDR" => traits.push(Trait::Peer(value.into_owned())),
            "LADDR" => traits.push(Trait::Here(value.into_owned())),
            "TYPE" => match value.to_ascii_lowercase().as_str() {
                "normal" => traits.push(Trait::Listens(false)),
                "pubsub" => traits.push(Trait::Listens(true)),
                _ => return Err(CommandError::Refused(format!("Unknown client type '{value}'"))),
            },
            "USER" => traits.push(Trait::User(value.into_owned())),
            "SKIPME" => match value.to_ascii_lowercase().as_str() {
                "yes" => spares_itself = true,
                "no" => spares_itself = false,
                _ => return Err(CommandError::Syntax),
            },
            _ => return Err(CommandError::Syntax),
        }
    }
    let gone = desk.clients.dismiss(|id, client| {
        let is_spared = spares_itself && id == desk.session.id;
        !is_spared && traits.iter().all(|it| it.is_of(id, client))
    });
    Ok(Action::Reply(Reply::count(gone)))
}
