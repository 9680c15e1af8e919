//! Deletes of ranges whose bounds have another type than the sort keys.

use anyhow::Result;
use bytes::Bytes;
use meridian_client::{ItemWrite, Partition, SortKey, SortKeyRange, Table};
use meridian_tests::release::rest;
use meridian_tests::{Cluster, Node};
use serde_json::json;

/// 2026-01-31.
const TIME: i64 = 1_769_817_600_000;

fn tuple(part: impl Into<meridian_client::SortKeyPart>) -> Bytes {
    SortKey::of(part).into()
}

async fn filled(table: &Table, name: &str, keys: &[Bytes]) -> Result<Partition> {
    let partition = table.partition(name.to_owned());
    assert!(
        partition.write(keys.iter().map(|key| ItemWrite::put(key.clone(), "v"))).await?.applied
    );
    Ok(partition)
}

async fn the_sdk_refuses_only_mistakes(table: &Table) -> Result<()> {
    let (all, ann) = (SortKeyRange::all, || SortKey::of("ann"));
    let times = [tuple(TIME), tuple(TIME + 1)];
    let texts = ["2026-01-31", "topic"].map(Bytes::from);
    let mixed = [tuple(TIME), "owner".into(), "topic".into()];
    let numbers = [tuple(1), tuple(9), tuple(7.5)];
    let nested = [ann().with(1).into(), ann().with(9).into()];
    let binary = [Bytes::from_static(b"\0\x01")];
    // The number of items that are left, or `None` for a refusal.
    let cases: [(&[Bytes], SortKeyRange, Option<u64>); _] = [
        (&times, all().end("2020-01-01"), None),
        (&times, all().end(String::from("yesterday")), None),
        (&times, all().end(SortKey::of(5.0)), None),
        (&times, all().start(SortKey::of(0)).end("2020-01-01T00:00:00Z"), None),
        (&texts, all().start(SortKey::of(TIME)), None),
        (&mixed, all().end("2020-01-01"), None),
        (&numbers, all().start(SortKey::of(8)), None),
        (&nested, all().start(ann().with("5")), None),
        (&nested, all().prefix(ann()).end(SortKey::of(5)), None),
        (&binary, all().end(SortKey::of(5)), None),
        // The right type, or the right result.
        (&times, all().end(SortKey::of(TIME + 1)), Some(1)),
        (&times, all().end("2027-01-01"), Some(0)),
        (&times, all().start("2020-01-01"), Some(2)),
        (&numbers, all().start(SortKey::of(5)), Some(1)),
        (&nested, all().prefix(ann()), Some(0)),
        // Types that are mixed on purpose.
        (&mixed, all().end("p"), Some(1)),
        (&mixed, all().start(SortKey::of(0)), Some(0)),
        (&times, all().start(SortKey::of(0)).end("z"), Some(0)),
        (&times, all().end("~"), Some(0)),
        (&nested, all().end(ann().with(true)), Some(0)),
        // Bytes, as the CLI sends them.
        (&times, all().end(Bytes::from("2020-01-01")), Some(0)),
        (&binary, all().end(vec![0x15, 0x05]), Some(0)),
    ];
    for (number, (keys, range, left)) in cases.into_iter().enumerate() {
        let partition = filled(table, &number.to_string(), keys).await?;
        let refusal = partition.delete_range(range.clone()).await.err().map(|it| it.to_string());
        assert_eq!(refusal.is_some(), left.is_none(), "{range:?}: {refusal:?}");
        assert!(refusal.iter().all(|it| it.contains("nothing was written")), "{refusal:?}");
        assert_eq!(partition.count(all()).await?, left.unwrap_or(keys.len() as u64), "{range:?}");
    }
    Ok(())
}

async fn a_batch_is_refused_whole(table: &Table, node: &Node) -> Result<()> {
    let partition = filled(table, "p", &[tuple(TIME)]).await?;
    let float = json!({ "base64": "IcAUAAAAAAAA" });
    for range in [json!({ "end": "2020-01-01" }), json!({ "end": float, "typed_end": float })] {
        let writes = [json!({ "sort_key": "new", "put": "v" }), json!({ "delete_range": range })];
        let steps = writes.each_ref().map(|it| json!({ "table": "app.t", "key": "p", "item": it }));
        for (path, body) in [
            ("items/app/t/p", json!({ "writes": writes })),
            ("items/app/t/p?consistency=SERIAL", json!({ "writes": writes })),
            ("batches", json!({ "steps": steps })),
        ] {
            let refusal = rest(node, &format!("POST /v1/{path}"), &body.to_string()).unwrap_err();
            assert!(refusal.to_string().contains("has a time or integer"), "{refusal}");
            let items = partition.range(SortKeyRange::all()).fetch().await?.items;
            assert_eq!(Vec::from_iter(items.into_iter().map(|it| it.sort_key)), [tuple(TIME)]);
        }
    }
    let raw = json!({ "writes": [{ "delete_range": { "end": float } }] });
    rest(node, "POST /v1/items/app/t/p", &raw.to_string())?;
    assert_eq!(partition.count(SortKeyRange::all()).await?, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bound_of_the_wrong_type_or_a_rounded_time_destroys_nothing() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    cluster.meridian(&["table", "create", "app.t", "--sort-key", "--policy", "lww"])?;
    let node = cluster.nodes()?.remove(0);
    let table = cluster.client(&node.datacenter).await?.table("app.t")?;
    super::rounded_times::replace_no_other_item(&table).await?;
    the_sdk_refuses_only_mistakes(&table).await?;
    a_batch_is_refused_whole(&table, &node).await
}
