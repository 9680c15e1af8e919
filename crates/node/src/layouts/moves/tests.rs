//! Whole changes on small clusters: every node with its [`Moves`] and its [`Steward`], one register,
//! messages in any order, nodes that crash, and clients that know old layouts.

use meridian_base::random::SplitMix64;
use meridian_topology::{Admission, Capacity, Gate, Layout, Member, Reach, Transition, VnodeCount};
use meridian_types::DcId;

use super::*;
use crate::layouts::{Steward, StewardAction, StewardEvent};

const KEYSPACE: KeyspaceId = KeyspaceId(1);
const VNODES: u32 = 4;
const NODES: u32 = 6;

type Rows = BTreeSet<u32>;

struct Node {
    id: NodeId,
    moves: Moves,
    steward: Steward,
    /// What is durable: promises and rows.
    tenures: BTreeMap<Place, Tenure>,
    rows: BTreeMap<VnodeId, Rows>,
    known: Arc<Transition>,
    up: bool,
}

/// Something under way to a node.
#[derive(Clone, Debug)]
enum Message {
    Moves(MovesEvent),
    Steward(StewardEvent),
    Learn,
    Store(Place, Tenure),
    /// The first page is read: what the peer had at that moment.
    Serve {
        place: Place,
        to: NodeId,
    },
    Page {
        place: Place,
        from: NodeId,
        rows: Rows,
        source: Source,
    },
    TakeOver {
        place: Place,
        from: NodeId,
    },
    Report {
        to: NodeId,
    },
    Drop(Place),
    /// Rule 10: everything that the others have is pulled.
    Prove(Place),
}

struct Cluster {
    nodes: Vec<Node>,
    /// All that the register ever decided. Clients may know any of it.
    layouts: Vec<Arc<Transition>>,
    messages: Vec<(NodeId, Message)>,
    acked: BTreeMap<VnodeId, Rows>,
    writes: u32,
    now: Millis,
    dice: SplitMix64,
}

fn layout(epoch: Epoch, nodes: impl Iterator<Item = u32>, replicas: u8) -> Layout {
    let member = |node: u32| Member {
        node: NodeId(node),
        rack: format!("r{}", node % 3),
        capacity: Capacity::ONE,
    };
    let (members, vnodes) =
        (nodes.map(member).collect::<Vec<_>>(), VnodeCount::new(VNODES).unwrap());
    Layout::compute(epoch, DcId(0), &members, vnodes, replicas, None).unwrap()
}

impl Node {
    fn new(id: u32, layout: &Arc<Transition>) -> Self {
        let id = NodeId(id);
        let holds = |vnode: &VnodeId| layout.ownership(*vnode).held.contains(id);
        let vnodes = layout.vnode_count().vnodes().filter(holds);
        let gate = Gate { fence: Epoch(0), complete: layout.epoch() };
        let tenures = vnodes.map(|vnode| ((KEYSPACE, vnode), Tenure::new(gate, false))).collect();
        let (moves, steward) = (Moves::new(id, []), Steward::new(id));
        let (rows, known) = (BTreeMap::new(), Arc::clone(layout));
        Self { id, moves, steward, tenures, rows, known, up: true }
    }

    /// What decides about a request here.
    fn gate(&self, place: Place) -> Gate {
        let stranger = Gate::of_stranger(self.known.epoch());
        self.tenures.get(&place).map_or(stranger, Tenure::gate)
    }

    fn is_sound(&self, place: Place) -> bool {
        self.tenures.get(&place).is_none_or(|tenure| tenure.source().sound)
    }
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let first = Arc::new(Transition::first(&layout(Epoch(1), 1..4, 3)));
        let nodes = (1..=NODES).map(|id| Node::new(id, &first)).collect();
        let (messages, acked) = (Vec::new(), BTreeMap::new());
        let (now, dice) = (Millis(1_000_000), SplitMix64::new(seed));
        let layouts = vec![first];
        let mut cluster = Self { nodes, layouts, messages, acked, writes: 0, now, dice };
        (1..=NODES).for_each(|id| cluster.start(NodeId(id)));
        cluster
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        &mut self.nodes[id.0 as usize - 1]
    }

    fn newest(&self) -> &Arc<Transition> {
        self.layouts.last().unwrap()
    }

    fn chance(&mut self, one_in: u64) -> bool {
        self.dice.below(one_in) == 0
    }

    /// A node begins with what its disk has, and hears who is up and what the newest layout is.
    fn start(&mut self, id: NodeId) {
        let newest = Arc::clone(self.newest());
        let others: Vec<NodeId> =
            self.nodes.iter().filter(|node| node.up && node.id != id).map(|node| node.id).collect();
        let node = self.node(id);
        (node.up, node.known) = (true, newest);
        node.moves = Moves::new(id, node.tenures.iter().map(|(place, it)| (*place, *it, false)));
        node.steward = Steward::new(id);
        let unsound = node.tenures.iter().filter(|(_, tenure)| !tenure.source().sound);
        let unsound: Vec<Place> = unsound.map(|(place, _)| *place).collect();
        self.messages.extend(unsound.into_iter().map(|place| (id, Message::Prove(place))));
        self.deliver(id, Message::Learn);
        for other in others {
            self.link(id, other, true);
            self.link(other, id, true);
        }
    }

    fn stop(&mut self, id: NodeId) {
        self.node(id).up = false;
        let lost = self.messages.extract_if(.., |(to, _)| *to == id).collect::<Vec<_>>();
        lost.into_iter().for_each(|(_, message)| self.fail(id, message));
        for other in (1..=NODES).map(NodeId).filter(|other| *other != id) {
            self.link(other, id, false);
        }
    }

    /// Links tell of each other node in the order in which it goes and comes.
    fn link(&mut self, at: NodeId, node: NodeId, up: bool) {
        if !self.node(at).up {
            return;
        }
        let (moves, steward) = match up {
            true => (MovesEvent::PeerUp { node }, StewardEvent::PeerUp { node }),
            false => (MovesEvent::PeerDown { node }, StewardEvent::PeerDown { node }),
        };
        self.deliver(at, Message::Moves(moves));
        self.deliver(at, Message::Steward(steward));
    }

    fn decide(&mut self, next: Transition) {
        self.layouts.push(Arc::new(next));
        self.messages.extend((1..=NODES).map(|id| (NodeId(id), Message::Learn)));
    }

    /// An operator wants something else.
    fn aim(&mut self) {
        let now = Arc::clone(self.newest());
        let epoch = Epoch(now.epoch().0 + 1);
        let first = 1 + u32::try_from(self.dice.below(4)).unwrap();
        let replicas = 2 + u8::try_from(self.dice.below(2)).unwrap();
        let wanted = layout(epoch, first..first + 3, replicas);
        let next = if self.chance(5) { now.stop(epoch) } else { now.aim(&wanted, &[]) };
        self.decide(next.unwrap());
    }

    fn step(&mut self) {
        self.now = self.now.plus(self.dice.below(20));
        if self.messages.is_empty() || self.chance(50) {
            for id in (1..=NODES).map(NodeId) {
                self.messages.push((id, Message::Moves(MovesEvent::TimePassed)));
                self.messages.push((id, Message::Steward(StewardEvent::TimePassed)));
            }
        }
        let at = usize::try_from(self.dice.below(self.messages.len() as u64)).unwrap();
        let (to, message) = self.messages.swap_remove(at);
        if self.node(to).up {
            self.deliver(to, message);
        } else {
            self.fail(to, message);
        }
    }

    /// What was asked of a node that is down comes to nothing.
    fn fail(&mut self, node: NodeId, message: Message) {
        let over = match message {
            Message::Serve { place, to } => {
                (to, MovesEvent::Pulled { place, from: node, source: None })
            }
            Message::TakeOver { place, from } => {
                (from, MovesEvent::Taken { place, by: node, done: false })
            }
            _ => return,
        };
        self.messages.push((over.0, Message::Moves(over.1)));
    }

    fn deliver(&mut self, to: NodeId, message: Message) {
        let (now, newest) = (self.now, Arc::clone(self.newest()));
        let node = self.node(to);
        match message {
            Message::Moves(event) => {
                let mut events = vec![event];
                if self.chance(3) {
                    events.extend(self.others_for(to));
                }
                let mut out = Vec::new();
                self.node(to).moves.step(events, now, &mut out);
                out.into_iter().for_each(|action| self.moves_wants(to, action));
            }
            Message::Steward(event) => {
                let mut out = Vec::new();
                node.steward.step(event, now, &mut out);
                out.into_iter().for_each(|action| self.steward_wants(to, action));
            }
            Message::Learn => {
                node.known = Arc::clone(&newest);
                let learned =
                    MovesEvent::Learned { keyspace: KEYSPACE, layout: Arc::clone(&newest) };
                self.deliver(to, Message::Moves(learned));
                let learned = StewardEvent::Learned { keyspace: KEYSPACE, layout: newest };
                self.deliver(to, Message::Steward(learned));
            }
            Message::Store(place, tenure) => {
                node.tenures.insert(place, tenure);
                if !tenure.source().sound {
                    self.messages.push((to, Message::Prove(place)));
                }
                self.messages.push((to, Message::Moves(MovesEvent::Stored { place })));
            }
            Message::Serve { place, to: puller } => {
                let rows = node.rows.get(&place.1).cloned().unwrap_or_default();
                let source = Source { gate: node.gate(place), sound: node.is_sound(place) };
                self.messages.push((puller, Message::Page { place, from: to, rows, source }));
            }
            Message::Page { place, from, rows, source } => {
                node.rows.entry(place.1).or_default().extend(rows);
                let pulled = MovesEvent::Pulled { place, from, source: Some(source) };
                self.deliver(to, Message::Moves(pulled));
            }
            Message::TakeOver { place, from } => {
                let left = self.node(from).rows.get(&place.1).cloned().unwrap_or_default();
                self.node(to).rows.entry(place.1).or_default().extend(left);
                let taken = MovesEvent::Taken { place, by: to, done: true };
                self.messages.push((from, Message::Moves(taken)));
            }
            Message::Report { to: steward } => {
                let report = node.moves.report(KEYSPACE, &|_| false);
                let reported = StewardEvent::Reported { node: to, keyspace: KEYSPACE, report };
                self.messages.push((steward, Message::Steward(reported)));
            }
            Message::Prove(place) => self.prove(to, place),
            Message::Drop(place) => {
                node.rows.remove(&place.1);
                node.tenures.remove(&place);
                self.messages.push((to, Message::Moves(MovesEvent::Dropped { place })));
            }
        }
    }

    /// What else a node is about to hear.
    fn others_for(&mut self, node: NodeId) -> Vec<MovesEvent> {
        let is_one = |(to, message): &mut (NodeId, Message)| {
            *to == node && matches!(message, Message::Moves(_))
        };
        let others = self.messages.extract_if(.., is_one);
        let event = |(_, message)| match message {
            Message::Moves(event) => Some(event),
            _ => None,
        };
        others.filter_map(event).collect()
    }

    fn prove(&mut self, me: NodeId, place: Place) {
        let ownership = self.newest().ownership(place.1);
        let others: Vec<NodeId> = (1..=NODES)
            .map(NodeId)
            .filter(|node| *node != me && ownership.held.contains(*node))
            .collect();
        if others.iter().any(|node| !self.node(*node).up) {
            self.messages.push((me, Message::Prove(place)));
            return;
        }
        for other in others {
            let rows = self.node(other).rows.get(&place.1).cloned().unwrap_or_default();
            self.node(me).rows.entry(place.1).or_default().extend(rows);
        }
        self.deliver(me, Message::Moves(MovesEvent::MadeGood { place }));
    }

    fn moves_wants(&mut self, me: NodeId, action: MovesAction) {
        let message = match action {
            MovesAction::Store { place, tenure } => (me, Message::Store(place, tenure)),
            MovesAction::AskSeal { node, keyspace, vnodes } => {
                (node, Message::Moves(MovesEvent::SealAsked { by: me, keyspace, vnodes }))
            }
            MovesAction::ConfirmSeal { to, place, since } => {
                (to, Message::Moves(MovesEvent::Sealed { node: me, place, since }))
            }
            MovesAction::Pull { place, from, .. } => (from, Message::Serve { place, to: me }),
            MovesAction::Offer { place, to } => (to, Message::TakeOver { place, from: me }),
            MovesAction::Drop { place } => (me, Message::Drop(place)),
            MovesAction::Learn { .. } => (me, Message::Learn),
        };
        self.messages.push(message);
    }

    fn steward_wants(&mut self, me: NodeId, action: StewardAction) {
        match action {
            StewardAction::Ask { node, .. } => {
                self.messages.push((node, Message::Report { to: me }))
            }
            StewardAction::Decide { arrived, .. } => {
                // As the register does: it follows what this node knows, or nothing happens.
                let known = Arc::clone(&self.node(me).known);
                let has_arrived = |vnode, target: meridian_topology::Owners<'_>| {
                    arrived.contains(&(vnode, target.since))
                };
                let next = known.moved(Epoch(known.epoch().0 + 1), has_arrived).unwrap();
                if known.epoch() == self.newest().epoch() {
                    self.decide(next);
                }
            }
        }
    }

    /// A client's coordinator, which knows one of the layouts that there were, asks replicas in some
    /// order. Whether a quorum took part, and who did.
    fn request(&mut self, vnode: VnodeId, reach: Reach, read: bool) -> (bool, Vec<NodeId>) {
        let at = self.layouts.len() as u64 - 1 - self.dice.below(self.layouts.len().min(4) as u64);
        let layout = Arc::clone(&self.layouts[usize::try_from(at).unwrap()]);
        let ownership = layout.ownership(vnode);
        let epoch = ownership.epoch(reach);
        let mut took_part = Vec::new();
        let mut lists = vec![ownership.held.nodes];
        lists.extend(ownership.target.filter(|_| reach == Reach::Both).map(|target| target.nodes));
        let asked: BTreeSet<NodeId> = lists.iter().copied().flatten().copied().collect();
        for id in asked {
            let is_lost = self.chance(3);
            let node = self.node(id);
            let place = (KEYSPACE, vnode);
            let accepts = node.gate(place).admit(epoch) == Admission::Accept;
            if node.up && !is_lost && accepts && (!read || node.is_sound(place)) {
                took_part.push(id);
            }
        }
        let is_quorum = |list: &&[NodeId]| {
            2 * list.iter().filter(|node| took_part.contains(node)).count() > list.len()
        };
        (lists.iter().all(is_quorum), took_part)
    }

    fn write(&mut self, vnode: VnodeId) {
        self.writes += 1;
        let write = self.writes;
        let (is_acked, replicas) = self.request(vnode, Reach::Both, false);
        for id in replicas {
            self.node(id).rows.entry(vnode).or_default().insert(write);
        }
        if is_acked {
            self.acked.entry(vnode).or_default().insert(write);
        }
    }

    fn read(&mut self, vnode: VnodeId) {
        let reach = if self.chance(2) { Reach::Held } else { Reach::Both };
        let (is_answered, replicas) = self.request(vnode, reach, true);
        if !is_answered {
            return;
        }
        let mut shown = Rows::new();
        for id in &replicas {
            shown.extend(self.node(*id).rows.get(&vnode).cloned().unwrap_or_default());
        }
        let acked = self.acked.get(&vnode).cloned().unwrap_or_default();
        assert!(shown.is_superset(&acked), "{replicas:?} lack {:?}", acked.difference(&shown));
    }

    fn run(&mut self, steps: usize, troubled: bool) {
        for _ in 0..steps {
            self.step();
            let vnode = VnodeId(u32::try_from(self.dice.below(VNODES.into())).unwrap());
            match self.dice.below(6) {
                0 => self.write(vnode),
                1 => self.read(vnode),
                _ => {}
            }
            if troubled && self.chance(400) {
                self.aim();
            }
            if troubled && self.chance(150) {
                let id = NodeId(1 + u32::try_from(self.dice.below(NODES.into())).unwrap());
                if self.node(id).up { self.stop(id) } else { self.start(id) }
            }
        }
    }

    fn is_over(&self) -> bool {
        let newest = self.newest();
        let has_its_own = |node: &Node| {
            newest.vnode_count().vnodes().all(|vnode| {
                let is_owner = newest.ownership(vnode).held.contains(node.id);
                is_owner == node.tenures.contains_key(&(KEYSPACE, vnode))
            })
        };
        newest.is_settled() && self.nodes.iter().all(has_its_own)
    }
}

#[test]
fn changes_end_and_nothing_acknowledged_is_lost_on_the_way() {
    let mut moved = 0;
    for seed in 0..300 {
        let mut cluster = Cluster::new(seed);
        cluster.run(3_000, true);
        for id in (1..=NODES).map(NodeId) {
            if !cluster.node(id).up {
                cluster.start(id);
            }
        }
        for _ in 0..40 {
            if cluster.is_over() {
                break;
            }
            cluster.run(1_000, false);
        }
        let newest = Arc::clone(cluster.newest());
        let reports: Vec<Report> =
            cluster.nodes.iter().map(|node| node.moves.report(KEYSPACE, &|_| false)).collect();
        assert!(cluster.is_over(), "seed {seed}: {newest:?}\n{reports:#?}");
        moved += newest.epoch().0;
        for (vnode, acked) in &cluster.acked {
            let owners = newest.ownership(*vnode).held.nodes;
            let has = |node: &&NodeId, write: &u32| {
                cluster.nodes[node.0 as usize - 1]
                    .rows
                    .get(vnode)
                    .is_some_and(|it| it.contains(write))
            };
            for write in acked {
                let count = owners.iter().filter(|node| has(node, write)).count();
                assert!(2 * count > owners.len(), "seed {seed}: write {write} of vnode {vnode}");
            }
        }
    }
    assert!(moved > 1_000, "layouts changed");
}
