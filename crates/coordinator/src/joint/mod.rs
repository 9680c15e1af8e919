//! What a level needs while a vnode moves: its numbers among those that hold the vnode, and among
//! those that it moves to (`docs/internals/topology-changes.md`). As in Raft's joint consensus (Ongaro 2014,
//! section 4.3), with a node in both lists counted in both.
//!
//! A datacenter in which the vnode moves has three places in a tally: the replicas that stay, those
//! that leave, those that join. A level that counts over all datacenters must be met whichever list is
//! taken for each of them. For a majority that is `Σ (2·acked − replicas) > 0` for every choice, so
//! for the smaller of both in each datacenter: one sum, not one for each choice.

use meridian_topology::Replicas;
use meridian_types::{ConsistencyLevel, DcId, NodeId};
use smallvec::SmallVec;

use crate::required::count;
use crate::tally::DcCount;

/// What a level counts over all datacenters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Total {
    /// So many answers; 0 where only those of single datacenters count.
    Number(usize),
    Majority,
    All,
}

impl Total {
    pub(crate) fn of(level: ConsistencyLevel, total: usize) -> Self {
        match level {
            ConsistencyLevel::Quorum => Self::Majority,
            ConsistencyLevel::All => Self::All,
            _ => Self::Number(total),
        }
    }

    /// What answers are worth together at least, each 2, of which a list's own [`Self::weight`] is
    /// taken off.
    fn need(self) -> i32 {
        match self {
            Self::Number(number) => 2 * i32::from(count(number)),
            Self::Majority => 1,
            Self::All => 0,
        }
    }

    fn weight(self, replicas: u16) -> i32 {
        match self {
            Self::Number(_) => 0,
            Self::Majority => i32::from(replicas),
            Self::All => 2 * i32::from(replicas),
        }
    }
}

/// What both lists of owners need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Joint {
    total: Total,
    /// The datacenters in which the vnode moves, in their order.
    splits: SmallVec<Split, 1>,
}

/// A datacenter in which the vnode moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Split {
    /// The place of the replicas that stay. Behind it are those that leave, and those that join.
    first: usize,
    /// How many answers are needed of those that hold the vnode, and of those that it moves to.
    required: [u16; 2],
    /// How many replicas these lists have.
    replicas: [u16; 2],
}

impl Split {
    /// The counts of both lists, from those of the three places.
    fn both(&self, counts: impl Fn(usize) -> u16) -> [u16; 2] {
        let stay = counts(self.first);
        [stay + counts(self.first + 1), stay + counts(self.first + 2)]
    }

    /// What these answers are worth to a total, by either list.
    fn worth(&self, total: Total, counts: impl Fn(usize) -> u16) -> [i32; 2] {
        let [held, target] = self.both(counts);
        let of = |count, replicas| 2 * i32::from(count) - total.weight(replicas);
        [of(held, self.replicas[0]), of(target, self.replicas[1])]
    }
}

impl Joint {
    /// Gives datacenters in which the vnode moves their three places.
    pub(crate) fn split(
        replicas: Replicas<'_>,
        total: Total,
        required: impl Fn(DcId, usize) -> u16,
        dcs: &mut SmallVec<DcCount, 4>,
    ) -> Self {
        let mut splits = SmallVec::new();
        let settled = std::mem::take(dcs);
        for (mut dc, (_, held)) in settled.into_iter().zip(replicas.per_dc()) {
            let Some(target) = replicas.targets().iter().find(|target| target.dc == dc.dc) else {
                dcs.push(dc);
                continue;
            };
            let stay = held.iter().filter(|node| target.nodes.contains(node)).count();
            splits.push(Split {
                first: dcs.len(),
                required: [dc.required, required(dc.dc, target.nodes.len())],
                replicas: [count(held.len()), count(target.nodes.len())],
            });
            dc.required = 0;
            for replicas in [stay, held.len() - stay, target.nodes.len() - stay] {
                dcs.push(DcCount { replicas: count(replicas), ..dc });
            }
        }
        Self { total, splits }
    }

    /// Whether so many answers from each place are enough.
    pub(crate) fn is_enough(&self, dcs: &[DcCount], counts: impl Fn(usize) -> u16) -> bool {
        let each = self.settled(dcs).all(|at| counts(at) >= dcs[at].required)
            && self.splits.iter().all(|split| {
                let [held, target] = split.both(&counts);
                held >= split.required[0] && target >= split.required[1]
            });
        each && !self.lacks_in_total(dcs, counts)
    }

    /// Whether one answer more from a place would help.
    pub(crate) fn lacks(&self, dcs: &[DcCount], at: usize, counts: impl Fn(usize) -> u16) -> bool {
        let lacks_in_total = self.lacks_in_total(dcs, &counts);
        let Some(split) = self.split_of(at) else {
            return lacks_in_total || counts(at) < dcs[at].required;
        };
        let [held, target] = split.both(&counts);
        let (in_held, in_target) = (at != split.first + 2, at != split.first + 1);
        let [by_held, by_target] = split.worth(self.total, &counts);
        // Only the list that is worth less counts.
        let helps = in_held && by_held <= by_target || in_target && by_target <= by_held;
        in_held && held < split.required[0]
            || in_target && target < split.required[1]
            || lacks_in_total && helps
    }

    /// Whether the level needs answers of a datacenter by itself.
    pub(crate) fn asks(&self, at: usize) -> bool {
        self.split_of(at).is_some_and(|split| split.required != [0, 0])
    }

    /// Whether the replicas of a place are in both lists.
    pub(crate) fn counts_twice(&self, at: usize) -> bool {
        self.splits.iter().any(|split| split.first == at)
    }

    /// The lists instead of the places, and whether each is one that the vnode moves to.
    pub(crate) fn lists(&self, dcs: &[DcCount]) -> Vec<(bool, DcCount)> {
        let mut lists: Vec<_> = self.settled(dcs).map(|at| (false, dcs[at])).collect();
        for split in &self.splits {
            let replicas = split.both(|at| dcs[at].replicas);
            let acked = split.both(|at| dcs[at].acked);
            let failed = split.both(|at| dcs[at].failed);
            lists.extend([0, 1].map(|list| {
                let count = DcCount {
                    dc: dcs[split.first].dc,
                    required: split.required[list],
                    replicas: replicas[list],
                    acked: acked[list],
                    failed: failed[list],
                };
                (list == 1, count)
            }));
        }
        lists.sort_by_key(|(next, count)| (count.dc, *next));
        lists
    }

    fn lacks_in_total(&self, dcs: &[DcCount], counts: impl Fn(usize) -> u16) -> bool {
        if self.total == Total::Number(0) {
            return false;
        }
        let settled = self
            .settled(dcs)
            .map(|at| 2 * i32::from(counts(at)) - self.total.weight(dcs[at].replicas));
        let moving = self.splits.iter().map(|split| {
            let [held, target] = split.worth(self.total, &counts);
            held.min(target)
        });
        settled.chain(moving).sum::<i32>() < self.total.need()
    }

    fn settled(&self, dcs: &[DcCount]) -> impl Iterator<Item = usize> {
        (0..dcs.len()).filter(|at| self.split_of(*at).is_none())
    }

    fn split_of(&self, at: usize) -> Option<&Split> {
        self.splits.iter().find(|split| (split.first..split.first + 3).contains(&at))
    }
}

/// All replicas of a vnode that moves, each once, with its place in the tally: those that hold the
/// vnode as they are preferred, behind them those that join.
pub(crate) fn places(replicas: Replicas<'_>, mut place: impl FnMut(NodeId, usize)) {
    let mut first = 0;
    for (dc, held) in replicas.per_dc() {
        let Some(target) = replicas.targets().iter().find(|target| target.dc == dc) else {
            held.iter().for_each(|&node| place(node, first));
            first += 1;
            continue;
        };
        for &node in held {
            place(node, first + usize::from(!target.nodes.contains(&node)));
        }
        for &node in target.nodes.iter().filter(|node| !held.contains(node)) {
            place(node, first + 2);
        }
        first += 3;
    }
}

#[cfg(test)]
mod tests;
