//! Channels: `PUBLISH`, `SUBSCRIBE` and their kin.

use bytes::Bytes;
use meridian_service::Publication;

use super::{Command, Desk, Understood, unknown_part};
use crate::resp::action::{Action, Work};
use crate::resp::args::Args;
use crate::resp::channels::Kind;
use crate::resp::error::CommandError;
use crate::resp::listener::Listen;
use crate::resp::reply::{Protocol, Reply};

/// Whether the connection takes messages between its answers, in a dialect that does not tell the two
/// apart.
pub(super) fn only_listens(desk: &Desk<'_>) -> bool {
    desk.listener.is_some() && desk.session.protocol == Protocol::Resp2
}

/// Refuses a command whose answer would be taken for a message.
pub(super) fn check(desk: &Desk<'_>, command: &Command) -> Result<(), CommandError> {
    let listens = command.name.ends_with("subscribe");
    if listens || !only_listens(desk) || matches!(command.name, "ping" | "quit" | "reset") {
        return Ok(());
    }
    Err(CommandError::OnlyListens(command.name))
}

/// A name that is kept: not as a part of what was read.
fn name(desk: &Desk<'_>, args: Args<'_>, n: usize) -> Result<Bytes, CommandError> {
    let (name, most) = (args.get(n), desk.options.limits.data.key_bytes);
    if name.len() > most {
        let why =
            format!("the channel's name has {} bytes; at most {most} are allowed", name.len());
        return Err(CommandError::Refused(why));
    }
    Ok(Bytes::copy_from_slice(name))
}

fn listen(desk: &Desk<'_>, args: Args<'_>, kind: Kind, begins: bool) -> Understood {
    let names = (1..args.len()).map(|n| name(desk, args, n)).collect::<Result<_, _>>()?;
    Ok(Action::Listen(Listen { kind, begins, names }))
}

pub(super) fn subscribe(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    listen(desk, args, Kind::Channel, true)
}

pub(super) fn unsubscribe(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    listen(desk, args, Kind::Channel, false)
}

pub(super) fn psubscribe(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    listen(desk, args, Kind::Pattern, true)
}

pub(super) fn punsubscribe(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    listen(desk, args, Kind::Pattern, false)
}

pub(super) fn ssubscribe(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    listen(desk, args, Kind::Sharded, true)
}

pub(super) fn sunsubscribe(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    listen(desk, args, Kind::Sharded, false)
}

fn said(desk: &Desk<'_>, args: Args<'_>, sharded: bool) -> Understood {
    let (channel, message) = (name(desk, args, 1)?, args.bytes(2));
    if channel == crate::resp::script::CHANNEL {
        return Err(CommandError::Refused("this channel is reserved".to_owned()));
    }
    Ok(Action::Run(Work::Publish(Publication { channel, message, sharded })))
}

pub(super) fn publish(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    said(desk, args, false)
}

pub(super) fn spublish(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    said(desk, args, true)
}

pub(super) fn pubsub(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let names = |kind| {
        let pattern = if args.len() == 2 { b"*" } else { args.get(2) };
        Reply::Array(desk.channels.names(kind, pattern).into_iter().map(Reply::Bulk).collect())
    };
    let counts = |kind| {
        let count = |name: Bytes| {
            [Reply::Bulk(name.clone()), Reply::count(desk.channels.count(&(kind, name)))]
        };
        Reply::Array(args.from(2).flat_map(count).collect())
    };
    Ok(Action::Reply(match () {
        () if args.is(1, "CHANNELS") && args.len() <= 3 => names(Kind::Channel),
        () if args.is(1, "SHARDCHANNELS") && args.len() <= 3 => names(Kind::Sharded),
        () if args.is(1, "NUMSUB") => counts(Kind::Channel),
        () if args.is(1, "SHARDNUMSUB") => counts(Kind::Sharded),
        () if args.is(1, "NUMPAT") && args.len() == 2 => {
            Reply::count(desk.channels.names(Kind::Pattern, b"*").len())
        }
        () => return Err(unknown_part("PUBSUB", args)),
    }))
}
