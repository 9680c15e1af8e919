//! Who can be asked: what the links and gossip say together.
//!
//! | | sees | within | does not see |
//! |---|---|---|---|
//! | link | whether messages arrive, both ways | `internode.down_after_ms`; at once where a process ended | whether the node does anything but answer keep-alives |
//! | gossip | whether the node runs: its control plane, heard by anybody | ten rounds, thirty rounds | whether *this* node reaches it |
//!
//! So a peer is *alive* while its link is up and gossip has not given it up. A link that is down is
//! enough to fall: nothing can be sent. While it is up, a peer that gossip suspects is asked last, and
//! one that gossip declared down is not asked. Of whom gossip has not heard yet, the link decides.

use std::collections::BTreeMap;

use meridian_types::{Incarnation, Millis, NodeId, NodeState};

/// What the links report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkEvent {
    /// The peer answers, in both directions.
    Up {
        /// Who.
        peer: NodeId,
        /// Its incarnation, from the handshake.
        incarnation: Incarnation,
    },
    /// The peer does not answer, or not in both directions.
    Down {
        /// Who.
        peer: NodeId,
    },
}

/// A change of what is thought of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LivenessChange {
    /// It can be reached.
    Rose {
        /// Who.
        node: NodeId,
        /// Whether it is in another life than when it was last seen. What was under way to it is
        /// lost.
        restarted: bool,
    },
    /// It cannot be reached.
    Fell {
        /// Who.
        node: NodeId,
    },
}

/// What is known of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Whether it is asked.
    pub alive: bool,
    /// Since when it is, or is not.
    pub since: Millis,
    /// Its incarnation, if it was ever heard of.
    pub incarnation: Option<Incarnation>,
    /// Whether its link is up.
    pub linked: bool,
    /// What gossip thinks of it; `None` as long as it has not heard of it.
    pub judged: Option<Judged>,
}

/// What gossip thinks of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Judged {
    /// Whether it runs.
    pub state: NodeState,
    /// Since when gossip thinks so.
    pub since: Millis,
}

impl Peer {
    fn unknown(now: Millis) -> Self {
        Self { alive: false, since: now, incarnation: None, linked: false, judged: None }
    }

    fn is(&self, state: NodeState) -> bool {
        self.judged.is_some_and(|judged| judged.state == state)
    }

    /// Whether that changes whether it is asked.
    fn settle(&mut self, now: Millis) -> bool {
        let alive = self.linked && !self.is(NodeState::Down);
        let changed = alive != self.alive;
        if changed {
            (self.alive, self.since) = (alive, now);
        }
        changed
    }
}

/// The peers of a node. The node itself is always alive.
#[derive(Clone, Debug)]
pub struct Liveness {
    me: NodeId,
    peers: BTreeMap<NodeId, Peer>,
}

impl Liveness {
    /// Peers that nothing is known of yet: not alive.
    #[must_use]
    pub fn new(me: NodeId, peers: impl IntoIterator<Item = NodeId>, now: Millis) -> Self {
        let unknown = Peer::unknown(now);
        let peers = peers.into_iter().filter(|&peer| peer != me).map(|peer| (peer, unknown));
        Self { me, peers: peers.collect() }
    }

    /// Takes note of a link event; what changed. Links repeat themselves, and report only nodes
    /// that they were told of; a peer that is new here is taken in.
    pub fn step(&mut self, event: LinkEvent, now: Millis) -> Option<LivenessChange> {
        match event {
            LinkEvent::Up { peer, .. } | LinkEvent::Down { peer } if peer == self.me => None,
            LinkEvent::Up { peer: node, incarnation } => {
                let peer = self.peers.entry(node).or_insert(Peer::unknown(now));
                let before = peer.incarnation.replace(incarnation);
                let restarted = before.is_some_and(|before| before != incarnation);
                peer.linked = true;
                if !(peer.settle(now) || restarted && peer.alive) {
                    return None;
                }
                peer.since = now;
                Some(LivenessChange::Rose { node, restarted })
            }
            LinkEvent::Down { peer: node } => {
                let peer = self.peers.get_mut(&node)?;
                peer.linked = false;
                peer.settle(now).then_some(LivenessChange::Fell { node })
            }
        }
    }

    /// Takes note of what gossip thinks of a node; what that changed.
    pub fn judge(&mut self, node: NodeId, state: NodeState, now: Millis) -> Option<LivenessChange> {
        let peer = self.peers.get_mut(&node)?;
        if !peer.is(state) {
            peer.judged = Some(Judged { state, since: now });
        }
        peer.settle(now).then_some(match peer.alive {
            true => LivenessChange::Rose { node, restarted: false },
            false => LivenessChange::Fell { node },
        })
    }

    /// Whether a node can be reached.
    #[must_use]
    pub fn is_alive(&self, node: NodeId) -> bool {
        node == self.me || self.peers.get(&node).is_some_and(|peer| peer.alive)
    }

    /// What is known of a peer.
    #[must_use]
    pub fn peer(&self, node: NodeId) -> Option<&Peer> {
        self.peers.get(&node)
    }

    /// All peers, by number.
    pub fn peers(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.peers.iter().map(|(&node, peer)| (node, peer))
    }

    /// Who is alive now, for the data path.
    #[must_use]
    pub fn view(&self) -> AliveView {
        let mut nodes: Vec<NodeId> =
            self.peers().filter(|(_, p)| p.alive).map(|(n, _)| n).collect();
        nodes.push(self.me);
        nodes.sort_unstable();
        let suspects = self.peers().filter(|(_, p)| p.alive && p.is(NodeState::Suspect));
        AliveView { nodes: nodes.into(), suspects: suspects.map(|(n, _)| n).collect() }
    }
}

/// Who was alive at one moment: a value for plans to read without a lock. Made anew at every
/// change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AliveView {
    nodes: Box<[NodeId]>,
    suspects: Box<[NodeId]>,
}

impl AliveView {
    /// Whether a node could be reached.
    #[inline]
    #[must_use]
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.nodes.binary_search(&node).is_ok()
    }

    /// Whether a node that could be reached was silent for so long that others are better asked first.
    #[inline]
    #[must_use]
    pub fn is_suspect(&self, node: NodeId) -> bool {
        self.suspects.binary_search(&node).is_ok()
    }

    /// The nodes that could be reached, by number, the own one among them.
    #[must_use]
    pub fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(1);
    const PEER: NodeId = NodeId(2);

    fn up(incarnation: u64) -> LinkEvent {
        LinkEvent::Up { peer: PEER, incarnation: Incarnation(incarnation) }
    }

    #[test]
    fn a_peer_rises_once_and_falls_once() {
        let mut live = Liveness::new(ME, [ME, PEER], Millis(5));
        assert!(live.is_alive(ME) && !live.is_alive(PEER));
        assert_eq!(live.step(LinkEvent::Down { peer: PEER }, Millis(6)), None);
        let rose = LivenessChange::Rose { node: PEER, restarted: false };
        assert_eq!(live.step(up(1), Millis(7)), Some(rose));
        assert_eq!(live.step(up(1), Millis(8)), None);
        assert_eq!(live.peer(PEER).unwrap().since, Millis(7));
        assert_eq!(live.view().nodes(), [ME, PEER]);
        let fell = LivenessChange::Fell { node: PEER };
        assert_eq!(live.step(LinkEvent::Down { peer: PEER }, Millis(9)), Some(fell));
        assert_eq!(live.step(LinkEvent::Down { peer: PEER }, Millis(10)), None);
        assert_eq!(live.peer(PEER).unwrap().since, Millis(9));
        assert!(!live.view().is_alive(PEER) && live.view().is_alive(ME));
        assert_eq!(live.step(up(1), Millis(11)), Some(rose));
    }

    #[test]
    fn a_new_incarnation_is_news_even_while_the_link_is_up() {
        let mut live = Liveness::new(ME, [PEER], Millis(0));
        live.step(up(1), Millis(1));
        let again = LivenessChange::Rose { node: PEER, restarted: true };
        assert_eq!(live.step(up(2), Millis(2)), Some(again));
        assert_eq!(live.peer(PEER).unwrap().incarnation, Some(Incarnation(2)));
    }

    #[test]
    fn a_link_to_itself_and_nodes_nobody_knows_are_not_alive() {
        let mut live = Liveness::new(ME, [PEER], Millis(0));
        assert_eq!(live.step(LinkEvent::Down { peer: ME }, Millis(1)), None);
        assert!(live.is_alive(ME) && !live.is_alive(NodeId(9)));
    }
    #[test]
    fn gossip_counts_while_the_link_is_up() {
        let mut live = Liveness::new(ME, [PEER], Millis(0));
        assert_eq!(live.judge(PEER, NodeState::Up, Millis(1)), None, "but it cannot be reached");
        let rose = LivenessChange::Rose { node: PEER, restarted: false };
        let fell = LivenessChange::Fell { node: PEER };
        assert_eq!(live.step(up(1), Millis(2)), Some(rose));
        assert_eq!(live.judge(PEER, NodeState::Suspect, Millis(3)), None);
        assert!(live.view().is_alive(PEER) && live.view().is_suspect(PEER));
        assert_eq!(live.judge(PEER, NodeState::Down, Millis(4)), Some(fell));
        assert!(!live.view().is_alive(PEER) && !live.view().is_suspect(PEER));
        assert_eq!(live.step(up(1), Millis(5)), None, "it answers keep-alives, and nothing else");
        assert_eq!(live.judge(PEER, NodeState::Up, Millis(6)), Some(rose));
        assert_eq!(live.step(LinkEvent::Down { peer: PEER }, Millis(7)), Some(fell));
        assert_eq!(live.judge(PEER, NodeState::Suspect, Millis(8)), None);
        assert!(!live.view().is_suspect(PEER), "who cannot be reached is not asked at all");
        let judged = Judged { state: NodeState::Suspect, since: Millis(8) };
        live.judge(PEER, NodeState::Suspect, Millis(9));
        assert_eq!(live.peer(PEER).unwrap().judged, Some(judged));
    }
}
