//! Whether a cluster that starts with one node stays balanced and cheap as it grows.

use std::collections::BTreeMap;
use std::fmt::Write;

use meridian_topology::Shape;
use meridian_types::NodeId;

use super::{FAULT, Figure, FigureError, PATIENCE, pass, scenario, wait};
use crate::fault::{Edge, Fault, NodeFault};
use crate::history::{Answer, What};
use crate::sim::Micros;
use crate::world::World;

/// The sizes at which the cluster is split and measured.
const SIZES: [usize; 4] = [3, 10, 30, 100];

const REPLICAS: u8 = 3;

/// How long requests are counted at each size.
const MEASURED: Micros = Micros::from_secs(10);

/// Time for an operator's request to take effect everywhere.
const SETTLES: Micros = Micros::from_secs(3);

/// The messages that serve reads and writes.
const OF_REQUESTS: [&str; 5] = ["read", "write", "written", "other request", "other reply"];

/// A datacenter grows from one node to a hundred under load. After each step it is split as far as
/// it proposes, and rebalanced.
///
/// # Errors
/// See [`FigureError`].
pub fn growth() -> Result<Figure, FigureError> {
    let most = SIZES[SIZES.len() - 1];
    let clients = "clients = 100\npause = \"1s\"\nhop_percent = 100\nmix = { put = 1, get = 1 }\n\
                   reads = { LOCAL_QUORUM = 1 }\nwrites = { LOCAL_QUORUM = 1 }";
    let more = "[node]\nmemtable_bytes = 4194304\nanti_entropy_every = \"30s\"\n\
                [[fault]]\nat = \"1s\"\nfor = \"1s\"\nnode = \"main-2\"\nkind = \"join\"\n";
    let mut scenario = scenario("two-dc-uneven", PATIENCE, clients, more)?;
    scenario.shape = Shape::parse(&shape(most))?;
    let join = scenario.faults.remove(0);
    for node in 2..=most {
        let mut line = join.clone();
        line.node = format!("main-{node}").parse().ok();
        scenario.faults.push(line);
    }
    let mut world = World::new(&scenario, 1)?;
    let (nodes, about) = (world.nodes(), format!("a datacenter grows from 1 to {most} nodes"));
    let (first, mut joined, mut figure) = (nodes[0], 1, Figure::new("growth", about));
    pass(&mut world, SETTLES)?;
    for size in SIZES {
        let new = &nodes[std::mem::replace(&mut joined, size)..size];
        for &node in new {
            world.apply(FAULT, &Fault::Node { node, what: NodeFault::Join {} }, 0, Edge::Begin);
        }
        settle(&mut world, |world| new.iter().all(|node| world.has_joined(*node)))?;
        world.want_replicas(REPLICAS);
        settle(&mut world, |_| true)?;
        world.split_as_proposed(first);
        settle(&mut world, World::splits_are_done)?;
        world.rebalance(first);
        settle(&mut world, |_| true)?;
        measure_ownership(&world, first, size, &mut figure)?;
        measure_messages(&mut world, size, &mut figure)?;
    }
    Ok(figure)
}

/// Waits until `holds` and no vnode moves. The check is costly, so it runs only now and then.
fn settle(world: &mut World, holds: impl Fn(&World) -> bool) -> Result<(), FigureError> {
    pass(world, SETTLES)?;
    let is_due = |world: &World| world.now().0.is_multiple_of(1_000_000);
    wait(world, "the end of a topology change", |world| {
        is_due(world) && holds(world) && world.owners_are_settled()
    })?;
    Ok(())
}

fn measure_ownership(
    world: &World,
    node: NodeId,
    size: usize,
    figure: &mut Figure,
) -> Result<(), FigureError> {
    let running = world.node(node).ok_or(FigureError::NotRunning(node))?;
    let (keyspace, vnodes) = (world.table().1, running.store().vnode_count());
    let mut held = BTreeMap::new();
    for id in world.nodes().into_iter().take(size) {
        let node = world.node(id).ok_or(FigureError::NotRunning(id))?;
        held.insert(
            id,
            vnodes.vnodes().filter(|vnode| node.holds(keyspace, *vnode)).count() as u64,
        );
    }
    let (size, all) = (size as u64, held.values().sum::<u64>());
    let deviation = held.values().map(|held| (held * size).abs_diff(all)).max().unwrap_or(0);
    figure.count(format!("{size} nodes: vnodes"), vnodes.get().into());
    figure.ratio(format!("{size} nodes: replicas per node"), all, size);
    figure.ratio(format!("{size} nodes: largest deviation from even in %"), 100 * deviation, all);
    Ok(())
}

fn measure_messages(
    world: &mut World,
    size: usize,
    figure: &mut Figure,
) -> Result<(), FigureError> {
    let before = world.traffic();
    world.run_until(world.now() + MEASURED)?;
    let is_served = |what: &What| matches!(what, What::Returned { answer, .. } if !matches!(answer, Answer::Failed(_)));
    let served = world.take_observations().iter().filter(|it| is_served(&it.what)).count() as u64;
    let traffic = world.traffic().since(&before);
    let messages = OF_REQUESTS.iter().map(|purpose| traffic.of(purpose).messages).sum();
    figure.count(format!("{size} nodes: requests"), served);
    figure.ratio(format!("{size} nodes: messages per request"), messages, served);
    Ok(())
}

fn shape(nodes: usize) -> String {
    let mut text = String::from(
        "name = \"growth\"\nabout = \"one datacenter\"\n[replication]\nmain = 1\n\
         [[datacenters]]\nname = \"main\"\nnodes = [",
    );
    for node in 1..=nodes {
        _ = write!(text, "{{ name = \"main-{node}\", rack = \"a\" }},");
    }
    text + "]\n"
}
