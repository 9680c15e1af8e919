//! Publishing and subscribing.

use meridian_service::Publication;

use super::prelude::*;
use super::shared::channels::ChannelKind;
use super::shared::script_cache::SCRIPT_CHANNEL;
use super::shared::subscriber::Subscription;

/// Copies the name, because a subscription must not keep the input buffer alive.
fn name(cx: &Ctx<'_>, args: Args<'_>, n: usize) -> Result<Bytes> {
    let (name, most) = (args.get(n), cx.limits().key_bytes);
    if name.len() > most {
        let why =
            format!("the channel's name has {} bytes; at most {most} are allowed", name.len());
        return Err(refused(why));
    }
    Ok(Bytes::copy_from_slice(name))
}

fn subscription(cx: &Ctx<'_>, args: Args<'_>, kind: ChannelKind, subscribes: bool) -> Parsed {
    let names = (1..args.len()).map(|n| name(cx, args, n)).collect::<Result<_, _>>()?;
    Ok(Action::Subscribe(Subscription { kind, subscribes, names }))
}

pub(super) fn subscribe(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    subscription(cx, args, ChannelKind::Channel, true)
}

pub(super) fn unsubscribe(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    subscription(cx, args, ChannelKind::Channel, false)
}

pub(super) fn psubscribe(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    subscription(cx, args, ChannelKind::Pattern, true)
}

pub(super) fn punsubscribe(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    subscription(cx, args, ChannelKind::Pattern, false)
}

pub(super) fn ssubscribe(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    subscription(cx, args, ChannelKind::Sharded, true)
}

pub(super) fn sunsubscribe(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    subscription(cx, args, ChannelKind::Sharded, false)
}

fn send(cx: &Ctx<'_>, args: Args<'_>, sharded: bool) -> Parsed {
    let (channel, message) = (name(cx, args, 1)?, args.bytes(2));
    if channel == SCRIPT_CHANNEL {
        return Err(refused("this channel is reserved"));
    }
    let flags = Flags::BARRIER | Flags::AFTER_BLOCK | Flags::PUBLISHES;
    Plan { flags, body: Body::Publish(Publication { channel, message, sharded }) }.into()
}

pub(super) fn publish(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    send(cx, args, false)
}

pub(super) fn spublish(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    send(cx, args, true)
}

/// `PUBSUB CHANNELS` and `PUBSUB SHARDCHANNELS`.
pub(super) fn channels(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let kind = if args.is(1, "CHANNELS") { ChannelKind::Channel } else { ChannelKind::Sharded };
    let pattern = if args.len() == 2 { b"*" } else { args.get(2) };
    Reply::bulks(cx.shared.channels.names(kind, pattern)).into()
}

/// `PUBSUB NUMSUB` and `PUBSUB SHARDNUMSUB`.
pub(super) fn numsub(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let kind = if args.is(1, "NUMSUB") { ChannelKind::Channel } else { ChannelKind::Sharded };
    let count = |name: Bytes| {
        [Reply::Bulk(name.clone()), Reply::count(cx.shared.channels.count(&(kind, name)))]
    };
    Reply::Array(args.from(2).flat_map(count).collect()).into()
}

pub(super) fn numpat(cx: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    Reply::count(cx.shared.channels.names(ChannelKind::Pattern, b"*").len()).into()
}
