//! What the tap knows about each Redis command from its name alone.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use self::Class::{
    Adds, Blocks, Depends, Expires, FieldsRead, Keyless, Merges, Moves, OtherRead, Read,
    ReadsSeveral, Refusable, Rewrites, Sets, SeveralKeys, Steps, Stores, Streams, Takes, Trims,
    UnsureIfQueued, WhileStreaming, WholeRead,
};

/// Something that is true of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// It changes no key, and its reply shows whether it found anything.
    Read,
    /// It changes no key, and its reply is not decoded.
    OtherRead,
    /// Its reply is empty only if the key or field that it names is absent.
    WholeRead,
    /// It reads fields of a hash in a way that is not compared.
    FieldsRead,
    /// It reads several keys.
    ReadsSeveral,
    /// Its first argument is no key.
    Keyless,
    /// After it, replies no longer match commands one to one.
    Streams,
    /// Like a [`Self::Read`], it leaves no gap on such a connection.
    WhileStreaming,
    /// It assigns a string, and has the options of `SET`.
    Sets,
    /// It adds to its key each time that it runs.
    Adds,
    /// Like one that [`Self::Adds`], it is described in full by its update.
    Merges,
    /// It changes its first key in another way each time that it runs.
    Steps,
    /// Its arguments tell what a second run does.
    Depends,
    /// It changes a part of a string by writing all of it.
    Rewrites,
    /// It sets a deadline, and deletes its key if that has passed.
    Expires,
    /// It hands a part of its first key to one client only.
    Takes,
    /// It is a pop that has most often done nothing when its connection breaks.
    Blocks,
    /// It removes parts of its key without naming them as members.
    Trims,
    /// It changes its first key in a way that is not modelled.
    Stores,
    /// Its keys are not just its first argument.
    SeveralKeys,
    /// It writes a second key, although not all of its arguments are keys.
    Moves,
    /// It changes nothing if it replies with null or 0.
    Refusable,
    /// Its reply tells whether it wrote, which is not looked up in a transaction.
    UnsureIfQueued,
}

/// Each command is in one row, which has all of its classes. One that is only matched by its name,
/// such as `HSET`, needs no row.
const COMMANDS: &[(&[Class], &str)] = &[
    (
        &[Read],
        "EVALSHA_RO EVAL_RO EXPIRETIME GETRANGE KEYS LLEN LRANGE PEXPIRETIME PUBLISH SCAN SCARD \
         SMEMBERS STRLEN TIME ZCARD ZCOUNT ZRANGE ZRANGEBYSCORE",
    ),
    (&[Read, WholeRead], "EXISTS GET HGET MERIDIAN.GET PTTL SISMEMBER TTL TYPE ZSCORE"),
    (&[Read, WholeRead, FieldsRead], "HEXISTS HGETALL HMGET"),
    (&[Read, WholeRead, ReadsSeveral], "MGET"),
    (&[Read, FieldsRead], "HKEYS HLEN HVALS"),
    (&[Read, Keyless], "AUTH CLIENT ECHO HELLO INFO PING SCRIPT"),
    (
        &[OtherRead],
        "BITCOUNT BITFIELD_RO BITPOS GETBIT LINDEX LPOS MEMORY MERIDIAN.BGET MERIDIAN.BINFO \
         OBJECT SMISMEMBER SORT_RO SRANDMEMBER SSCAN SUBSTR TOUCH WATCH XINFO XLEN XPENDING \
         XRANGE XREVRANGE ZLEXCOUNT ZMSCORE ZRANDMEMBER ZRANGEBYLEX ZRANK ZREVRANGE \
         ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN",
    ),
    (&[WholeRead], "GETEX"),
    (&[FieldsRead], "HRANDFIELD HSCAN HSTRLEN"),
    (
        &[ReadsSeveral],
        "PFCOUNT SDIFF SINTER SINTERCARD SUNION XREAD ZDIFF ZINTER ZINTERCARD ZUNION",
    ),
    (
        &[Keyless],
        "ASKING CLUSTER COMMAND CONFIG CONSISTENCY DBSIZE DISCARD EXEC LATENCY MERIDIAN.FAULTS \
         MERIDIAN.ORDER MULTI PUBSUB RANDOMKEY READONLY READWRITE ROLE SELECT SESSION SLOWLOG \
         UNWATCH WAIT WAITAOF",
    ),
    (&[Streams], "MONITOR"),
    (&[Streams, WhileStreaming], "PSUBSCRIBE SSUBSCRIBE SUBSCRIBE"),
    (&[WhileStreaming], "PUNSUBSCRIBE QUIT RESET SPUBLISH SUNSUBSCRIBE UNSUBSCRIBE"),
    (&[Sets], "MERIDIAN.SET SET SETNX"),
    (&[Adds], "DECR DECRBY INCR INCRBY INCRBYFLOAT LPUSH RPUSH"),
    (&[Adds, Refusable, UnsureIfQueued], "LPUSHX RPUSHX"),
    (&[Merges], "SADD"),
    (&[Merges, Steps], "MERIDIAN.BDECRBY MERIDIAN.BINCRBY"),
    (&[Merges, Steps, Refusable, UnsureIfQueued], "LINSERT"),
    (&[Merges, Depends], "HINCRBY HINCRBYFLOAT ZINCRBY"),
    (&[Merges, Refusable], "PFADD"),
    (&[Steps, Rewrites], "APPEND"),
    (&[Steps, Takes], "SPOP ZPOPMAX ZPOPMIN"),
    (&[Steps, Takes, Moves, Refusable], "LMOVE RPOPLPUSH"),
    (&[Steps, Takes, Refusable], "LPOP RPOP"),
    (&[Depends, Rewrites], "BITFIELD"),
    (&[Depends, Trims], "LREM LTRIM ZREMRANGEBYRANK"),
    (&[Depends, Moves, Refusable], "LMPOP ZMPOP"),
    (&[Depends, Refusable], "XADD"),
    (&[Rewrites], "SETBIT SETRANGE"),
    (&[Expires, Refusable], "EXPIRE EXPIREAT PEXPIRE PEXPIREAT"),
    (&[Takes, Blocks, Refusable], "BLMOVE BRPOPLPUSH"),
    (&[Blocks, Refusable], "BLPOP BRPOP BZPOPMAX BZPOPMIN"),
    (&[Trims], "XDEL XTRIM ZREMRANGEBYLEX ZREMRANGEBYSCORE"),
    (
        &[Stores],
        "LSET PFMERGE SDIFFSTORE SINTERSTORE SUNIONSTORE XSETID ZADD ZDIFFSTORE ZINTERSTORE \
         ZRANGESTORE ZUNIONSTORE",
    ),
    (&[SeveralKeys], "DEL EVAL EVALSHA MERIDIAN.FIELD MSET MSETNX RENAME UNLINK"),
    (&[SeveralKeys, Refusable], "COPY RENAMENX"),
    (&[SeveralKeys, Refusable, UnsureIfQueued], "MOVE SMOVE"),
    (&[Moves], "BITOP SORT"),
    (&[Moves, Refusable], "XREADGROUP"),
    (&[Refusable], "BLMPOP BZMPOP PERSIST"),
    (&[Refusable, UnsureIfQueued], "GETDEL"),
];

static CLASSES: LazyLock<BTreeMap<&str, &[Class]>> = LazyLock::new(|| {
    let rows = COMMANDS.iter();
    rows.flat_map(|&(classes, names)| names.split(' ').map(move |it| (it, classes))).collect()
});

impl Class {
    /// `command` is in upper case.
    pub(super) fn has(self, command: &str) -> bool {
        is_any(&[self], command)
    }
}

fn is_any(wanted: &[Class], command: &str) -> bool {
    CLASSES.get(command).is_some_and(|classes| classes.iter().any(|it| wanted.contains(it)))
}

/// Whether a command is known to leave all keys as they are.
pub(super) fn changes_nothing(command: &str) -> bool {
    is_any(&[Read, FieldsRead, ReadsSeveral, OtherRead, Keyless, WhileStreaming], command)
}

/// Whether a second run of a command may change its key again.
pub(super) fn may_apply_again(command: &str) -> bool {
    is_any(&[Adds, Steps, Blocks, Depends], command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_command_has_two_rows() {
        let names = COMMANDS.iter().flat_map(|it| it.1.split(' '));
        assert_eq!(names.count(), CLASSES.len());
    }
}
