//! Decides from refused handshakes whether this node must stop.
//!
//! A refusal does not say which side is wrong, and a misconfigured node must never stop a healthy
//! one. So a node that has had a link since it started stops only when another process holds its
//! identity, or when it was removed before the start. A configuration difference counts only when
//! most peers report one.

use std::cell::LazyCell;
use std::path::PathBuf;
use std::sync::Arc;

use meridian_store::Store;
use meridian_transport::{HandshakeRefusal, LinkState, PeerState};
use meridian_types::NodeId;

use super::handshake::refusal_by;
use super::rpc::Rpc;
use crate::cluster::ClusterView;
use crate::env::Env;

/// How long a starting node waits for its first handshakes: longer than the dial timeout.
const FIRST_WORD_MS: u64 = 2_000;

/// How often it checks them.
const LOOK_MS: u64 = 20;

/// Why the cluster does not accept this node. The node must stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Misplaced {
    /// The data directory is new, and the peers belong to another cluster.
    #[error(
        "{peer} at {address} belongs to cluster `{theirs}`, but this node is configured for `{ours}`. \
         Set cluster.name = \"{theirs}\" to join that cluster, or correct the addresses in [peers]. \
         Then delete the data directory {}, which this start created", data_dir.display()
    )]
    OtherCluster {
        /// The name of the node that answered.
        peer: String,
        /// Its address.
        address: String,
        /// The cluster that this node was configured for.
        ours: String,
        /// The peer's cluster.
        theirs: String,
        /// The data directory, which now belongs to cluster `ours`.
        data_dir: PathBuf,
    },
    /// The address of another node leads here.
    #[error(
        "{address} is the address of {owner} in [peers], but this node ({me}) is listening on it. \
         Correct that entry, or give {me} its own address in internode.listen"
    )]
    OthersAddress {
        /// The address.
        address: String,
        /// The node that should be there.
        owner: String,
        /// This node.
        me: String,
    },
    /// This node was removed from the cluster while it was down. It refuses writes, so it may keep
    /// running for an export.
    #[error(
        "{me} was removed from the cluster while it was down: {peer} no longer lists it as a member. \
         Its data is no longer needed. To add it again, run `meridian layout join {me} --commit` \
         against another node, and then start it. If the initial topology does not name it, start it \
         with an empty data directory before that command"
    )]
    Removed {
        /// This node.
        me: String,
        /// One of the peers that no longer know it.
        peer: String,
    },
    /// Most peers have another topology file or secret.
    #[error(
        "{peer} refused this node because the configuration differs: {difference}. Every node needs \
         the cluster's original topology file and the same cluster.secret. If the data directory {} \
         was created with the wrong topology file, delete it before the next start", data_dir.display()
    )]
    OtherConfiguration {
        /// One of the peers that refused.
        peer: String,
        /// The settings that differ.
        difference: String,
        /// This node's data directory.
        data_dir: PathBuf,
    },
    /// Another running process has this node's identity.
    #[error(
        "another process is already running as {me} and is connected to {peer}. To replace it, stop \
         it first. To add a node, use a new node.name and an empty data directory"
    )]
    Duplicate {
        /// This node.
        me: String,
        /// One of the peers that refused.
        peer: String,
    },
}

/// Detects that this node is misconfigured, removed or a duplicate.
pub(crate) struct IdentityCheck {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    /// Whether this start created the data directory.
    pub(crate) is_first_start: bool,
}

impl IdentityCheck {
    /// Waits briefly for the first handshakes, then judges them.
    pub(crate) async fn first_contact(&self) -> Result<(), Misplaced> {
        let host = self.env.host();
        let until = host.now().plus(FIRST_WORD_MS);
        loop {
            let peers = self.link_states();
            let is_decided =
                was_taken_in(&peers) || peers.iter().all(|peer| peer.problem.is_some());
            if is_decided || host.now() >= until {
                // This node has no vote yet, so that the later of two nodes gives way.
                return self.verdict(&peers, peers.len()).map_or(Ok(()), Err);
            }
            host.pause(LOOK_MS).await;
        }
    }

    /// Judges the handshakes so far.
    pub(crate) fn misplaced(&self) -> Option<Misplaced> {
        let peers = self.link_states();
        self.verdict(&peers, peers.len() + 1)
    }

    /// A configuration difference counts when more than half of `voters` report one.
    fn verdict(&self, peers: &[PeerState], voters: usize) -> Option<Misplaced> {
        let linked = LazyCell::new(|| self.ever_linked());
        let verdict = if was_taken_in(peers) {
            self.duplicate(peers)
        } else if !linked.is_empty() {
            self.duplicate(peers).or_else(|| self.removed(peers, &linked))
        } else {
            let misplaced =
                peers.iter().find_map(|peer| self.misplaced_by(peer, self.is_first_start));
            misplaced
                .or_else(|| self.misconfigured(peers, voters))
                .or_else(|| self.duplicate(peers))
                .or_else(|| self.removed(peers, &linked))
        };
        self.cluster.set_refused(matches!(verdict, Some(Misplaced::Removed { .. })));
        if matches!(verdict, Some(Misplaced::Removed { .. } | Misplaced::Duplicate { .. })) {
            // The cluster has moved on without this data directory: its incarnation must not resume.
            self.store.end_life();
        }
        verdict
    }

    fn misconfigured(&self, peers: &[PeerState], voters: usize) -> Option<Misplaced> {
        let mut refusals = peers.iter().filter_map(|peer| match refusal_by(peer)? {
            HandshakeRefusal::OtherConfiguration { difference } => Some((peer.id, difference)),
            _ => None,
        });
        let (peer, difference) = refusals.next()?;
        (2 * (1 + refusals.count()) > voters).then(|| Misplaced::OtherConfiguration {
            peer: self.cluster.name_of(peer).to_owned(),
            difference: difference.clone(),
            data_dir: self.env.options().data_dir.clone(),
        })
    }

    /// If the peers are split between two processes, the one with fewer links stops.
    fn duplicate(&self, peers: &[PeerState]) -> Option<Misplaced> {
        let refuses =
            |peer: &&PeerState| refusal_by(peer) == Some(&HandshakeRefusal::DuplicateNode);
        let first = peers.iter().find(refuses)?;
        let linked = peers.iter().filter(|peer| peer.state != LinkState::Down).count();
        let name = |node| self.cluster.name_of(node).to_owned();
        (peers.iter().filter(refuses).count() > linked)
            .then(|| Misplaced::Duplicate { me: name(self.env.id()), peer: name(first.id) })
    }

    fn link_states(&self) -> Vec<PeerState> {
        self.rpc.links().map_or_else(Vec::new, |links| links.states())
    }

    fn ever_linked(&self) -> Vec<NodeId> {
        let stats = self.rpc.links().map_or_else(Vec::new, |links| links.stats());
        stats.iter().filter(|peer| peer.ups > 0).map(|peer| peer.id).collect()
    }

    fn removed(&self, peers: &[PeerState], ever_linked: &[NodeId]) -> Option<Misplaced> {
        let (me, topology) = (self.env.id(), self.cluster.topology());
        let near: Vec<NodeId> =
            topology.nodes_in(self.env.dc()).map(|node| node.id).filter(|id| *id != me).collect();
        let refuses = |peer: &&PeerState| refusal_by(peer) == Some(&HandshakeRefusal::UnknownPeer);
        let refusing: Vec<NodeId> = peers.iter().filter(refuses).map(|peer| peer.id).collect();
        let witness = witness_of_removal(&near, &refusing, ever_linked)?;
        let is_member = self.cluster.own_layouts().1.nodes().contains_key(&me)
            || self.cluster.initial_topology().node(me).is_some();
        let name = |node| self.cluster.name_of(node).to_owned();
        is_member.then(|| Misplaced::Removed { me: name(me), peer: name(witness) })
    }

    fn misplaced_by(&self, peer: &PeerState, is_new: bool) -> Option<Misplaced> {
        let refusal = refusal_by(peer)?;
        let name = |node: NodeId| self.cluster.name_of(node).to_owned();
        let address = peer.address.clone();
        match refusal {
            HandshakeRefusal::OtherCluster { ours, theirs } if is_new => {
                let (ours, theirs) = (ours.clone(), theirs.clone());
                let data_dir = self.env.options().data_dir.clone();
                Some(Misplaced::OtherCluster {
                    peer: name(peer.id),
                    address,
                    ours,
                    theirs,
                    data_dir,
                })
            }
            // An advertised address can pass from one node to another; discovery then corrects it.
            HandshakeRefusal::OtherNode { wanted, found }
                if *found == self.env.id()
                    && self.env.options().peers.contains(&(peer.id, address.clone())) =>
            {
                Some(Misplaced::OthersAddress {
                    address,
                    owner: name(*wanted),
                    me: name(self.env.id()),
                })
            }
            _ => None,
        }
    }
}

fn was_taken_in(peers: &[PeerState]) -> bool {
    peers.iter().any(|peer| peer.state != LinkState::Down)
}

/// A peer in this datacenter that shows that this node was removed before it started.
///
/// Most of the `near` peers must be `refusing` it as unknown, because a single one may have missed
/// that it joined. One of them must never have linked: peers that did so may since have lost their
/// data, or may have heard of the removal late.
fn witness_of_removal(
    near: &[NodeId],
    refusing: &[NodeId],
    ever_linked: &[NodeId],
) -> Option<NodeId> {
    let mut refusing = refusing.iter().copied().filter(|node| near.contains(node));
    let is_most = 2 * refusing.clone().count() > near.len();
    refusing.find(|node| is_most && !ever_linked.contains(node))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn witness(refusing: &[u32], ever_linked: &[u32]) -> Option<u32> {
        let ids = |ids: &[u32]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        witness_of_removal(&ids(&[1, 2, 3]), &ids(refusing), &ids(ever_linked)).map(|node| node.0)
    }

    #[test]
    fn a_brief_link_with_a_lagging_peer_does_not_hide_a_removal() {
        assert_eq!(witness(&[1, 2], &[]), Some(1));
        assert_eq!(witness(&[1, 2, 3], &[1]), Some(2));
    }

    #[test]
    fn a_minority_or_peers_that_lost_their_data_stop_no_node() {
        assert_eq!(witness(&[1, 7, 8], &[]), None);
        assert_eq!(witness(&[1, 2, 3], &[1, 2, 3]), None);
    }
}
