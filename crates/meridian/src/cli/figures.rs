//! `meridian chaos measure`: what healing costs, counted in simulated worlds.

use clap::{ArgMatches, Args, ValueEnum};
use meridian_chaos::figures::{self, Figure, FigureError};
use meridian_chaos::sim::Micros;
use serde_json::{Map, Value, json};

use super::output::{Failure, Output, table};

#[derive(Debug, Args)]
pub(super) struct FiguresArgs {
    /// Measurements to run. Default: all.
    #[arg(value_enum, value_name = "MEASUREMENT")]
    only: Vec<Wanted>,
    /// Number of keys for `recovery`. A million take about 1 GB of memory and a minute.
    #[arg(long, default_value_t = 20_000)]
    keys: u64,
    /// Number of inconsistent keys for `recovery`.
    #[arg(long, default_value_t = 100)]
    differing: u64,
    /// Duration of the network partition for `partition`.
    #[arg(long = "partition", value_name = "TIME", default_value = "10m")]
    cut: Micros,
    /// Measurement window before and after the node joins, for `join`.
    #[arg(long, default_value = "20s")]
    window: Micros,
    /// Node downtime for `hints`.
    #[arg(long = "downtime", value_name = "TIME", default_value = "60m")]
    away: Micros,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Wanted {
    /// Time until a new cluster serves reads.
    #[value(name = "startup")]
    Begin,
    /// Anti-entropy traffic between replicas that are in sync.
    InSync,
    /// Repair of a few inconsistent rows among many.
    Recovery,
    /// Partition of a datacenter under load.
    #[value(name = "partition")]
    Cut,
    /// Hinted handoff after a long outage.
    Hints,
    /// Adding a node under load.
    Join,
    /// 100 nodes for ten minutes; needs several GB of memory.
    #[value(name = "hundred-nodes")]
    Hundred,
    /// Balance and messages per request while a cluster grows from 1 to 100 nodes.
    Growth,
}

pub(super) fn run(args: &FiguresArgs, output: Output) -> Result<(), Failure> {
    for wanted in Wanted::value_variants() {
        if !args.only.is_empty() && !args.only.contains(wanted) {
            continue;
        }
        let figure = find(*wanted, args).map_err(|error| Failure::Other(error.into()))?;
        let mut rows = table(["measurement", "value"]);
        for (name, value) in &figure.values {
            rows.add_row([figures::label(name), shown(*value)]);
        }
        let person = format!("{}\n{rows}", figure.about);
        output.answer(&as_json(&figure), person)?;
    }
    Ok(())
}

/// Whether a selected measurement reads the field `option` of [`FiguresArgs`].
pub(super) fn uses(matches: &ArgMatches, option: &str) -> bool {
    let reader = match option {
        "keys" | "differing" => Wanted::Recovery,
        "cut" => Wanted::Cut,
        "away" => Wanted::Hints,
        "window" => Wanted::Join,
        _ => return true,
    };
    matches.get_many::<Wanted>("only").is_none_or(|mut only| only.any(|it| *it == reader))
}

fn find(wanted: Wanted, args: &FiguresArgs) -> Result<Figure, FigureError> {
    match wanted {
        Wanted::Begin => figures::begin(),
        Wanted::InSync => figures::in_sync(),
        Wanted::Recovery => figures::recovery(args.keys, args.differing),
        Wanted::Cut => figures::cut(args.cut),
        Wanted::Hints => figures::hints(args.away),
        Wanted::Join => figures::join(args.window),
        Wanted::Hundred => figures::hundred(),
        Wanted::Growth => figures::growth(),
    }
}

fn shown(value: f64) -> String {
    if value.fract() == 0.0 { format!("{value}") } else { format!("{value:.2}") }
}

fn as_json(figure: &Figure) -> Value {
    let values: Map<_, _> =
        figure.values.iter().map(|(name, value)| (name.clone(), json!(value))).collect();
    json!({ "figure": figure.name, "about": figure.about, "values": values })
}
