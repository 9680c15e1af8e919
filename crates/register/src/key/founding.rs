//! How the registers of a vnode begin.
//!
//! Whoever serves must be named with its life (see [`Group`]), and nobody has named anybody yet. So
//! the replicas agree on the names once, all of them:
//!
//! ```text
//! Look ──all answer──▶ Agree(their lives) ──all agree──▶ Begin ──▶ they serve      3 round trips
//!  └── somebody serves already ─────────────────────────▶ Begin, for those who missed it
//! ```
//!
//! INVARIANT: no two foundings of an epoch begin. One begins when *all* that it names have agreed
//! to it, and a replica agrees once in its life. Whoever lost its memory agrees to other names than
//! the rest did, and those refuse.
//!
//! This needs every replica once, and fails if one loses its disk halfway. A majority then starts
//! a provisional group instead ([`Founding::provisional`]). A request usually sends these steps
//! together with its ballot ([`FirstBallot`](super::FirstBallot)).

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{Epoch, Incarnation, NodeId};

use super::Seat;
use crate::durable::{AcceptorAction, answer_durably};
use crate::group::{Group, GroupError};
use crate::mutation::{Rule, broken};

/// The first acceptors of a vnode's registers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founding {
    /// The epoch that they begin with.
    pub epoch: Epoch,
    /// The replicas, with their lives.
    pub acceptors: Group,
}

/// A replica's part in the registers of a vnode. It must survive whatever the node survives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// What it agreed to, or the latest acceptors that it has heard of.
    pub founding: Option<Founding>,
    /// Those before them, as long as it has not taken its seat among the latest: they have what it lacks.
    pub before: Option<Founding>,
    /// What it may do.
    pub seat: Seat,
}

/// Asks a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoundingRequest {
    /// Say who you are.
    Look,
    /// Agree to this.
    Agree(Founding),
    /// All have agreed to this, or it is provisional: serve.
    Begin(Founding),
}

/// A replica's answer to any request: how it stands now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundingReply {
    /// The life of its memory.
    pub life: Incarnation,
    /// Its part.
    pub membership: Membership,
}

impl Membership {
    /// Answers a request, as a node whose memory has this life.
    pub fn step(
        &mut self,
        (node, life): (NodeId, Incarnation),
        request: FoundingRequest,
        out: &mut Vec<AcceptorAction<Self, FoundingReply>>,
    ) {
        let serves = self.seat != Seat::default();
        let changed = match request {
            FoundingRequest::Look => false,
            FoundingRequest::Agree(founding) => {
                let is_free = self.founding.is_none() || broken(Rule::AgreeOnce);
                let agrees = is_free && !serves && founding.acceptors.names(node, life);
                if agrees {
                    self.founding = Some(founding);
                }
                agrees
            }
            FoundingRequest::Begin(founding) if founding.is_provisional() => {
                let joins = founding.acceptors.contains(node) && self.may_join(&founding);
                if joins {
                    self.seat = Seat::stored(founding.epoch, false);
                    self.founding = Some(founding);
                }
                joins
            }
            FoundingRequest::Begin(founding) => {
                let is_named = founding.acceptors.names(node, life);
                let begins = !serves && is_named && self.founding.as_ref() == Some(&founding);
                if begins {
                    self.seat = Seat::stored(founding.epoch, false);
                }
                begins
            }
        };
        let reply = FoundingReply { life, membership: self.clone() };
        answer_durably(changed.then(|| self.clone()), reply, out);
    }

    /// Whether a request that was planned for these acceptors is for those that the replica sits
    /// with. Where layouts change with their epoch this is always so.
    #[must_use]
    pub fn is_among(&self, nodes: &[NodeId]) -> bool {
        self.founding.as_ref().is_none_or(|founding| founding.acceptors.is_of(nodes))
    }
}

/// Has the registers of a vnode begin, or those join that missed it. It knows no time: whoever runs
/// it says when a replica will not answer.
#[derive(Clone, Debug)]
pub struct Founder {
    epoch: Epoch,
    nodes: BTreeSet<NodeId>,
    phase: Phase,
    /// Who was asked and has not answered.
    open: BTreeSet<NodeId>,
    /// The answers of this phase.
    heard: BTreeMap<NodeId, FoundingReply>,
    /// What all have agreed to.
    begun: Option<Founding>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    Looking,
    Agreeing(Founding),
    Beginning,
    Done,
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoundingAction {
    /// Ask a replica, which may be this node, and tell the machine its answer, or that there is
    /// none.
    Ask {
        /// Whom.
        to: NodeId,
        /// What.
        request: FoundingRequest,
    },
    /// It is over.
    Finish(Result<(), FoundingError>),
}

/// Why registers do not begin. Operations on them are unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FoundingError {
    /// A replica does not answer. Try again when all do.
    #[error(
        "the first serial operation on a vnode needs all its replicas, but node id {0} is not \
         responding"
    )]
    Silent(NodeId),
    /// A replica agreed to other names: with other replicas, or with one that has lost its disk
    /// since. They begin in a later epoch.
    #[error(
        "node id {0} already agreed to a Paxos group with other replicas, or with a replica that \
         has since lost its data"
    )]
    Disagrees(NodeId),
    /// There are too many replicas, or none.
    #[error(transparent)]
    Group(#[from] GroupError),
}

impl Founder {
    /// Begins with a look at everybody.
    pub fn start(
        epoch: Epoch,
        nodes: impl IntoIterator<Item = NodeId>,
        out: &mut Vec<FoundingAction>,
    ) -> Self {
        let (nodes, open, heard) = (nodes.into_iter().collect(), <_>::default(), <_>::default());
        let mut founder = Self { epoch, nodes, phase: Phase::Looking, open, heard, begun: None };
        let all = founder.nodes.clone();
        founder.ask(all, &FoundingRequest::Look, out);
        founder
    }

    /// Takes an answer, or notes that there will be none.
    pub fn step(
        &mut self,
        from: NodeId,
        reply: Option<FoundingReply>,
        out: &mut Vec<FoundingAction>,
    ) {
        if !self.open.remove(&from) {
            return;
        }
        self.heard.extend(reply.map(|reply| (from, reply)));
        if self.open.is_empty() {
            self.go_on(out);
        }
    }

    /// Whether it is over.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.phase == Phase::Done
    }

    /// What all have agreed to, once that is known.
    #[must_use]
    pub fn begun(&self) -> Option<&Founding> {
        self.begun.as_ref()
    }

    /// Everybody has answered, or will not.
    fn go_on(&mut self, out: &mut Vec<FoundingAction>) {
        let result = match self.phase.clone() {
            Phase::Looking => self.looked(out),
            Phase::Agreeing(founding) => self.agreed(founding, out),
            Phase::Beginning | Phase::Done => Ok(true),
        };
        if let Some(over) = result.map(|over| over.then_some(())).transpose() {
            self.phase = Phase::Done;
            out.push(FoundingAction::Finish(over));
        }
    }

    /// Whether nothing is left to do, as of the following.
    fn looked(&mut self, out: &mut Vec<FoundingAction>) -> Result<bool, FoundingError> {
        let memberships = || self.heard.values().map(|reply| &reply.membership);
        let begun = memberships().find(|one| one.seat != Seat::default());
        if let Some(founding) = begun.and_then(|one| one.founding.clone()) {
            let others = self.nodes.iter().find(|node| !founding.acceptors.contains(**node));
            if let Some(other) = others {
                return Err(FoundingError::Disagrees(*other));
            }
            // All have agreed to it, or nobody would serve.
            let waits = |reply: &FoundingReply| {
                let Membership { founding: agreed, seat, .. } = &reply.membership;
                *seat == Seat::default() && agreed.as_ref() == Some(&founding)
            };
            let waiting = self.heard.iter().filter(|(_, reply)| waits(reply));
            let waiting: BTreeSet<_> = waiting.map(|(node, _)| *node).collect();
            return Ok(self.begin(waiting, founding, out));
        }
        self.all_answered()?;
        let agreed = memberships().find_map(|one| one.founding.clone());
        let founding = match agreed {
            Some(founding) => founding,
            None => {
                let lives = self.heard.iter().map(|(node, reply)| (*node, reply.life));
                Founding { epoch: self.epoch, acceptors: Group::new(lives)? }
            }
        };
        self.phase = Phase::Agreeing(founding.clone());
        self.ask(self.nodes.clone(), &FoundingRequest::Agree(founding), out);
        Ok(false)
    }

    fn agreed(
        &mut self,
        founding: Founding,
        out: &mut Vec<FoundingAction>,
    ) -> Result<bool, FoundingError> {
        let agrees = |reply: &FoundingReply| reply.membership.founding.as_ref() == Some(&founding);
        if broken(Rule::AllAgree) {
            let agreeing = self.heard.values().filter(|reply| agrees(reply)).count();
            if agreeing < founding.acceptors.quorum() {
                return Ok(true);
            }
        } else {
            self.all_answered()?;
            if let Some((other, _)) = self.heard.iter().find(|(_, reply)| !agrees(reply)) {
                return Err(FoundingError::Disagrees(*other));
            }
        }
        Ok(self.begin(self.nodes.clone(), founding, out))
    }

    fn begin(
        &mut self,
        who: BTreeSet<NodeId>,
        founding: Founding,
        out: &mut Vec<FoundingAction>,
    ) -> bool {
        self.phase = Phase::Beginning;
        self.begun = Some(founding.clone());
        let nobody = who.is_empty();
        self.ask(who, &FoundingRequest::Begin(founding), out);
        nobody
    }

    fn all_answered(&self) -> Result<(), FoundingError> {
        let silent = self.nodes.iter().find(|node| !self.heard.contains_key(node));
        let is_enough = broken(Rule::AllAgree) && 2 * self.heard.len() > self.nodes.len();
        silent.filter(|_| !is_enough).map_or(Ok(()), |node| Err(FoundingError::Silent(*node)))
    }

    fn ask(
        &mut self,
        who: BTreeSet<NodeId>,
        request: &FoundingRequest,
        out: &mut Vec<FoundingAction>,
    ) {
        self.heard.clear();
        out.extend(who.iter().map(|to| FoundingAction::Ask { to: *to, request: request.clone() }));
        self.open = who;
    }
}
