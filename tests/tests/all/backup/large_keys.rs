//! Large keys that change between the requests of a backup or export.

use anyhow::Result;
use meridian_client::Client;
use meridian_tests::{Cluster, Node};
use meridian_wire::operations::{
    ExportRowsRequest, ListChangesRequest, PrepareExportRequest, RangeMark,
};
use meridian_wire::records::{Records, from_base64};

use super::changes::cli;
use super::items::{delete, put, write};
use super::partitions::{TOPOLOGY, run};

/// Rows of this size fill several pages.
fn filler() -> String {
    "x".repeat(600)
}

pub(super) async fn whole_table(client: &Client, table: &str) -> Result<ExportRowsRequest> {
    let (table, replicas) = (table.to_owned(), "all".to_owned());
    let prepare = PrepareExportRequest { replicas: replicas.clone(), ..<_>::default() };
    let prepared = client.admin(&prepare).await?;
    let (table_id, datacenter) = (prepared.tables[&table], prepared.datacenter);
    Ok(ExportRowsRequest {
        table,
        table_id,
        datacenter,
        replicas,
        last_token: u64::MAX,
        ..<_>::default()
    })
}

/// The values of all records. `between` runs after each response that leaves some.
pub(super) async fn values(
    client: &Client,
    mut request: ExportRowsRequest,
    mut between: impl AsyncFnMut() -> Result<()>,
) -> Result<Vec<String>> {
    let mut values = Vec::new();
    loop {
        let page = client.admin(&request).await?;
        for record in Records::new(&from_base64(&page.records).unwrap()) {
            values.push(String::from_utf8_lossy(&record?.0.value).into_owned());
        }
        if page.cursor.is_empty() {
            return Ok(values);
        }
        request.cursor = page.cursor;
        if !values.is_empty() {
            between().await?;
        }
    }
}

/// The new marks, and the request that reads the changes.
async fn changes(
    client: &Client,
    table: &ExportRowsRequest,
    since: &[RangeMark],
) -> Result<(Vec<RangeMark>, ExportRowsRequest)> {
    let (mut marks, mut read, mut next) = (Vec::new(), table.clone(), Some(0));
    while let Some(first_token) = next {
        let range = Some(ExportRowsRequest { first_token, ..table.clone() });
        for changed in
            client.admin(&ListChangesRequest { range, since: since.to_vec() }).await?.ranges
        {
            read.keys_base64.extend(changed.keys_base64);
            marks.extend(changed.now);
        }
        next = marks.last().unwrap().last_token.checked_add(1);
    }
    read.keys_base64.dedup();
    Ok((marks, read))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_key_is_read_with_whole_batches() -> Result<()> {
    let cluster = Cluster::start_with(TOPOLOGY, &["replication.request_timeout_ms=30000"]).await?;
    let (nodes, client) = (cluster.nodes()?, cluster.client("us").await?);
    let us = nodes.iter().find(|it| it.datacenter == "us").unwrap();
    cli(&cluster, "table create app.chat --sort-key --policy lww")?;
    reads_a_partition(&client, us).await?;

    let table = reads_a_hash(&client, us).await?;

    let restart = async || {
        cli(&cluster, "dev kill eu-1")?;
        cli(&cluster, "dev start eu-1")?;
        cluster.wait_until_whole().await
    };
    let lost = values(&client, table.clone(), restart).await.map(drop).unwrap_err();
    assert!(lost.to_string().contains("no longer has its snapshot"), "{lost}");
    let read = values(&client, table, async || run(us, "DEL hash").map(drop)).await?;
    assert_eq!((read.len(), &*read[0], &*read[3_999]), (4_000, "new", "new"));
    Ok(())
}

/// Returns the request for its table.
pub(crate) async fn reads_a_hash(client: &Client, node: &Node) -> Result<ExportRowsRequest> {
    let fields = String::from_iter((0..4_000).map(|n| format!(" {n:04} {}", filler())));
    run(node, &format!("HSET hash{fields},HSET hash 0000 old 3999 old"))?;
    let table = whole_table(client, "redis.db0").await?;
    let batch = async || run(node, "HSET hash 0000 new 3999 new").map(drop);
    let read = values(client, table.clone(), batch).await?;
    assert_eq!((read.len(), &*read[0], &*read[3_999]), (4_000, "old", "old"));
    Ok(table)
}

async fn reads_a_partition(client: &Client, us: &Node) -> Result<()> {
    const PATH: &str = "app/chat/p?consistency=all";
    let table = whole_table(client, "app.chat").await?;
    let (empty, _) = changes(client, &table, &[]).await?;
    let ends = |value: &str| write(us, PATH, &[put("0000", value), put("3999", value)]);
    write(us, PATH, &Vec::from_iter((0..4_000).map(|n| put(&format!("{n:04}"), &filler()))))?;
    for request in [table.clone(), changes(client, &table, &empty).await?.1] {
        ends("old")?;
        let read = values(client, request, async || ends("new")).await?;
        assert_eq!((read.len(), &*read[0], &*read[3_999]), (4_000, "old", "old"));
    }

    // Only one item of the later batch has changed when the changes are listed.
    let (marks, _) = changes(client, &table, &[]).await?;
    write(us, PATH, &[put("0000", "listed"), delete("0007")])?;
    let (_, request) = changes(client, &table, &marks).await?;
    ends("later")?;
    let read = values(client, request, async || Ok(())).await?;
    assert_eq!(read, ["later", "\x02\0I\x020007", "later"]);
    Ok(())
}
