//! Input at the documented limits, and replies beyond them.

use anyhow::Result;
use meridian_tests::Cluster;

use crate::client::Value::Integer;
use crate::client::{Client, Value};

async fn start(topology: &'static str) -> Result<Cluster> {
    Cluster::start_with(topology, &["replication.request_timeout_ms=60000"]).await
}

fn fails_with(reply: &Value, text: &str) -> bool {
    matches!(reply, Value::Error(error) if error.contains(text))
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_values_of_the_maximum_size_reach_every_replica() -> Result<()> {
    let cluster = start("three-node").await?;
    let client = &mut Client::of_each(&cluster)[0];
    assert!(client.tell("CONSISTENCY ALL").is_ok());
    // Zero bytes are escaped in the name of a row.
    for key in ["k", "\0"].map(|it| it.repeat(4_096)) {
        for write in ["INCR @", "RPUSH @ v", "PFADD @ v"] {
            let commands = format!("{write};EXPIRE @ 1000;DBSIZE;DEL @").replace('@', &key);
            assert_eq!(client.pipeline(&commands), vec![Integer(1); 4], "{write}");
        }
        for write in ["SADD k @", "HSET k @ v", "ZADD k 1 @"] {
            let commands = format!("{write};DEL k").replace('@', &key[1..]);
            assert_eq!(client.pipeline(&commands), vec![Integer(1); 2], "{write}");
            assert!(fails_with(&client.tell(&write.replace('@', &key)), "4097 bytes"), "{write}");
        }
    }
    let value = "v".repeat(8 << 20);
    assert!(client.send(&["SET", "string", &value]).is_ok());
    assert!(fails_with(&client.tell("APPEND string v"), "8388609 bytes"));
    assert_eq!(client.tell("STRLEN string"), Integer(8 << 20));
    assert_eq!(client.send(&["HSET", "hash", "field", &value]), Integer(1));
    assert_eq!(client.tell("HSTRLEN hash field"), Integer(8 << 20));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_oversized_reply_is_refused_and_nothing_is_written() -> Result<()> {
    let cluster = start("one-node").await?;
    let client = &mut Client::of_each(&cluster)[0];
    let (value, member) = ("v".repeat(1 << 20), "m".repeat(4_000));
    client.tell(&format!("HSET a f {value};HSET b f {value};SADD s {member};ZADD z 1 {member}"));
    let two_slots = "HRANDFIELD a -20 WITHVALUES;HRANDFIELD b -20 WITHVALUES";
    for commands in [
        "HRANDFIELD a -33 WITHVALUES",
        "SRANDMEMBER s -9999",
        "ZRANDMEMBER z -9999 WITHSCORES",
        &format!("HMGET a{}", " f".repeat(33)),
        "EVAL return#redis.call('HRANDFIELD',KEYS[1],-33,'WITHVALUES') 1 a",
        &format!("MULTI;{two_slots};EXEC"),
        &format!("MULTI;SET written 1;{two_slots};EXEC"),
        &format!("MULTI;SET written 1;{}EXEC", "COMMAND;".repeat(1_000)),
    ] {
        assert!(fails_with(&client.tell(commands), "FULL"), "{commands:.80}");
    }
    assert_eq!(client.tell("EXISTS written"), Integer(0));
    assert_eq!(client.tell("HRANDFIELD a -31 WITHVALUES").items().len(), 62);
    assert_eq!(client.tell("HRANDFIELD a -9999").items().len(), 9_999);

    let members: String = (0..250).map(|n| format!(" {n}{member}")).collect();
    client.tell(&format!("SADD s{members}"));
    assert!(fails_with(&client.tell(&format!("SUNION other{}", " s".repeat(300))), "FULL"));
    let unions = "SUNION other s;".repeat(40);
    assert!(fails_with(&client.tell(&format!("MULTI;{unions}EXEC")), "FULL"));
    // `KEYS` runs after the commit, so only the excess ones fail.
    client.tell(&format!("MSET m{} 1", members.replace(' ', " 1 {k}")));
    let block = client.tell(&format!("MULTI;{}PUBLISH c m;EXEC", "KEYS {k}*;".repeat(40)));
    let [first, .., last, published] = block.items() else { panic!("too few replies") };
    assert!(first.items().len() == 250 && fails_with(last, "FULL") && *published == Integer(0));

    let twice = client.tell("MERIDIAN.FIELD tags SADD cart tea;HMGET cart tags tags");
    assert_eq!(twice.items(), vec![client.tell("HGET cart tags"); 2]);
    Ok(())
}
