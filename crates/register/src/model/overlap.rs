//! The steps that overlap in a write across datacenters: first ballots, early commits and guests.
//!
//! Two proposers try one ballot each. Replica 0 is in the datacenter of the first, whose ballot is
//! the lower one. Replicas 1 and 2 are in another, where replica 2 gets the early commits.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_types::{
    Epoch, Incarnation, KeyspaceId, Millis, NodeId, RowKey, TableId, VnodeId, WriteId,
};

use super::explore::{Effect, Input, Protocol};
use super::founding::{self, FoundingModel};
use super::history::Do;
use crate::{
    Attempt, Ballot, EarlyCommit, Encoded, FirstBallot, Founding, FoundingReply, FoundingRequest,
    Guest, KeyAction, KeyEvent, KeyProposer, KeyReply, KeyRequest, KeyState, Lineage, Membership,
    ProposerId, Reply, Request, Scope, Seat, Vote, Votes, answer_for_key, promise_early,
};

const REPLICAS: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];
const QUORUM: usize = 2;
const FIRST: usize = 3;
const SECOND: usize = 4;
const LEARNER: usize = 5;
const LIVES: [Incarnation; 2] = [Incarnation(1), Incarnation(2)];

/// What is searched.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OverlapModel {
    /// Whether the ballots found the group. Otherwise the first proposer is a guest, and commits early.
    pub(crate) founds: bool,
    /// Whether the second proposer wants another group: of a later epoch, and with the latest lives.
    pub(crate) rivals: bool,
    /// Whether replica 0 loses everything, once.
    pub(crate) wipes: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Part {
    Replica(Box<Replica>),
    Idle,
    Proposing(Box<Proposer>),
    Learning(Box<(EarlyCommit, Vote<KeyState>)>),
    Done,
}

#[derive(Clone, Debug)]
pub(crate) struct Replica {
    life: Incarnation,
    membership: Membership,
    votes: Option<Bytes>,
}

#[derive(Clone, Debug)]
pub(crate) struct Proposer {
    machine: KeyProposer<Do>,
    first_ballot: Option<FirstBallot>,
    guest: Option<Guest>,
}

#[derive(Clone, Debug)]
pub(crate) enum Message {
    Request {
        by: usize,
        founding: Option<Founding>,
        request: Request<KeyState>,
    },
    Reply {
        from: NodeId,
        reply: KeyReply,
    },
    Commit(EarlyCommit),
    /// An early commit, with what its receiver's own acceptor has seen.
    Seen(EarlyCommit, KeyReply),
}

#[derive(Clone, Debug)]
pub(crate) enum Note {
    Serves(Founding),
    Voted(NodeId, Vote<KeyState>),
    Committed(Ballot),
    GaveWay,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    group: Option<Founding>,
    ballots: BTreeMap<Ballot, (Lineage, BTreeSet<NodeId>)>,
    has_given_way: bool,
}

fn id(at: usize) -> NodeId {
    NodeId(u32::try_from(at).unwrap())
}

fn write_of(at: usize) -> WriteId {
    WriteId::from_bytes([u8::try_from(at).unwrap(); 16])
}

fn early_commit(ballot: Ballot, voters: &[NodeId]) -> (usize, Message) {
    let (keyspace, table, vnode) = (KeyspaceId(1), TableId(1), VnodeId(1));
    let commit = EarlyCommit {
        row: RowKey { keyspace, table, vnode, key: Bytes::new() },
        scope: Scope::Cluster,
        among: REPLICAS.to_vec(),
        ballot,
        voters: voters.iter().copied().collect(),
        layout: Epoch(1),
    };
    (2, Message::Commit(commit))
}

impl OverlapModel {
    /// What a proposer makes of its Look, which all replicas have answered before any agreement.
    fn first_ballot(self, at: usize) -> FirstBallot {
        let is_rival = self.rivals && at == SECOND;
        let heard = REPLICAS.map(|node| {
            let life = LIVES[usize::from(is_rival && self.wipes && node == REPLICAS[0])];
            (node, FoundingReply { life, membership: Membership::default() })
        });
        FirstBallot::after_look(Epoch(1 + u64::from(is_rival)), &REPLICAS, &heard.into()).unwrap()
    }

    fn start(self, at: usize) -> Effect<Self> {
        let attempt = Attempt {
            proposer: ProposerId { node: id(at), incarnation: LIVES[0], call: 0 },
            first_counter: 0,
            deadline: Millis(1_000),
            resend_ms: 100,
            pause_ms: (0, 0),
            seed: 0,
        };
        let (first, mut out) = (self.first_ballot(at), Vec::new());
        let Founding { epoch, acceptors } = first.founding().clone();
        let write = Do::Append(1).operation(write_of(at));
        let machine = KeyProposer::start(write, (epoch, acceptors), attempt, Millis(0), &mut out);
        let guest = (!self.founds && at == FIRST).then(|| Guest::new(0, &Votes::default()));
        act(at, Proposer { machine, first_ballot: self.founds.then_some(first), guest }, out)
    }

    fn replica(self, at: usize, old: &Replica, input: Input<Message>) -> Option<Effect<Self>> {
        let (me, mut next, mut notes) = ((id(at), old.life), old.clone(), Vec::new());
        let (by, founding, request) = match input {
            Input::Message(Message::Request { by, founding, request }) => (by, founding, request),
            Input::Message(Message::Commit(commit)) => {
                let (membership, epoch) = (old.membership.to_bytes().into(), commit.ballot.epoch);
                let read = KeyRequest::Read { epoch };
                let own = answer_for_key(Some(&membership), old.votes.as_ref(), &REPLICAS, read);
                let sent = vec![(LEARNER, Message::Seen(commit, own.unwrap().1))];
                return Some(Effect { part: Part::Replica(next.into()), sent, notes });
            }
            Input::Own(0) if self.wipes && at == 0 && old.life == LIVES[0] => {
                let next = Replica { life: LIVES[1], membership: <_>::default(), votes: None };
                return Some(Effect { part: Part::Replica(next.into()), sent: Vec::new(), notes });
            }
            _ => return None,
        };
        if let Some(group) = founding.clone() {
            let step = match request {
                Request::Prepare { .. } => FoundingRequest::Agree(group),
                Request::Accept(_) => FoundingRequest::Begin(group),
            };
            next.membership.step(me, step, &mut Vec::new());
        }
        if next.membership.seat != old.membership.seat {
            notes.extend(next.membership.founding.clone().map(Note::Serves));
        }
        let (membership, votes) = (Bytes::from(next.membership.to_bytes()), old.votes.as_ref());
        let answer = match (&founding, &request) {
            (Some(group), Request::Prepare { ballot }) => {
                promise_early(me, 0, Some(&membership), votes, group, *ballot)
            }
            _ => {
                let request = KeyRequest::Vote(request.clone());
                answer_for_key(Some(&membership), votes, &REPLICAS, request)
            }
        };
        let (changed, reply) = answer.unwrap();
        if let Some(votes) = changed {
            next.votes = Some(votes.into());
            if let Request::Accept(vote) = request {
                notes.push(Note::Voted(me.0, vote));
            }
        }
        let sent = vec![(by, Message::Reply { from: me.0, reply })];
        Some(Effect { part: Part::Replica(next.into()), sent, notes })
    }
}

fn done(notes: Vec<Note>) -> Effect<OverlapModel> {
    Effect { part: Part::Done, sent: Vec::new(), notes }
}

fn answered(
    at: usize,
    mut proposer: Proposer,
    from: NodeId,
    reply: KeyReply,
) -> Effect<OverlapModel> {
    let commit = match reply {
        KeyReply::Vote(Reply::Accepted { ballot }) if from == REPLICAS[0] => {
            proposer.guest.is_some().then(|| early_commit(ballot, &[from]))
        }
        _ => None,
    };
    let event = KeyEvent::Answered { from, reply };
    if proposer.guest.as_ref().is_some_and(|guest| guest.yields_to(&event)) {
        return done(vec![Note::GaveWay]);
    }
    let admitted = match &mut proposer.first_ballot {
        Some(first) => first.admit(event),
        None => Some(vec![event]),
    };
    let (Some(events), mut out) = (admitted, Vec::new()) else { return done(Vec::new()) };
    events.into_iter().for_each(|event| proposer.machine.step(event, Millis(0), &mut out));
    let mut effect = act(at, proposer, out);
    effect.sent.extend(commit);
    effect
}

/// Does what a proposer asks for. It ends in place of a second ballot.
fn act(at: usize, mut proposer: Proposer, out: Vec<KeyAction>) -> Effect<OverlapModel> {
    let mut effect = done(Vec::new());
    for action in out {
        let KeyAction::Send { to, request: KeyRequest::Vote(request) } = action else {
            return effect;
        };
        if request.ballot().counter > 1 {
            return effect;
        }
        if let (Request::Accept(vote), Some(guest)) = (&request, &mut proposer.guest)
            && guest.proposes()
        {
            // As from a datacenter whose acceptors are all away.
            effect.sent.push(early_commit(vote.ballot, &[]));
        }
        let founding = proposer.first_ballot.as_ref().map(|first| first.founding().clone());
        effect.sent.push((to.0 as usize, Message::Request { by: at, founding, request }));
    }
    Effect { part: Part::Proposing(proposer.into()), ..effect }
}

/// Commits a vote if it counts as decided.
fn learn(commit: EarlyCommit, vote: Vote<KeyState>) -> Effect<OverlapModel> {
    if commit.is_decided() {
        return done(vec![Note::Committed(vote.ballot)]);
    }
    Effect { part: Part::Learning((commit, vote).into()), ..done(Vec::new()) }
}

impl Protocol for OverlapModel {
    type Part = Part;
    type Message = Message;
    type Note = Note;
    type History = History;

    fn begin(&self) -> (Vec<Part>, History) {
        let mut membership = Membership::default();
        if !self.founds {
            membership.founding = Some(self.first_ballot(FIRST).founding().clone());
            membership.seat = Seat::stored(Epoch(1), false);
        }
        let replica = Part::Replica(Replica { life: LIVES[0], membership, votes: None }.into());
        ([vec![replica; FIRST], vec![Part::Idle; 3]].concat(), History::default())
    }

    fn own_inputs(&self, at: usize) -> u16 {
        u16::from(at != LEARNER)
    }

    fn is_rare(&self, at: usize, _own: u16) -> bool {
        at < FIRST
    }

    fn is_answer(&self, message: &Message) -> bool {
        matches!(message, Message::Reply { .. } | Message::Seen(..))
    }

    fn late_answers(&self) -> bool {
        false
    }

    fn is_passing(&self, answer: &Message) -> bool {
        matches!(answer, Message::Reply { reply: KeyReply::NotReady, .. } | Message::Seen(..))
    }

    /// An ordinary founder completes whatever first ballots have left of one group.
    fn is_live(&self, parts: &[&Part]) -> Result<(), String> {
        if self.rivals {
            return Ok(());
        }
        let replicas = Vec::from_iter(parts.iter().filter_map(|part| {
            let Part::Replica(it) = part else { return None };
            Some(founding::Part::Replica { life: it.life, membership: it.membership.clone() })
        }));
        let model = FoundingModel { replicas: FIRST, founders: 0, wiped: self.wipes.then_some(0) };
        model.is_live(&Vec::from_iter(&replicas))
    }

    fn step(&self, at: usize, part: &Part, input: Input<Message>) -> Vec<Effect<Self>> {
        Vec::from_iter(match (part, input) {
            (Part::Replica(replica), input) => self.replica(at, replica, input),
            (Part::Idle, Input::Own(0)) => Some(self.start(at)),
            (Part::Proposing(proposer), Input::Message(Message::Reply { from, reply })) => {
                Some(answered(at, Proposer::clone(proposer), from, reply))
            }
            (Part::Idle, Input::Message(Message::Seen(commit, own))) => {
                commit.vote_in(own).map(|vote| {
                    let request = Request::Accept(vote.clone());
                    let repeated = Message::Request { by: at, founding: None, request };
                    Effect {
                        sent: vec![(1, repeated.clone()), (2, repeated)],
                        ..learn(commit, vote)
                    }
                })
            }
            (Part::Learning(learning), Input::Message(Message::Reply { from, reply })) => {
                let (mut commit, vote) = (**learning).clone();
                commit.count(from, &reply);
                Some(learn(commit, vote))
            }
            _ => None,
        })
    }

    fn see(&self, history: &History, note: &Note) -> Result<History, String> {
        let mut history = history.clone();
        match note {
            Note::Serves(group) => {
                if history.group.replace(group.clone()).is_some_and(|other| other != *group) {
                    return Err("two groups have begun".to_owned());
                }
            }
            Note::Voted(node, Vote { ballot, value }) => {
                let (lineage, voters) = history.ballots.entry(*ballot).or_default();
                lineage.clone_from(&value.lineage);
                voters.insert(*node);
            }
            Note::Committed(ballot) => {
                if history.ballots.get(ballot).is_none_or(|(_, voters)| voters.len() < QUORUM) {
                    return Err("undecided, but committed".to_owned());
                }
            }
            Note::GaveWay => history.has_given_way = true,
        }
        let decided = Vec::from_iter(history.ballots.values().filter(|it| it.1.len() >= QUORUM));
        if decided.windows(2).any(|pair| pair[0].0.contradicts(&pair[1].0)) {
            return Err("forked: two ballots have decided different writes".to_owned());
        }
        if history.has_given_way && decided.iter().any(|it| it.0.find(write_of(FIRST)).is_some()) {
            return Err("revived: the write of a guest that gave way is decided".to_owned());
        }
        Ok(history)
    }
}
