//! `bounded`: counters that never go below their bound.

use clap::{Args, Subcommand, value_parser};
use meridian_types::TableName;
use meridian_wire::client::consistency;
use meridian_wire::v1::{
    AddBoundedRequest, BoundedRefusal, BoundedResponse, GetBoundedRequest, ReclaimBoundedRequest,
};
use serde_json::{Value, json};

use super::OnTable;
use crate::cli::connect::ConnectArgs;
use crate::cli::meter::Meter;
use crate::cli::output::{Failure, Output};
use crate::cli::show;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum BoundedCommand {
    /// Add to a counter and print its value. A missing counter starts at its bound.
    #[command(allow_negative_numbers = true)]
    Add(OnTable<Add>),
    /// Take from a counter and print its value. Exits with 1 if too little is left.
    #[command(allow_negative_numbers = true)]
    Take(OnTable<Take>),
    /// Print the value of a counter, its bound and each datacenter's share.
    Get(OnTable<Get>),
    /// Take over the shares that removed datacenters held in a table's counters.
    ///
    /// Repeating it is safe.
    Reclaim {
        /// Table name.
        table: TableName,
        #[command(flatten)]
        connect: ConnectArgs,
    },
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Add {
    /// Row key.
    key: String,
    /// Amount to add.
    #[arg(value_parser = value_parser!(i64).range(0..))]
    amount: i64,
    /// Lowest value of a new counter; an existing counter must have the same. Default: 0.
    #[arg(long, value_name = "N")]
    bound: Option<i64>,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Take {
    /// Row key.
    key: String,
    /// Amount to take, all or nothing.
    #[arg(default_value_t = 1, value_parser = value_parser!(i64).range(1..))]
    amount: i64,
    /// Do not wait for other datacenters if this one's share is too small.
    #[arg(long)]
    local: bool,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Get {
    /// Row key.
    key: String,
}

pub(in crate::cli) async fn bounded(
    command: BoundedCommand,
    output: Output,
) -> Result<(), Failure> {
    match command {
        BoundedCommand::Add(on) => add(&on, &on.args, false, output).await,
        BoundedCommand::Take(on) => {
            let change = Add { key: on.args.key.clone(), amount: -on.args.amount, bound: None };
            add(&on, &change, on.args.local, output).await
        }
        BoundedCommand::Get(on) => get(&on, output).await,
        BoundedCommand::Reclaim { table, connect } => reclaim(table, &connect, output).await,
    }
}

fn state(it: &BoundedResponse) -> Value {
    json!({ "exists": it.exists, "value": it.value, "bound": it.bound, "available": it.available })
}

async fn add(
    on: &OnTable<impl Args>,
    change: &Add,
    local: bool,
    output: Output,
) -> Result<(), Failure> {
    let mut request = AddBoundedRequest::default();
    (request.table, request.key) = (on.table.to_string(), change.key.clone().into());
    (request.amount, request.bound, request.local) = (change.amount, change.bound, local);
    request.set_consistency(consistency(on.level.consistency));
    let done = on.connect.open_in(&on.session).await?.data(request).await?;
    let (key, BoundedResponse { value, bound, available, .. }) = (&change.key, &done);
    let refusal = match done.refusal.try_into() {
        Ok(BoundedRefusal::None) => None,
        _ if !done.exists => Some(("sold_out", format!("`{key}` not found in {}", on.table))),
        Ok(BoundedRefusal::SoldOut) => {
            Some(("sold_out", format!("sold out: `{key}` is {value} and its bound is {bound}")))
        }
        _ => Some((
            "none_left_here",
            format!(
                "none left here: `{key}` is {value}, but this datacenter's share is {available}"
            ),
        )),
    };
    let ((name, why), mut answer) = (refusal.unzip(), state(&done));
    (answer["applied"], answer["refusal"]) = (name.is_none().into(), name.into());
    if name.is_none() || output.json {
        output.answer(&answer, value)?;
    }
    why.map_or(Ok(()), |why| Err(Failure::No(format!("{why}; nothing was taken"))))
}

async fn get(on: &OnTable<Get>, output: Output) -> Result<(), Failure> {
    let mut request = GetBoundedRequest::default();
    (request.table, request.key) = (on.table.to_string(), on.args.key.clone().into());
    request.set_consistency(consistency(on.level.consistency));
    let found = on.connect.open_in(&on.session).await?.data(request).await?;
    let mut answer = state(&found);
    answer["shares"] = json!(found.shares);
    if found.exists || output.json {
        output.answer(&answer, found.value)?;
    }
    if !found.exists {
        return Err(Failure::No(format!("key `{}` not found in {}", on.args.key, on.table)));
    }
    let shares =
        String::from_iter(found.shares.iter().map(|(dc, it)| format!("\nshare of {dc}: {it}")));
    output
        .note(format_args!("bound: {}\navailable here: {}{shares}", found.bound, found.available));
    Ok(())
}

async fn reclaim(table: TableName, connect: &ConnectArgs, output: Output) -> Result<(), Failure> {
    let (session, mut meter) = (connect.open().await?, Meter::new(None, output));
    let mut request = ReclaimBoundedRequest { table: table.into(), cursor: None };
    let (mut keys, mut counters, mut amount) = (0, 0, 0_u64);
    loop {
        let page = session.admin(None, &request).await?;
        (keys, counters) = (keys + page.keys, counters + page.counters);
        (amount, request.cursor) = (amount.saturating_add(page.amount), page.next);
        if request.cursor.is_none() {
            break;
        }
        meter.show(keys, format!("examined {}", show::count(keys, "key")));
    }
    drop(meter);
    if amount > 0 {
        output.warn(
            "if a datacenter was removed with --dead, the reclaimed amount includes what it spent \
             but had not replicated; compare the counters with your records and subtract that",
        );
    }
    let answer = json!({ "keys": keys, "counters": counters, "amount": amount });
    let (counters, keys) = (show::count(counters, "counter"), show::count(keys, "key"));
    output.answer(&answer, format_args!("reclaimed {amount} in {counters}; examined {keys}"))
}
