//! `rates`: shows and sets the limits on background work.

use clap::{Args, Subcommand};
use meridian_client::operations::{GetRatesRequest, RatesResponse, SetRatesRequest};

use super::connect::ConnectArgs;
use super::nodes::{NodeArgs, show_all};
use super::output::{Failure, Output};

const HEAD: [&str; 6] =
    ["node", "streaming_mb", "cross_dc_mb", "verification_mb", "compaction_mb", "hints_mb"];

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct RatesArgs {
    #[command(subcommand)]
    command: Option<RatesCommand>,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Subcommand)]
enum RatesCommand {
    /// Change limits at once. They survive restarts.
    Set {
        /// `streaming_mb`, `cross_dc_mb`, `verification_mb` or `compaction_mb` in MiB per second, with
        /// 0 for no limit; `hints_mb` in MiB.
        #[arg(required = true, value_name = "NAME=VALUE", value_parser = setting)]
        settings: Vec<(String, u64)>,
        #[command(flatten)]
        nodes: NodeArgs,
    },
    /// Return limits to their defaults.
    Reset {
        /// A name as for `set`.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        nodes: NodeArgs,
    },
}

fn setting(text: &str) -> Result<(String, u64), &'static str> {
    let parsed = text.split_once('=').and_then(|it| Some((it.0.to_owned(), it.1.parse().ok()?)));
    parsed.ok_or("expected a name and a whole number, such as streaming_mb=50")
}

pub(super) async fn rates(args: RatesArgs, output: Output) -> Result<(), Failure> {
    let mut request = SetRatesRequest::default();
    let nodes = match args.command {
        None => return show_all((&args.connect, output), &GetRatesRequest {}, HEAD, cells).await,
        Some(RatesCommand::Set { settings, nodes }) => {
            request.set.extend(settings);
            nodes
        }
        Some(RatesCommand::Reset { names, nodes }) => {
            request.reset = names;
            nodes
        }
    };
    let describe = |it: &RatesResponse| {
        let rates = HEAD[1..].iter().zip(cells(it)).map(|(name, value)| format!("{name} {value}"));
        format!("{}: {}", it.node, Vec::from_iter(rates).join(", "))
    };
    nodes.run(&request, output, describe).await
}

fn cells(response: &RatesResponse) -> Vec<String> {
    let limit = |name: &&str| response.rates.get(*name).filter(|it| **it > 0);
    HEAD[1..].iter().map(|name| limit(name).map_or("unlimited".into(), u64::to_string)).collect()
}
