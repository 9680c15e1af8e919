//! `lag`: shows how far each datacenter is behind the others, or waits until it has caught up.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use meridian_client::operations::{AwaitReplicationRequest, GetOverviewRequest};
use meridian_types::duration;
use serde_json::json;
use tokio::time::timeout;

use super::connect::ConnectArgs;
use super::output::{Failure, Output, table};

/// The bounds of one call of `lag wait`, which must outlast a round trip on a congested link.
const MIN_CALL: Duration = Duration::from_secs(1);
const MAX_CALL: Duration = Duration::from_secs(15);

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct LagArgs {
    #[command(subcommand)]
    command: Option<LagCommand>,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Subcommand)]
enum LagCommand {
    /// Wait until datacenters have every write that was acknowledged at a quorum level so far.
    Wait(WaitArgs),
}

#[derive(Debug, Args)]
struct WaitArgs {
    /// Datacenters that need the writes. Default: all.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    to: Vec<String>,
    /// Wait only for the local-quorum writes of these datacenters. Default: all.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    from: Vec<String>,
    /// Stop waiting after about this time, such as 30m, and exit with 1.
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    wait_timeout: Option<Duration>,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn lag(args: LagArgs, output: Output) -> Result<(), Failure> {
    match args.command {
        Some(LagCommand::Wait(args)) => wait(args, output).await,
        None => show(&args.connect, output).await,
    }
}

fn seconds(lag_ms: Option<u64>) -> String {
    lag_ms.map_or_else(
        || "unknown".to_owned(),
        |it| format!("{:.1} s", Duration::from_millis(it).as_secs_f64()),
    )
}

async fn show(connect: &ConnectArgs, output: Output) -> Result<(), Failure> {
    let overview = connect.open().await?.admin(None, &GetOverviewRequest::default()).await?;
    let mut lags: BTreeMap<(&str, &str), Option<u64>> = BTreeMap::new();
    for node in &overview.nodes {
        for link in node.stats.iter().flat_map(|it| &it.links).filter(|it| it.replicates) {
            // Each node's figure is an upper bound for its whole datacenter.
            let lag = lags.entry((&node.datacenter, &link.datacenter)).or_default();
            *lag = link.lag_ms.into_iter().chain(*lag).min();
            lags.entry((&link.datacenter, &node.datacenter)).or_default();
        }
    }
    let (mut rows, mut listed) = (table(["datacenter", "behind", "by at most"]), Vec::new());
    for ((datacenter, source), lag_ms) in lags {
        rows.add_row([datacenter, source, &seconds(lag_ms)]);
        listed.push(json!({ "datacenter": datacenter, "source": source, "lag_ms": lag_ms }));
    }
    let text = if listed.is_empty() {
        "no datacenters share a keyspace".to_owned()
    } else {
        rows.to_string()
    };
    output.answer(&json!({ "lags": listed }), text)
}

async fn wait(mut args: WaitArgs, output: Output) -> Result<(), Failure> {
    let limit = args.wait_timeout.map_or(Duration::MAX, |it| it.max(MIN_CALL));
    args.connect.default_timeout(MAX_CALL);
    args.connect.limit_timeout(limit);
    let session = args.connect.open().await?;
    let (begun, mut pending) = (Instant::now(), "the node has not replied".to_owned());
    let mut request =
        AwaitReplicationRequest { datacenters: args.to, sources: args.from, age_ms: 0 };
    loop {
        let call = timeout(limit.saturating_sub(begun.elapsed()), session.admin(None, &request));
        let Ok(response) = call.await else {
            return Err(Failure::No(format!("writes may still be missing; {pending}")));
        };
        let response = response?;
        request.age_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(0);
        if response.complete {
            let text =
                format!("all earlier writes have arrived, after {}", seconds(Some(request.age_ms)));
            return output.answer(&json!({ "complete": true, "waited_ms": request.age_ms }), text);
        }
        let lags = response
            .pending
            .iter()
            .map(|it| format!("{} behind {}: {}", it.datacenter, it.source, seconds(it.lag_ms)));
        pending = format!("lag of {}", Vec::from_iter(lags).join("; "));
        output.note(format_args!("waiting; {pending}"));
    }
}
