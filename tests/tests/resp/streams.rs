//! Streams across nodes and datacenters. The differential test covers the single commands.

use anyhow::Result;
use meridian_tests::{Cluster, eventually};

use crate::blocking::words;
use crate::client::{Client, Value};

/// Three nodes in `us`, and one in `eu`.
const TOPOLOGY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/sdk.toml");
const PAGE: &str = include_str!("../../../docs/redis-streams.md");

pub(crate) fn run(client: &mut Client, commands: &str) {
    let replies = client.pipeline(commands);
    assert!(
        !replies.iter().any(|it| matches!(it, Value::Error(_))),
        "{commands:.200}: {replies:?}"
    );
}

/// The IDs and consumers of a reply, as the conflict table writes them.
fn cell(client: &mut Client, command: &str) -> String {
    let text = words(&client.tell(command));
    let is_consumer = |word: &&str| ["ann", "bob", "eve"].contains(word);
    let shown =
        text.split(' ').filter_map(|it| it.strip_suffix("-0").or(Some(it).filter(is_consumer)));
    match Vec::from_iter(shown).join(" ") {
        _ if text.starts_with("NOGROUP") => "no group".to_owned(),
        shown if shown.is_empty() => "–".to_owned(),
        shown => shown,
    }
}

async fn expect(client: &mut Client, command: &str, wanted: &str) {
    let outcome = eventually(command, || std::future::ready(cell(client, command) == wanted)).await;
    assert!(outcome.is_ok(), "{command}: {} instead of {wanted}", cell(client, command));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_conflict_table_is_true() -> Result<()> {
    let cluster = Cluster::start(TOPOLOGY).await?;
    let nodes = cluster.nodes()?;
    let mut sides = ["us", "eu"]
        .map(|dc| Client::connect(&nodes.iter().find(|it| it.datacenter == dc).unwrap().resp));
    let table = PAGE
        .lines()
        .skip_while(|it| !it.starts_with("| `us`"))
        .skip(2)
        .take_while(|it| !it.is_empty());
    let rows =
        Vec::from_iter(table.map(|row| Vec::from_iter(row.split('|').skip(1).map(str::trim))));
    assert!(rows.len() > 10);
    for n in 0..rows.len() {
        run(
            &mut sides[0],
            &format!(
                "XADD s{n} 1 f v;XADD s{n} 2 f v;XGROUP CREATE s{n} g 0;XREADGROUP GROUP g ann COUNT 1 STREAMS s{n} >"
            ),
        );
        expect(&mut sides[1], &format!("XRANGE s{n} - +"), "1 2").await;
        expect(&mut sides[1], &format!("XPENDING s{n} g - + 9"), "1 ann").await;
    }
    cluster.meridian(&["dev", "partition", "us", "eu"])?;
    for (column, side) in sides.iter_mut().enumerate() {
        for (n, row) in rows.iter().enumerate() {
            run(
                side,
                &row[column].replace("`, `", ";").replace('`', "").replace(" s", &format!(" s{n}")),
            );
        }
    }
    let generated = sides.each_mut().map(|side| side.tell("XADD generated 7-* f v"));
    assert_ne!(generated[0], generated[1]);
    cluster.meridian(&["dev", "heal"])?;
    for side in &mut sides {
        // At this level, a read brings the writes of both sides together.
        run(side, "CONSISTENCY ALL");
        for (n, row) in rows.iter().enumerate() {
            let mut length = || matches!(side.tell(&format!("XLEN s{n}")), Value::Integer(_));
            eventually("all replicas answer", || std::future::ready(length())).await?;
            assert_eq!(cell(side, &format!("XRANGE s{n} - +")), row[2], "{row:?}");
            assert_eq!(cell(side, &format!("XPENDING s{n} g - + 9")), row[3], "{row:?}");
            assert_eq!(
                words(&side.tell(&format!("XLEN s{n}"))),
                row[2].matches(char::is_numeric).count().to_string()
            );
        }
    }
    for (n, row) in rows.iter().enumerate() {
        assert_eq!(
            cell(&mut sides[n % 2], &format!("XREADGROUP GROUP g ann STREAMS s{n} >")),
            row[4],
            "{row:?}"
        );
    }
    Ok(())
}

/// These levels let both sides of a split datacenter append, so it has no single order.
#[tokio::test(flavor = "multi_thread")]
async fn no_entry_is_lost_or_skipped_at_two_and_three() -> Result<()> {
    const LEVELS: [&str; 2] = ["TWO", "THREE"];
    let topology = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/resp/two-racks.toml");
    let settings = &["--proxy-all", "replication.request_timeout_ms=60000"];
    let cluster = Cluster::start_with(topology, settings).await?;
    let [one, .., other] = &mut Client::of_each(&cluster)[..] else { panic!("six nodes") };
    for key in LEVELS {
        run(one, &format!("CONSISTENCY ALL;XGROUP CREATE {key} g 0 MKSTREAM"));
    }
    cluster.meridian(&["dev", "partition", "us/@a", "us/@b", "--wait"])?;
    for key in LEVELS {
        run(one, &format!("CONSISTENCY {key};XADD {key} 1 f v;XADD {key} 4 f v"));
        run(other, &format!("CONSISTENCY {key};XADD {key} 2 f w;XADD {key} 4 f w"));
        assert_eq!(cell(one, &format!("XREADGROUP GROUP g ann STREAMS {key} >")), "1 4");
    }
    cluster.meridian(&["dev", "heal"])?;
    cluster.wait_until_whole().await?;
    for key in LEVELS {
        let range = format!("CONSISTENCY ALL;XRANGE {key} - +");
        expect(one, &range, "1 2 4 4").await;
        expect(other, &range, "1 2 4 4").await;
        assert_eq!(one.tell(&range), other.tell(&range));
        let late = one.tell(&format!("XREADGROUP GROUP g ann STREAMS {key} >"));
        assert_eq!(words(&late), format!("{key} 2-0 f w 4-0 f w"));
    }
    Ok(())
}

async fn block(reader: &mut Client, observer: &mut Client, command: &str) -> Result<()> {
    let question = format!("CLIENT LIST ID {}", words(&reader.tell("CLIENT ID")));
    reader.write(command);
    eventually(command, || std::future::ready(words(&observer.tell(&question)).contains("flags=b")))
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_on_all_nodes_follow_a_stream() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    let [writer, reader, consumer] = &mut Client::of_each(&cluster)[..] else {
        panic!("three nodes")
    };
    run(writer, "XADD a 1 f old;XGROUP CREATE a g $;XGROUP CREATE b g $ MKSTREAM");
    assert!(reader.tell("XREAD BLOCK 1 STREAMS a $").is_null());
    block(reader, writer, "XREAD BLOCK 0 STREAMS missing a $ $").await?;
    block(consumer, writer, "XREADGROUP GROUP g ann BLOCK 0 STREAMS b a > >").await?;
    run(writer, "XADD a 2 f new");
    assert_eq!([words(&reader.read()), words(&consumer.read())], ["a 2-0 f new"; 2]);
    block(consumer, writer, "XREADGROUP GROUP g ann BLOCK 0 STREAMS a >").await?;
    run(writer, "XGROUP DESTROY a g");
    assert!(words(&consumer.read()).starts_with("NOGROUP"));

    // Bursts and long pauses are the hard case for reading backwards.
    let ids = Vec::from_iter((1..=300_u64).map(|n| format!("{}-{n}", (n / 60).pow(20))));
    run(writer, &Vec::from_iter(ids.iter().map(|id| format!("XADD b {id} f v"))).join(";"));
    for (end, count) in [(299, 1), (299, 70), (239, 3), (200, 150), (5, 9)] {
        let wanted = ids[..end].iter().rev().take(count).map(|id| format!("{id} f v"));
        let found = reader.tell(&format!("XREVRANGE b ({} - COUNT {count}", ids[end]));
        assert_eq!(words(&found), Vec::from_iter(wanted).join(" "));
    }
    run(consumer, "XREADGROUP GROUP g ann COUNT 50 STREAMS b >");
    let counts = writer.pipeline("XLEN b;XTRIM b MAXLEN ~ 50;XTRIM b MAXLEN 50;RENAME b c;XLEN c");
    assert_eq!(Vec::from_iter(counts.iter().map(words)), ["300", "200", "50", "+OK", "50"]);
    assert_eq!(reader.tell("XPENDING c g").items()[0], Value::Integer(50));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn many_clients_can_ask_for_a_length_that_is_not_cached() -> Result<()> {
    let cluster =
        Cluster::start_with("one-node", &["replication.request_timeout_ms=30000"]).await?;
    let address = &cluster.nodes()?[0].resp;
    let mut clients = Vec::from_iter((0..32).map(|_| Client::connect(address)));
    run(&mut clients[0], &["XADD s * f v"; 6_000].join(";"));
    clients.iter_mut().for_each(|client| client.write("XLEN s"));
    clients.iter_mut().for_each(|client| assert_eq!(client.read(), Value::Integer(6_000)));
    Ok(())
}
