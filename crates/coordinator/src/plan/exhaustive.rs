//! Reads from every one of some replicas, which no consistency level expresses.

use meridian_service::RequestError;
use meridian_topology::{Replicas, Topology};
use meridian_types::{ConsistencyLevel, DcId, NodeId};
use smallvec::SmallVec;

use super::{ReadPlan, refuse_unreachable};
use crate::tally::{DcCount, Tally};

impl ReadPlan {
    /// Raises a `LOCAL_QUORUM` plan to all replicas of its datacenter `dc`, so that the read also
    /// finds writes that only one of them has.
    ///
    /// # Errors
    /// One of those replicas is down.
    pub fn requiring_all_in(mut self, dc: DcId, topology: &Topology) -> Result<Self, RequestError> {
        let raise = |count: &DcCount| DcCount {
            required: if count.dc == dc { count.replicas } else { 0 },
            ..*count
        };
        // The staying, leaving and joining replicas of a moving vnode have one count each. All of
        // them together are more than any joint quorum.
        self.tally = Tally::new(0, false, self.tally.dcs().iter().map(raise).collect(), None);
        refuse_unreachable(self.level, &self.tally, topology)?;
        self.contacts = self.replicas.len();
        Ok(self)
    }

    /// Plans a read that needs the answer of each wanted replica, whether or not it is thought to be
    /// alive. `level` only selects the class of reads that they must be eligible for.
    ///
    /// # Errors
    /// No replica is wanted.
    pub fn of_each(
        level: ConsistencyLevel,
        (local_dc, self_id): (DcId, NodeId),
        replicas: Replicas<'_>,
        is_wanted: impl Fn(NodeId) -> bool,
        topology: &Topology,
    ) -> Result<Self, RequestError> {
        let one = ConsistencyLevel::One;
        let mut plan = Self::new(one, local_dc, self_id, replicas, |_| true, |_| false, topology)?;
        plan.replicas.retain(|replica| is_wanted(replica.node));
        let none = |count: &DcCount| DcCount { required: 0, failed: count.replicas, ..*count };
        let mut counts: SmallVec<DcCount, 4> = plan.tally.dcs().iter().map(none).collect();
        for replica in &plan.replicas {
            let count = &mut counts[usize::from(replica.dc)];
            (count.required, count.failed) = (count.required + 1, count.failed - 1);
        }
        plan.tally = Tally::new(1, false, counts, None);
        refuse_unreachable(level, &plan.tally, topology)?;
        Ok(Self { level, contacts: plan.replicas.len(), ..plan })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, HOME};

    #[test]
    fn every_local_replica_is_needed_and_no_other() {
        let cluster = Cluster::new(&[3, 3]);
        let (replicas, topology) = (cluster.replicas(), &cluster.topology);
        let local = replicas.in_dc(HOME);
        let plan = |alive: &dyn Fn(NodeId) -> bool| {
            let level = ConsistencyLevel::LocalQuorum;
            let quorum = ReadPlan::new(level, HOME, local[0], replicas, alive, |_| false, topology);
            quorum.unwrap().requiring_all_in(HOME, topology)
        };
        let partitioned = plan(&|node| local.contains(&node)).unwrap();
        assert_eq!(partitioned.contacts().len(), 3);
        assert_eq!(plan(&|_| true).unwrap().contacts(), partitioned.contacts());
        let refused = plan(&|node| node != local[2]).unwrap_err().to_string();
        assert!(refused.contains("needs 3 of 3 replicas, 2 alive"), "{refused}");
    }
}
