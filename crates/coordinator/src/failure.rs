//! Why a machine gave up, in numbers; names are put in where the topology is at hand.

use meridian_service::{Effect, RequestError};
use meridian_topology::Topology;
use meridian_types::{ConsistencyLevel, NodeId};
use smallvec::SmallVec;

use crate::message::Refusal;
use crate::tally::Tally;

/// How a request failed after its plan was made. It carries ids and counts, no text, so that a
/// request that succeeds pays nothing for it.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    /// The level.
    pub level: ConsistencyLevel,
    /// Whether it was a write, of which something may have been applied.
    pub write: bool,
    /// What ended it.
    pub cause: Cause,
    /// Who answered.
    pub tally: Tally,
}

/// What ended a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Cause {
    /// Too few replicas answered before the deadline, or too many went down to wait for it.
    Silence,
    /// These replicas make good what they may have lost, and the others are down or said nothing.
    Rebuilding(SmallVec<NodeId, 1>),
    /// A replica refused: the first refusal. Together with others it made the level unreachable.
    Refused {
        /// Who.
        node: NodeId,
        /// Why.
        refusal: Refusal,
    },
    /// The leading replica refused the write before anything was sent.
    NotMinted {
        /// The leading replica.
        node: NodeId,
        /// Why.
        refusal: Refusal,
    },
}

impl Failure {
    /// The replica that knows newer owners, if that is why the request failed.
    #[must_use]
    pub fn knows_newer_owners(&self) -> Option<NodeId> {
        match &self.cause {
            Cause::Refused { node, refusal: Refusal::StaleEpoch { .. } }
            | Cause::NotMinted { node, refusal: Refusal::StaleEpoch { .. } } => Some(*node),
            _ => None,
        }
    }

    /// The error for the client, with names.
    #[must_use]
    pub fn into_error(self, topology: &Topology) -> RequestError {
        let Self { level, write, cause, tally } = self;
        let acks = tally.report(topology, write);
        match cause {
            Cause::Silence => RequestError::Timeout { level, acks, write },
            Cause::Rebuilding(nodes) => match tally.shortfalls(topology) {
                // Others might still have answered when the time was over.
                missing if missing.is_empty() => RequestError::Timeout { level, acks, write },
                missing => {
                    let names = nodes.iter().map(|&node| node_name(topology, node));
                    RequestError::Unavailable { level, missing, rebuilding: names.collect() }
                }
            },
            Cause::Refused { refusal: Refusal::Behind, .. } if !write => {
                RequestError::SessionBehind { level }
            }
            Cause::Refused { refusal: Refusal::StaleEpoch { .. }, .. } => {
                RequestError::OwnersChanged { level, write }
            }
            Cause::Refused { node, refusal } => {
                let why = format!("{}: {refusal}", node_name(topology, node));
                RequestError::Failed { level, acks, why, write }
            }
            Cause::NotMinted { refusal: Refusal::StaleEpoch { .. }, .. } => {
                RequestError::OwnersChanged { level, write: false }
            }
            // A failed log write may still be in the log.
            Cause::NotMinted { refusal: Refusal::Storage(why), .. } => {
                RequestError::Storage { why, effect: Effect::Unknown }
            }
            Cause::NotMinted { node, refusal } => {
                let why = format!("{}: {refusal}; nothing was written", node_name(topology, node));
                RequestError::Failed { level, acks, why, write: false }
            }
        }
    }
}

/// What replicas said that do not answer a read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Refusals {
    /// The first that says more than that a replica makes good a loss.
    first: Option<(NodeId, Refusal)>,
    rebuilding: SmallVec<NodeId, 1>,
}

impl Refusals {
    pub(crate) fn note(&mut self, node: NodeId, refusal: Refusal) {
        match refusal {
            Refusal::Rebuilding => self.rebuilding.push(node),
            refusal => drop(self.first.get_or_insert((node, refusal))),
        }
    }

    /// Notes that a replica lacks what the reader's session has seen, which counts for more than all
    /// else; whether it is the one that said so last.
    pub(crate) fn note_behind(&mut self, node: NodeId) -> bool {
        let again = self.first.as_ref().is_some_and(|(last, _)| *last == node);
        self.first = Some((node, Refusal::Behind));
        again
    }

    /// Why a read failed.
    pub(crate) fn take_cause(&mut self) -> Cause {
        match self.first.take() {
            Some((node, refusal)) => Cause::Refused { node, refusal },
            None if self.rebuilding.is_empty() => Cause::Silence,
            None => Cause::Rebuilding(std::mem::take(&mut self.rebuilding)),
        }
    }
}

pub(crate) fn node_name(topology: &Topology, node: NodeId) -> String {
    topology.node(node).map_or_else(|| format!("node {node}"), |info| info.name.clone())
}
