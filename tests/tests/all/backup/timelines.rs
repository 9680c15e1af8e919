//! `ImportRows` of sets whose members expire at different times.

use anyhow::{Context, Result};
use meridian_client::operations::ImportRowsRequest;
use meridian_client::{ClientError, RequestError};
use meridian_crdt::typed::{Kind, Part, Stage, Subkey, Timeline};
use meridian_tests::{Cluster, eventually};
use meridian_types::Millis;
use meridian_wire::records::{Record, to_base64};

use super::partitions::{FAR, run};

#[expect(clippy::disallowed_methods, reason = "an expiry is a time of the wall clock")]
pub(crate) fn in_millis(millis: u64) -> Result<Option<u64>> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    Ok(Some(u64::try_from(now.as_millis())? + millis))
}

/// A member of a set, each with its deadline.
pub(crate) fn member(set: (&str, Option<u64>), (name, until): (&str, Option<u64>)) -> Record {
    let subkey = Subkey { field: None, part: Part::Row(Kind::Set, name.to_owned().into()) };
    let stages = vec![Stage { value: "".into(), until: until.map(Millis) }];
    Record {
        key: set.0.to_owned().into(),
        subkey: [&[0xff], &subkey.to_bytes()[..]].concat().into(),
        expires: until.map(Millis),
        value: Timeline { key_deadline: set.1.map(Millis), stages }.to_bytes(),
    }
}

pub(crate) async fn import(cluster: &Cluster, records: &[Record]) -> Result<()> {
    let client = cluster.client(&cluster.nodes()?[0].datacenter).await?;
    let (tables, mut bytes) = (client.list_tables().await?.1, Vec::new());
    let table = tables.iter().find(|it| it.name.as_str() == "redis.db0").context("a table")?;
    records.iter().for_each(|record| record.encode(&mut bytes));
    let request = ImportRowsRequest {
        table: table.name.to_string(),
        table_id: table.id.0,
        consistency: "ALL".to_owned(),
        records: to_base64(&bytes),
        ..ImportRowsRequest::default()
    };
    Ok(client.admin(&request).await.map(drop)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_live_gets_a_saved_deadline() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let node = &cluster.nodes()?[0];
    run(node, "SADD outlived live, SADD shared live")?;
    let soon = in_millis(2_000)?;
    let records = [
        member(("outlived", Some(1_000)), ("a", Some(FAR))),
        member(("shared", None), ("live", soon)),
        member(("shared", None), ("saved", soon)),
    ];
    import(&cluster, &records).await?;
    let has_passed = async || run(node, "SISMEMBER shared saved").is_ok_and(|it| it == [":0"]);
    eventually("the deadline has passed", has_passed).await?;
    let found = run(node, "PEXPIRETIME outlived, SMEMBERS outlived, SMEMBERS shared")?;
    assert_eq!(found, [":-1", "a live", "live"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_member_is_refused_before_anything_is_written() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let timeline = member(("long", None), (&"x".repeat(5_000), None));
    let simple =
        Record { subkey: timeline.subkey.slice(1..), value: "".into(), ..timeline.clone() };
    for long in [timeline, simple] {
        let records = [member(("short", None), ("a", None)), long];
        let error: ClientError = import(&cluster, &records).await.unwrap_err().downcast()?;
        assert!(matches!(error.as_request_error(), Some(RequestError::Key(_))), "{error}");
    }
    assert_eq!(run(&cluster.nodes()?[0], "EXISTS short")?, [":0"]);
    Ok(())
}
