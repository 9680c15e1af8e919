//! Publishing and subscribing.

use std::collections::BTreeSet;

use meridian_service::Publication;

use super::datacenter::{Part, gather, sum, word};
use super::prelude::*;
use super::shared::channels::{ChannelKind, Channels};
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

/// One node's part of `PUBSUB`: counts for `NUMSUB` and `SHARDNUMSUB`, and otherwise names.
pub(super) fn part(channels: &Channels, args: Args<'_>) -> Part {
    use ChannelKind::{Channel, Pattern, Sharded};
    if let Some(kind) = args.choice(1, &[("NUMSUB", Channel), ("SHARDNUMSUB", Sharded)]) {
        return args.from(2).map(|name| word(channels.count(&(kind, name)))).collect();
    }
    let kind = args.choice(1, &[("CHANNELS", Channel), ("SHARDCHANNELS", Sharded)]);
    channels.names(kind.unwrap_or(Pattern), if args.len() == 2 { b"*" } else { args.get(2) })
}

fn distinct(parts: Vec<Part>) -> BTreeSet<Bytes> {
    parts.into_iter().flatten().collect()
}

/// `PUBSUB CHANNELS` and `PUBSUB SHARDCHANNELS`.
pub(super) fn channels(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    gather(cx, args, |parts| Ok(Reply::bulks(distinct(parts))))
}

/// `PUBSUB NUMSUB` and `PUBSUB SHARDNUMSUB`.
pub(super) fn numsub(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let names = Vec::from_iter(args.from(2));
    gather(cx, args, move |parts| {
        let count = |(n, name)| [Reply::Bulk(name), Reply::Integer(sum(&parts, n))];
        Ok(Reply::Array(names.into_iter().enumerate().flat_map(count).collect()))
    })
}

pub(super) fn numpat(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    gather(cx, args, |parts| Ok(Reply::count(distinct(parts).len())))
}
