//! Counting answers: has a level got what it waits for, and can it still get it?

use meridian_service::{DcShortfall, DcTally};
use meridian_topology::Topology;
use meridian_types::DcId;
use smallvec::SmallVec;

use crate::joint::Joint;

/// What a tally says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// More answers are needed, and may still come.
    Pending,
    /// The level has what it waits for.
    Met,
    /// Too many replicas failed: the level cannot be met any more.
    Unreachable,
}

/// What a level needs of one datacenter, and how far it came there. One in which the vnode moves has
/// three of these side by side: see `joint`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DcCount {
    /// The datacenter.
    pub dc: DcId,
    /// How many answers the level needs there; 0 where it counts over all datacenters only.
    pub required: u16,
    /// How many replicas there are.
    pub replicas: u16,
    /// How many answered.
    pub acked: u16,
    /// How many are known not to answer.
    pub failed: u16,
}

impl DcCount {
    pub(crate) fn alive(&self) -> u16 {
        self.replicas.saturating_sub(self.failed)
    }
}

/// Counts the answers of a vnode's replicas against a level.
///
/// A level is a number over all datacenters together and a number for each; both must be reached.
/// Who may ack or fail, and that a replica does so once, is for the machines to see to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tally {
    /// The answers needed over all datacenters; 0 where only those of single datacenters count.
    total: u16,
    /// At ANY: whether a durable hint is as good as a replica; and whether there is one.
    hint: Option<bool>,
    dcs: SmallVec<DcCount, 4>,
    /// What both lists of owners need, while the vnode moves.
    joint: Option<Box<Joint>>,
}

impl Tally {
    pub(crate) fn new(
        total: u16,
        hint_counts: bool,
        dcs: SmallVec<DcCount, 4>,
        joint: Option<Box<Joint>>,
    ) -> Self {
        Self { total, hint: hint_counts.then_some(false), dcs, joint }
    }

    /// The datacenters that hold replicas.
    #[must_use]
    pub fn dcs(&self) -> &[DcCount] {
        &self.dcs
    }

    /// How many answered, in all datacenters.
    #[must_use]
    pub fn acked(&self) -> u16 {
        self.dcs.iter().map(|dc| dc.acked).sum()
    }

    /// Whether the level has what it waits for.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        if self.hint == Some(true) {
            return Verdict::Met;
        }
        if let Some(joint) = &self.joint {
            return match () {
                () if joint.is_enough(&self.dcs, |at| self.dcs[at].acked) => Verdict::Met,
                () if joint.is_enough(&self.dcs, |at| self.dcs[at].alive()) => Verdict::Pending,
                () if self.hint.is_some() => Verdict::Pending,
                () => Verdict::Unreachable,
            };
        }
        let (mut acked, mut alive, mut met, mut reachable) = (0, 0, true, true);
        for dc in &self.dcs {
            acked += dc.acked;
            alive += dc.alive();
            met &= dc.acked >= dc.required;
            reachable &= dc.alive() >= dc.required;
        }
        if met && acked >= self.total {
            Verdict::Met
        } else if reachable && (alive >= self.total || self.hint.is_some()) {
            Verdict::Pending
        } else {
            Verdict::Unreachable
        }
    }

    /// Whether the level asks anything of the replicas in a place.
    pub(crate) fn asks(&self, at: usize) -> bool {
        self.total > 0
            || self.dcs[at].required > 0
            || self.joint.as_ref().is_some_and(|joint| joint.asks(at))
    }

    /// Whether both lists of a vnode that moves are counted.
    pub(crate) fn is_joint(&self) -> bool {
        self.joint.is_some()
    }

    /// Whether an answer from a place counts for both lists of a vnode that moves.
    pub(crate) fn counts_twice(&self, at: usize) -> bool {
        self.joint.as_ref().is_some_and(|joint| joint.counts_twice(at))
    }

    /// Whether one answer more from a place would bring the level nearer, where so many from each are
    /// counted already.
    pub(crate) fn lacks(&self, at: usize, counted: &[u16]) -> bool {
        match &self.joint {
            Some(joint) => joint.lacks(&self.dcs, at, |at| counted[at]),
            None => counted[at] < self.dcs[at].required || counted.iter().sum::<u16>() < self.total,
        }
    }

    /// A replica answered.
    pub(crate) fn ack(&mut self, at: usize) {
        self.dcs[at].acked += 1;
    }

    /// An answer does not count any more: another one is asked for.
    pub(crate) fn retract(&mut self, at: usize) {
        self.dcs[at].acked -= 1;
    }

    /// A replica does not answer.
    pub(crate) fn fail(&mut self, at: usize) {
        self.dcs[at].failed += 1;
    }

    /// A replica that was thought not to answer did.
    pub(crate) fn revive(&mut self, at: usize) {
        self.dcs[at].failed -= 1;
    }

    /// A durable hint is kept for some replica.
    pub(crate) fn hint_stored(&mut self) {
        if let Some(stored) = &mut self.hint {
            *stored = true;
        }
    }

    /// The same level with nothing counted yet but failures.
    pub(crate) fn without_acks(&self) -> Self {
        let mut fresh = self.clone();
        for dc in &mut fresh.dcs {
            dc.acked = 0;
        }
        fresh
    }

    /// Where too few replicas are alive.
    pub(crate) fn shortfalls(&self, topology: &Topology) -> Vec<DcShortfall> {
        let counts = self.lists();
        let mut missing: Vec<DcShortfall> = counts
            .iter()
            .filter(|(_, dc)| dc.alive() < dc.required)
            .map(|(next, dc)| DcShortfall {
                datacenter: list_name(topology, dc.dc, *next),
                required: dc.required.into(),
                alive: dc.alive().into(),
                replicas: dc.replicas.into(),
            })
            .collect();
        let held = || counts.iter().filter(|(next, _)| !next).map(|(_, dc)| dc);
        let alive: u16 = held().map(DcCount::alive).sum();
        let falls_short = match &self.joint {
            Some(_) => missing.is_empty() && self.verdict() == Verdict::Unreachable,
            None => alive < self.total,
        };
        if falls_short {
            missing.push(DcShortfall {
                datacenter: "*".to_owned(),
                required: self.total.into(),
                alive: alive.into(),
                replicas: held().map(|dc| usize::from(dc.replicas)).sum(),
            });
        }
        missing
    }

    /// Who answered, for an error. A read leaves out the datacenters that it asks nothing of.
    pub(crate) fn report(&self, topology: &Topology, write: bool) -> Vec<DcTally> {
        self.lists()
            .iter()
            .filter(|(_, dc)| write || self.total > 0 || dc.required > 0)
            .map(|(next, dc)| DcTally {
                datacenter: list_name(topology, dc.dc, *next),
                acked: dc.acked.into(),
                required: dc.required.into(),
                replicas: dc.replicas.into(),
            })
            .collect()
    }

    /// The lists of owners, and whether each is one that the vnode moves to.
    fn lists(&self) -> Vec<(bool, DcCount)> {
        match &self.joint {
            Some(joint) => joint.lists(&self.dcs),
            None => self.dcs.iter().map(|dc| (false, *dc)).collect(),
        }
    }
}

fn list_name(topology: &Topology, dc: DcId, next: bool) -> String {
    let name = dc_name(topology, dc);
    if next { format!("{name} (next layout)") } else { name }
}

fn dc_name(topology: &Topology, dc: DcId) -> String {
    topology.dc_name(dc).map_or_else(|| format!("datacenter {dc}"), str::to_owned)
}
