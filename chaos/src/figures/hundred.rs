//! What a large cluster costs while nothing goes wrong.

use std::fmt::Write as _;

use meridian_topology::Shape;

use super::{Figure, FigureError, NO_CLIENTS, pass, scenario, wait};
use crate::sim::Micros;
use crate::world::World;

/// How long the cluster runs.
const LASTS: Micros = Micros::from_secs(600);

/// The datacenters, and how many nodes each has.
const DCS: [(&str, u32); 3] = [("us", 34), ("eu", 33), ("ap", 33)];

/// A hundred nodes in three datacenters, three replicas in each, with as many vnodes as such a cluster
/// has, run for ten minutes.
///
/// # Errors
/// See [`FigureError`].
pub fn hundred() -> Result<Figure, FigureError> {
    let mut scenario = scenario("three-dc", LASTS, NO_CLIENTS, "")?;
    scenario.shape = Shape::parse(&shape())?;
    let topology = scenario.shape.topology();
    let (nodes, vnodes) = (topology.nodes().len(), topology.vnode_count());
    scenario.vnodes = vnodes;
    let mut world = World::new(&scenario, 1)?;
    let met = wait(&mut world, "read availability on all replicas", World::answers_reads)?;
    pass(&mut world, Micros::from_secs(60))?;
    let before = world.traffic();
    let left = LASTS - world.now();
    pass(&mut world, left)?;
    let about = format!("{nodes} nodes in three datacenters, {vnodes} vnodes, for {LASTS}");
    let mut figure = Figure::new("hundred", about);
    figure.seconds("seconds until all replicas answer all reads", met);
    let traffic = world.traffic().since(&before);
    figure.traffic(&traffic);
    let minutes = (LASTS.to_millis() / 60_000) - 1;
    figure.ratio("bytes a node and minute", traffic.anti_entropy().bytes, nodes as u64 * minutes);
    Ok(figure)
}

fn shape() -> String {
    let mut text = String::from("name = \"hundred\"\nabout = \"a hundred nodes\"\n[replication]\n");
    for (dc, _) in DCS {
        _ = writeln!(text, "{dc} = 3");
    }
    for (dc, nodes) in DCS {
        _ = write!(text, "[[datacenters]]\nname = \"{dc}\"\nnodes = [");
        for node in 1..=nodes {
            let rack = node % 3;
            _ = write!(text, "{{ name = \"{dc}-{node}\", rack = \"{rack}\" }},");
        }
        text.push_str("]\n");
    }
    for (one, other, latency) in [("us", "eu", 40), ("us", "ap", 75), ("eu", "ap", 90)] {
        _ = write!(text, "[[links]]\nbetween = [\"{one}\", \"{other}\"]\nlatency_ms = {latency}\n");
    }
    text
}
