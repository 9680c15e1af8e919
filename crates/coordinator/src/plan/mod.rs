//! Who must answer, who is asked, and who is down: fixed at the start of a request.
//!
//! A plan is made from the preference list and the control plane's view of who is alive. What cannot be met
//! is refused here, before anything is sent, so that the refusal can say "nothing was written".

mod exhaustive;
mod segments;
#[cfg(test)]
mod tests;

use meridian_service::RequestError;
use meridian_topology::{Epochs, Reach, Replicas, Topology};
use meridian_types::{ConsistencyLevel, DcId, NodeId};
use smallvec::SmallVec;

pub use segments::{Segment, Segments};

use crate::joint::places;
use crate::required::{Access, tally_for};
use crate::tally::{Tally, Verdict};

/// A replica as a plan sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedReplica {
    /// The node.
    pub node: NodeId,
    /// Its datacenter's place in [`Tally::dcs`].
    pub dc: u16,
    /// Whether it is asked: its link is up, and gossip has not given it up.
    pub alive: bool,
}

/// A vnode's replicas. Nine are three datacenters of three; more go to the heap.
pub type PlannedReplicas = SmallVec<PlannedReplica, 9>;

/// How a write goes out.
#[derive(Clone, Debug, PartialEq)]
pub struct WritePlan {
    /// The level.
    pub level: ConsistencyLevel,
    /// The coordinator, which mints the dot as a replica, unless the write has one.
    pub leader: NodeId,
    /// What the level waits for; replicas that are down are counted as failed already.
    pub tally: Tally,
    /// All replicas, those of a datacenter side by side, preferred first.
    pub replicas: PlannedReplicas,
    /// What the copies for each datacenter carry.
    pub epochs: Epochs,
}

impl WritePlan {
    /// Plans a write that `self_id`, a replica, coordinates.
    ///
    /// # Errors
    /// A level that does not fit, or that the replicas alive cannot meet; or `self_id` is no
    /// replica (see [`crate::leaders`]). Nothing was written.
    pub fn new(
        level: ConsistencyLevel,
        local_dc: DcId,
        self_id: NodeId,
        replicas: Replicas<'_>,
        alive: impl Fn(NodeId) -> bool,
        topology: &Topology,
    ) -> Result<Self, RequestError> {
        if !replicas.contains(self_id) {
            tally_for(level, Access::Write, local_dc, replicas)?;
            return Err(RequestError::OwnersChanged { level, write: false });
        }
        Self::named(level, local_dc, self_id, replicas, alive, topology)
    }

    /// Plans a write that has its dot already: `self_id` need not be a replica, and collects the
    /// acknowledgements.
    ///
    /// # Errors
    /// As [`Self::new`], but for the last.
    pub fn named(
        level: ConsistencyLevel,
        local_dc: DcId,
        self_id: NodeId,
        replicas: Replicas<'_>,
        alive: impl Fn(NodeId) -> bool,
        topology: &Topology,
    ) -> Result<Self, RequestError> {
        let mut tally = tally_for(level, Access::Write, local_dc, replicas)?;
        let planned = survey(&mut tally, replicas, |node| node == self_id || alive(node));
        refuse_unreachable(level, &tally, topology)?;
        let epochs = replicas.epochs(Reach::Both);
        Ok(Self { level, leader: self_id, tally, replicas: planned, epochs })
    }

    /// Counts a live replica as failed. It gets neither a copy nor a hint.
    pub fn leave_out(&mut self, node: NodeId) {
        if let Some(at) = self.replicas.iter().position(|it| it.node == node && it.alive) {
            self.tally.fail(self.replicas.remove(at).dc.into());
        }
    }
}

/// How a read goes out.
#[derive(Clone, Debug, PartialEq)]
pub struct ReadPlan {
    /// The level.
    pub level: ConsistencyLevel,
    /// What the level waits for; replicas that are down are counted as failed already.
    pub tally: Tally,
    /// The replicas alive that the level may ask, nearest first: [`Self::contacts`] of them are
    /// asked at once, the others are spares.
    pub replicas: PlannedReplicas,
    /// How many are asked at once.
    pub contacts: usize,
    /// What the requests to each datacenter carry.
    pub epochs: Epochs,
}

impl ReadPlan {
    /// Plans a read of these replicas; while the vnode moves, of those that hold it alone if they are
    /// [`Replicas::held`]. `self_id` need not be a replica. Those that are `doubtful` may refuse it, so
    /// they are asked last; but what is known of them may be old, so they are asked.
    ///
    /// # Errors
    /// A level that does not fit, or that the replicas alive cannot meet.
    pub fn new(
        level: ConsistencyLevel,
        local_dc: DcId,
        self_id: NodeId,
        replicas: Replicas<'_>,
        alive: impl Fn(NodeId) -> bool,
        doubtful: impl Fn(NodeId) -> bool,
        topology: &Topology,
    ) -> Result<Self, RequestError> {
        let mut tally = tally_for(level, Access::Read, local_dc, replicas)?;
        let mut planned = survey(&mut tally, replicas, |node| node == self_id || alive(node));
        refuse_unreachable(level, &tally, topology)?;
        planned.retain(|replica| replica.alive && tally.asks(replica.dc.into()));
        let (nearest, is_replica) = (topology.nearest_dcs(local_dc), replicas.contains(self_id));
        planned.sort_by_cached_key(|replica| {
            let dc = tally.dcs()[usize::from(replica.dc)].dc;
            let hops = match nearest.iter().position(|&near| near == dc) {
                _ if dc == local_dc => 0,
                Some(at) => at + 1,
                None => usize::MAX,
            };
            // While the vnode moves, those that stay count twice.
            let stays = tally.counts_twice(replica.dc.into());
            // A replica asks its successor first, so that its reads of all vnodes share their frames.
            let turn = (is_replica && hops == 0).then(|| replica.node.0.wrapping_sub(self_id.0));
            (doubtful(replica.node), replica.node != self_id, hops, !stays, turn)
        });
        let contacts = contacts_first(&tally, &mut planned);
        let epochs = replicas.epochs(Reach::Both);
        Ok(Self { level, tally, replicas: planned, contacts, epochs })
    }

    /// The replicas that are asked at once, nearest first.
    #[must_use]
    pub fn contacts(&self) -> &[PlannedReplica] {
        &self.replicas[..self.contacts]
    }
}

/// Lists the replicas and counts those that are down as failed.
fn survey(
    tally: &mut Tally,
    replicas: Replicas<'_>,
    alive: impl Fn(NodeId) -> bool,
) -> PlannedReplicas {
    let mut planned = PlannedReplicas::new();
    let mut plan = |node, at| {
        let alive = alive(node);
        if !alive {
            tally.fail(at);
        }
        let dc = u16::try_from(at).unwrap_or(u16::MAX);
        planned.push(PlannedReplica { node, dc, alive });
    };
    if replicas.targets().is_empty() {
        // The tally was made from the same list, so its datacenters are in the same order.
        for (at, (_, nodes)) in replicas.per_dc().enumerate() {
            nodes.iter().for_each(|&node| plan(node, at));
        }
    } else {
        places(replicas, plan);
    }
    planned
}

fn refuse_unreachable(
    level: ConsistencyLevel,
    tally: &Tally,
    topology: &Topology,
) -> Result<(), RequestError> {
    if tally.verdict() == Verdict::Unreachable {
        let (missing, rebuilding) = (tally.shortfalls(topology), Vec::new());
        return Err(RequestError::Unavailable { level, missing, rebuilding });
    }
    Ok(())
}

/// Moves the nearest replicas that suffice for the level to the front; how many they are.
fn contacts_first(tally: &Tally, planned: &mut PlannedReplicas) -> usize {
    if planned.len() == 1 {
        return 1;
    }
    let mut chosen: SmallVec<u16, 4> = tally.dcs().iter().map(|_| 0).collect();
    let mut spares = PlannedReplicas::new();
    planned.retain(|replica| {
        let dc = usize::from(replica.dc);
        let needed = tally.lacks(dc, &chosen);
        if needed {
            chosen[dc] += 1;
        } else {
            spares.push(*replica);
        }
        needed
    });
    // What does not help by itself may do so beside a later one, while the vnode moves.
    let useful = |spares: &PlannedReplicas, chosen: &[u16]| {
        let lacks = |spare: &PlannedReplica| tally.lacks(spare.dc.into(), chosen);
        if tally.is_joint() { spares.iter().position(lacks) } else { None }
    };
    while let Some(at) = useful(&spares, &chosen) {
        chosen[usize::from(spares[at].dc)] += 1;
        planned.push(spares.remove(at));
    }
    let contacts = planned.len();
    planned.extend(spares);
    contacts
}
