//! `CLUSTER`: shows each node of the datacenter as a master with its slots, so that Redis Cluster
//! clients go straight to a key's leading replica.

use std::fmt::Write;

use meridian_service::{ClusterView, Shard};
use meridian_types::{NodeId, crc16};

use super::prelude::*;
use super::spec::unknown_subcommand;

fn check_cluster_port(cx: &Ctx<'_>) -> Result<()> {
    let why = "This instance has cluster support disabled: every node takes every key, so connect \
               to any of them as to a single server";
    if cx.session.in_cluster { Ok(()) } else { Err(refused(why)) }
}

pub(super) fn unknown(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    check_cluster_port(cx)?;
    unknown_subcommand(cx, args)
}

/// `READONLY`, `READWRITE` and `ASKING` change nothing, because every node serves every key.
pub(super) fn accept(cx: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    check_cluster_port(cx)?;
    Reply::OK.into()
}

pub(super) fn keyslot(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    Reply::count(crc16::slot(args.get(2))).into()
}

pub(crate) async fn cluster_view(db: Db<'_>) -> Result<ClusterView> {
    match db.call(Request::Cluster).await? {
        Outcome::Cluster(view) => Ok(view),
        _ => Err(CommandError::UnexpectedOutcome),
    }
}

pub(super) fn myid(_: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    Plan::keyless(Flags::NONE, async |db, ()| {
        Ok(Reply::Text(id(cluster_view(db).await?.answered_by)))
    })
    .into()
}

fn describe(cx: &Ctx<'_>, reply: fn(&[Shard]) -> Reply) -> Parsed {
    check_cluster_port(cx)?;
    Plan::keyless(Flags::NONE, async move |db, ()| Ok(reply(&db.caller()?.front.shards(db.table))))
        .into()
}

pub(super) fn slots(cx: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    describe(cx, |all| Reply::Array(all.iter().flat_map(ranges).collect()))
}

pub(super) fn shards(cx: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    describe(cx, |all| Reply::Array(all.iter().map(shard).collect()))
}

pub(super) fn nodes(cx: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    describe(cx, |all| Reply::Verbatim(all.iter().map(line).collect()))
}

pub(super) fn info(cx: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    if cx.session.in_cluster {
        return describe(cx, |all| Reply::Verbatim(cluster_info(all.len())));
    }
    Plan::keyless(Flags::NONE, async |db, ()| {
        Ok(Reply::Verbatim(standalone_info(&cluster_view(db).await?)))
    })
    .into()
}

fn standalone_info(view: &ClusterView) -> String {
    let alive = view.nodes.iter().filter(|node| node.alive).count();
    let state = if alive == view.nodes.len() { "ok" } else { "fail" };
    format!(
        "cluster_enabled:0\r\ncluster_state:{state}\r\ncluster_slots_assigned:16384\r\n\
         cluster_known_nodes:{}\r\ncluster_size:{alive}\r\n",
        view.nodes.len()
    )
}

fn cluster_info(nodes: usize) -> String {
    format!(
        "cluster_enabled:1\r\ncluster_state:ok\r\ncluster_slots_assigned:16384\r\n\
         cluster_slots_ok:16384\r\ncluster_slots_pfail:0\r\ncluster_slots_fail:0\r\n\
         cluster_known_nodes:{nodes}\r\ncluster_size:{nodes}\r\n"
    )
}

/// A node's id, as long as Redis's are.
fn id(node: NodeId) -> String {
    format!("{:040x}", node.0)
}

/// Host and port. An IPv6 address stands in brackets, which are not the host's.
fn endpoint(shard: &Shard) -> (&str, i64) {
    let (host, port) = shard.address.rsplit_once(':').unwrap_or((&shard.address, "0"));
    (host.trim_matches(['[', ']']), port.parse().unwrap_or(0))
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
