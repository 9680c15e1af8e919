//! Which commands abort a `WATCH`. The expectations are the answers of `redis-server`.

use anyhow::Result;
use meridian_tests::Cluster;

use crate::blocking::words;
use crate::client::Client;
use crate::streams::run;

const STREAM: &str = "XADD @ 1 f v;XGROUP CREATE @ g 0";

/// The commands before and after `WATCH @`, and whether `EXEC` then runs.
const CASES: &[(&str, &str, bool)] = &[
    ("SADD @ m", "SADD @ m;SADD @ m m", true),
    ("SADD @ m;EXPIRE @ 999", "SADD @ m", true),
    ("SADD @ m;SADD @a m;SADD far m", "SMOVE @a @ m;SMOVE far @ m", true),
    ("SADD @ m", "SADD @ m n", false),
    ("SADD @ m;DEL @;SADD @ n", "SADD @ m", false),
    ("SADD @ m;SADD @a m", "SMOVE @ @a m", false),
    ("SADD @ m n", "MULTI;SADD @ m;SREM @ m;SADD @ m;EXEC", false),
    ("SADD @ m", "MULTI;SADD @ n;SREM @ n;EXEC", false),
    ("SADD @ m", "SUNIONSTORE @ @", false),
    ("ZADD @ 1 m", "ZADD @ 1 m;ZINCRBY @ 0 m", true),
    ("ZADD @ 1 m", "ZADD @ 2 m", false),
    ("ZADD @ 1 m", "ZADD @ 2 m 1 m", false),
    ("ZADD @ 1 m", "MULTI;ZINCRBY @ 1 m;ZINCRBY @ -1 m;EXEC", false),
    ("SET @ v", "SET @ v", false),
    ("HSET @ f v", "HSET @ f v", false),
    ("SET @ 1", "INCRBY @ 0", false),
    ("SET @ 1", "INCRBYFLOAT @ 0", false),
    ("SET @ 1", "MULTI;SET other v;SET @a v;INCRBY @ 0;EXEC", false),
    ("SET @ 1", "WATCH other;SET other w;MULTI;INCRBY @ 0;EXEC", true),
    ("SET @ 1", "PERSIST @;SETBIT @ 0 0", true),
    ("SET @ 1", "BITFIELD @ INCRBY u8 0 1 INCRBY u8 0 -1", false),
    ("SET @ 1 EXAT 4000000000", "EXPIREAT @ 4000000000", false),
    ("HSET @ f 1", "HINCRBY @ f 0", false),
    ("RPUSH @ a", "LTRIM @ 0 -1", false),
    ("PFADD @ a", "PFADD @ a;PFADD @", true),
    ("PFADD @ a", "PFMERGE @ @", false),
    ("PING", "PFADD @", false),
    ("PING", "PFMERGE @ @a", false),
    ("PING", "LTRIM @ 0 -1;EXPIRE @ 9", true),
    (STREAM, "XREADGROUP GROUP g c STREAMS @ >;XACK @ g 1;XGROUP DESTROY @ g", true),
    (STREAM, "XADD @ 2 f v", false),
    (STREAM, "XDEL @ 1", false),
    (STREAM, "XTRIM @ MAXLEN 0", false),
    ("PING", "XGROUP CREATE @ g 0 MKSTREAM", false),
    ("PING", "SELECT 1;SET @ v;SELECT 0", true),
    ("PING", "FLUSHDB", true),
    ("SET @ v", "FLUSHDB", false),
    ("SADD @ m", "FLUSHDB;SADD @ m", false),
    ("PING", "SET @ v;FLUSHDB", false),
    ("PING", "FLUSHDB;SET @ v;DEL @", false),
];

#[tokio::test(flavor = "multi_thread")]
async fn only_a_change_aborts_a_watch() -> Result<()> {
    let cluster =
        Cluster::start_with("three-node", &["replication.request_timeout_ms=60000"]).await?;
    let [watcher, writer, _] = &mut Client::of_each(&cluster)[..] else { panic!("three nodes") };
    for (n, (before, after, runs)) in CASES.iter().enumerate() {
        // A busy machine can change the leader, which aborts the transaction too.
        let has_run = (0..if *runs { 3 } else { 1 }).any(|attempt| {
            let key = format!("{{{n}.{attempt}}}");
            run(watcher, &format!("{before};WATCH @").replace('@', &key));
            run(writer, &after.replace('@', &key));
            let reply = watcher.tell("MULTI;PING;EXEC");
            assert!(reply.is_null() || words(&reply) == "+PONG", "{reply:?}");
            !reply.is_null()
        });
        assert_eq!(has_run, *runs, "{before}, then {after}");
    }
    run(writer, &format!("{STREAM};XREADGROUP GROUP g c STREAMS @ >;MOVE @ 1"));
    assert_eq!(words(&writer.tell("EXISTS @")), "0");
    assert_eq!(words(&writer.tell("SELECT 1;XPENDING @ g")), "1 1-0 1-0 c 1");
    Ok(())
}
