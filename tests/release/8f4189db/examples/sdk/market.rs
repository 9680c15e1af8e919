//! A market in three datacenters: profiles found by e-mail, a chat, and stock that is never oversold.
//!
//! It checks every answer, and exits with an error if one is wrong. After `cargo build --workspace`:
//!
//! ```sh
//! target/debug/meridian chaos run partition -- target/debug/market
//! ```
#![allow(clippy::print_stdout, reason = "an example talks to people")]

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use meridian_client::operations::{CreateIndexRequest, CreateSortedTableRequest};
use meridian_client::{
    BoundedCounter, BoundedRefusal, Client, ClientOptions, ConflictPolicy, CreateKeyspace,
    CreateTable, Partition, SortKey, SortKeyRange, Table, TableOptions,
};
use serde_json::json;
use tokio::time::{Instant, sleep};

const PAUSE: Duration = Duration::from_millis(250);

/// Customers in us, eu and ap sign up, chat and buy tickets.
#[derive(Parser)]
struct Arguments {
    /// gRPC addresses of any nodes.
    #[arg(long, env = "CHAOS_GRPC", value_delimiter = ',', default_value = "127.0.0.1:9001")]
    address: Vec<String>,
    /// How long the sale lasts.
    #[arg(long, env = "CHAOS_SECONDS", default_value_t = 5)]
    seconds: u32,
}

/// The market of one datacenter. It uses `LOCAL_QUORUM`, so it never waits for another.
struct Market {
    /// Distinguishes its customers from those of other datacenters and sales.
    name: String,
    profiles: Table,
    chat: Partition,
    tickets: BoundedCounter,
}

impl Market {
    async fn open(addresses: &[String], datacenter: &str, sale: &str) -> Result<Self> {
        let options =
            ClientOptions { timeout: Duration::from_secs(30), ..ClientOptions::new(addresses) };
        let client = Client::builder(options).datacenter(datacenter).connect().await;
        let client = client.context("cannot open the market; is `meridian dev` running?")?;
        eventually(async || create_schema(&client).await).await?;
        let market = Self {
            name: format!("{sale}-{datacenter}"),
            profiles: client.table("market.profiles")?,
            chat: client.table("market.chat")?.partition(sale.to_owned()),
            tickets: client.table("market.stock")?.bounded(sale.to_owned()),
        };
        // Queries are refused until the index is built.
        eventually(async || market.find("nobody").await.map(drop)).await?;
        Ok(market)
    }

    async fn set_email(&self, user: &str, email: &str) -> Result<()> {
        self.profiles.put(user.to_owned(), json!({ "email": email }).to_string()).await?;
        Ok(())
    }

    /// An index does not make a value unique, so an address can have several users.
    async fn find(&self, email: &str) -> Result<Vec<String>> {
        let page = self.profiles.index("by_email").eq(email).fetch().await?;
        Ok(page.items.iter().map(|found| text(&found.key)).collect())
    }

    /// The user in the sort key keeps apart the messages of one millisecond.
    async fn post(&self, millis: u64, user: &str, message: String) -> Result<()> {
        Ok(self.chat.put(SortKey::new().with(millis).with(user), message).await?)
    }

    async fn latest_messages(&self) -> Result<Vec<String>> {
        let page = self.chat.range(SortKeyRange::all()).reverse().limit(20).fetch().await?;
        Ok(page.items.iter().flat_map(|item| &item.values).map(|it| text(&it.value)).collect())
    }

    /// `NoneLeftHere` means that other datacenters hold the remaining tickets.
    async fn buy(&self) -> Result<Result<(), BoundedRefusal>> {
        Ok(self.tickets.take(1).await?.map(drop))
    }
}

async fn create_schema(client: &Client) -> Result<()> {
    let if_not_exists = true;
    let (name, replication) = ("market".into(), Default::default());
    client.create_keyspace(CreateKeyspace { name, replication, if_not_exists }).await?;
    for (name, policy) in
        [("market.profiles", ConflictPolicy::Lww), ("market.stock", ConflictPolicy::Typed)]
    {
        let options = TableOptions { policy, ..TableOptions::default() };
        client.create_table(CreateTable { name: name.parse()?, options, if_not_exists }).await?;
    }
    let table = "market.chat".into();
    client.admin(&CreateSortedTableRequest { table, if_not_exists, ..Default::default() }).await?;
    let (table, name, field) = ("market.profiles".into(), "by_email".into(), "email".into());
    client.admin(&CreateIndexRequest { table, name, field, if_not_exists }).await?;
    Ok(())
}

/// What one customer did. Visits sort like their messages.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Visit {
    millis: u64,
    user: String,
    has_ticket: bool,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let Arguments { address, seconds } = Arguments::parse();
    let (sale, stock) = (now()?.to_string(), 6 * u64::from(seconds));
    let open = |datacenter| Market::open(&address, datacenter, &sale);
    let (us, eu, ap) = (open("us").await?, open("eu").await?, open("ap").await?);
    us.tickets.add(stock).await?;

    let end = Instant::now() + Duration::from_secs(seconds.into());
    let (a, b, c) = tokio::try_join!(serve(&us, end), serve(&eu, end), serve(&ap, end))?;
    let mut visits = Vec::from_iter(a.into_iter().chain(b).chain(c));
    visits.sort();
    let sold: u64 = visits.iter().map(|visit| u64::from(visit.has_ticket)).sum();
    ensure!(sold <= stock, "sold {sold} of {stock} tickets");
    for market in [&us, &eu, &ap] {
        eventually(async || check(market, &visits, stock - sold).await).await?;
    }
    println!("{} customers bought {sold} of {stock} tickets.", visits.len());
    println!("Every datacenter has all profiles, the latest 20 messages and the exact stock.");
    Ok(())
}

/// Each customer signs up, changes the address, says hello and tries to buy a ticket.
async fn serve(market: &Market, end: Instant) -> Result<Vec<Visit>> {
    let mut visits = Vec::new();
    while Instant::now() < end {
        let user = format!("{}-{}", market.name, visits.len());
        market.set_email(&user, &format!("{user}@old.example")).await?;
        sleep(PAUSE).await;
        market.set_email(&user, &format!("{user}@new.example")).await?;
        check_profile(market, &user).await?;
        let millis = now()?;
        market.post(millis, &user, format!("hello from {user}")).await?;
        visits.push(Visit { millis, user, has_ticket: market.buy().await?.is_ok() });
    }
    Ok(visits)
}

/// Checks that a datacenter shows what the customers of all datacenters did.
async fn check(market: &Market, visits: &[Visit], left: u64) -> Result<()> {
    let latest = visits.iter().rev().take(20).map(|it| format!("hello from {}", it.user));
    let shown = market.latest_messages().await?;
    ensure!(shown == Vec::from_iter(latest), "{} shows the wrong messages: {shown:?}", market.name);
    let value = market.tickets.get().await?.context("the stock is missing")?.value;
    ensure!(value == left.cast_signed(), "{} has {value} tickets, not {left}", market.name);
    for visit in visits {
        check_profile(market, &visit.user).await?;
    }
    Ok(())
}

async fn check_profile(market: &Market, user: &str) -> Result<()> {
    let old = market.find(&format!("{user}@old.example")).await?;
    let new = market.find(&format!("{user}@new.example")).await?;
    ensure!(
        old.is_empty() && new == [user],
        "{user}: the old address finds {old:?}, the new {new:?}"
    );
    Ok(())
}

/// Repeats a step that has to wait for a partition to heal.
async fn eventually(step: impl AsyncFn() -> Result<()>) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(50);
    loop {
        match step().await {
            Err(_) if Instant::now() < deadline => sleep(PAUSE).await,
            result => return result,
        }
    }
}

fn now() -> Result<u64> {
    Ok(SystemTime::UNIX_EPOCH.elapsed()?.as_millis().try_into()?)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
