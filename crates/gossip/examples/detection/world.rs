//! A cluster that gossips, in simulated time: links that lose, double and delay messages; nodes that
//! stop, pause and come back. The same seed gives the same history.
//!
//! The figures of `docs/internals/membership.md` and the tests of this crate run in it.

use std::collections::{BTreeMap, BTreeSet};

use meridian_base::random::SplitMix64;
use meridian_gossip::{
    Gossip, GossipAction, GossipEvent, GossipOptions, Identity, Life, MemberChange, Message,
};
use meridian_topology::Shape;
use meridian_types::{DcId, Incarnation, Millis, NodeId};

/// What a link does to messages. Times are one way, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    pub(crate) latency_ms: u64,
    pub(crate) jitter_ms: u64,
    /// In a million.
    pub(crate) loss: u64,
    pub(crate) doubled: u64,
}

/// Inside a datacenter.
pub(crate) const LAN: Link = Link { latency_ms: 1, jitter_ms: 1, loss: 0, doubled: 0 };

/// The links between the datacenters of a shape.
pub(crate) fn links_of(shape: &str) -> BTreeMap<(DcId, DcId), Link> {
    let shape = Shape::named(shape).expect("a shape of dc-topology/shapes");
    let ms = |time: std::time::Duration| time.as_millis() as u64;
    let links = shape.topology().links().map(|(a, b, link)| {
        let loss = (link.loss_percent * 10_000.0).round() as u64;
        let (latency_ms, jitter_ms) = (ms(link.latency), ms(link.jitter));
        ((a.min(b), a.max(b)), Link { latency_ms, jitter_ms, loss, doubled: 0 })
    });
    links.collect()
}

/// A node, and the process that runs on it if there is one.
pub(crate) struct Node {
    pub(crate) dc: DcId,
    pub(crate) gossip: Option<Gossip>,
    /// The process's clock begins when it starts.
    started: Millis,
    paused_until: Millis,
    /// How far it is with others, by node: incarnation, whether it was removed, version.
    told: BTreeMap<NodeId, (Incarnation, bool, u64)>,
    pub(crate) sent_bytes: u64,
}

/// All nodes, the messages between them, and what they noted.
pub(crate) struct World {
    pub(crate) now: Millis,
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    pub(crate) options: GossipOptions,
    pub(crate) links: BTreeMap<(DcId, DcId), Link>,
    /// Inside each datacenter.
    pub(crate) local: Link,
    /// Datacenters that nothing gets into or out of.
    pub(crate) cut: BTreeSet<DcId>,
    /// Who noted what, and when.
    pub(crate) notes: Vec<(Millis, NodeId, MemberChange)>,
    /// All messages that were sent, if somebody wants them again.
    pub(crate) kept: Option<Vec<(NodeId, NodeId, Message)>>,
    under_way: BTreeMap<(Millis, u64), (NodeId, NodeId, Message)>,
    wakeups: BTreeSet<(Millis, NodeId)>,
    numbers: u64,
    random: SplitMix64,
}

/// The wall clock when the world begins.
const WALL: u64 = 1_800_000_000_000;

impl World {
    pub(crate) fn new(
        seed: u64,
        options: GossipOptions,
        links: BTreeMap<(DcId, DcId), Link>,
    ) -> Self {
        Self {
            now: Millis(1_000_000),
            nodes: BTreeMap::new(),
            options,
            links,
            local: LAN,
            cut: BTreeSet::new(),
            notes: Vec::new(),
            kept: None,
            under_way: BTreeMap::new(),
            wakeups: BTreeSet::new(),
            numbers: 0,
            random: SplitMix64::new(seed),
        }
    }

    /// A number below `bound`.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    /// The wall clock.
    pub(crate) fn wall(&self) -> Millis {
        Millis(WALL + self.now.0)
    }

    /// A cluster that starts at once: as many nodes in each datacenter as are named, each of which
    /// knows of the first three.
    pub(crate) fn start_all(&mut self, nodes_in_dcs: &[u32]) {
        for (dc, &nodes) in (0u16..).zip(nodes_in_dcs) {
            for _ in 0..nodes {
                let id = NodeId(self.nodes.len() as u32 + 1);
                let node = Node {
                    dc: DcId(dc),
                    gossip: None,
                    started: self.now,
                    paused_until: self.now,
                    told: BTreeMap::new(),
                    sent_bytes: 0,
                };
                self.nodes.insert(id, node);
            }
        }
        for node in self.ids() {
            self.start(node, None, self.wall());
        }
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// Starts a process on a node, in a new life if none is named. It knows nothing but some others.
    pub(crate) fn start(&mut self, id: NodeId, incarnation: Option<Incarnation>, wall: Millis) {
        let random = self.below(u64::MAX);
        let incarnation = incarnation.unwrap_or_else(|| Incarnation::begun(self.wall(), random));
        let seeds: Vec<_> = self.nodes.iter().map(|(&node, n)| (node, n.dc)).take(3).collect();
        let node = self.nodes.get_mut(&id).expect("a node");
        let identity = Identity { node: id, dc: node.dc, incarnation, wall };
        let gossip = Gossip::new(identity, self.options.clone(), random, Millis(0));
        (node.gossip, node.started) = (Some(gossip), self.now);
        node.told.clear();
        for (node, dc) in seeds {
            self.step(id, GossipEvent::PeerFound { node, dc });
        }
    }

    /// Ends a node's process. What is under way to it is lost.
    pub(crate) fn stop(&mut self, id: NodeId) {
        self.nodes.get_mut(&id).expect("a node").gossip = None;
    }

    /// Lets a node's process stand still. What comes meanwhile waits.
    pub(crate) fn pause(&mut self, id: NodeId, for_ms: u64) {
        self.nodes.get_mut(&id).expect("a node").paused_until = self.now.plus(for_ms);
    }

    pub(crate) fn gossip(&self, id: NodeId) -> &Gossip {
        self.nodes[&id].gossip.as_ref().expect("it runs")
    }

    pub(crate) fn gossip_mut(&mut self, id: NodeId) -> Option<&mut Gossip> {
        self.nodes.get_mut(&id)?.gossip.as_mut()
    }

    /// The time by a node's own clock.
    pub(crate) fn clock_of(&self, id: NodeId) -> Millis {
        Millis(self.now.since(self.nodes[&id].started))
    }

    pub(crate) fn run_for(&mut self, ms: u64) {
        let end = self.now.plus(ms);
        while self.run_once(end) {}
        self.now = end;
    }

    /// The next thing that happens until `end`, if anything does.
    pub(crate) fn run_once(&mut self, end: Millis) -> bool {
        let message = self.under_way.first_key_value().map(|(&key, _)| key);
        let wakeup = self.wakeups.first().copied();
        let message_first = match (message, wakeup) {
            (Some((at, _)), Some((due, _))) => at <= due,
            (message, _) => message.is_some(),
        };
        let at = if message_first { message.map(|(at, _)| at) } else { wakeup.map(|(at, _)| at) };
        let Some(at) = at.filter(|&at| at <= end) else { return false };
        self.now = self.now.max(at);
        if message_first {
            let Some((key, (from, to, message))) = self.under_way.pop_first() else { return false };
            let until = self.nodes[&to].paused_until;
            if until > self.now {
                self.under_way.insert((until, key.1), (from, to, message));
            } else {
                self.step(to, GossipEvent::Received { from, message });
            }
        } else if let Some((_, node)) = self.wakeups.pop_first() {
            let until = self.nodes[&node].paused_until;
            if until > self.now {
                self.wakeups.insert((until, node));
            } else {
                self.step(node, GossipEvent::TimePassed);
            }
        }
        true
    }

    /// Steps a node, and does what it asks for.
    pub(crate) fn step(&mut self, id: NodeId, event: GossipEvent) {
        let now = self.clock_of(id);
        let Some(gossip) = self.gossip_mut(id) else { return };
        let mut actions = Vec::new();
        gossip.step(event, now, &mut actions);
        let wakeup = gossip.next_wakeup().expect("always");
        let started = self.nodes[&id].started;
        self.wakeups.retain(|&(_, node)| node != id);
        self.wakeups.insert((started.plus(wakeup.0), id));
        for action in actions {
            match action {
                GossipAction::Send { to, message } => self.send(id, to, message),
                GossipAction::Note(change) => self.notes.push((self.now, id, change)),
                GossipAction::BeginLife { behind, .. } => {
                    let random = self.below(u64::MAX);
                    let incarnation = Incarnation::begun(self.wall(), random).behind(behind);
                    self.nodes.get_mut(&id).expect("a node").told.clear();
                    self.step(id, GossipEvent::LifeBegun { incarnation });
                }
            }
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: Message) {
        assert!(message.size() <= self.options.message_bytes, "{}", message.size());
        let sender = self.nodes.get_mut(&from).expect("a node");
        sender.sent_bytes += message.size() as u64;
        if let Message::Syn(digest) = &message {
            for summary in &digest.summaries {
                let standing = match summary.life {
                    Life::Lived { version, .. } => (summary.incarnation, false, version),
                    Life::Removed => (summary.incarnation, true, 0),
                };
                let before = sender.told.insert(summary.node, standing);
                assert!(before <= Some(standing), "{from} fell back: {before:?}, {standing:?}");
            }
        }
        if let Some(kept) = &mut self.kept {
            kept.push((from, to, message.clone()));
        }
        let (here, there) = (self.nodes[&from].dc, self.nodes[&to].dc);
        if here != there && (self.cut.contains(&here) || self.cut.contains(&there)) {
            return;
        }
        let link = if here == there {
            self.local
        } else {
            self.links.get(&(here.min(there), here.max(there))).copied().unwrap_or(self.local)
        };
        let copies = 1 + u64::from(self.below(1_000_000) < link.doubled);
        for _ in 0..copies {
            if self.below(1_000_000) >= link.loss {
                let latency = link.latency_ms + self.below(2 * link.jitter_ms + 1);
                let latency = latency.saturating_sub(link.jitter_ms);
                self.numbers += 1;
                let key = (self.now.plus(latency), self.numbers);
                self.under_way.insert(key, (from, to, message.clone()));
            }
        }
    }
}
