//! Forced reconfiguration of a chain that has lost a majority of its acceptors.
//!
//! An acceptor is lost when an operator declares its node dead, or when the node returns with an
//! empty disk. Without a majority no ballot can succeed, so one node issues the next decree alone:
//!
//! 1. **Gather.** It learns the latest decree from every node that is not dead.
//! 2. **Survey.** It asks for incarnations, and stops if a quorum of the acceptors survives.
//! 3. **Fence.** The survivors promise a ballot above every ordinary one and report their votes.
//!    A proposal that still counts votes of lost acceptors can then gain no more.
//! 4. **Gather again.** The lost acceptors may have decided a version since step 1. If so,
//!    recovery continues from that version.
//! 5. **Force.** The highest vote may have been decided, so it becomes the next decree. Without a
//!    vote, the next decree keeps the value and names new acceptors.
//!
//! The steps repeat, because an adopted vote can name lost acceptors too.
//!
//! Surviving nodes never hold different decrees of one version. A decree that only lost disks held
//! is forgotten. This rests on four assumptions:
//!
//! - A node that is declared dead has stopped.
//! - The caller runs one recovery at a time. Only the datacenter's first live node gets past step 1.
//! - What a lost node sent has arrived and been stored, or been dropped, before step 4.
//! - No further disk is lost during step 4.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{Incarnation, NodeId, WriteId};

use super::{ChainReply, ChainRequest, Decree, Proposal};
use crate::ballot::{Ballot, ProposerId};
use crate::group::Group;
use crate::message::RegisterReply;
use crate::mutation::{Rule, broken};
use crate::rounds::Attempt;
use crate::votes::{Reply, Request, Vote};

/// The most versions that one recovery examines.
const MAX_VERSIONS: usize = 4;

/// Added to the fence's ballot counter. Ordinary counters start from a wall clock, so without it a
/// proposer with a fast clock would pass the fence. It is not the maximum, so that a quorum can
/// still outbid the fence of an abandoned recovery.
const FENCE_OFFSET: u64 = 1 << 62;

/// The incarnation that each node reported; `None` if the node did not respond.
pub type Incarnations = BTreeMap<NodeId, Option<Incarnation>>;

/// The next thing that the driver of a [`Recovery`] does. Each yields one [`RecoveryEvent`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryAction {
    /// Learn the latest decree from every node of the cluster that is not dead.
    Gather,
    /// Ask every node of this decree's datacenter that is not dead for its incarnation.
    Survey(Decree),
    /// Send the request to each surviving acceptor.
    Fence {
        /// The surviving acceptors; possibly none.
        survivors: Vec<NodeId>,
        /// The request.
        request: ChainRequest,
    },
    /// Choose new acceptors among the candidates.
    Nominate {
        /// The decree whose acceptors are replaced.
        base: Decree,
        /// The surveyed nodes.
        candidates: BTreeMap<NodeId, Incarnation>,
    },
    /// Store this decree durably as decided.
    Force(Decree),
    /// A quorum of the latest acceptors survives, or the chain has not started.
    Done,
}

/// The result of a [`RecoveryAction`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryEvent {
    /// The result of [`RecoveryAction::Gather`].
    Gathered {
        /// The nodes that did not respond.
        silent: Vec<NodeId>,
        /// The latest decree that this node now holds.
        latest: Option<Decree>,
        /// The nodes of this datacenter, including dead ones.
        datacenter: Vec<NodeId>,
    },
    /// The result of [`RecoveryAction::Survey`].
    Surveyed(Incarnations),
    /// The replies to [`RecoveryAction::Fence`]. A node that did not respond has no entry.
    Fenced(BTreeMap<NodeId, RegisterReply>),
    /// The result of [`RecoveryAction::Nominate`].
    Nominated {
        /// A fresh id for the decree.
        id: WriteId,
        /// The new acceptors.
        acceptors: Group,
    },
    /// The decree of [`RecoveryAction::Force`] is durable.
    Forced,
}

/// Why a recovery stopped. It is safe to start another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// A node that is not declared dead did not respond.
    #[error("node id {0} is not responding")]
    Silent(NodeId),
    /// Another node must run the recovery, or the chain changed during it.
    #[error("the chain is being changed or recovered elsewhere")]
    Busy,
}

#[derive(Clone, Debug)]
enum Phase {
    Gathering,
    Surveying { base: Decree },
    Fencing { base: Decree, candidates: BTreeMap<NodeId, Incarnation> },
    Nominating { base: Decree },
    Confirming { next: Decree },
    Forcing,
    Finished,
}

/// One forced reconfiguration. The module's documentation lists the steps.
#[derive(Clone, Debug)]
pub struct Recovery {
    proposer: ProposerId,
    counter: u64,
    dead: BTreeSet<NodeId>,
    versions: usize,
    phase: Phase,
}

impl Recovery {
    /// The only node of a datacenter that may run a recovery.
    #[must_use]
    pub fn leader(
        datacenter: impl IntoIterator<Item = NodeId>,
        dead: &BTreeSet<NodeId>,
    ) -> Option<NodeId> {
        datacenter.into_iter().filter(|node| !dead.contains(node)).min()
    }

    /// Whether a quorum of the acceptors responded and still holds its votes.
    #[must_use]
    pub fn quorum_survives(acceptors: &Group, reported: &Incarnations) -> bool {
        let reported = reported.iter().filter_map(|(node, life)| Some((*node, (*life)?)));
        survivors(acceptors, &reported.collect()).len() >= acceptors.quorum()
    }

    /// Starts a recovery on the attempt's node, and returns it with its first action.
    #[must_use]
    pub fn start(attempt: Attempt, dead: BTreeSet<NodeId>) -> (Self, RecoveryAction) {
        let offset = if broken(Rule::FenceOutbidsClocks) { 0 } else { FENCE_OFFSET };
        let (proposer, counter) = (attempt.proposer, attempt.first_counter.saturating_add(offset));
        let recovery = Self { proposer, counter, dead, versions: 0, phase: Phase::Gathering };
        (recovery, RecoveryAction::Gather)
    }

    /// Takes the result of the last action and returns the next action.
    ///
    /// # Errors
    /// The recovery has stopped. An event that does not answer the last action stops it too.
    pub fn step(&mut self, event: RecoveryEvent) -> Result<RecoveryAction, RecoveryError> {
        let (phase, action) = match (std::mem::replace(&mut self.phase, Phase::Finished), event) {
            (
                phase @ (Phase::Gathering | Phase::Confirming { .. }),
                RecoveryEvent::Gathered { silent, latest, datacenter },
            ) => {
                if let Some(node) = silent.first() {
                    return Err(RecoveryError::Silent(*node));
                }
                let Some(latest) = latest else { return Ok(RecoveryAction::Done) };
                self.gathered(phase, latest, datacenter)?
            }
            (Phase::Surveying { base }, RecoveryEvent::Surveyed(reported)) => {
                self.surveyed(base, &reported)?
            }
            (Phase::Fencing { base, candidates }, RecoveryEvent::Fenced(replies)) => {
                match highest_vote(&survivors(&base.acceptors, &candidates), replies)? {
                    Some(vote) if !broken(Rule::RecoveryAdoptsVote) => confirm(vote.value),
                    _ => {
                        let phase = Phase::Nominating { base: base.clone() };
                        (phase, RecoveryAction::Nominate { base, candidates })
                    }
                }
            }
            (Phase::Nominating { base }, RecoveryEvent::Nominated { id, acceptors }) => {
                confirm(base.followed_by(&Proposal { id, acceptors, value: base.value.clone() }))
            }
            (Phase::Forcing, RecoveryEvent::Forced) => (Phase::Gathering, RecoveryAction::Gather),
            _ => return Err(RecoveryError::Busy),
        };
        self.phase = phase;
        Ok(action)
    }

    fn gathered(
        &mut self,
        phase: Phase,
        latest: Decree,
        datacenter: Vec<NodeId>,
    ) -> Result<(Phase, RecoveryAction), RecoveryError> {
        let is_leader = Self::leader(datacenter, &self.dead) == Some(self.proposer.node);
        if !is_leader && !broken(Rule::OneNodeRecovers) {
            return Err(RecoveryError::Busy);
        }
        match phase {
            Phase::Confirming { next } if latest.version() < next.version() => Ok(force(next)),
            _ if self.versions == MAX_VERSIONS => Err(RecoveryError::Busy),
            _ => {
                self.versions += 1;
                Ok((Phase::Surveying { base: latest.clone() }, RecoveryAction::Survey(latest)))
            }
        }
    }

    fn surveyed(
        &self,
        base: Decree,
        reported: &Incarnations,
    ) -> Result<(Phase, RecoveryAction), RecoveryError> {
        let mut candidates = BTreeMap::new();
        for (&node, life) in reported {
            candidates.insert(node, life.ok_or(RecoveryError::Silent(node))?);
        }
        if Self::quorum_survives(&base.acceptors, reported) {
            return Ok((Phase::Finished, RecoveryAction::Done));
        }
        let survivors = survivors(&base.acceptors, &candidates);
        let ballot =
            Ballot { epoch: base.next_epoch(), counter: self.counter, proposer: self.proposer };
        let request = ChainRequest::Vote(Request::Prepare { ballot });
        Ok((Phase::Fencing { base, candidates }, RecoveryAction::Fence { survivors, request }))
    }
}

fn survivors(acceptors: &Group, reported: &BTreeMap<NodeId, Incarnation>) -> Vec<NodeId> {
    let named = reported.iter().filter(|(node, life)| acceptors.names(**node, **life));
    named.map(|(node, _)| *node).collect()
}

/// The vote with the highest ballot, provided that every survivor promised.
fn highest_vote(
    survivors: &[NodeId],
    mut replies: BTreeMap<NodeId, RegisterReply>,
) -> Result<Option<Vote<Decree>>, RecoveryError> {
    let mut votes = Vec::new();
    for node in survivors {
        match replies.remove(node).ok_or(RecoveryError::Silent(*node))? {
            RegisterReply::Chain(ChainReply::Vote(Reply::Promised { vote, .. })) => {
                votes.extend(vote);
            }
            _ => return Err(RecoveryError::Busy),
        }
    }
    Ok(votes.into_iter().max_by_key(|vote| vote.ballot))
}

fn confirm(next: Decree) -> (Phase, RecoveryAction) {
    if broken(Rule::GatherAfterFence) {
        return force(next);
    }
    (Phase::Confirming { next }, RecoveryAction::Gather)
}

fn force(next: Decree) -> (Phase, RecoveryAction) {
    (Phase::Forcing, RecoveryAction::Force(next))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_types::{Epoch, Millis};

    use super::*;

    const OLD: Incarnation = Incarnation(1);
    const NEW: Incarnation = Incarnation(2);
    const PROPOSER: ProposerId = ProposerId { node: NodeId(0), incarnation: OLD, call: 0 };

    fn decree(id: u8, acceptors: u32) -> Decree {
        let group = Group::new((0..acceptors).map(|node| (NodeId(node), OLD))).unwrap();
        Decree::first(WriteId::from_bytes([id; 16]), group, Bytes::new())
    }

    fn gathered(silent: Vec<NodeId>, latest: &Decree) -> RecoveryEvent {
        let (latest, datacenter) = (Some(latest.clone()), vec![NodeId(0)]);
        RecoveryEvent::Gathered { silent, latest, datacenter }
    }

    fn surveying(base: &Decree) -> Recovery {
        let attempt = Attempt {
            proposer: PROPOSER,
            first_counter: 0,
            deadline: Millis(0),
            resend_ms: 0,
            pause_ms: (0, 0),
            seed: 0,
        };
        let (mut recovery, _) = Recovery::start(attempt, BTreeSet::new());
        let action = recovery.step(gathered(Vec::new(), base));
        assert_eq!(action, Ok(RecoveryAction::Survey(base.clone())));
        recovery
    }

    #[test]
    fn fences_only_when_all_respond_and_at_most_half_survive() {
        for size in 1..=5 {
            let base = decree(0, size);
            // Each acceptor is intact, wiped, silent or dead.
            for case in 0..4_u32.pow(size) {
                let with = |fate| (0..size).filter(move |n| (case >> (2 * n)) & 3 == fate);
                let fates = [(0, Some(OLD)), (1, Some(NEW)), (2, None)].into_iter();
                let reported: Incarnations = fates
                    .flat_map(|(fate, life)| with(fate).map(move |node| (NodeId(node), life)))
                    .collect();
                let intact: Vec<_> = with(0).map(NodeId).collect();
                let has_quorum = 2 * intact.len() > size as usize;
                assert_eq!(Recovery::quorum_survives(&base.acceptors, &reported), has_quorum);
                match (surveying(&base).step(RecoveryEvent::Surveyed(reported)), with(2).next()) {
                    (result, Some(node)) => {
                        assert_eq!(result, Err(RecoveryError::Silent(NodeId(node))));
                    }
                    (Ok(RecoveryAction::Fence { survivors, .. }), None) if !has_quorum => {
                        assert_eq!(survivors, intact);
                    }
                    (result, None) => assert!(has_quorum && result == Ok(RecoveryAction::Done)),
                }
            }
        }
    }

    #[test]
    fn adopts_the_highest_vote_once_every_survivor_promised() {
        let ballot =
            |counter: u8| Ballot { epoch: Epoch(2), counter: counter.into(), proposer: PROPOSER };
        let vote = |n: u8| (n > 0).then(|| Vote { ballot: ballot(n), value: decree(n, 1) });
        // 0 to 2: a promise with no vote or the vote of that ballot. 3: a refusal. 4: silence.
        let reply = |n: u8| match n {
            0..=2 => Some(ChainReply::Vote(Reply::Promised { ballot: ballot(9), vote: vote(n) })),
            3 => Some(ChainReply::NotNamed),
            _ => None,
        };
        let survivors = [NodeId(0), NodeId(1)];
        for case in (0..25).map(|case| [case / 5, case % 5]) {
            let replies = survivors.into_iter().zip(case);
            let replies =
                replies.filter_map(|(node, n)| Some((node, RegisterReply::Chain(reply(n)?))));
            let expected = match case.iter().position(|n| *n > 2) {
                None => Ok(vote(case[0].max(case[1]))),
                Some(at) if case[at] == 3 => Err(RecoveryError::Busy),
                Some(at) => Err(RecoveryError::Silent(survivors[at])),
            };
            assert_eq!(highest_vote(&survivors, replies.collect()), expected, "{case:?}");
        }
    }

    #[test]
    fn forces_nothing_if_a_node_misses_the_last_gather() {
        let base = decree(0, 3);
        let mut recovery = surveying(&base);
        recovery.step(RecoveryEvent::Surveyed([(NodeId(0), Some(NEW))].into())).unwrap();
        recovery.step(RecoveryEvent::Fenced(BTreeMap::new())).unwrap();
        let (id, acceptors) = (WriteId::from_bytes([1; 16]), base.acceptors.clone());
        let action = recovery.step(RecoveryEvent::Nominated { id, acceptors });
        assert_eq!(action, Ok(RecoveryAction::Gather));
        let result = recovery.step(gathered(vec![NodeId(7)], &base));
        assert_eq!(result, Err(RecoveryError::Silent(NodeId(7))));
        assert_eq!(recovery.step(gathered(Vec::new(), &base)), Err(RecoveryError::Busy));
    }
}
