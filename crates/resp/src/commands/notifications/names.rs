//! Redis's names for what a command did to a key. Each starts with the letter of its class.

use super::recorder::Written;
use crate::commands::prelude::*;

const DEL: &str = "gdel";

/// The event of a command that replaces its destination, or deletes it if the result is empty.
pub(super) fn of_store(command: &str) -> Option<&'static str> {
    Some(match command {
        "bitop" => "$set",
        "sort" => "lsortstore",
        "sdiffstore" => "ssdiffstore",
        "sinterstore" => "ssinterstore",
        "sunionstore" => "ssunionstore",
        "zdiffstore" => "zzdiffstore",
        "zinterstore" => "zzinterstore",
        "zrangestore" => "zzrangestore",
        "zunionstore" => "zzunionstore",
        _ => return None,
    })
}

/// The events of a command on one key. `exists` looks the key up.
pub(super) fn of(
    command: &str,
    args: Args<'_>,
    key: &Written,
    mut exists: impl FnMut() -> bool,
) -> Vec<&'static str> {
    let (mut events, may_delete) = match (of_store(command), command) {
        (Some(event), _) if exists() => (vec![event], false),
        (Some(_), _) => (Vec::from_iter((key.existed == Some(true)).then_some(DEL)), false),
        _ if !key.is_applied => return Vec::new(),
        (_, "rename" | "renamenx") if key.is_first => return vec!["grename_from"],
        (_, "move") if key.is_first => return vec!["gmove_from"],
        (_, "rename" | "renamenx") => return vec!["nnew", "grename_to"],
        (_, "move") => return vec!["nnew", "gmove_to"],
        (_, "copy") => return vec!["nnew", "gcopy_to"],
        (_, "mset" | "msetnx") => (vec!["$set"; key.mentions], false),
        (_, "getset") => (vec!["$set"], false),
        (_, "getex") if !exists() => (Vec::new(), key.existed == Some(true)),
        _ => {
            let own = of_write(command, args)
                .or_else(|| of_change(command, args, key).filter(|_| key.is_changed));
            (own.into_iter().chain(key.events.iter().copied()).collect(), key.has_shrunk)
        }
    };
    // A deadline in the past deletes the key, so no watch sees it expire.
    if events == ["$set", "gexpire"] && !exists() {
        events.push("xexpired");
    }
    if may_delete && !exists() {
        events.push(DEL);
    } else if key.existed == Some(false) && !events.is_empty() {
        events.insert(0, "nnew");
    }
    events
}

/// The event of a command that has one even if it writes what was there.
fn of_write(command: &str, args: Args<'_>) -> Option<&'static str> {
    Some(match command {
        "set" | "setex" | "psetex" | "setnx" | "meridian.set" => "$set",
        "incr" | "incrby" | "decr" | "decrby" | "meridian.bincrby" | "meridian.bdecrby" => {
            "$incrby"
        }
        "incrbyfloat" => "$incrbyfloat",
        "append" => "$append",
        "setrange" => "$setrange",
        "setbit" | "bitfield" => "$setbit",
        "pfmerge" => "$pfadd",
        "hset" | "hmset" | "hsetnx" => "hhset",
        "hincrby" => "hhincrby",
        "hincrbyfloat" => "hhincrbyfloat",
        "ltrim" => "lltrim",
        "xadd" => "txadd",
        "xdel" => "txdel",
        "xsetid" => "txsetid",
        "xgroup" if args.is(1, "CREATE") => "txgroup-create",
        "xgroup" if args.is(1, "SETID") => "txgroup-setid",
        "xgroup" if args.is(1, "DESTROY") => "txgroup-destroy",
        _ => return None,
    })
}

/// The event of a command that has one only if it changes an element.
fn of_change(command: &str, args: Args<'_>, key: &Written) -> Option<&'static str> {
    let mut options = (2..args.len()).take_while(|n| args.float(*n).is_err());
    Some(match command {
        "pfadd" => "$pfadd",
        "hdel" => "hhdel",
        "meridian.field" => "hchanged",
        "linsert" => "llinsert",
        "lrem" => "llrem",
        "lset" => "llset",
        "smove" if key.is_first => "ssrem",
        "sadd" | "smove" => "ssadd",
        "srem" => "ssrem",
        "zadd" if !options.any(|n| args.is(n, "INCR")) => "zzadd",
        "zadd" | "zincrby" => "zzincr",
        "zrem" => "zzrem",
        "zremrangebylex" => "zzremrangebylex",
        "zremrangebyrank" => "zzremrangebyrank",
        "zremrangebyscore" => "zzremrangebyscore",
        "xgroup" if args.is(1, "DELCONSUMER") => "txgroup-delconsumer",
        _ => return None,
    })
}

/// Whether every write of a `BITFIELD` has overflowed. The value may still have grown.
pub(super) fn has_set_no_bits(args: Args<'_>, replied: &Replied) -> bool {
    let Ok(Reply::Array(results)) = replied else { return false };
    let reads = (2..args.len()).filter(|n| args.is(*n, "GET")).count();
    results.iter().filter(|it| !matches!(it, Reply::Null)).count() == reads
}
