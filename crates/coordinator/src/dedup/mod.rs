//! Decides whether a write is new, repeated or unknown. Every ordering asks here.
//!
//! The ordering collects one [`Report`] from each node that it asks, and names the [`Holders`]: the
//! nodes that have an earlier attempt if there is one. Five rules give the [`Verdict`].
//!
//! | Rule | Disabled by |
//! |---|---|
//! | A write is repeated if any node has stored an attempt | [`Mutation::IgnoreStoredAttempt`] |
//! | It is not new while an attempt may have been stored, or may still be | [`Mutation::IgnoreOpenAttempt`] |
//! | A node denies it only if it would remember an attempt | [`Mutation::TrustShortMemory`] |
//! | It is new only if the nodes that have not denied it cannot be its holders | [`Mutation::TrustOneDenial`] |
//! | An offer that a minority will store is new only with a majority's [`Pledge`]s | [`Mutation::IgnorePledges`] |
//!
//! A verdict describes the past. To keep an earlier attempt from applying afterwards, each ordering
//! has its own fence ([`Mutation::IgnoreRetryFence`]).
//!
//! | Ordering | Holders | Fence |
//! |---|---|---|
//! | An offer | A majority | A replica works on one attempt at a time, and keeps its [`Pledge`] |
//! | A withdrawn offer | Any witness | [`Fences`](crate::offer::Fences) |
//! | A vote | A majority | The [`Ledger`](crate::leadership::Ledger) |
//! | The batchlog | A majority | The [`Attempts`](crate::batch::Attempts) of nodes that every attempt meets |
//! | Paxos | The register, and then a majority | A decision of the register |
//! | A restore | The node that got the batch | One attempt runs at a time |
//!
//! Those majorities belong to one datacenter. At QUORUM, [`HomeVotes`] keep all attempts of an offer
//! or a vote in the same one ([`Mutation::IgnoreHomes`]).

mod home;
#[cfg(test)]
mod model;

use meridian_crdt::Dot;
use meridian_types::{Hlc, Millis, Mutation, NodeId, WriteId, broken, guarded};
use smallvec::SmallVec;

pub use self::home::HomeVotes;
use crate::leadership::Electorate;

/// How long a client may repeat a write, in milliseconds.
pub const REPEAT_MS: u64 = 600_000;

/// The time in a write ID is ignored if it is further ahead than this, in milliseconds.
const MAX_AHEAD_MS: u64 = 1_000;

type Nodes = SmallVec<NodeId, 4>;

/// What one node knows of the earlier attempts of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report<T> {
    /// It has stored one, with this result.
    Stored(T),
    /// One is undecided, or its result is lost.
    Open,
    /// It has never stored one.
    Absent,
    /// It has no trace of one, but may have lost it.
    Forgetful,
}

impl<T> Report<T> {
    /// The report of a node without a trace of the write. It remembers the last `memory_ms`, and
    /// the first attempt is at most `age_ms` old.
    #[must_use]
    pub fn absent(memory_ms: u64, age_ms: u64) -> Self {
        Self::denial(memory_ms > age_ms)
    }

    /// As [`Self::absent`], for a node that knows whether it would remember the write.
    #[must_use]
    pub fn denial(remembers: bool) -> Self {
        if remembers || broken(Mutation::TrustShortMemory) { Self::Absent } else { Self::Forgetful }
    }

    /// The verdict if no other node can have the write.
    #[must_use]
    pub fn verdict(self) -> Verdict<T> {
        let only = NodeId(0);
        let mut lookup = Lookup::new(Holders::any_of([only]));
        lookup.record(only, self);
        lookup.into_verdict()
    }
}

/// How old the first attempt of a client's write can be. A node cannot tell it from a repeat, so
/// only the time in a version 7 UUID makes it younger than [`REPEAT_MS`].
#[must_use]
pub fn max_age_ms(id: WriteId, now: Millis) -> u64 {
    let made = Millis(id.0.as_u64_pair().0 >> 16);
    let has_time = id.0.get_version_num() == 7 && made.since(now) <= MAX_AHEAD_MS;
    if has_time { now.since(made).min(REPEAT_MS) } else { REPEAT_MS }
}

/// The nodes that have an earlier attempt, if there is one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holders {
    /// At least one of these. There is no earlier attempt to look for if the list is empty.
    AnyOf(Nodes),
    /// A majority of the owners. While the vnode moves, it may be one of the next owners instead.
    Majority(Electorate),
}

impl Holders {
    /// At least one of these nodes.
    pub fn any_of(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        Self::AnyOf(nodes.into_iter().collect())
    }

    /// The nodes whose reports matter.
    #[must_use]
    pub fn nodes(&self) -> Nodes {
        match self {
            Self::AnyOf(nodes) => nodes.clone(),
            Self::Majority(electorate) => electorate.nodes().collect(),
        }
    }

    /// Whether the chosen nodes include one of every possible set of holders.
    #[must_use]
    pub fn are_covered_by(&self, is_chosen: impl Fn(NodeId) -> bool) -> bool {
        let chosen = |nodes: &[NodeId]| nodes.iter().filter(|it| is_chosen(**it)).count();
        match self {
            _ if broken(Mutation::TrustOneDenial) && chosen(&self.nodes()) > 0 => true,
            Self::AnyOf(nodes) => chosen(nodes) == nodes.len(),
            Self::Majority(Electorate { owners, target }) => {
                [owners, target].into_iter().all(|nodes| 2 * chosen(nodes) >= nodes.len())
            }
        }
    }
}

/// What an ordering does with a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict<T> {
    /// No earlier attempt has been acknowledged, so this one runs.
    New,
    /// This result of an earlier attempt stands for it.
    Repeated(T),
    /// It must not run, unless further reports make it new.
    Unknown,
}

/// A replica's word to accept the offer of only one attempt of a write.
///
/// An offer is stored by its minter and one witness. Where those are no majority, the minter first
/// gets the pledges of one, so some replica hears of both of any two attempts. It refuses the
/// older one, or tells the younger one that it is contested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pledge {
    stamp: Hlc,
    /// The attempt's dot.
    pub dot: Dot,
    /// Whether another minter had a pledge before, and so may still have its offer accepted elsewhere.
    pub is_contested: bool,
}

impl Pledge {
    /// Whether an offer from `minter` to `witness` needs pledges.
    #[must_use]
    pub fn is_needed(holders: &Holders, minter: NodeId, witness: NodeId) -> bool {
        let stores = |node| node == minter || node == witness;
        let decides = matches!(holders, Holders::Majority(all) if all.is_majority(stores));
        !decides && !broken(Mutation::IgnorePledges)
    }

    /// The pledge that replaces `held`; `None` if that belongs to a younger attempt.
    #[must_use]
    pub fn after(held: Option<Self>, stamp: Hlc, dot: Dot) -> Option<Self> {
        // A minter settles one attempt before it begins the next.
        let is_contested = held.is_some_and(|it| it.is_contested || it.dot.actor != dot.actor);
        let pledge = Self { stamp, dot, is_contested };
        held.is_none_or(|it| it <= pledge).then_some(pledge)
    }
}

/// The reports on one write.
#[derive(Clone, Debug)]
pub struct Lookup<T> {
    holders: Holders,
    stored: Option<T>,
    is_open: bool,
    needs_pledges: bool,
    is_contested: bool,
    absent: Nodes,
    forgetful: Nodes,
    /// The nodes that reported an attempt. No rule reads it, so it can check the rules.
    objectors: Nodes,
}

impl<T> Lookup<T> {
    /// A lookup without reports.
    #[must_use]
    pub fn new(holders: Holders) -> Self {
        Self {
            holders,
            stored: None,
            is_open: false,
            needs_pledges: false,
            is_contested: false,
            absent: Nodes::new(),
            forgetful: Nodes::new(),
            objectors: Nodes::new(),
        }
    }

    /// A lookup in which each denial is a [`Pledge`], also that of a forgetful node.
    #[must_use]
    pub fn with_pledges(holders: Holders) -> Self {
        Self { needs_pledges: true, ..Self::new(holders) }
    }

    /// Notes a contested pledge. Any two replicas without a pledge may then store the other attempt.
    pub const fn contest(&mut self) {
        self.is_contested = true;
    }

    /// Adds a node's report. Of several results, the first counts.
    pub fn record(&mut self, node: NodeId, report: Report<T>) {
        const CONTRADICTION: &str = "a node that may have lost a write does not deny it";
        match report {
            Report::Stored(_) | Report::Open => self.objectors.push(node),
            Report::Absent => debug_assert!(!self.forgetful.contains(&node), "{CONTRADICTION}"),
            Report::Forgetful => {
                debug_assert!(!self.absent.contains(&node) || !guarded(), "{CONTRADICTION}")
            }
        }
        let denials = match report {
            Report::Stored(result) if !broken(Mutation::IgnoreStoredAttempt) => {
                self.stored.get_or_insert(result);
                return;
            }
            Report::Open if !broken(Mutation::IgnoreOpenAttempt) => {
                self.is_open = true;
                return;
            }
            Report::Forgetful => &mut self.forgetful,
            Report::Stored(_) | Report::Open | Report::Absent => &mut self.absent,
        };
        denials.push(node);
    }

    /// Whether the verdict is unknown only because too few nodes remember enough or have reported.
    #[must_use]
    pub fn needs_reports(&self) -> bool {
        self.stored.is_none() && !self.is_open && !self.is_denied()
    }

    /// Whether enough nodes have no trace of the write, if one counts those that may have lost it.
    #[must_use]
    pub fn has_no_trace(&self) -> bool {
        self.holders.are_covered_by(|node| self.has_answered(node))
    }

    fn has_answered(&self, node: NodeId) -> bool {
        self.absent.contains(&node) || self.forgetful.contains(&node)
    }

    fn is_denied(&self) -> bool {
        let is_exclusive = match &self.holders {
            Holders::Majority(all) if self.needs_pledges => {
                let others = all.nodes().filter(|node| !self.has_answered(*node)).count();
                all.is_majority(|node| self.has_answered(node))
                    && (!self.is_contested || others < 2)
            }
            _ => true,
        };
        is_exclusive && self.holders.are_covered_by(|node| self.absent.contains(&node))
    }

    /// The verdict of the reports so far.
    #[must_use]
    pub fn into_verdict(mut self) -> Verdict<T> {
        match self.stored.take() {
            Some(result) => Verdict::Repeated(result),
            None if self.is_open || !self.is_denied() => Verdict::Unknown,
            None => {
                if guarded() {
                    self.assert_new();
                }
                Verdict::New
            }
        }
    }

    /// A write that is wrongly found new is applied twice, so these checks stay on in release builds.
    fn assert_new(&self) {
        assert!(self.objectors.is_empty(), "a write with a stored or open attempt is never new");
        let may_hold = |node| !self.absent.contains(&node);
        let may_be_acknowledged = match &self.holders {
            Holders::AnyOf(nodes) => nodes.iter().copied().any(may_hold),
            Holders::Majority(electorate) => electorate.is_majority(may_hold),
        };
        assert!(!may_be_acknowledged, "the nodes that have not denied a new write cannot hold it");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_attempt_outranks_an_open_one_which_outranks_denials() {
        let verdict = |reports: [Report<u8>; 2]| {
            let mut lookup = Lookup::new(Holders::any_of([NodeId(0)]));
            (0..).zip(reports).for_each(|(node, report)| lookup.record(NodeId(node), report));
            lookup.into_verdict()
        };
        assert_eq!(verdict([Report::Absent, Report::Forgetful]), Verdict::New);
        assert_eq!(verdict([Report::Forgetful, Report::Absent]), Verdict::Unknown);
        assert_eq!(verdict([Report::Absent, Report::Open]), Verdict::Unknown);
        assert_eq!(verdict([Report::Open, Report::Stored(7)]), Verdict::Repeated(7));
    }

    /// Gives the reports of three owners a verdict while a rule is left out.
    #[cfg(debug_assertions)]
    fn decide_without(rule: Mutation, reports: [Report<u8>; 3]) {
        let owners = (0..3).map(NodeId).collect();
        let electorate = Electorate { owners, target: std::iter::empty().collect() };
        let mut lookup = Lookup::new(Holders::Majority(electorate));
        meridian_types::leave_out(Some(rule));
        (0..).zip(reports).for_each(|(node, report)| lookup.record(NodeId(node), report));
        _ = lookup.into_verdict();
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic = "a stored or open attempt is never new"]
    fn an_assertion_stops_a_stored_write_from_being_new() {
        let reports = [Report::Absent, Report::Absent, Report::Stored(7)];
        decide_without(Mutation::IgnoreStoredAttempt, reports);
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic = "a stored or open attempt is never new"]
    fn an_assertion_stops_an_open_write_from_being_new() {
        decide_without(Mutation::IgnoreOpenAttempt, [Report::Absent, Report::Absent, Report::Open]);
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic = "have not denied a new write cannot hold it"]
    fn an_assertion_stops_one_denial_from_making_a_write_new() {
        let reports = [Report::Absent, Report::Forgetful, Report::Forgetful];
        decide_without(Mutation::TrustOneDenial, reports);
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic = "may have lost a write does not deny it"]
    fn a_forgetful_node_cannot_also_deny_a_write() {
        let mut lookup = Lookup::<u8>::new(Holders::any_of([NodeId(0)]));
        lookup.record(NodeId(0), Report::Forgetful);
        lookup.record(NodeId(0), Report::Absent);
    }

    #[test]
    fn only_a_plausible_time_makes_an_id_young() {
        let age = |made: u128, version: u128| {
            let id = WriteId::from_bytes((made << 80 | version << 76).to_be_bytes());
            max_age_ms(id, Millis(1_000_000))
        };
        assert_eq!([age(999_700, 7), age(1_000_500, 7)], [300, 0]);
        assert_eq!([age(999_700, 4), age(1_002_000, 7), age(1, 7)], [REPEAT_MS; 3]);
    }
}
