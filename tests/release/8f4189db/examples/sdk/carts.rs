//! A shopping cart in three datacenters that keeps working through a network partition.
//!
//! In one terminal `cargo run -- dev`, in another:
//!
//! ```sh
//! cargo run -p meridian-examples --bin carts
//! ```
#![allow(clippy::print_stdout, reason = "an example talks to people")]

mod cart;
mod dev;

use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use meridian_client::{
    Client, ClientOptions, ConsistencyLevel, CreateKeyspace, CreateTable, RequestError, Table,
    TableName, TableOptions, Update,
};

use cart::Cart;
use dev::dev;

const TABLE: &str = "examples.shopping-carts";

/// Shopping carts. Without a command, shows them surviving a partition of the development cluster.
#[derive(Parser)]
struct Arguments {
    /// gRPC address of any node.
    #[arg(long, global = true, env = "MERIDIAN_ADDRESS", default_value = "127.0.0.1:9001")]
    address: String,
    /// The datacenter that serves the command.
    #[arg(long, global = true, default_value = "us")]
    dc: String,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Add units of an item to a cart.
    Add {
        customer: String,
        item: String,
        #[arg(default_value_t = 1)]
        units: u32,
    },
    /// Remove an item from a cart.
    Remove { customer: String, item: String },
    /// Show a cart.
    Show { customer: String },
}

/// The shop of one datacenter. It uses `LOCAL_QUORUM`, so it never waits for another.
struct Shop {
    datacenter: String,
    carts: Table,
}

impl Shop {
    async fn open(address: &str, datacenter: &str) -> Result<Self> {
        let options =
            ClientOptions { timeout: Duration::from_secs(30), ..ClientOptions::new([address]) };
        // No failover: only the datacenter that orders a count's changes may raise it.
        let client = Client::builder(options).datacenter(datacenter).connect().await;
        let client = client.context("cannot open the shop; is `meridian dev` running?")?;
        create_table(&client).await?;
        Ok(Self { datacenter: datacenter.to_owned(), carts: client.table(TABLE)? })
    }

    async fn cart(&self, customer: &str) -> Result<Cart> {
        Cart::merge(&self.carts.get(customer.to_owned()).await?.values)
    }

    async fn add(&self, customer: &str, item: &str, units: u32) -> Result<()> {
        self.change(customer, |cart| cart.add(item, units, &self.datacenter)).await
    }

    async fn remove(&self, customer: &str, item: &str) -> Result<()> {
        self.change(customer, |cart| cart.remove(item)).await
    }

    async fn change(&self, customer: &str, edit: impl Fn(&mut Cart)) -> Result<()> {
        let updated = self.carts.try_update(customer.to_owned(), |siblings| {
            let mut cart = Cart::merge(siblings)?;
            edit(&mut cart);
            cart.encode().map(Update::put)
        });
        updated.await.map(drop)
    }
}

/// Creating needs every datacenter, so a shop that starts during a partition only checks.
async fn create_table(client: &Client) -> Result<()> {
    let name: TableName = TABLE.parse()?;
    match client.describe_table(name.clone()).await {
        Err(error) if matches!(error.as_request_error(), Some(RequestError::UnknownTable(_))) => {}
        described => return Ok(described.map(drop)?),
    }
    let (keyspace, replication) = (name.keyspace().to_owned(), Default::default());
    client
        .create_keyspace(CreateKeyspace { name: keyspace, replication, if_not_exists: true })
        .await?;
    let options = TableOptions::default();
    client.create_table(CreateTable { name, options, if_not_exists: true }).await?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let Arguments { address, dc, command } = Arguments::parse();
    let Some(command) = command else { return demonstrate(&address).await };
    let shop = Shop::open(&address, &dc).await?;
    let customer = match &command {
        Command::Add { customer, item, units } => {
            shop.add(customer, item, *units).await?;
            customer
        }
        Command::Remove { customer, item } => {
            shop.remove(customer, item).await?;
            customer
        }
        Command::Show { customer } => customer,
    };
    println!("{}", shop.cart(customer).await?);
    Ok(())
}

async fn demonstrate(address: &str) -> Result<()> {
    let open = |datacenter| Shop::open(address, datacenter);
    let shops = [open("us").await?, open("eu").await?, open("ap").await?];
    let [us, eu, ap] = &shops;
    us.carts.clone().at(ConsistencyLevel::EachQuorum).delete("ann").await?;
    us.add("ann", "tea", 1).await?;
    us.add("ann", "milk", 1).await?;
    until_all_agree(&shops).await?;
    show("Ann fills her cart in us:", &shops).await?;

    let partitioned = async {
        for (one, other) in [("us", "eu"), ("us", "ap"), ("eu", "ap")] {
            dev(&["partition", one, other])?;
        }
        us.add("ann", "tea", 1).await?;
        eu.add("ann", "tea", 2).await?;
        eu.remove("ann", "milk").await?;
        ap.add("ann", "honey", 1).await?;
        show("All three datacenters are cut off, and each accepts changes:", &shops).await
    };
    // The links are healed even if a step fails.
    partitioned.await.and(dev(&["heal"]))?;
    until_all_agree(&shops).await?;
    show("The partition has healed. No addition is lost, and the milk stays removed:", &shops).await
}

async fn show(title: &str, shops: &[Shop]) -> Result<()> {
    println!("{title}");
    for shop in shops {
        println!("  {}: {}", shop.datacenter, shop.cart("ann").await?);
    }
    Ok(())
}

/// Waits until replication has brought every change to every datacenter.
async fn until_all_agree([us, eu, ap]: &[Shop; 3]) -> Result<()> {
    let mut poll = tokio::time::interval(Duration::from_millis(200));
    for _ in 0..600 {
        poll.tick().await;
        let cart = us.cart("ann").await?;
        if cart == eu.cart("ann").await? && cart == ap.cart("ann").await? {
            return Ok(());
        }
    }
    anyhow::bail!("the datacenters still differ after two minutes; run `meridian doctor`")
}
