//! How fast facts spread, what gossip costs, and how soon and how often nodes are taken for dead: the
//! figures of `docs/internals/membership.md`.
//!
//! `cargo run --release -p meridian-gossip --example detection`
//!
//! Time is simulated and everything comes from seeds: every run prints the same.
#![allow(clippy::print_stdout, reason = "prints a table")]
#![allow(clippy::cast_possible_truncation, reason = "small numbers")]
#![allow(dead_code, reason = "the tests use the rest of the world")]

use std::collections::BTreeMap;

use meridian_gossip::{GossipOptions, MemberChange};

mod world;

use world::{World, links_of};

/// What a cluster goes through besides what its links do anyway.
#[derive(Clone, Copy, Default)]
struct Strain {
    /// Messages lost on every link, in a million.
    loss: u64,
    /// Each node stands still for so long, in milliseconds, about every half minute.
    pause_ms: u64,
}

struct Case {
    name: &'static str,
    dcs: &'static [u32],
    message_bytes: usize,
    strain: Strain,
}

const STREAM: usize = 64 << 10;
const DATAGRAM: usize = 1_200;
const CALM: Strain = Strain { loss: 0, pause_ms: 0 };

const CASES: [Case; 11] = [
    Case { name: "3 nodes, 1 DC", dcs: &[3], message_bytes: STREAM, strain: CALM },
    Case { name: "3 nodes, 3 DCs", dcs: &[1, 1, 1], message_bytes: STREAM, strain: CALM },
    Case { name: "9 nodes, 1 DC", dcs: &[9], message_bytes: STREAM, strain: CALM },
    Case { name: "9 nodes, 3 DCs", dcs: &[3, 3, 3], message_bytes: STREAM, strain: CALM },
    Case { name: "100 nodes, 1 DC", dcs: &[100], message_bytes: STREAM, strain: CALM },
    Case { name: "100 nodes, 3 DCs", dcs: &[34, 33, 33], message_bytes: STREAM, strain: CALM },
    Case { name: "  in datagrams", dcs: &[34, 33, 33], message_bytes: DATAGRAM, strain: CALM },
    Case {
        name: "  20 % lost",
        dcs: &[34, 33, 33],
        message_bytes: STREAM,
        strain: Strain { loss: 200_000, pause_ms: 0 },
    },
    Case {
        name: "  pauses of 5 s",
        dcs: &[34, 33, 33],
        message_bytes: STREAM,
        strain: Strain { loss: 0, pause_ms: 5_000 },
    },
    Case {
        name: "9 nodes, 20 % lost",
        dcs: &[3, 3, 3],
        message_bytes: STREAM,
        strain: Strain { loss: 200_000, pause_ms: 0 },
    },
    Case {
        name: "  pauses of 5 s",
        dcs: &[3, 3, 3],
        message_bytes: STREAM,
        strain: Strain { loss: 0, pause_ms: 5_000 },
    },
];

/// Runs a cluster, with its pauses.
fn run(world: &mut World, seconds: u64, strain: Strain) {
    for _ in 0..seconds {
        for node in world.ids() {
            if strain.pause_ms > 0 && world.below(30) == 0 {
                world.pause(node, strain.pause_ms);
            }
        }
        world.run_for(1_000);
    }
}

/// How long each of many facts takes until the last node has it.
fn spread(world: &mut World, strain: Strain) -> Vec<u64> {
    world.notes.clear();
    let nodes = world.ids();
    let mut set = BTreeMap::new();
    for fact in 0..200u32 {
        let node = nodes[world.below(nodes.len() as u64) as usize];
        let key = format!("fact {}", fact % 16);
        let gossip = world.gossip_mut(node).expect("all run");
        gossip.set_fact(&key, fact.to_be_bytes().to_vec().into()).expect("few and small");
        set.insert(fact.to_be_bytes().to_vec(), (world.now, 0, 0));
        // Larger clusters change more often.
        if (fact as usize).is_multiple_of((nodes.len() / 20).max(1)) {
            run(world, 1, strain);
        }
    }
    run(world, 20, strain);
    for (at, _, change) in &world.notes {
        let MemberChange::FactChanged { value: Some(value), .. } = change else { continue };
        if let Some((begun, last, heard)) = set.get_mut(&value[..]) {
            (*last, *heard) = (at.since(*begun), *heard + 1);
        }
    }
    // One that was replaced on its way never reaches all.
    let whole = set.into_values().filter(|(.., heard)| *heard == nodes.len() - 1);
    whole.map(|(_, last, _)| last).collect()
}

/// How many of a hundred pairs of nodes that run had one take the other for suspect, and for down,
/// within five minutes.
fn false_positives(world: &mut World, strain: Strain) -> (f64, f64) {
    world.notes.clear();
    run(world, 300, strain);
    let mut wrong = [BTreeMap::new(), BTreeMap::new()];
    for (_, by, change) in &world.notes {
        match change {
            MemberChange::Suspected { node } => wrong[0].insert((*by, *node), ()),
            MemberChange::DeclaredDown { node } => wrong[1].insert((*by, *node), ()),
            _ => None,
        };
    }
    let pairs = (world.nodes.len() * (world.nodes.len() - 1)) as f64;
    let [suspect, down] = wrong.map(|pairs_| 100.0 * pairs_.len() as f64 / pairs);
    (suspect, down)
}

/// What the others say of nodes that die and come back, and how long after it.
#[derive(Default)]
struct Deaths {
    suspected: Vec<u64>,
    down: Vec<u64>,
    returned: Vec<u64>,
}

fn deaths(world: &mut World, strain: Strain) -> Deaths {
    let mut seen = Deaths::default();
    let at_once = (world.nodes.len() / 20).max(1);
    for _ in 0..10 / at_once {
        let mut dead = world.ids();
        while dead.len() > at_once {
            dead.swap_remove(world.below(dead.len() as u64) as usize);
        }
        world.notes.clear();
        let died = world.now;
        dead.iter().for_each(|&node| world.stop(node));
        run(world, 60, strain);
        let back = world.now;
        dead.iter().for_each(|&node| world.start(node, None, world.wall()));
        run(world, 15, strain);
        for (at, _, change) in &world.notes {
            match change {
                MemberChange::Suspected { node } if dead.contains(node) && *at < back => {
                    seen.suspected.push(at.since(died));
                }
                MemberChange::DeclaredDown { node } if dead.contains(node) => {
                    seen.down.push(at.since(died));
                }
                MemberChange::Returned { node, .. } if dead.contains(node) && *at >= back => {
                    seen.returned.push(at.since(back));
                }
                _ => {}
            }
        }
    }
    seen
}

/// The median and the 99th percentile, in seconds.
fn shown(mut times: Vec<u64>) -> String {
    times.sort_unstable();
    let at = |share: usize| times.get(times.len() * share / 100).copied().unwrap_or_default();
    format!("{:.1} / {:.1}", at(50) as f64 / 1_000.0, at(99) as f64 / 1_000.0)
}

fn measure(case: &Case) {
    let options = GossipOptions { message_bytes: case.message_bytes, ..GossipOptions::default() };
    let mut world = World::new(1, options, links_of("three-dc"));
    for link in world.links.values_mut().chain([&mut world.local]) {
        link.loss = link.loss.max(case.strain.loss);
    }
    world.start_all(case.dcs);
    run(&mut world, 60, CALM);
    let sent = |world: &World| world.nodes.values().map(|node| node.sent_bytes).sum::<u64>();
    let before = sent(&world);
    let (suspect, down) = false_positives(&mut world, case.strain);
    let a_second = (sent(&world) - before) / 300 / world.nodes.len() as u64;
    let facts = shown(spread(&mut world, case.strain));
    let Deaths { suspected, down: dead, returned } = deaths(&mut world, case.strain);
    println!(
        "| {:<18} | {facts:>10} | {a_second:>7} | {:>11} | {:>11} | {suspect:>5.1} / {down:<4.1} | {:>9} |",
        case.name,
        shown(suspected),
        shown(dead),
        shown(returned),
    );
}

fn main() {
    println!(
        "| {:<18} | {:>10} | {:>7} | {:>11} | {:>11} | {:>12} | {:>9} |",
        "", "fact, s", "B/s", "suspect, s", "down, s", "false, %", "back, s"
    );
    println!("|---|--:|--:|--:|--:|--:|--:|");
    CASES.iter().for_each(measure);
}
