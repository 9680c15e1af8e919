//! A chain that loses a majority of its acceptors while a proposal and a recovery are running.
//!
//! Nodes die or lose their disks at any step. The invariant is that the disks that exist never
//! hold different decrees of one version. Recovering nodes have slower clocks than proposers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use meridian_types::{Incarnation, Millis, NodeId, WriteId};

use super::explore::{Effect, Input, Protocol};
use crate::ballot::ProposerId;
use crate::chain::recovery::{Recovery, RecoveryAction, RecoveryEvent};
use crate::chain::{
    ChainAcceptor, ChainAction, ChainError, ChainEvent, ChainProposer, ChainReply, ChainRequest,
    ChainState, Decided, Decree, Learned, Proposal,
};
use crate::durable::AcceptorAction;
use crate::group::Group;
use crate::message::RegisterReply;
use crate::rounds::Attempt;
use crate::votes::Reply;

/// The configuration to search. Nodes 0 to 2 are the first acceptors, and proposals keep them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecoveryModel {
    pub(crate) nodes: u32,
    /// The nodes that each make one ordinary proposal.
    pub(crate) proposers: &'static [u32],
    /// The nodes that start recoveries.
    pub(crate) recoverers: &'static [u32],
    /// How many recoveries each of them starts. A new one abandons the previous one.
    pub(crate) runs: u8,
    /// The nodes that lose their disk once.
    pub(crate) wiped: &'static [u32],
    /// The nodes that stop for good, and are then declared dead.
    pub(crate) dying: &'static [u32],
    /// Whether the search also checks that a recovery can finish.
    pub(crate) checks_progress: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Node {
    id: NodeId,
    life: Incarnation,
    is_dead: bool,
    state: ChainState,
    has_proposed: bool,
    proposer: Option<Box<ChainProposer>>,
    declared_dead: BTreeSet<NodeId>,
    runs: u8,
    run: Option<Box<Run>>,
}

/// A recovery and the round of requests that it waits for.
#[derive(Clone, Debug)]
struct Run {
    recovery: Recovery,
    dead: BTreeSet<NodeId>,
    round: u8,
    pending: BTreeSet<NodeId>,
    result: RecoveryEvent,
}

/// Identifies a recovery's run and round. `None` stands for the node's ordinary proposal.
type Call = Option<(u8, u8)>;

#[derive(Clone, Debug)]
pub(crate) enum Message {
    /// `None` asks for the incarnation.
    Request {
        from: NodeId,
        call: Call,
        request: Option<ChainRequest>,
    },
    Reply {
        from: NodeId,
        call: Call,
        reply: Answer,
    },
    DeclareDead(NodeId),
}

#[derive(Clone, Debug)]
pub(crate) enum Answer {
    Life(Incarnation),
    Chain(ChainReply),
}

#[derive(Clone, Debug)]
pub(crate) enum Note {
    /// The latest decree on a node's disk; `None` after the disk is lost.
    Holds(NodeId, Option<Decree>),
    Contradiction,
}

const FIRST_LIFE: Incarnation = Incarnation(1);
const PROPOSER_CLOCK: u64 = 1_000;

const FAIL: u16 = 0;
const PROPOSE: u16 = 1;
const RECOVER: u16 = 2;

fn first() -> Decree {
    let acceptors = Group::new((0..3).map(|node| (NodeId(node), FIRST_LIFE))).unwrap();
    Decree::first(WriteId::from_bytes([0xff; 16]), acceptors, Bytes::new())
}

fn latest(nodes: &[Node]) -> Decree {
    let held = nodes.iter().filter_map(|node| node.state.latest.as_ref());
    held.max_by_key(|decree| decree.version()).expect("one disk survives").clone()
}

/// One step of one node.
struct Step<'a> {
    model: &'a RecoveryModel,
    node: Node,
    sent: Vec<(usize, Message)>,
    notes: Vec<Note>,
}

impl Step<'_> {
    /// Returns `None` if the input cannot happen or is ignored.
    fn take(&mut self, input: Input<Message>) -> Option<()> {
        match input {
            Input::Own(FAIL) => self.fail(),
            Input::Own(PROPOSE) => self.propose(),
            Input::Own(_) => self.recover(),
            Input::Message(Message::DeclareDead(node)) => {
                self.node.declared_dead.insert(node).then_some(())
            }
            Input::Message(Message::Request { from, call, request }) => {
                let reply = self.answer(request);
                self.send(from, Message::Reply { from: self.node.id, call, reply });
                Some(())
            }
            Input::Message(Message::Reply { from, call: None, reply: Answer::Chain(reply) }) => {
                let (event, mut out) = (ChainEvent::Answered { from, reply }, Vec::new());
                self.node.proposer.as_mut()?.step(event, Millis(0), &mut out);
                self.act(out);
                Some(())
            }
            Input::Message(Message::Reply { from, call, reply }) => {
                self.collect(from, call?, reply)
            }
        }
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.sent.push((to.0 as usize, message));
    }

    fn fail(&mut self) -> Option<()> {
        let (id, dies) = (self.node.id, self.model.dying.contains(&self.node.id.0));
        (self.model.loses(id) && self.node.life == FIRST_LIFE).then_some(())?;
        self.node = Node { life: Incarnation(2), is_dead: dies, ..Node::new(id, None) };
        self.notes.push(Note::Holds(id, None));
        for to in self.model.recoverers.iter().filter(|_| dies) {
            self.send(NodeId(*to), Message::DeclareDead(id));
        }
        Some(())
    }

    fn acceptor(&self) -> ChainAcceptor {
        ChainAcceptor::new(self.node.id, self.node.life, self.node.state.clone())
    }

    fn answer(&mut self, request: Option<ChainRequest>) -> Answer {
        let Some(request) = request else { return Answer::Life(self.node.life) };
        let (mut acceptor, mut out) = (self.acceptor(), Vec::new());
        acceptor.step(request, &mut out);
        self.store(&acceptor);
        let Some(AcceptorAction::Reply(reply)) = out.pop() else { panic!("no reply") };
        self.notes.extend((reply == ChainReply::Contradicted).then_some(Note::Contradiction));
        Answer::Chain(reply)
    }

    fn learn(&mut self, decree: Decree) {
        let mut acceptor = self.acceptor();
        if acceptor.learn(decree) == Learned::Contradiction {
            self.notes.push(Note::Contradiction);
        }
        self.store(&acceptor);
    }

    fn store(&mut self, acceptor: &ChainAcceptor) {
        if acceptor.latest() != self.node.state.latest.as_ref() {
            self.notes.push(Note::Holds(self.node.id, acceptor.latest().cloned()));
        }
        self.node.state = acceptor.state().clone();
    }

    fn attempt(&self, call: u8, first_counter: u64) -> Attempt {
        let (node, incarnation) = (self.node.id, self.node.life);
        let proposer = ProposerId { node, incarnation, call: call.into() };
        let deadline = Millis(1_000);
        Attempt { proposer, first_counter, deadline, resend_ms: 100, pause_ms: (0, 0), seed: 0 }
    }

    fn write_id(&self, run: u8, round: u8) -> WriteId {
        let mut id = [0; 16];
        id[..3].copy_from_slice(&[u8::try_from(self.node.id.0).unwrap(), run, round]);
        id[8..].copy_from_slice(&self.node.life.0.to_be_bytes());
        WriteId::from_bytes(id)
    }

    fn propose(&mut self) -> Option<()> {
        let may = self.model.proposers.contains(&self.node.id.0) && !self.node.has_proposed;
        (may && self.node.life == FIRST_LIFE).then_some(())?;
        let (base, mut out) = (self.node.state.latest.clone()?, Vec::new());
        let (id, acceptors) = (self.write_id(0, 0), base.acceptors.clone());
        let proposal = Proposal { id, acceptors, value: Bytes::from_static(b"proposed") };
        let attempt = self.attempt(0, PROPOSER_CLOCK);
        let proposer = ChainProposer::start(base, proposal, attempt, Millis(0), &mut out);
        (self.node.has_proposed, self.node.proposer) = (true, Some(Box::new(proposer)));
        self.act(out);
        Some(())
    }

    /// Performs the ordinary proposer's actions.
    fn act(&mut self, out: Vec<ChainAction>) {
        for action in out {
            match action {
                ChainAction::Send { to, request } => {
                    let (from, request) = (self.node.id, Some(request));
                    self.send(to, Message::Request { from, call: None, request });
                }
                ChainAction::Finish(result) => {
                    self.node.proposer = None;
                    match result {
                        Ok(Decided { latest, .. }) | Err(ChainError::Superseded { latest }) => {
                            self.learn(latest);
                        }
                        Err(ChainError::Contradiction) => self.notes.push(Note::Contradiction),
                        Err(_) => {}
                    }
                }
            }
        }
    }

    fn recover(&mut self) -> Option<()> {
        let may = self.model.recoverers.contains(&self.node.id.0);
        (may && self.node.runs < self.model.runs).then_some(())?;
        self.node.runs += 1;
        let (runs, dead) = (self.node.runs, self.node.declared_dead.clone());
        let (recovery, action) =
            Recovery::start(self.attempt(runs, 100 * u64::from(runs)), dead.clone());
        let (pending, result) = (BTreeSet::new(), RecoveryEvent::Forced);
        self.drive(Run { recovery, dead, round: 0, pending, result }, action);
        Some(())
    }

    /// Performs the recovery's actions until one needs replies.
    fn drive(&mut self, mut run: Run, action: RecoveryAction) {
        let datacenter: Vec<_> = (0..self.model.nodes).map(NodeId).collect();
        let live: Vec<_> = datacenter.iter().copied().filter(|n| !run.dead.contains(n)).collect();
        run.round += 1;
        let (asked, request, result) = match action {
            RecoveryAction::Gather => {
                let others = live.into_iter().filter(|node| *node != self.node.id).collect();
                let result = RecoveryEvent::Gathered { silent: vec![], latest: None, datacenter };
                (others, Some(ChainRequest::Tell { above: 0 }), result)
            }
            RecoveryAction::Survey(_) => (live, None, RecoveryEvent::Surveyed(BTreeMap::new())),
            RecoveryAction::Fence { survivors, request } => {
                (survivors, Some(request), RecoveryEvent::Fenced(BTreeMap::new()))
            }
            RecoveryAction::Nominate { candidates, .. } => {
                let id = self.write_id(self.node.runs, run.round);
                let acceptors = Group::new(candidates).unwrap();
                (Vec::new(), None, RecoveryEvent::Nominated { id, acceptors })
            }
            RecoveryAction::Force(decree) => {
                self.learn(decree);
                (Vec::new(), None, RecoveryEvent::Forced)
            }
            RecoveryAction::Done => return,
        };
        let (from, call) = (self.node.id, Some((self.node.runs, run.round)));
        for to in &asked {
            self.send(*to, Message::Request { from, call, request: request.clone() });
        }
        self.resume(Run { pending: asked.into_iter().collect(), result, ..run });
    }

    fn collect(&mut self, from: NodeId, call: (u8, u8), reply: Answer) -> Option<()> {
        let mut run = *self.node.run.take()?;
        (call == (self.node.runs, run.round) && run.pending.remove(&from)).then_some(())?;
        match (&mut run.result, reply) {
            (RecoveryEvent::Surveyed(lives), Answer::Life(life)) => {
                lives.insert(from, Some(life));
            }
            (RecoveryEvent::Fenced(replies), Answer::Chain(reply)) => {
                replies.insert(from, RegisterReply::Chain(reply));
            }
            (_, Answer::Chain(ChainReply::Superseded(decree))) => self.learn(decree),
            _ => {}
        }
        self.resume(run);
        Some(())
    }

    /// Steps the recovery if its round is complete.
    fn resume(&mut self, mut run: Run) {
        if !run.pending.is_empty() {
            self.node.run = Some(Box::new(run));
            return;
        }
        self.node.run = None;
        let mut result = run.result.clone();
        if let RecoveryEvent::Gathered { latest, .. } = &mut result {
            latest.clone_from(&self.node.state.latest);
        }
        if let Ok(action) = run.recovery.step(result) {
            self.drive(run, action);
        }
    }
}

impl Node {
    fn new(id: NodeId, latest: Option<Decree>) -> Self {
        Self {
            id,
            life: FIRST_LIFE,
            is_dead: false,
            state: ChainState { latest, ..ChainState::default() },
            has_proposed: false,
            proposer: None,
            declared_dead: BTreeSet::new(),
            runs: 0,
            run: None,
        }
    }
}

impl RecoveryModel {
    fn loses(&self, node: NodeId) -> bool {
        self.wiped.contains(&node.0) || self.dying.contains(&node.0)
    }

    /// Tells all nodes the latest decree, then runs a recovery that loses no message.
    fn gossip_and_recover(&self, nodes: &mut [Node], earlier_runs: u8) {
        let decree = latest(nodes);
        for node in nodes.iter_mut() {
            let mut acceptor = ChainAcceptor::new(node.id, node.life, node.state.clone());
            acceptor.learn(decree.clone());
            node.state = acceptor.state().clone();
        }
        let dead = nodes.iter().filter(|node| node.is_dead).map(|node| node.id).collect();
        let leader = nodes.iter().position(|node| !node.is_dead).unwrap();
        (nodes[leader].declared_dead, nodes[leader].runs) = (dead, earlier_runs);
        let alone = Self { recoverers: &[0, 1, 2, 3], runs: u8::MAX, ..*self };
        let mut inputs = VecDeque::from([(leader, Input::Own(RECOVER))]);
        while let Some((at, input)) = inputs.pop_front() {
            let Some(effect) = alone.step(at, &nodes[at], input).pop() else { continue };
            nodes[at] = effect.part;
            inputs.extend(effect.sent.into_iter().map(|(to, sent)| (to, Input::Message(sent))));
        }
    }
}

impl Protocol for RecoveryModel {
    type Part = Node;
    type Message = Message;
    type Note = Note;
    type History = BTreeMap<NodeId, Decree>;

    fn begin(&self) -> (Vec<Node>, Self::History) {
        let nodes = (0..self.nodes).map(|node| Node::new(NodeId(node), Some(first())));
        (nodes.collect(), BTreeMap::new())
    }

    fn own_inputs(&self, _at: usize) -> u16 {
        3
    }

    fn is_rare(&self, _at: usize, own: u16) -> bool {
        own != PROPOSE
    }

    /// Answers arrive at once or never, except a surviving acceptor's vote, which may be late.
    /// Decrees from a node that will be lost count as answers, so that they do not outlive its disk.
    fn is_answer(&self, message: &Message) -> bool {
        match message {
            Message::Request { from, request: Some(ChainRequest::Learn(_)), .. }
            | Message::Reply {
                from,
                reply: Answer::Chain(ChainReply::Vote(Reply::Accepted { .. })),
                ..
            } => self.loses(*from),
            Message::Request { .. } | Message::DeclareDead(_) => false,
            Message::Reply { .. } => true,
        }
    }

    fn late_answers(&self) -> bool {
        false
    }

    fn is_passing(&self, _answer: &Message) -> bool {
        false
    }

    /// Undisturbed recoveries restore a quorum. The second is needed if the first adopts a vote:
    /// a survivor refuses the next fence until gossip has told it that decree.
    fn is_live(&self, parts: &[&Node]) -> Result<(), String> {
        if !self.checks_progress {
            return Ok(());
        }
        let mut nodes: Vec<Node> = parts.iter().copied().cloned().collect();
        for run in self.runs..self.runs + 2 {
            self.gossip_and_recover(&mut nodes, run);
        }
        let acceptors = latest(&nodes).acceptors;
        let intact =
            acceptors.members().filter(|(node, life)| nodes[node.0 as usize].life == *life);
        let has_quorum = 2 * intact.count() > acceptors.len();
        has_quorum.then_some(()).ok_or_else(|| "undisturbed recoveries left no quorum".into())
    }

    fn step(&self, _at: usize, node: &Node, input: Input<Message>) -> Vec<Effect<Self>> {
        let mut step = Step { model: self, node: node.clone(), sent: vec![], notes: vec![] };
        if node.is_dead || step.take(input).is_none() {
            return Vec::new();
        }
        vec![Effect { part: step.node, sent: step.sent, notes: step.notes }]
    }

    fn see(&self, disks: &Self::History, note: &Note) -> Result<Self::History, String> {
        let mut disks = disks.clone();
        match note {
            Note::Contradiction => return Err("forked: a node was told a second decree".into()),
            Note::Holds(node, None) => drop(disks.remove(node)),
            Note::Holds(node, Some(decree)) => {
                if let Some(other) = disks.values().find(|d| d.lineage.contradicts(&decree.lineage))
                {
                    return Err(format!("forked: {other:?} and {decree:?}"));
                }
                disks.insert(*node, decree.clone());
            }
        }
        Ok(disks)
    }
}
