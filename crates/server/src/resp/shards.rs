//! The datacenter's nodes as Redis Cluster clients want to see them: each a master with its slots.

use std::fmt::Write;

use meridian_service::Shard;
use meridian_types::NodeId;

use super::reply::Reply;

/// How nodes are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shown {
    /// `CLUSTER SLOTS`.
    Slots,
    /// `CLUSTER SHARDS`.
    Shards,
    /// `CLUSTER NODES`.
    Nodes,
    /// `CLUSTER INFO`.
    Info,
}

/// A node's id, as long as Redis's are.
pub(super) fn id(node: NodeId) -> String {
    format!("{:040x}", node.0)
}

/// Host and port. An IPv6 address stands in brackets, which are not the host's.
fn endpoint(shard: &Shard) -> (&str, i64) {
    let (host, port) = shard.address.rsplit_once(':').unwrap_or((&shard.address, "0"));
    (host.trim_matches(['[', ']']), port.parse().unwrap_or(0))
}

impl Shown {
    pub(super) fn reply(self, shards: &[Shard]) -> Reply {
        match self {
            Self::Slots => Reply::Array(shards.iter().flat_map(ranges).collect()),
            Self::Shards => Reply::Array(shards.iter().map(shard).collect()),
            Self::Nodes => Reply::Verbatim(shards.iter().map(line).collect()),
            Self::Info => Reply::Verbatim(info(shards.len())),
        }
    }
}

/// One entry for each run of slots.
fn ranges(shard: &Shard) -> impl Iterator<Item = Reply> {
    let (host, port) = endpoint(shard);
    let node = vec![
        Reply::Text(host.to_owned()),
        Reply::Integer(port),
        Reply::Text(id(shard.node)),
        Reply::Array(Vec::new()),
    ];
    shard.slots.iter().map(move |run| {
        let ends = [*run.start(), *run.end()].map(|slot| Reply::Integer(slot.into()));
        Reply::Array(ends.into_iter().chain([Reply::Array(node.clone())]).collect())
    })
}

fn shard(shard: &Shard) -> Reply {
    let (word, (host, port)) = (Reply::word, endpoint(shard));
    let slots = shard.slots.iter().flat_map(|run| [*run.start(), *run.end()]);
    let node = Reply::Map(vec![
        (word("id"), Reply::Text(id(shard.node))),
        (word("port"), Reply::Integer(port)),
        (word("ip"), Reply::Text(host.to_owned())),
        (word("endpoint"), Reply::Text(host.to_owned())),
        (word("role"), word("master")),
        (word("replication-offset"), Reply::Integer(0)),
        (word("health"), word("online")),
    ]);
    Reply::Map(vec![
        (word("slots"), Reply::Array(slots.map(|slot| Reply::Integer(slot.into())).collect())),
        (word("nodes"), Reply::Array(vec![node])),
    ])
}

/// A line of Redis's own format: there is no other node to follow, no ping and no epoch.
fn line(shard: &Shard) -> String {
    let flags = if shard.is_own { "myself,master" } else { "master" };
    let (host, port) = endpoint(shard);
    let mut line = format!("{} {host}:{port}@0 {flags} - 0 0 0 connected", id(shard.node));
    for run in &shard.slots {
        // Writing to a string does not fail.
        let _ = match run.start() == run.end() {
            true => write!(line, " {}", run.start()),
            false => write!(line, " {}-{}", run.start(), run.end()),
        };
    }
    line.push('\n');
    line
}

fn info(nodes: usize) -> String {
    format!(
        "cluster_enabled:1\r\ncluster_state:ok\r\ncluster_slots_assigned:16384\r\n\
         cluster_slots_ok:16384\r\ncluster_slots_pfail:0\r\ncluster_slots_fail:0\r\n\
         cluster_known_nodes:{nodes}\r\ncluster_size:{nodes}\r\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_address_has_no_brackets() {
        let (address, slots) = ("[::1]:7000".to_owned(), vec![0..=5, 9..=9]);
        let line = line(&Shard { node: NodeId(1), is_own: true, address, slots });
        assert_eq!(&line[40..], " ::1:7000@0 myself,master - 0 0 0 connected 0-5 9\n");
    }
}
