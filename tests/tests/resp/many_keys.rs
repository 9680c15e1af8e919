//! Commands that span hash slots.

use anyhow::Result;
use meridian_tests::Cluster;

use crate::client::Client;
use crate::client::Value::{Bulk, Integer};

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_writes_many_slots_and_dbsize_counts_their_keys() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    let mut clients = Client::of_each(&cluster);
    let client = &mut clients[0];
    assert_eq!(client.tell("SET a 1;SET a 2;DEL a;DBSIZE"), Integer(0));
    assert_eq!(client.tell("HSET h a 1 b 2;SADD s a b c;DBSIZE"), Integer(2));

    let increments: Vec<_> = (1..=20).map(|n| format!("INCRBY key{n} {n}")).collect();
    let replies = client.tell(&format!("MULTI;{};EXEC", increments.join(";")));
    assert_eq!(replies.items(), (1..=20).map(Integer).collect::<Vec<_>>());
    assert_eq!(clients[1].tell("GET key20").number(), 20);
    assert_eq!(clients[2].tell("DEL h;DBSIZE"), Integer(21));

    // The replicas load these keys while the command's dry runs go on.
    let pairs: Vec<_> = (1..=20).map(|n| format!("new{n} {n}")).collect();
    let set_all = format!("MSETNX {}", pairs.join(" "));
    assert_eq!(clients[0].tell(&set_all), Integer(1));
    assert_eq!(clients[1].tell(&set_all), Integer(0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_on_several_slots_is_one_step() -> Result<()> {
    const ROUNDS: usize = 60;
    let cluster = Cluster::start("three-node").await?;
    let mut clients = Client::of_each(&cluster);
    clients[0].tell("MSET name 0 mail 0;SADD left 1");
    let [first, second, reader] = &mut clients[..] else { unreachable!() };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for n in 0..ROUNDS {
                assert!(first.tell(&format!("MSET name {n} mail {n}")).is_ok());
                first.tell(["SMOVE left right 1", "SMOVE right left 1"][n % 2]);
            }
        });
        scope.spawn(|| {
            for _ in 0..ROUNDS {
                assert!(second.tell("MSET mail x name x").is_ok());
                assert_ne!(second.tell("DEL name mail name"), Integer(1));
            }
        });
        for _ in 0..ROUNDS {
            let pair = reader.tell("MGET name mail");
            assert_eq!(pair.items()[0], pair.items()[1]);
            assert_ne!(reader.tell("EXISTS name mail"), Integer(1));
            assert_eq!(reader.tell("SUNION left right").items(), [Bulk("1".to_owned())]);
        }
    });
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dbsize_is_exact_for_keys_that_crowd_a_few_slots() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let client = &mut Client::of_each(&cluster)[0];
    for batch in 0..12 {
        let pairs = (0..1_000).map(|n| format!("{{{}}}{batch}:{n} x", batch % 3));
        assert!(client.tell(&format!("MSET {}", Vec::from_iter(pairs).join(" "))).is_ok());
    }
    // A page can time out on a busy machine. The first count must be right.
    let count = (0..5).map(|_| client.tell("DBSIZE")).find(|it| matches!(it, Integer(_)));
    assert_eq!(count, Some(Integer(12_000)));
    Ok(())
}
