//! `INFO`. Tools fail on missing fields, so features that Meridian lacks are shown as disabled.

use std::fmt::{Display, Write};
use std::sync::atomic::Ordering;

use super::connection::REDIS_VERSION;
use super::prelude::*;
use super::shared::stats::process_memory;
use super::shared::{DATABASES, Shared};

const SECTIONS: [&str; 8] =
    ["Server", "Clients", "Memory", "Persistence", "Stats", "Replication", "Cluster", "Keyspace"];

/// The sections that the arguments name. As in Redis, unknown names are ignored.
fn sections(args: Args<'_>) -> Vec<&'static str> {
    let is_named = |name: &str| (1..args.len()).any(|n| args.is(n, name));
    let all = args.len() == 1 || ["all", "everything", "default"].into_iter().any(is_named);
    SECTIONS.into_iter().filter(|name| all || is_named(name)).collect()
}

pub(super) fn info(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (sections, in_cluster) = (sections(args), cx.session.in_cluster);
    Plan::keyless(Flags::AFTER_BLOCK, async move |db, ()| {
        let mut lines = Lines::default();
        for section in sections {
            lines.0.push_str(&format!("# {section}\r\n"));
            match section {
                "Keyspace" => keyspace(db, &mut lines).await,
                _ => describe(db.shared, section, in_cluster, &mut lines),
            }
            lines.0.push_str("\r\n");
        }
        Ok(Reply::Verbatim(lines.0))
    })
    .into()
}

#[derive(Default)]
struct Lines(String);

impl Lines {
    fn add(&mut self, name: &str, value: impl Display) {
        // Writing to a string does not fail.
        let _ = write!(self.0, "{name}:{value}\r\n");
    }

    fn zeros(&mut self, names: &[&str]) {
        names.iter().for_each(|name| self.add(name, 0));
    }
}

fn describe(shared: &Shared, section: &str, in_cluster: bool, lines: &mut Lines) {
    match section {
        "Server" => {
            let up = shared.stats.began.elapsed().as_secs();
            lines.add("redis_version", REDIS_VERSION);
            lines.add("redis_mode", if in_cluster { "cluster" } else { "standalone" });
            lines.add("os", std::env::consts::OS);
            lines.add("arch_bits", usize::BITS);
            lines.add("process_id", std::process::id());
            lines.add("uptime_in_seconds", up);
            lines.add("uptime_in_days", up / 86_400);
            lines.add("meridian_version", env!("CARGO_PKG_VERSION"));
        }
        "Clients" => {
            lines.add("connected_clients", shared.clients.count());
            lines.add("maxclients", shared.options.limits.connections);
            lines.add("blocked_clients", shared.clients.count_blocked());
        }
        "Memory" => {
            if let Some((now, most)) = process_memory() {
                lines.add("used_memory", now);
                lines.add("used_memory_human", format_args!("{}M", now >> 20));
                lines.add("used_memory_rss", now);
                lines.add("used_memory_peak", most);
            }
            lines.zeros(&["maxmemory"]);
            lines.add("maxmemory_policy", "noeviction");
        }
        "Persistence" => {
            lines.zeros(&["loading", "rdb_changes_since_last_save", "rdb_bgsave_in_progress"]);
            lines.add("aof_enabled", 1);
            lines.zeros(&["aof_rewrite_in_progress"]);
        }
        "Stats" => {
            let commands = shared.stats.commands.load(Ordering::Relaxed);
            lines.add("total_connections_received", shared.clients.total());
            lines.add("total_commands_processed", commands);
            lines.add("instantaneous_ops_per_sec", shared.stats.per_second(commands));
            lines.zeros(&["evicted_keys"]);
        }
        "Replication" => {
            lines.add("role", "master");
            lines.zeros(&["connected_slaves"]);
        }
        "Cluster" => lines.add("cluster_enabled", u8::from(in_cluster)),
        _ => {}
    }
}

/// Adds the estimated size of each numbered database that has rows.
async fn keyspace(db: Db<'_>, lines: &mut Lines) {
    let Ok(Outcome::Tables { tables, .. }) = db.call(Request::ListTables).await else { return };
    for index in 0..DATABASES {
        if let Ok(name) = db.shared.database(index)
            && tables.iter().any(|table| table.name == name)
            && let Ok(Outcome::Table(view)) = db.call(Request::DescribeTable(name)).await
            && view.estimated_rows > 0
        {
            let size = format!("keys={},expires=0,avg_ttl=0", view.estimated_rows);
            lines.add(&format!("db{index}"), size);
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::codec::args::split_words;

    #[test]
    fn named_sections_keep_their_order() {
        let named = |line| sections(Args::Words(&split_words(line)));
        assert_eq!(named("INFO"), SECTIONS);
        assert_eq!(named("INFO memory Everything"), SECTIONS);
        assert_eq!(named("INFO MEMORY server sentinel"), ["Server", "Memory"]);
    }
}
