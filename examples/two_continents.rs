//! Writes on both sides of a network partition, heals it and resolves the siblings.
//!
//! In one terminal `cargo run -- dev`, in another:
//!
//! ```sh
//! cargo run -p meridian-examples --bin two-continents
//! ```
#![allow(clippy::print_stdout, reason = "an example talks to people")]

mod dev;

use std::time::Duration;

use anyhow::{Context, Result};
use meridian_client::{
    Client, ClientOptions, ConsistencyLevel, CreateKeyspace, CreateTable, Expiry, GetOutcome,
    PutItem, Table, TableName, TableOptions,
};

use dev::dev;

const KEY: &str = "greeting";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    // The gRPC ports of `meridian dev`, datacenter by datacenter.
    let us = connect([9001, 9002, 9003]).await?;
    let eu = connect([9004, 9005, 9006]).await?;
    let ap = connect([9007, 9008, 9009]).await?;
    let table = create_table(&us).await?;
    let (us, eu, ap) = (us.table(&table)?, eu.table(&table)?, ap.table(&table)?);

    us.clone().at(ConsistencyLevel::EachQuorum).put(KEY, "hello").await?;
    println!("initial value:          {}", values(&ap.get(KEY).await?));

    dev(&["partition", "us", "*"])?;
    println!("-- us is partitioned from eu and ap --");
    replace(&us, "howdy").await?;
    replace(&eu, "good day").await?;
    println!("written in us, read in us: {}", values(&us.get(KEY).await?));
    println!("written in eu, read in eu: {}", values(&eu.get(KEY).await?));
    // Until the nodes detect the partition, such a write is sent and its outcome is unknown.
    dev(&["partition", "us", "*", "--wait"])?;
    match us.clone().at(ConsistencyLevel::EachQuorum).put(KEY, "nobody").await {
        Ok(_) => println!("unexpected: EACH_QUORUM succeeded during the partition"),
        Err(error) => println!("at EACH_QUORUM: {error}"),
    }

    dev(&["heal"])?;
    println!("-- the partition is healed --");
    let both = until_all_agree(&ap).await?;
    println!("every replica has:      {}", values(&both));
    ap.put_item(item("hello, all", &both)).await?;
    println!("a write with the causal context of both siblings resolves them:");
    println!("every replica has:      {}", values(&until_all_agree(&ap).await?));
    Ok(())
}

async fn connect(ports: [u16; 3]) -> Result<Client> {
    let endpoints = ports.map(|port| format!("127.0.0.1:{port}"));
    let options = ClientOptions { attempts: 1, ..ClientOptions::new(endpoints) };
    Client::connect(options).await.context("start the cluster first: cargo run -- dev")
}

async fn create_table(client: &Client) -> Result<String> {
    let name: TableName = "examples.two-continents".parse()?;
    let keyspace = CreateKeyspace {
        name: name.keyspace().to_owned(),
        replication: <_>::default(),
        if_not_exists: true,
    };
    client.create_keyspace(keyspace).await?;
    let (options, text) = (TableOptions::default(), name.to_string());
    client.create_table(CreateTable { name, options, if_not_exists: true }).await?;
    Ok(text)
}

/// Reads and writes in one datacenter: the write replaces what was read, and nothing else.
async fn replace(table: &Table, value: &str) -> Result<()> {
    let read = table.get(KEY).await?;
    table.put_item(item(value, &read)).await?;
    Ok(())
}

fn item(value: &str, read: &GetOutcome) -> PutItem {
    PutItem {
        key: KEY.into(),
        value: Some(value.to_owned().into()),
        expiry: Expiry::Never,
        context: read.context.clone(),
        write_id: None,
    }
}

/// Waits until all nine replicas show the same values.
async fn until_all_agree(table: &Table) -> Result<GetOutcome> {
    let mut look = tokio::time::interval(Duration::from_millis(200));
    loop {
        look.tick().await;
        let rows = table.replicas(KEY).await?;
        let shown: Vec<_> = rows.iter().filter_map(|row| row.values.as_ref().ok()).collect();
        if shown.len() == rows.len() && shown.windows(2).all(|pair| pair[0] == pair[1]) {
            return Ok(table.get(KEY).await?);
        }
    }
}

fn values(got: &GetOutcome) -> String {
    let values = got.values.iter().map(|v| String::from_utf8_lossy(&v.value).into_owned());
    values.collect::<Vec<_>>().join(" | ")
}
