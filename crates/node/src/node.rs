//! The control plane as one machine: what links and gossip report goes to everybody whom it concerns.

use meridian_gossip::{FactRefused, Gossip, GossipAction, GossipEvent, MemberChange, Message};
use meridian_types::{DcId, Incarnation, Millis, NodeId, NodeState};

use crate::anti_entropy::{AntiEntropy, AntiEntropyAction, AntiEntropyEvent, AntiEntropyOptions};
use crate::handoff::{Handoff, HandoffAction, HandoffEvent};
use crate::layouts::{Moves, MovesAction, MovesEvent, Steward, StewardAction, StewardEvent};
use crate::limits::HINTS_WAIT_MS;
use crate::liveness::{LinkEvent, Liveness, LivenessChange};
use crate::rebuild::{Rebuild, RebuildAction, RebuildEvent};

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeEvent {
    /// There is a node, or may be: gossip speaks to it.
    PeerFound {
        /// Who.
        node: NodeId,
        /// Where.
        dc: DcId,
    },
    /// The cluster has a node no more.
    PeerForgotten {
        /// Who.
        node: NodeId,
    },
    /// A link changed.
    Link(LinkEvent),
    /// Another node gossips.
    Gossiped {
        /// Who, by the link.
        from: NodeId,
        /// What it says.
        message: Message,
    },
    /// Something about hints.
    Handoff(HandoffEvent),
    /// Something about anti-entropy.
    AntiEntropy(AntiEntropyEvent),
    /// Something about what may be lost.
    Rebuild(RebuildEvent),
    /// Something about this node's part in a change of layouts.
    Moves(Vec<MovesEvent>),
    /// Something about the watch over it.
    Steward(StewardEvent),
    /// Time has passed: [`Node::next_wakeup`] is due. Too early does no harm.
    TimePassed,
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeAction {
    /// Publish [`Liveness::view`] to the data path, and tell the requests that wait for the node.
    Liveness(LivenessChange),
    /// Publish [`Liveness::view`], and take note of what gossip thinks of a node.
    Judged {
        /// Who.
        node: NodeId,
        /// Whether it runs.
        state: NodeState,
    },
    /// Send a message of gossip. It may be lost.
    Gossip {
        /// To whom.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// Tell the operator that others take this life of the node for over: its clock stepped back
    /// between two lives, or another process uses its identity, or the node was removed. To gossip it
    /// is in a later one from now on.
    Outlived {
        /// The life that others go by.
        life: Incarnation,
        /// Whether the cluster removed the node.
        removed: bool,
    },
    /// Something about hints.
    Handoff(HandoffAction),
    /// Something about anti-entropy.
    AntiEntropy(AntiEntropyAction),
    /// Something about what may be lost.
    Rebuild(RebuildAction),
    /// Something about this node's part in a change of layouts.
    Moves(MovesAction),
    /// Something about the watch over it.
    Steward(StewardAction),
}

/// The control plane of one replica. Requests do not pass through it.
#[derive(Clone, Debug)]
pub struct Node {
    liveness: Liveness,
    gossip: Gossip,
    handoff: Handoff,
    anti_entropy: AntiEntropy,
    rebuild: Rebuild,
    moves: Moves,
    steward: Steward,
    /// While this node pulls what it missed: when that has taken too long.
    catching_up: Option<Millis>,
}

impl Node {
    /// A node that knows its peers and has heard of none; `near` are those of its datacenter.
    #[must_use]
    pub fn new(
        me: NodeId,
        peers: impl IntoIterator<Item = NodeId>,
        near: impl IntoIterator<Item = NodeId>,
        gossip: Gossip,
        options: AntiEntropyOptions,
        now: Millis,
    ) -> Self {
        Self {
            liveness: Liveness::new(me, peers, now),
            gossip,
            handoff: Handoff::new(options.seed),
            anti_entropy: AntiEntropy::new(options, now),
            rebuild: Rebuild::new(near),
            moves: Moves::new(me, []),
            steward: Steward::new(me),
            catching_up: None,
        }
    }

    /// Takes note of an event, and says what is to be done.
    pub fn step(&mut self, event: NodeEvent, now: Millis, out: &mut Vec<NodeAction>) {
        self.take(event, now, out);
        let is_busy = self.anti_entropy.is_catching_up() || self.rebuild.is_pulling();
        let until = self.catching_up.unwrap_or(now.plus(HINTS_WAIT_MS));
        self.catching_up = is_busy.then_some(until);
    }

    /// Until when hints for this node had better wait: what it missed is being pulled, and would come
    /// twice.
    #[must_use]
    pub fn hints_wait(&self) -> Option<Millis> {
        self.catching_up
    }

    fn take(&mut self, event: NodeEvent, now: Millis, out: &mut Vec<NodeAction>) {
        match event {
            NodeEvent::PeerFound { node, dc } => {
                self.step_gossip(GossipEvent::PeerFound { node, dc }, now, out);
            }
            NodeEvent::PeerForgotten { node } => {
                let told = self.gossip.members(now).find(|member| member.node == node);
                if let Some(incarnation) = told.map(|member| member.incarnation) {
                    self.step_gossip(GossipEvent::PeerRemoved { node, incarnation }, now, out);
                }
            }
            NodeEvent::Link(event) => {
                if let Some(change) = self.liveness.step(event, now) {
                    self.spread(change, now, out);
                }
                if let LinkEvent::Up { peer: node, .. } = event {
                    self.step_gossip(GossipEvent::PeerReached { node }, now, out);
                }
            }
            NodeEvent::Gossiped { from, message } => {
                self.step_gossip(GossipEvent::Received { from, message }, now, out);
            }
            NodeEvent::Handoff(event) => self.step_handoff(event, now, out),
            NodeEvent::AntiEntropy(mut event) => {
                // What is made good is pulled once.
                if let AntiEntropyEvent::Compared { peer, keyspace, found } = &mut event {
                    found.vnodes.retain(|vnode| !self.rebuild.waits_for(*peer, *keyspace, *vnode));
                }
                self.step_anti_entropy(event, now, out);
            }
            NodeEvent::Rebuild(event) => self.step_rebuild(event, now, out),
            NodeEvent::Moves(events) => {
                for event in &events {
                    if let MovesEvent::Learned { keyspace, layout } = event {
                        let (keyspace, layout) = (*keyspace, layout.clone());
                        self.step_steward(StewardEvent::Learned { keyspace, layout }, now, out);
                    }
                }
                self.step_moves(events, now, out);
            }
            NodeEvent::Steward(event) => self.step_steward(event, now, out),
            NodeEvent::TimePassed => {
                self.step_gossip(GossipEvent::TimePassed, now, out);
                self.step_handoff(HandoffEvent::TimePassed, now, out);
                self.step_anti_entropy(AntiEntropyEvent::TimePassed, now, out);
                self.step_rebuild(RebuildEvent::TimePassed, now, out);
                self.step_moves([MovesEvent::TimePassed], now, out);
                self.step_steward(StewardEvent::TimePassed, now, out);
            }
        }
    }

    /// When [`NodeEvent::TimePassed`] is due.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Millis> {
        let (hints, clocks) = (self.handoff.next_wakeup(), self.anti_entropy.next_wakeup());
        let (rebuild, gossip) = (self.rebuild.next_wakeup(), self.gossip.next_wakeup());
        let (moves, steward) = (self.moves.next_wakeup(), self.steward.next_wakeup());
        [hints, clocks, rebuild, gossip, moves, steward].into_iter().flatten().min()
    }

    /// Who is alive.
    #[must_use]
    pub fn liveness(&self) -> &Liveness {
        &self.liveness
    }

    /// Tells the others something of this node.
    ///
    /// # Errors
    /// As [`Gossip::set_fact`]: nothing changed.
    pub fn set_fact(&mut self, key: &str, value: String) -> Result<(), FactRefused> {
        self.gossip.set_fact(key, value.into())
    }

    /// Who runs, and what they tell of themselves.
    #[must_use]
    pub fn gossip(&self) -> &Gossip {
        &self.gossip
    }

    /// Hints under way.
    #[must_use]
    pub fn handoff(&self) -> &Handoff {
        &self.handoff
    }

    /// Differences and pulls.
    #[must_use]
    pub fn anti_entropy(&self) -> &AntiEntropy {
        &self.anti_entropy
    }

    /// What may be lost, and is made good.
    #[must_use]
    pub fn rebuild(&self) -> &Rebuild {
        &self.rebuild
    }

    /// This node's part in changes of layouts.
    #[must_use]
    pub fn moves(&self) -> &Moves {
        &self.moves
    }

    /// The watch over these changes.
    #[must_use]
    pub fn steward(&self) -> &Steward {
        &self.steward
    }

    /// Tells everybody whom it concerns that a node can be reached, or cannot.
    fn spread(&mut self, change: LivenessChange, now: Millis, out: &mut Vec<NodeAction>) {
        out.push(NodeAction::Liveness(change));
        // What was under way to a node that restarted is lost, as if it had been down.
        let (down, up) = match change {
            LivenessChange::Rose { node, restarted } => (restarted.then_some(node), Some(node)),
            LivenessChange::Fell { node } => (Some(node), None),
        };
        if let Some(node) = down {
            self.step_handoff(HandoffEvent::PeerDown { node }, now, out);
            self.step_anti_entropy(AntiEntropyEvent::PeerDown { node }, now, out);
            self.step_rebuild(RebuildEvent::PeerDown { node }, now, out);
            self.step_moves([MovesEvent::PeerDown { node }], now, out);
            self.step_steward(StewardEvent::PeerDown { node }, now, out);
        }
        if let Some(node) = up {
            self.step_handoff(HandoffEvent::PeerUp { node }, now, out);
            self.step_anti_entropy(AntiEntropyEvent::PeerUp { node }, now, out);
            self.step_rebuild(RebuildEvent::PeerUp { node }, now, out);
            self.step_moves([MovesEvent::PeerUp { node }], now, out);
            self.step_steward(StewardEvent::PeerUp { node }, now, out);
        }
    }

    fn step_gossip(&mut self, event: GossipEvent, now: Millis, out: &mut Vec<NodeAction>) {
        let mut actions = Vec::new();
        self.gossip.step(event, now, &mut actions);
        for action in actions {
            match action {
                GossipAction::Send { to, message } => out.push(NodeAction::Gossip { to, message }),
                GossipAction::Note(change) => self.note(&change, now, out),
                GossipAction::BeginLife { behind, removed } => {
                    // Dots have lives of their own, which the store keeps in order.
                    let incarnation = Incarnation(0).behind(behind);
                    out.push(NodeAction::Outlived { life: behind, removed });
                    self.step_gossip(GossipEvent::LifeBegun { incarnation }, now, out);
                }
            }
        }
    }

    fn note(&mut self, change: &MemberChange, now: Millis, out: &mut Vec<NodeAction>) {
        let (node, state) = match *change {
            MemberChange::Returned { node, .. } => (node, NodeState::Up),
            MemberChange::Suspected { node } => (node, NodeState::Suspect),
            MemberChange::DeclaredDown { node } | MemberChange::Removed { node } => {
                (node, NodeState::Down)
            }
            MemberChange::FactChanged { .. } => return,
        };
        let change = self.liveness.judge(node, state, now);
        out.push(NodeAction::Judged { node, state });
        if let Some(change) = change {
            self.spread(change, now, out);
        }
    }

    fn step_rebuild(&mut self, event: RebuildEvent, now: Millis, out: &mut Vec<NodeAction>) {
        let mut actions = Vec::new();
        self.rebuild.step(event, now, &mut actions);
        out.extend(actions.into_iter().map(NodeAction::Rebuild));
    }

    fn step_moves(
        &mut self,
        events: impl IntoIterator<Item = MovesEvent>,
        now: Millis,
        out: &mut Vec<NodeAction>,
    ) {
        let mut actions = Vec::new();
        self.moves.step(events, now, &mut actions);
        out.extend(actions.into_iter().map(NodeAction::Moves));
    }

    fn step_steward(&mut self, event: StewardEvent, now: Millis, out: &mut Vec<NodeAction>) {
        let mut actions = Vec::new();
        self.steward.step(event, now, &mut actions);
        out.extend(actions.into_iter().map(NodeAction::Steward));
    }

    fn step_handoff(&mut self, event: HandoffEvent, now: Millis, out: &mut Vec<NodeAction>) {
        let mut actions = Vec::new();
        self.handoff.step(event, now, &mut actions);
        out.extend(actions.into_iter().map(NodeAction::Handoff));
    }

    fn step_anti_entropy(
        &mut self,
        event: AntiEntropyEvent,
        now: Millis,
        out: &mut Vec<NodeAction>,
    ) {
        let mut actions = Vec::new();
        self.anti_entropy.step(event, now, &mut actions);
        out.extend(actions.into_iter().map(NodeAction::AntiEntropy));
    }
}

#[cfg(test)]
mod tests {
    use meridian_gossip::{Digest, GossipOptions, Identity, Life, Summary};
    use meridian_types::KeyspaceId;

    use super::*;

    const ME: NodeId = NodeId(1);
    const PEER: NodeId = NodeId(2);

    fn node(start: Millis) -> Node {
        let incarnation = Incarnation::begun(Millis(5_000), 0);
        let identity = Identity { node: ME, dc: DcId(0), incarnation, wall: Millis(5_000) };
        let gossip = Gossip::new(identity, GossipOptions::default(), 1, start);
        Node::new(ME, [PEER], [PEER], gossip, AntiEntropyOptions::new(1), start)
    }

    fn up() -> NodeEvent {
        NodeEvent::Link(LinkEvent::Up { peer: PEER, incarnation: Incarnation(1) })
    }

    /// The peer says that it runs.
    fn heartbeat(heartbeat: u64) -> NodeEvent {
        let life = Life::Lived { dc: DcId(0), heartbeat, version: 0 };
        let summary = Summary { node: PEER, incarnation: Incarnation(1), age_ms: 0, life };
        let digest = Digest { from: PEER, through: PEER, summaries: vec![summary] };
        NodeEvent::Gossiped { from: PEER, message: Message::Syn(digest) }
    }

    #[test]
    fn a_peer_that_answers_keep_alives_and_does_nothing_else_is_given_up() {
        let mut node = node(Millis(0));
        let mut out = Vec::new();
        node.step(up(), Millis(0), &mut out);
        node.step(heartbeat(1), Millis(0), &mut out);
        assert!(node.liveness().is_alive(PEER));
        out.clear();
        while node.liveness().is_alive(PEER) {
            let due = node.next_wakeup().unwrap();
            assert!(due < Millis(60_000), "it is still taken to be alive");
            node.step(NodeEvent::TimePassed, due, &mut out);
        }
        let fell = NodeAction::Liveness(LivenessChange::Fell { node: PEER });
        let judged = |state| NodeAction::Judged { node: PEER, state };
        let said: Vec<_> = out
            .iter()
            .filter(|it| **it == fell || matches!(it, NodeAction::Judged { .. }))
            .collect();
        assert_eq!(said, [&judged(NodeState::Suspect), &judged(NodeState::Down), &fell]);
        out.clear();
        node.step(heartbeat(2), Millis(60_000), &mut out);
        let rose = LivenessChange::Rose { node: PEER, restarted: false };
        assert!(out.contains(&NodeAction::Liveness(rose)), "{out:?}");
    }

    #[test]
    fn who_is_told_that_its_life_is_over_says_so_and_gossips_in_a_later_one() {
        let mut node = node(Millis(0));
        let mut out = Vec::new();
        let later = Incarnation::begun(Millis(9_000), 0);
        let life = Life::Lived { dc: DcId(0), heartbeat: 1, version: 0 };
        let summary = Summary { node: ME, incarnation: later, age_ms: 0, life };
        let digest = Digest { from: PEER, through: PEER, summaries: vec![summary] };
        let message = Message::Syn(digest);
        node.step(NodeEvent::Gossiped { from: PEER, message }, Millis(0), &mut out);
        assert!(out.contains(&NodeAction::Outlived { life: later, removed: false }), "{out:?}");
        let own = node.gossip().members(Millis(0)).find(|member| member.node == ME).unwrap();
        assert!(own.incarnation > later);
    }

    #[test]
    fn hints_wait_for_the_pulls_of_a_return_but_not_for_ever() {
        let (peer, start) = (PEER, Millis(1_000));
        let mut node = node(start);
        let mut out = Vec::new();
        let shares = vec![(peer, KeyspaceId(1))];
        let shared = AntiEntropyEvent::SharesChanged { shares };
        node.step(NodeEvent::AntiEntropy(shared), start, &mut out);
        assert_eq!(node.hints_wait(), None);
        node.step(up(), start, &mut out);
        let until = Some(start.plus(HINTS_WAIT_MS));
        for later in [0, HINTS_WAIT_MS / 2, HINTS_WAIT_MS * 2] {
            node.step(NodeEvent::TimePassed, start.plus(later), &mut out);
            assert_eq!(node.hints_wait(), until, "nothing came of the comparison");
        }
        let (keyspace, differing) = (KeyspaceId(1), Vec::new());
        let found = crate::Differences { vnodes: differing, ..Default::default() };
        let same = AntiEntropyEvent::Compared { peer, keyspace, found };
        node.step(NodeEvent::AntiEntropy(same), start, &mut out);
        assert_eq!(node.hints_wait(), None);
    }
}
