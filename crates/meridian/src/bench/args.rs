//! What a benchmark may be told.

use std::time::Duration;

use clap::{Args, ValueEnum};
use meridian_types::{ConsistencyLevel, Limits, TableName};

use crate::cli::connect::{ConnectArgs, duration};
use crate::cli::output::Failure;

/// Which door.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Door {
    Resp,
    Rest,
    Grpc,
}

impl Door {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Resp => "RESP",
            Self::Rest => "REST",
            Self::Grpc => "gRPC",
        }
    }
}

/// How gRPC requests choose their node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Routing {
    /// All clients share one SDK client, which uses the first address that works.
    First,
    /// The clients take the addresses in turn, and share one connection to each.
    Spread,
    /// All clients share one SDK client, which sends each request to a replica of its key.
    Token,
}

/// Key distribution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Distribution {
    /// All keys are equally likely.
    Uniform,
    /// A few hot keys, spread over the ring (see --theta).
    Zipf,
}

/// See `meridian bench --help`.
#[derive(Clone, Debug, Args)]
pub(crate) struct BenchArgs {
    /// Client protocol. With `resp`, the target can be any Redis-compatible server.
    #[arg(long = "protocol", value_name = "PROTOCOL", value_enum, default_value_t = Door::Resp)]
    pub(super) door: Door,
    /// Target table. Default: database 0 for RESP, otherwise bench.kv (created as lww).
    #[arg(long)]
    pub(super) table: Option<TableName>,
    /// Number of connections, spread over the addresses.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(super) clients: u32,
    /// Share connections as an application does (gRPC only). Default: one connection per client.
    #[arg(long, value_enum)]
    pub(super) routing: Option<Routing>,
    /// Pipeline depth per connection (RESP only).
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    pub(super) pipeline: u32,
    /// Total requests per second (open loop). Default: closed loop.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) rate: Option<u64>,
    /// Percentage of requests that are reads; the rest are writes.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub(super) gets: u8,
    /// Number of distinct keys.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub(super) keys: u64,
    /// Key distribution.
    #[arg(long, value_enum, default_value_t = Distribution::Uniform)]
    pub(super) distribution: Distribution,
    /// Skew of the Zipf distribution, between 0 and 1 (exclusive).
    #[arg(long, default_value_t = 0.99)]
    pub(super) theta: f64,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100)]
    pub(super) value_bytes: usize,
    /// Measurement duration.
    #[arg(long, default_value = "10s", value_parser = duration)]
    pub(super) duration: Duration,
    /// Also print statistics at this interval, such as 5s.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(super) every: Option<Duration>,
    /// Stop after this many requests instead of after --duration.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) requests: Option<u64>,
    /// Warm-up period, excluded from the results.
    #[arg(long, default_value = "1s", value_parser = duration)]
    pub(super) warmup: Duration,
    /// Consistency level, as for `get`, including serial and local-serial. Default: the server's
    /// default for RESP, otherwise local-quorum.
    #[arg(long, value_name = "LEVEL")]
    pub(super) consistency: Option<ConsistencyLevel>,
    /// Write every key once before the run.
    #[arg(long)]
    pub(super) fill: bool,
    /// Random seed for keys and operations.
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// Load generator threads. Default: one per core.
    #[arg(long)]
    pub(super) threads: Option<usize>,
    #[command(flatten)]
    pub(super) connect: ConnectArgs,
}

impl BenchArgs {
    /// What no single argument can say.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let refuse = |why: &str| Err(Failure::No(why.to_owned()));
        if self.pipeline > 1 && self.door != Door::Resp {
            return refuse(
                "--pipeline requires --protocol resp; for REST or gRPC, raise --clients",
            );
        }
        if self.routing.is_some() && self.door != Door::Grpc {
            return refuse("--routing requires --protocol grpc");
        }
        if !(self.theta > 0.0 && self.theta < 1.0) {
            return refuse("--theta must be above 0 and below 1");
        }
        if self.value_bytes > Limits::DEFAULT.value_bytes {
            return refuse("--value-bytes exceeds the maximum value size");
        }
        if self.threads == Some(0) {
            return refuse("--threads must be at least 1");
        }
        Ok(())
    }

    /// Level of doors that need one in every request.
    pub(super) fn level(&self) -> ConsistencyLevel {
        self.consistency.unwrap_or_default()
    }
}
