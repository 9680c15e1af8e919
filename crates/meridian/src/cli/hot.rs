//! `hot`: which vnodes and keys the cluster is asked for most.

use clap::Args;
use meridian_service::{Heat, Hot, Outcome, Rates, Request};
use serde_json::{Map, Value, json};

use super::connect::ConnectArgs;
use super::output::{Failure, Output, table};
use super::show;

#[derive(Debug, Args)]
pub(super) struct HotArgs {
    /// Number of vnodes and keys to show, at most 100.
    #[arg(long, default_value_t = 10)]
    limit: u32,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn hot(args: &HotArgs, output: Output) -> Result<(), Failure> {
    let session = args.connect.open().await?;
    let hot = Hot { limit: args.limit, here: false };
    let heat = session.ask(Request::Hot(hot), |outcome| match outcome {
        Outcome::Heat(heat) => Some(heat),
        _ => None,
    });
    let heat = heat.await?;
    if output.json {
        return output.line(heat_json(&heat));
    }
    let mut nodes = table(["node", "reads/s", "writes/s", "KiB/s", "storage time"]);
    for (node, rates) in &heat.nodes {
        let (reads, writes) = (count(rates.reads), count(rates.writes));
        nodes.add_row([node.clone(), reads, writes, kib(rates), time(rates)]);
    }
    output.line(nodes)?;
    if !heat.vnodes.is_empty() {
        let mut vnodes = table([
            "vnode",
            "busiest node",
            "reads/s",
            "writes/s",
            "KiB/s",
            "storage time",
            "share of node",
        ]);
        for hot in &heat.vnodes {
            let all = heat.nodes.get(&hot.node).map_or(0, Rates::operations).max(1);
            vnodes.add_row([
                format!("{} {}", hot.keyspace, hot.vnode),
                hot.node.clone(),
                count(hot.rates.reads),
                count(hot.rates.writes),
                kib(&hot.rates),
                time(&hot.rates),
                format!("{} %", hot.rates.operations() * 100 / all),
            ]);
        }
        output.line(vnodes)?;
    }
    if !heat.keys.is_empty() {
        let mut keys = table(["table", "key", "busiest node", "estimated ops/s"]);
        for hot in &heat.keys {
            keys.add_row([&hot.table, &show::text(&hot.key), &hot.node, &count(hot.operations)]);
        }
        output.line(keys)?;
    }
    for (node, why) in &heat.absent {
        output.line(format_args!("{node} did not respond: {why}"))?;
    }
    output.line("averages over the last 10 s; writes are counted once per replica")
}

fn count(number: u64) -> String {
    number.to_string()
}

fn kib(rates: &Rates) -> String {
    rates.bytes.div_ceil(1024).to_string()
}

/// Of each second.
fn time(rates: &Rates) -> String {
    format!("{}.{} ms/s", rates.micros / 1_000, rates.micros % 1_000 / 100)
}

fn heat_json(heat: &Heat) -> Value {
    let rates = |rates: &Rates| json!({ "reads": rates.reads, "writes": rates.writes, "bytes": rates.bytes, "micros": rates.micros });
    let nodes: Map<String, Value> =
        heat.nodes.iter().map(|(node, of)| (node.clone(), rates(of))).collect();
    let vnodes = heat.vnodes.iter().map(|hot| {
        json!({
            "keyspace": hot.keyspace,
            "vnode": hot.vnode.0,
            "node": hot.node,
            "reads": hot.rates.reads,
            "writes": hot.rates.writes,
            "bytes": hot.rates.bytes,
            "micros": hot.rates.micros,
        })
    });
    let keys = heat.keys.iter().map(|hot| {
        let mut object = Map::new();
        object.insert("table".to_owned(), Value::from(hot.table.as_str()));
        show::put_bytes(&mut object, "key", &hot.key);
        object.insert("node".to_owned(), Value::from(hot.node.as_str()));
        object.insert("operations".to_owned(), Value::from(hot.operations));
        Value::from(object)
    });
    json!({
        "nodes": nodes,
        "vnodes": vnodes.collect::<Vec<_>>(),
        "keys": keys.collect::<Vec<_>>(),
        "absent": heat.absent,
    })
}
