//! The replicas that may execute a write.

use meridian_service::RequestError;
use meridian_topology::{Replicas, Topology};
use meridian_types::{ConsistencyLevel, DcId, NodeId};
use smallvec::SmallVec;

use crate::required::{Access, tally_for};
use crate::tally::Tally;

/// The live replicas of the nearest datacenter that has any, with the `doubtful` ones last.
///
/// The order is the same for every coordinator of a datacenter, so that the commands on a key meet
/// on one replica.
///
/// # Errors
/// The level does not fit, or no replica that it allows is alive. Nothing was written.
pub fn leaders(
    level: ConsistencyLevel,
    local_dc: DcId,
    replicas: Replicas<'_>,
    alive: impl Fn(NodeId) -> bool,
    doubtful: impl Fn(NodeId) -> bool,
    topology: &Topology,
) -> Result<SmallVec<NodeId, 4>, RequestError> {
    let tally = tally_for(level, Access::Write, local_dc, replicas)?;
    let living = |dc: DcId| {
        let living = replicas.in_dc(dc).iter().copied().filter(|&node| alive(node));
        let (last, mut nodes): (SmallVec<NodeId, 4>, _) = living.partition(|&node| doubtful(node));
        nodes.extend(&last);
        nodes
    };
    let mut dcs = may_coordinate(level, local_dc, topology).map(living);
    dcs.find(|nodes| !nodes.is_empty())
        .ok_or_else(|| none_alive(level, tally, replicas, alive, topology))
}

/// The datacenters whose replicas may take a write over, nearest first: at a local level this one alone.
pub fn may_coordinate(
    level: ConsistencyLevel,
    local_dc: DcId,
    topology: &Topology,
) -> impl Iterator<Item = DcId> {
    let local_only = matches!(level, ConsistencyLevel::LocalOne | ConsistencyLevel::LocalQuorum);
    let further: &[DcId] = if local_only { &[] } else { topology.nearest_dcs(local_dc) };
    std::iter::once(local_dc).chain(further.iter().copied())
}

/// Says where replicas are missing.
fn none_alive(
    level: ConsistencyLevel,
    mut tally: Tally,
    replicas: Replicas<'_>,
    alive: impl Fn(NodeId) -> bool,
    topology: &Topology,
) -> RequestError {
    for (at, (_, nodes)) in replicas.per_dc().enumerate() {
        for _ in nodes.iter().filter(|&&node| !alive(node)) {
            tally.fail(at);
        }
    }
    let (missing, rebuilding) = (tally.shortfalls(topology), Vec::new());
    RequestError::Unavailable { level, missing, rebuilding }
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
