//! Counts impaired nodes independently of the nemesis budget. Shared with the mutation tests.

use meridian_chaos::fault::{Fault, NodeFault, WayFault};
use meridian_chaos::scenario::Scenario;
use meridian_chaos::schedule::Schedule;
use meridian_chaos::sim::Micros;
use meridian_types::NodeId;

/// The most nodes of one datacenter that are impaired at once, over 200 seeds.
pub(crate) fn most_hurt(scenario: &Scenario) -> usize {
    let drawn = |seed| Schedule::drawn(scenario, seed).expect("its targets exist");
    (0..200).map(|seed| most_hurt_at_once(scenario, &drawn(seed))).max().unwrap_or(0)
}

fn most_hurt_at_once(scenario: &Scenario, schedule: &Schedule) -> usize {
    let topology = scenario.shape.topology();
    let sound_after = scenario.nemesis.as_ref().expect("it has a nemesis").sound_after;
    let mut most = 0;
    for now in (0..20_000).step_by(50).map(Micros::from_millis) {
        let hurt = |node: NodeId| {
            schedule.planned().iter().any(|planned| {
                let after = |extra| planned.at <= now && now < planned.until + extra;
                match &planned.fault {
                    Fault::Node { node: other, what } if *other == node => match what {
                        NodeFault::ClockStep { .. } | NodeFault::ClockDrift { .. } => false,
                        NodeFault::Rot { .. } => planned.at <= now,
                        NodeFault::Restore { .. } => planned.until <= now && after(sound_after),
                        NodeFault::Wipe { .. } | NodeFault::Crash { .. } => after(sound_after),
                        _ => after(Micros::ZERO),
                    },
                    Fault::Ways { ways, what: WayFault::Cut {} } => {
                        ways.from == [node] && after(Micros::ZERO)
                    }
                    _ => false,
                }
            })
        };
        let in_dc = topology
            .dcs()
            .iter()
            .map(|dc| topology.nodes_in(dc.id).filter(|node| hurt(node.id)).count());
        most = most.max(in_dc.max().unwrap_or(0));
    }
    most
}
