//! `INFO`: what tools ask of a node, in Redis's names.
//!
//! What there is not here (dumps, evictions, followers) is told as a Redis tells it that has it switched off: tools
//! stop at a field that is missing.

use std::fmt::{Display, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use meridian_service::{Outcome, Request};
use parking_lot::Mutex;

use super::args::Args;
use super::asking::Asking;
use super::command::REDIS_VERSION;
use super::execute::Executor;
use super::reply::Reply;
use super::session::{DATABASES, database};

/// Over how long the rate of commands is taken at least.
const PACE_OVER: Duration = Duration::from_millis(500);

/// A part of `INFO`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Server,
    Clients,
    Memory,
    Persistence,
    Stats,
    Replication,
    Cluster,
    Keyspace,
}

/// What is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Info {
    pub(super) parts: Vec<Part>,
    /// Whether the client takes this node for one of a Redis Cluster.
    pub(super) in_cluster: bool,
}

impl Part {
    /// In the order in which they are shown.
    const ALL: [Self; 8] = [
        Self::Server,
        Self::Clients,
        Self::Memory,
        Self::Persistence,
        Self::Stats,
        Self::Replication,
        Self::Cluster,
        Self::Keyspace,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Server => "Server",
            Self::Clients => "Clients",
            Self::Memory => "Memory",
            Self::Persistence => "Persistence",
            Self::Stats => "Stats",
            Self::Replication => "Replication",
            Self::Cluster => "Cluster",
            Self::Keyspace => "Keyspace",
        }
    }

    /// The parts that a command names: all if it names none. Redis leaves out what it does not know.
    pub(super) fn named(args: Args<'_>) -> Vec<Self> {
        let all = args.len() == 1
            || (1..args.len())
                .any(|n| ["all", "everything", "default"].iter().any(|it| args.is(n, it)));
        let is_named = |part: &Self| all || (1..args.len()).any(|n| args.is(n, part.name()));
        Self::ALL.into_iter().filter(is_named).collect()
    }
}

/// What the door has done since the node started.
#[derive(Debug)]
pub(super) struct Tally {
    began: Instant,
    commands: AtomicU64,
    pace: Mutex<Pace>,
}

/// How many commands came in a second, between two questions.
#[derive(Debug)]
struct Pace {
    at: Instant,
    commands: u64,
    a_second: u64,
}

impl Default for Tally {
    fn default() -> Self {
        let began = Instant::now();
        let pace = Pace { at: began, commands: 0, a_second: 0 };
        Self { began, commands: AtomicU64::new(0), pace: Mutex::new(pace) }
    }
}

impl Tally {
    pub(super) fn add(&self, commands: usize) {
        self.commands.fetch_add(commands as u64, Ordering::Relaxed);
    }

    /// Since the last question, if that was not just now.
    fn a_second(&self, commands: u64) -> u64 {
        let mut pace = self.pace.lock();
        let took = pace.at.elapsed();
        if took >= PACE_OVER {
            let came = u128::from(commands.saturating_sub(pace.commands)) * 1_000;
            let a_second = u64::try_from(came / took.as_millis().max(1)).unwrap_or(u64::MAX);
            *pace = Pace { at: Instant::now(), commands, a_second };
        }
        pace.a_second
    }
}

/// Memory of the process in bytes: now, and at most so far. `None` where the system does not say.
pub(super) fn memory() -> Option<(u64, u64)> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let field = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? * 1024)
    };
    Some((field("VmRSS:")?, field("VmHWM:")?))
}

/// The text of an answer.
#[derive(Default)]
struct Lines(String);

impl Lines {
    fn add(&mut self, name: &str, value: impl Display) {
        // Writing to a string does not fail.
        let _ = write!(self.0, "{name}:{value}\r\n");
    }

    /// What there is none of.
    fn zeros(&mut self, names: &[&str]) {
        names.iter().for_each(|name| self.add(name, 0));
    }
}

impl Executor {
    pub(super) async fn info(&self, by: &Asking<'_>, info: &Info) -> Reply {
        let mut lines = Lines::default();
        for part in &info.parts {
            lines.0.push_str(&format!("# {}\r\n", part.name()));
            if *part == Part::Keyspace {
                for (number, rows) in self.sizes(by).await {
                    let size = format!("keys={rows},expires=0,avg_ttl=0");
                    lines.add(&format!("db{number}"), size);
                }
            }
            self.describe(*part, info.in_cluster, &mut lines);
            lines.0.push_str("\r\n");
        }
        Reply::Verbatim(lines.0)
    }

    fn describe(&self, part: Part, in_cluster: bool, lines: &mut Lines) {
        match part {
            Part::Server => {
                let up = self.tally.began.elapsed().as_secs();
                lines.add("redis_version", REDIS_VERSION);
                lines.add("redis_mode", if in_cluster { "cluster" } else { "standalone" });
                lines.add("os", std::env::consts::OS);
                lines.add("arch_bits", usize::BITS);
                lines.add("process_id", std::process::id());
                lines.add("uptime_in_seconds", up);
                lines.add("uptime_in_days", up / 86_400);
                lines.add("meridian_version", env!("CARGO_PKG_VERSION"));
            }
            Part::Clients => {
                lines.add("connected_clients", self.clients.count());
                lines.add("maxclients", self.front.limits().connections);
                lines.add("blocked_clients", self.clients.count_blocked());
            }
            Part::Memory => {
                if let Some((now, most)) = memory() {
                    lines.add("used_memory", now);
                    lines.add("used_memory_human", format_args!("{}M", now >> 20));
                    lines.add("used_memory_rss", now);
                    lines.add("used_memory_peak", most);
                }
                lines.zeros(&["maxmemory"]);
                lines.add("maxmemory_policy", "noeviction");
            }
            Part::Persistence => {
                lines.zeros(&["loading", "rdb_changes_since_last_save", "rdb_bgsave_in_progress"]);
                lines.add("aof_enabled", 1);
                lines.zeros(&["aof_rewrite_in_progress"]);
            }
            Part::Stats => {
                let commands = self.tally.commands.load(Ordering::Relaxed);
                lines.add("total_connections_received", self.clients.ever());
                lines.add("total_commands_processed", commands);
                lines.add("instantaneous_ops_per_sec", self.tally.a_second(commands));
                lines.zeros(&["evicted_keys"]);
            }
            Part::Replication => {
                lines.add("role", "master");
                lines.zeros(&["connected_slaves"]);
            }
            // What Redis calls a cluster is one whose clients look for each key's node.
            Part::Cluster => lines.add("cluster_enabled", u8::from(in_cluster)),
            Part::Keyspace => {}
        }
    }

    /// The numbered databases that have rows, with an estimate of how many.
    async fn sizes(&self, by: &Asking<'_>) -> Vec<(u8, u64)> {
        let Ok(Outcome::Tables { tables, .. }) = by.call(Request::ListTables).await else {
            return Vec::new();
        };
        let mut sizes = Vec::new();
        for number in 0..DATABASES {
            let Ok(name) = database(&self.front.options, number) else { continue };
            if tables.iter().any(|table| table.name == name)
                && let Ok(Outcome::Table(view)) = by.call(Request::DescribeTable(name)).await
                && view.estimated_rows > 0
            {
                sizes.push((number, view.estimated_rows));
            }
        }
        sizes
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn named(words: &[&'static str]) -> Vec<Part> {
        let words: Vec<Bytes> =
            words.iter().map(|word| Bytes::from_static(word.as_bytes())).collect();
        Part::named(Args::Words(&words))
    }

    #[test]
    fn parts_are_those_that_are_named_in_their_order() {
        assert_eq!(named(&["INFO"]), Part::ALL);
        assert_eq!(named(&["INFO", "memory", "Everything"]), Part::ALL);
        assert_eq!(named(&["INFO", "MEMORY", "server", "sentinel"]), [Part::Server, Part::Memory]);
    }

    #[test]
    fn commands_are_counted_and_their_pace_is_that_since_the_last_question() {
        let tally = Tally::default();
        tally.add(3);
        assert_eq!(tally.commands.load(Ordering::Relaxed), 3);
        assert_eq!(tally.a_second(3), 0, "just begun");
        tally.pace.lock().at -= Duration::from_secs(2);
        let paces = (tally.a_second(3_000), tally.a_second(9_000));
        assert!(paces.0 > 1_000 && paces.0 <= 1_500 && paces.1 == paces.0, "{paces:?}");
    }
}
