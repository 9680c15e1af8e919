//! One operation on one key.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_types::{Epoch, Millis, NodeId, WriteId};

use super::{KeyAction, KeyError, KeyEvent, KeyReply, KeyRequest, KeyState, Outcome, ballot_of};
use crate::ballot::Ballot;
use crate::group::Group;
use crate::mutation::{Rule, broken};
use crate::rounds::{Attempt, Progress, Rounds, Sends};
use crate::votes::{Reply, Vote};

/// What a write makes of the value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// The condition does not hold: the value stays.
    Refuse,
    /// This is the value from here on; `None` removes it.
    Write(Option<Bytes>),
}

/// A write's condition and effect. It may be asked several times, with different values, and must
/// depend on nothing else.
pub trait Change {
    /// What becomes of this value, which has this revision.
    fn next(&self, current: Option<&Bytes>, revision: u64) -> Next;
}

impl<F: Fn(Option<&Bytes>) -> Next> Change for F {
    fn next(&self, current: Option<&Bytes>, _revision: u64) -> Next {
        self(current)
    }
}

/// Since when a write may have taken effect. [`KeyError::Unknown`] gives it out, and the next try
/// of the same write takes it, so that "not among the remembered writes" can be told from "too long
/// ago".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tried {
    /// The lowest revision that the write was proposed as.
    pub revision: u64,
}

/// What is done to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation<C> {
    /// Read it.
    Read,
    /// Change it, on a condition.
    Write {
        /// The write's name. Whatever is decided under it counts once.
        id: WriteId,
        /// From an earlier try of the same write.
        tried: Option<Tried>,
        /// The condition and the effect.
        change: C,
    },
}

/// Runs one operation on one key. See the module's documentation for the states.
#[derive(Clone, Debug)]
pub struct KeyProposer<C> {
    operation: Operation<C>,
    rounds: Rounds<KeyState>,
    state: State,
    /// The lowest revision that this write was proposed as, in this run or before.
    tried: Option<Tried>,
    /// The latest epoch that an acceptor asked for.
    needs: Option<Epoch>,
}

/// An acceptor's last vote, and whether no ballot has begun since.
type Seen = (Option<Ballot>, bool);

#[derive(Clone, Debug)]
enum State {
    /// A read that hopes to need no ballot.
    Reading {
        seen: BTreeMap<NodeId, Seen>,
        until: Millis,
    },
    /// Ballots. The outcome is what to say when the value under vote is decided.
    Voting {
        then: Option<Outcome>,
    },
    Done,
}

impl<C: Change> KeyProposer<C> {
    /// Starts an operation among the acceptors of an epoch.
    pub fn start(
        operation: Operation<C>,
        (epoch, group): (Epoch, Group),
        attempt: Attempt,
        now: Millis,
        out: &mut Vec<KeyAction>,
    ) -> Self {
        let tried = match &operation {
            Operation::Read => None,
            Operation::Write { tried, .. } => *tried,
        };
        let is_read = matches!(operation, Operation::Read);
        let rounds = Rounds::new(epoch, group, attempt);
        let state = State::Voting { then: None };
        let mut proposer = Self { operation, rounds, state, tried, needs: None };
        if is_read {
            let until = now.plus(attempt.resend_ms);
            proposer.state = State::Reading { seen: BTreeMap::new(), until };
            let asked = proposer.rounds.group().nodes();
            let request = KeyRequest::Read { epoch };
            out.extend(asked.map(|to| KeyAction::Send { to, request: request.clone() }));
        } else {
            proposer.begin_ballots(now, out);
        }
        proposer
    }

    /// Names slow acceptors. If the others disagree, a new ballot is faster than their answers.
    pub fn expect_slow(&mut self, acceptors: impl IntoIterator<Item = NodeId>) {
        self.rounds.slow.extend(acceptors);
    }

    /// Takes note of an event, and says what is to be done.
    pub fn step(&mut self, event: KeyEvent, now: Millis, out: &mut Vec<KeyAction>) {
        if self.is_done() {
            return;
        }
        match event {
            KeyEvent::Answered { from, reply } => self.answered(from, reply, now, out),
            KeyEvent::NodeDown { node } => self.rounds.is_gone(node, now),
            KeyEvent::TimePassed => {}
        }
        if self.is_done() {
            return;
        }
        if now >= self.rounds.deadline() || self.rounds.is_hopeless() {
            self.finish(Err(self.failure()), out);
            return;
        }
        match &self.state {
            State::Reading { until, .. } if now >= *until => self.begin_ballots(now, out),
            State::Voting { .. } => {
                let mut sends = Sends::new();
                self.rounds.time_passed(now, &mut sends);
                send(sends, out);
            }
            State::Reading { .. } | State::Done => {}
        }
    }

    /// When [`KeyEvent::TimePassed`] is due.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Millis> {
        let next = match &self.state {
            State::Reading { until, .. } => Some(*until),
            State::Voting { .. } => self.rounds.next_wakeup(),
            State::Done => return None,
        };
        next.into_iter().chain([self.rounds.deadline()]).min()
    }

    /// Whether the operation is over.
    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self.state, State::Done)
    }

    fn answered(&mut self, from: NodeId, reply: KeyReply, now: Millis, out: &mut Vec<KeyAction>) {
        match reply {
            KeyReply::Seen { vote, at_rest } => self.seen(from, vote, at_rest, now, out),
            KeyReply::Vote(reply) => self.voted(from, reply, now, out),
            KeyReply::StaleEpoch { needs } if needs <= self.rounds.epoch() => {}
            KeyReply::StaleEpoch { needs } => {
                self.needs = self.needs.max(Some(needs));
                self.rounds.is_gone(from, now);
            }
            // It is asked again as if it had been silent.
            KeyReply::NotReady => {}
        }
    }

    /// A quorum that has the same last vote, and no ballot since, has decided it: whatever was
    /// decided before the read began would have left a higher vote with one of them, and whatever
    /// is in flight a promise.
    fn seen(
        &mut self,
        from: NodeId,
        vote: Option<Vote<KeyState>>,
        at_rest: bool,
        now: Millis,
        out: &mut Vec<KeyAction>,
    ) {
        let group = self.rounds.group();
        let quorum = group.quorum();
        let State::Reading { seen, .. } = &mut self.state else { return };
        if !group.contains(from) {
            return;
        }
        let ballot = ballot_of(&vote);
        seen.entry(from).or_insert((ballot, at_rest));
        let agree = |with| seen.values().filter(|seen| **seen == (with, true)).count();
        let most = seen.values().map(|(ballot, _)| agree(*ballot)).max().unwrap_or(0);
        let awaited = group
            .nodes()
            .filter(|it| !seen.contains_key(it) && !self.rounds.slow.contains(it))
            .count();
        if agree(ballot) >= quorum {
            let state = vote.map(|vote| vote.value).unwrap_or_default();
            self.finish(Ok(read(state)), out);
        } else if most + awaited < quorum {
            self.begin_ballots(now, out);
        }
    }

    fn begin_ballots(&mut self, now: Millis, out: &mut Vec<KeyAction>) {
        self.state = State::Voting { then: None };
        let mut sends = Sends::new();
        self.rounds.begin(now, &mut sends);
        send(sends, out);
    }

    fn voted(
        &mut self,
        from: NodeId,
        reply: Reply<KeyState>,
        now: Millis,
        out: &mut Vec<KeyAction>,
    ) {
        match self.rounds.take(from, reply, now) {
            Progress::Pending => {}
            Progress::Promised(vote) => {
                let current = vote.map(|vote| vote.value).unwrap_or_default();
                self.propose(current, now, out);
            }
            Progress::Decided(_) => {
                if let State::Voting { then: Some(outcome) } = &self.state {
                    self.finish(Ok(outcome.clone()), out);
                }
            }
        }
    }

    /// Goes on from the state that may be decided. A refused write and a read propose it as it is:
    /// until it is decided nobody may be told of it.
    fn propose(&mut self, current: KeyState, now: Millis, out: &mut Vec<KeyAction>) {
        let (proposed, outcome) = match &self.operation {
            Operation::Read => (current.clone(), read(current)),
            Operation::Write { id, change, .. } => {
                let found = current.lineage.find(*id).filter(|_| !broken(Rule::FindOwnWrite));
                if let Some(revision) = found {
                    (current, Outcome::Written { revision })
                } else if self.may_be_forgotten(&current) {
                    self.finish(Err(KeyError::Forgotten), out);
                    return;
                } else {
                    apply(current, *id, change)
                }
            }
        };
        if let Outcome::Written { revision } = outcome {
            let before = self.tried.map_or(revision, |tried| tried.revision);
            self.tried = Some(Tried { revision: revision.min(before) });
        } else if broken(Rule::RepairBeforeAnswer) {
            self.finish(Ok(outcome), out);
            return;
        }
        self.state = State::Voting { then: Some(outcome) };
        let mut sends = Sends::new();
        self.rounds.propose(proposed, now, &mut sends);
        send(sends, out);
    }

    fn may_be_forgotten(&self, current: &KeyState) -> bool {
        self.tried.is_some_and(|tried| !current.lineage.remembers_since(tried.revision))
    }

    fn failure(&self) -> KeyError {
        match (self.tried, self.needs) {
            (Some(tried), needs) => KeyError::Unknown { tried, needs },
            (None, Some(needs)) => KeyError::StaleEpoch { needs },
            (None, None) => KeyError::Unavailable,
        }
    }

    fn finish(&mut self, result: Result<Outcome, KeyError>, out: &mut Vec<KeyAction>) {
        self.state = State::Done;
        out.push(KeyAction::Finish(result));
    }
}

fn apply(current: KeyState, id: WriteId, change: &impl Change) -> (KeyState, Outcome) {
    match change.next(current.value.as_ref(), current.lineage.length()) {
        Next::Refuse => {
            let (value, revision) = (current.value.clone(), current.lineage.length());
            (current, Outcome::Refused { current: value, revision })
        }
        Next::Write(value) => {
            let written = current.written(id, value);
            let revision = written.lineage.length();
            (written, Outcome::Written { revision })
        }
    }
}

fn read(state: KeyState) -> Outcome {
    Outcome::Read { revision: state.lineage.length(), value: state.value }
}

fn send(sends: Sends<KeyState>, out: &mut Vec<KeyAction>) {
    out.extend(
        sends
            .into_iter()
            .map(|(to, request)| KeyAction::Send { to, request: KeyRequest::Vote(request) }),
    );
}
