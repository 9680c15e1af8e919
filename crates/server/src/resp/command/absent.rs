//! Commands that are not here for a reason: whoever calls one is told which, and what to do instead.

/// Names, and why they are refused.
const ABSENT: [(&[&str], &str); 5] = [
    (
        &["fcall", "fcall_ro", "function"],
        "Redis Functions are unavailable; run the code as a script with EVAL or EVALSHA",
    ),
    (
        &[
            "xack",
            "xadd",
            "xautoclaim",
            "xclaim",
            "xdel",
            "xgroup",
            "xinfo",
            "xlen",
            "xpending",
            "xrange",
            "xread",
            "xreadgroup",
            "xrevrange",
            "xsetid",
            "xtrim",
        ],
        "stream ids need one order across all datacenters",
    ),
    (
        &["dump", "migrate", "restore"],
        "the Redis serialization format is unavailable; copy values with ordinary reads and \
         writes",
    ),
    (
        &["bgrewriteaof", "bgsave", "lastsave", "save"],
        "there are no RDB or AOF files; writes go to the write-ahead log, which is synced \
         according to `storage.sync`",
    ),
    (
        &["failover", "psync", "replconf", "replicaof", "shutdown", "slaveof", "sync"],
        "every node accepts writes; manage replicas with `meridian layout`, and stop a node with \
         SIGTERM",
    ),
];

/// Why a command is not here, if that was decided.
pub(super) fn why(name: &[u8]) -> Option<&'static str> {
    let is_named = |names: &[&str]| names.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes()));
    ABSENT.iter().find(|(names, _)| is_named(names)).map(|(_, why)| *why)
}

#[cfg(test)]
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    ABSENT.iter().flat_map(|(names, _)| names.iter().copied())
}
