//! Writes for a datacenter whose links have no room.

use meridian_crdt::Context;
use meridian_types::{ConsistencyLevel, DcId, Millis, NodeId};

use super::super::{PutAction, PutActions, PutEvent, PutMachine, PutTiming, PutWrite};
use crate::plan::WritePlan;
use crate::testing::{Cluster, HOME, delta, dot, row_key};

#[test]
fn a_write_takes_a_free_link_or_is_left_to_repair_unless_its_level_needs_it() {
    use ConsistencyLevel::{All, EachQuorum, LocalQuorum, One, Quorum};
    let cluster = Cluster::new(&[3, 3]);
    let (leader, replicas) = (cluster.leader(), cluster.replicas());
    let remote = replicas.in_dc(DcId(1));
    for level in [One, LocalQuorum, Quorum, EachQuorum, All] {
        for free in remote.iter().copied().map(Some).chain([None]) {
            let plan = WritePlan::new(level, HOME, leader, replicas, |_| true, &cluster.topology);
            let (write, mut out) = (PutWrite { row: row_key(), write_id: None }, PutActions::new());
            let timing = PutTiming { deadline: Millis(100), hint_after_ms: 100 };
            let mut machine = PutMachine::start(plan.unwrap(), write, timing, &mut out);
            machine.avoid(|node| Some(node) != free);
            let minted = PutEvent::Minted(delta(dot(leader, 1), "value", Context::default()));
            machine.step(minted, Millis(0), &mut out);
            let (mut reached, mut left) = (Vec::<NodeId>::new(), 0);
            for action in std::mem::take(&mut out) {
                match action {
                    PutAction::Send { to, write } => {
                        let is_forwarder =
                            free.is_none_or(|it| it == to) && write.forward_to.len() == 2;
                        assert_eq!(remote.contains(&to), is_forwarder, "{level}");
                        reached.extend(write.forward_to.into_iter().chain([to]));
                    }
                    PutAction::LeaveToRepair { .. } => left += 1,
                    _ => {}
                }
            }
            let is_left = free.is_none() && matches!(level, One | LocalQuorum);
            assert_eq!((reached.len(), left), if is_left { (2, 3) } else { (5, 0) }, "{level}");
            for from in reached {
                machine.step(PutEvent::ReplicaAcked { from }, Millis(1), &mut out);
            }
            assert!(machine.is_done(), "{level}");
        }
    }
}
