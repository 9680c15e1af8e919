//! Who leads changes of a key whose answer depends on what is there.

use meridian_service::RequestError;
use meridian_topology::{Replicas, Topology};
use meridian_types::{ConsistencyLevel, DcId, NodeId};
use smallvec::SmallVec;

use crate::required::{Access, tally_for};
use crate::route::{may_coordinate, none_alive};

/// The replicas that may lead a change of a typed key, in the order in which they are asked: the next
/// one only where nothing was sent to the one before.
///
/// The order is the same for every coordinator of a datacenter, so that changes of a key meet on one
/// replica as long as it runs: two clients of a datacenter are given two numbers by `INCR`, and never
/// the same member by `SPOP`. That costs a hop more than [`crate::route`], which plain writes take.
///
/// # Errors
/// As [`crate::route`]. Nothing was written.
pub fn leaders(
    level: ConsistencyLevel,
    local_dc: DcId,
    replicas: Replicas<'_>,
    alive: impl Fn(NodeId) -> bool,
    doubtful: impl Fn(NodeId) -> bool,
    topology: &Topology,
) -> Result<SmallVec<[NodeId; 4]>, RequestError> {
    let tally = tally_for(level, Access::Write, local_dc, replicas)?;
    let living = |dc: DcId| {
        let living = replicas.in_dc(dc).iter().copied().filter(|&node| alive(node));
        let (last, mut nodes): (SmallVec<[NodeId; 4]>, _) =
            living.partition(|&node| doubtful(node));
        nodes.extend_from_slice(&last);
        nodes
    };
    let mut dcs = may_coordinate(level, local_dc, topology).map(living);
    dcs.find(|nodes| !nodes.is_empty())
        .ok_or_else(|| none_alive(level, tally, replicas, alive, topology))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, HOME};

    const QUORUM: ConsistencyLevel = ConsistencyLevel::Quorum;

    #[test]
    fn all_coordinators_of_a_datacenter_ask_the_same_replica_first() {
        let cluster = Cluster::new(&[3, 3]);
        let (home, away) =
            (cluster.replicas().in_dc(HOME).to_vec(), cluster.replicas().in_dc(DcId(1)).to_vec());
        let ask = |level, dead: &[NodeId], doubtful: &[NodeId]| {
            let alive = |node| !dead.contains(&node);
            let doubtful = |node| doubtful.contains(&node);
            leaders(level, HOME, cluster.replicas(), alive, doubtful, &cluster.topology)
        };
        assert_eq!(ask(QUORUM, &[], &[]).unwrap().to_vec(), home);
        assert_eq!(ask(QUORUM, &[], &home[..1]).unwrap().to_vec(), [home[1], home[2], home[0]]);
        assert_eq!(ask(QUORUM, &home[..2], &[]).unwrap().to_vec(), [home[2]]);
        assert_eq!(ask(QUORUM, &home, &[]).unwrap().to_vec(), away, "the nearest one that has any");
        let local = ask(ConsistencyLevel::LocalQuorum, &home, &[]);
        assert!(matches!(local, Err(RequestError::Unavailable { .. })), "local means here");
    }
}
