//! Translates a scenario into a topology file and configuration keys.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use meridian_chaos::fault::Fault;
use meridian_chaos::scenario::{Scenario, Sync};
use meridian_chaos::schedule::Schedule;
use meridian_chaos::sim::Micros;
use meridian_topology::NodeInfo;
use meridian_types::NodeId;
use serde_json::json;

/// Refuses a schedule whose link faults cannot be injected.
pub(super) fn check(
    scenario: &Scenario,
    schedule: &Schedule,
    newcomers: &BTreeSet<NodeId>,
) -> Result<()> {
    for planned in schedule.planned() {
        if let Fault::Ways { ways, .. } = &planned.fault
            && ways.from.iter().chain(&ways.to).any(|node| newcomers.contains(node))
        {
            bail!(
                "`chaos run` cannot inject `{}`: links to a node that joins later have no proxy",
                planned.fault.text(scenario.shape.topology())
            );
        }
    }
    Ok(())
}

/// The id with which a node joins. The initial nodes are numbered from 1.
pub(super) fn joining_id(node: &NodeInfo) -> u32 {
    1_000 + node.id.0
}

/// Writes the topology of the initial nodes, with about as many vnodes as the scenario has.
pub(super) fn write_topology(
    scenario: &Scenario,
    newcomers: &BTreeSet<NodeId>,
    folder: &Path,
) -> Result<PathBuf> {
    let (shape, topology) = (&scenario.shape, scenario.shape.topology());
    let (mut datacenters, mut replication, mut count) = (Vec::new(), serde_json::Map::new(), 0);
    for dc in topology.dcs() {
        let nodes = topology.nodes_in(dc.id).filter(|node| !newcomers.contains(&node.id));
        let nodes = nodes.map(|node| {
            let capacity = f64::from(node.capacity.thousandths()) / 1_000.0;
            json!({ "name": node.name, "rack": node.rack, "capacity": capacity })
        });
        let nodes: Vec<_> = nodes.collect();
        count += nodes.len();
        datacenters.push(json!({ "name": dc.name, "nodes": nodes }));
        replication.insert(dc.name.clone(), shape.replication().replicas_in(dc.id).into());
    }
    let links = topology.links().map(|(one, other, link)| {
        json!({
            "between": [topology.dc_name(one), topology.dc_name(other)],
            "latency_ms": link.latency.as_secs_f64() * 1_000.0,
        })
    });
    let file = json!({
        "name": shape.name(),
        "about": shape.about(),
        "partitioner": topology.partitioner(),
        "vnodes_per_node": (scenario.vnodes.get() as usize / count.max(1)).max(1),
        "replication": replication,
        "datacenters": datacenters,
        "links": links.collect::<Vec<_>>(),
    });
    let path = folder.join("topology.toml");
    let written = std::fs::write(&path, toml::to_string(&file)?);
    written.with_context(|| format!("cannot write {}", path.display()))?;
    Ok(path)
}

/// The keys that the scenario sets.
pub(super) fn settings(
    scenario: &Scenario,
    newcomer: Option<&NodeInfo>,
    advertised: Option<Ipv4Addr>,
) -> Vec<(String, String)> {
    let node = &scenario.node;
    let millis = |span: Micros| span.to_millis().to_string();
    let seconds = |span: Micros| span.to_millis().div_ceil(1_000).to_string();
    let (sync, every) = match scenario.sync {
        Sync::Every { interval, writes } => ("every", Some((interval, writes))),
        Sync::Always {} => ("always", None),
        Sync::Os {} => ("os", None),
    };
    let joins = newcomer.map(|node| {
        let dc = scenario.shape.topology().dc_name(node.dc).unwrap_or_default();
        format!("{dc}/{}/{}", node.rack, joining_id(node))
    });
    let keys = [
        ("storage.sync", Some(sync.to_owned())),
        ("storage.sync_interval_ms", every.map(|(interval, _)| millis(interval))),
        ("storage.sync_writes", every.map(|(_, writes)| writes.to_string())),
        ("storage.memtable_mb", node.memtable_bytes.map(|it| it.div_ceil(1 << 20).to_string())),
        ("replication.hint_window_s", node.hint_window.map(seconds)),
        ("replication.anti_entropy_interval_ms", node.anti_entropy_every.map(millis)),
        ("gc.interval_s", node.forget_every.map(seconds)),
        ("verification.interval_s", node.verify_every.map(seconds)),
        ("internode.down_after_ms", node.down_after.map(millis)),
        ("internode.keep_alive_ms", node.down_after.map(|after| millis(Micros(after.0 / 6)))),
        ("node.join_as", joins),
        ("listen.advertise", advertised.map(|host| host.to_string())),
    ];
    keys.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
}
