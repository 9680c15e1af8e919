//! Stores the types of the `crdts` crate in tables whose built-in merge functions join them.
//!
//! In one terminal `cargo run -- dev`, in another:
//!
//! ```sh
//! cargo run -p meridian-examples --bin crdt-types [GRPC_ADDRESS]
//! ```
#![allow(clippy::print_stdout, reason = "an example talks to people")]

use anyhow::{Context, Result, ensure};
use crdts::{CmRDT, GCounter, MVReg, Orswot, PNCounter};
use meridian_client::{
    Client, ClientOptions, CreateKeyspace, CreateTable, OnMergeFault, TableMerge, TableOptions,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Lets two writers change one state without seeing each other, and returns the merged state.
///
/// Concurrent writers must use different actor names, or the CRDT loses updates.
async fn race<T: Clone + Default + Serialize + DeserializeOwned>(
    client: &Client,
    function: &str,
    change: impl Fn(&mut T, String),
) -> Result<T> {
    let name = format!("examples.{function}");
    let merge = TableMerge { function: function.to_owned(), on_fault: OnMergeFault::Error };
    let options = TableOptions { merge: Some(merge), ..TableOptions::default() };
    client.create_table(CreateTable { name: name.parse()?, options, if_not_exists: true }).await?;
    let table = client.table(&name)?;
    let load = async || -> Result<_> {
        // The node has merged the siblings, so there is nothing to resolve.
        let read = table.get_resolved("demo", |values| values[0].value.clone()).await?;
        let state = read.value.as_deref().map(serde_json::from_slice::<T>).transpose()?;
        Ok((state.unwrap_or_default(), read))
    };

    table.delete("demo").await?;
    let (state, read) = load().await?;
    for actor in ["eu", "us"] {
        let mut state = state.clone();
        change(&mut state, actor.to_owned());
        table.put_after(&read, serde_json::to_vec(&state)?).await?;
    }
    Ok(load().await?.0)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9001".to_owned());
    let client = Client::connect(ClientOptions::new([address]))
        .await
        .context("start the cluster first: cargo run -- dev")?;
    run(client).await
}

async fn run(client: Client) -> Result<()> {
    let (name, replication) = ("examples".to_owned(), <_>::default());
    client.create_keyspace(CreateKeyspace { name, replication, if_not_exists: true }).await?;

    let views = race(&client, "crdts-gcounter", |views: &mut GCounter<String>, actor| {
        views.apply(views.inc_many(actor, 5));
    });
    let views = views.await?.read();
    println!("each writer counted 5 views: {views}");

    let stock = race(&client, "crdts-pncounter", |stock: &mut PNCounter<String>, actor| {
        stock.apply(if actor == "eu" { stock.inc_many(actor, 10) } else { stock.dec(actor) });
    });
    let stock = stock.await?.read();
    println!("one writer added 10 items and one took 1: {stock}");

    let tags = race(&client, "crdts-orswot", |tags: &mut Orswot<String, String>, actor| {
        tags.apply(tags.add(format!("from-{actor}"), tags.read_ctx().derive_add_ctx(actor)));
    });
    let mut tags = Vec::from_iter(tags.await?.read().val);
    tags.sort();
    println!("each writer added a tag: {tags:?}");

    let title = race(&client, "crdts-mvreg", |title: &mut MVReg<String, String>, actor| {
        title.apply(title.write(format!("{actor} draft"), title.read_ctx().derive_add_ctx(actor)));
    });
    let titles = title.await?.read().val;
    println!("each writer set the title: {titles:?}");

    let is_whole = views == 10_u8.into() && stock == 9.into() && tags.len() + titles.len() == 4;
    ensure!(is_whole, "an update is missing");
    Ok(())
}

#[cfg(test)]
#[tokio::test]
async fn no_update_is_lost() -> Result<()> {
    let cluster = meridian_tests::Cluster::start("one-node").await?;
    run(cluster.client("local").await?).await
}
