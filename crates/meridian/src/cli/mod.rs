//! The command line: what may be asked, and where it is answered.

mod alter;
mod backup;
mod batch;
mod cache;
mod cert;
mod chaos;
mod cluster;
mod collections;
mod config;
mod confirm;
pub(crate) mod connect;
pub(crate) mod credentials;
mod data;
mod doctor;
#[cfg(test)]
mod documented;
mod export;
mod figures;
mod help;
mod hints;
mod hot;
mod import;
mod ineffective;
mod init;
mod input;
mod key_parts;
mod keyspace;
mod kv;
mod lag;
mod layout;
mod location;
mod lsm;
mod maintenance;
mod man;
mod members;
mod merge;
pub(crate) mod meter;
mod nodes;
pub(crate) mod output;
mod probe;
mod rates;
#[cfg(test)]
mod reference;
mod repair;
mod retry;
mod scan;
pub(crate) mod schema;
mod serve;
mod session;
pub(crate) mod show;
mod spelling;
mod streams;
mod table_settings;
mod users;
mod verify;
mod watch;

pub(crate) use serve::{SourceArgs, key_and_value, raise_limits};

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use serde_json::json;

use output::{Failure, Output};

const AFTER_HELP: &str = "\
Exit codes:
  0  success
  1  request rejected or failed, key not found, or some rows failed
  2  invalid usage, or an inconclusive check
  3  no node reachable; the request was not applied
  4  outcome unknown; the write may still take effect";

/// A masterless multi-datacenter key-value store.
#[derive(Debug, Parser)]
#[command(name = "meridian", version, after_help = AFTER_HELP)]
struct Cli {
    /// Print machine-readable JSON.
    #[arg(long, global = true, display_order = 100)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start or control a local development cluster.
    Dev(crate::dev::DevArgs),
    /// Write the configuration files, secrets and certificates for a cluster or for one more node.
    ///
    /// Existing files are never overwritten. Files that hold secrets are readable only by their
    /// owner.
    Init(init::InitArgs),
    /// Run a node.
    ///
    /// With --json, the log is written as JSON Lines.
    Server(serve::ServerArgs),
    /// Read a key and print its value (or siblings) and causal context, or a collection's elements.
    Get(kv::GetArgs),
    /// Write a key.
    Put(kv::PutArgs),
    /// Delete a key.
    Del(kv::DelArgs),
    /// Read and increment the counters of a typed table.
    #[command(subcommand)]
    Counter(collections::CounterCommand),
    /// Read and change the sets of a typed table.
    #[command(subcommand)]
    Set(collections::SetCommand),
    /// Read and change the maps (hashes) of a typed table.
    #[command(subcommand)]
    Map(collections::MapCommand),
    /// Read and change the sorted sets of a typed table.
    #[command(subcommand)]
    SortedSet(collections::SortedSetCommand),
    /// Read and change the lists of a typed table.
    #[command(subcommand)]
    List(collections::ListCommand),
    #[command(flatten)]
    SmallType(collections::SmallType),
    /// Read and change counters that never go below a bound, in a typed table.
    #[command(subcommand)]
    Bounded(data::BoundedCommand),
    /// Read and write the items of a table with sort keys.
    #[command(subcommand)]
    Item(data::ItemCommand),
    /// Manage and query secondary indexes on fields of JSON values.
    #[command(subcommand)]
    Index(data::IndexCommand),
    /// List the keys that have siblings, a failing merge or discarded values, or resolve one.
    ///
    /// An lww table lists its discarded values only with the setting `keep_discarded`.
    Conflicts(data::ConflictsArgs),
    /// Write several keys of one keyspace as an atomic batch.
    Batch(batch::BatchArgs),
    /// List the rows of a table in token order.
    Scan(scan::ScanArgs),
    /// Print the changes of a key, a prefix or a table as they happen.
    ///
    /// Each line shows the latest state of a changed key, and a state can be printed twice. If a
    /// node fails, the command resumes on another address.
    Watch(watch::WatchArgs),
    /// Import a JSON, CSV or export file, or a running Redis, into a table.
    ///
    /// The whole file is checked first, and a damaged or ambiguous one changes nothing. Neither does
    /// one with different rows under one key, or with a key that the table holds with other data. A
    /// failed row is reported with its line number and does not stop the import; the exit code is
    /// then 1. The import stops if a whole batch fails six times. Repeating an import is safe.
    ///
    /// From Redis, one database is copied with its TTLs. Keys that would not be the same here are
    /// left out and named, and the exit code is then 1.
    Import(import::ImportArgs),
    /// Export a table as JSON Lines that `import` reads back.
    ///
    /// The file holds the table's options, and all keys with their siblings, collections and TTLs.
    /// It is not a snapshot: it may hold some of the writes that arrive meanwhile.
    Export(export::ExportArgs),
    /// Create, list, verify and prune backups in a directory or an S3 bucket.
    Backup(backup::BackupArgs),
    /// Restore a backup, or one of its keyspaces or tables, into a running cluster.
    ///
    /// The backup is verified first, and nothing is changed if it is damaged or a target table
    /// holds data. Repeat the command to continue an interrupted restore.
    Restore(backup::RestoreArgs),
    /// Manage tables.
    Table(schema::TableArgs),
    /// Manage keyspaces.
    Keyspace(keyspace::KeyspaceArgs),
    /// Manage users and their roles.
    User(users::UserArgs),
    /// Manage the tokens with which programs log in.
    Token(users::TokenArgs),
    /// Show node status, pending hints and replication lag as seen by one node.
    Status(cluster::StatusArgs),
    /// List the members with their advertised addresses, and the nodes that wait to join.
    Nodes(members::NodesArgs),
    /// Show the value of a key on each replica.
    Replicas(cluster::ReplicasArgs),
    /// Check all nodes for problems and suggest fixes.
    ///
    /// Reports unreachable nodes, rebuilding or inconsistent replicas, clock skew, full disks,
    /// write stalls, mixed versions and blocked topology changes. Exits with 1 if a finding needs
    /// operator action.
    Doctor(doctor::DoctorArgs),
    /// Show or change the topology: add, decommission and replace nodes, set replication factors.
    Layout(layout::LayoutArgs),
    /// Show the busiest vnodes and keys of the last ten seconds.
    Hot(hot::HotArgs),
    /// Show how far each datacenter is behind the others, or wait until it has caught up.
    Lag(lag::LagArgs),
    /// Show the hints that each node holds, or pause and resume their delivery.
    Hints(hints::HintsArgs),
    /// Show the bytes, rate and remaining time of every move and rebuild.
    Streams(connect::ConnectArgs),
    /// Show or set the limits on streaming, verification, compaction and stored hints.
    Rates(rates::RatesArgs),
    /// Verify and repair replicas, or accept data loss.
    Repair(repair::RepairArgs),
    /// Write a node's memtables to SSTables.
    Flush(nodes::NodeArgs),
    /// Merge a node's SSTables of a table into one sorted run.
    ///
    /// Needs free disk space for a copy of the table. A compaction that outlasts --timeout
    /// continues in the background, and the node logs its end.
    Compact(maintenance::CompactArgs),
    /// Show cache statistics, and invalidate or warm the L2 cache.
    Cache(cache::CacheArgs),
    /// Measure throughput and latency over RESP, REST or gRPC.
    ///
    /// By default each connection sends its next request when the previous one completes (closed
    /// loop). With --rate, requests follow a fixed schedule (open loop) and latency counts from the
    /// scheduled time, which avoids coordinated omission; an idle connection counts from when its
    /// timer fired. Scheduled requests that were never sent are reported. Latencies have three
    /// significant digits (HDR histogram).
    ///
    /// A connection that breaks, or gets no reply within --timeout plus one second, counts its
    /// requests as failed and moves to the next address. The run ends early only if no address
    /// accepts a connection for 15 s.
    Bench(crate::bench::BenchArgs),
    /// Inject faults into a real or simulated cluster, and check its guarantees.
    Chaos(chaos::ChaosArgs),
    /// Inspect or repair the storage files of a stopped node.
    ///
    /// Only `repair --apply` changes data.
    Lsm(lsm::LsmArgs),
    /// Test, register and manage merge functions.
    Merge(merge::MergeArgs),
    /// Create a certificate authority and TLS certificates for nodes and clients.
    Cert(cert::CertArgs),
    /// Validate a configuration or print the configuration reference.
    Config(config::ConfigArgs),
    /// Write a manual page for each command.
    Man(man::ManArgs),
    /// Print a shell completion script.
    Completions {
        /// Target shell.
        shell: clap_complete::Shell,
    },
}

/// Reads the command line and does what it says.
pub(crate) fn run() -> ExitCode {
    let command = || spelling::ignoring_case(Cli::command());
    let mut root = command();
    // clap reports a request for help as an error, and only then is the layout needed.
    let matches = root
        .try_get_matches_from_mut(std::env::args_os())
        .or_else(|_| help::grouped(command()).try_get_matches_from(std::env::args_os()));
    let matches = matches.unwrap_or_else(|error| output::exit_with(&error));
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| output::exit_with(&error));
    let output = Output { json: cli.json };
    ineffective::warn(&root, &matches, output);
    match dispatch(cli.command, output) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => output.failed(&failure),
    }
}

fn dispatch(command: Command, output: Output) -> Result<(), Failure> {
    match command {
        Command::Dev(args) => crate::dev::run(args, output),
        Command::Init(args) => init::run(&args, output),
        Command::Server(args) => serve::run(args, output),
        Command::Get(args) => wait(kv::get(&args, output)),
        Command::Put(args) => wait(kv::put(&args, output)),
        Command::Del(args) => wait(kv::del(&args, output)),
        Command::Counter(command) => wait(collections::counter(command, output)),
        Command::SmallType(command) => wait(collections::small_type(command, output)),
        Command::Set(command) => wait(collections::set(command, output)),
        Command::Map(command) => wait(collections::map(command, output)),
        Command::SortedSet(command) => wait(collections::sorted_set(command, output)),
        Command::List(command) => wait(collections::list(command, output)),
        Command::Bounded(command) => wait(data::bounded(command, output)),
        Command::Item(command) => wait(data::item(command, output)),
        Command::Conflicts(args) => wait(data::conflicts(&args, output)),
        Command::Index(command) => wait(data::index(command, output)),
        Command::Batch(args) => wait(batch::batch(&args, output)),
        Command::Scan(args) => wait(scan::scan(&args, output)),
        Command::Watch(args) => wait(watch::watch(&args, output)),
        Command::Import(args) => wait(import::import(&args, output)),
        Command::Export(args) => wait(export::export(&args, output)),
        Command::Backup(args) => backup::backup(args, output),
        Command::Restore(args) => backup::restore(args, output),
        Command::Table(args) => wait(schema::tables(args, output)),
        Command::Keyspace(args) => wait(keyspace::keyspace(args, output)),
        Command::User(args) => wait(users::user(args, output)),
        Command::Token(args) => wait(users::token(args, output)),
        Command::Status(args) => wait(cluster::status(&args, output)),
        Command::Nodes(args) => wait(members::nodes(&args, output)),
        Command::Replicas(args) => wait(cluster::replicas(&args, output)),
        Command::Doctor(args) => wait(doctor::doctor(&args, output)),
        Command::Layout(args) => wait(layout::layout(args, output)),
        Command::Hot(args) => wait(hot::hot(&args, output)),
        Command::Lag(args) => wait(lag::lag(args, output)),
        Command::Hints(args) => wait(hints::hints(args, output)),
        Command::Streams(args) => wait(streams::streams(args, output)),
        Command::Rates(args) => wait(rates::rates(args, output)),
        Command::Repair(args) => wait(repair::repair(args, output)),
        Command::Flush(args) => wait(maintenance::flush(&args, output)),
        Command::Compact(args) => wait(maintenance::compact(&args, output)),
        Command::Cache(args) => wait(cache::cache(args, output)),
        Command::Bench(args) => crate::bench::run(&args, output),
        Command::Chaos(args) => chaos::run(args, output),
        Command::Lsm(args) => lsm::run(&args, output),
        Command::Merge(args) => merge::run(args, output),
        Command::Cert(args) => cert::run(args, output),
        Command::Config(args) => config::run(&args, output),
        Command::Man(args) => man::run(&args, Cli::command(), output),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "meridian", &mut script);
            let script = String::from_utf8_lossy(&script);
            output
                .answer(&json!({ "shell": shell.to_string(), "script": script }), script.trim_end())
        }
    }
}

fn wait(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    runtime()?.block_on(command)
}

/// A runtime for one command. Two threads: a command's own work and its sockets.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    Ok(builder.worker_threads(2).enable_all().build()?)
}
