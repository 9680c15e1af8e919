//! The machine: rounds and exchanges.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_base::random::SplitMix64;
use meridian_types::{DcId, Incarnation, Millis, NodeId, NodeState};

use crate::detector::Heard;
use crate::event::{GossipAction, GossipEvent};
use crate::exchange::{self, Records};
use crate::facts::{FactRefused, Facts};
use crate::judgement::Classes;
use crate::limits::{MAX_COUNT, MAX_NODES};
use crate::message::{Life, Message, Summary};
use crate::options::GossipOptions;
use crate::partners;
use crate::record::{Lived, Record, State};

/// Who a node is when it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Its number.
    pub node: NodeId,
    /// Its datacenter.
    pub dc: DcId,
    /// Its life, which may have begun before this start.
    pub incarnation: Incarnation,
    /// The wall clock. Versions begin there, so that those of an earlier start are below.
    pub wall: Millis,
}

/// Tells others what this node says of itself, learns the same of them, and judges who runs.
///
/// INVARIANT: the own record is there, in a life that was not removed. Nobody else changes it.
#[derive(Clone, Debug)]
pub struct Gossip {
    pub(crate) me: NodeId,
    pub(crate) options: GossipOptions,
    random: SplitMix64,
    pub(crate) records: Records,
    /// Who was named, and may never have been heard of.
    pub(crate) contacts: BTreeMap<NodeId, DcId>,
    pub(crate) classes: Classes,
    next_round: Millis,
    /// From the first round to the second: nodes that start together do not go on together.
    phase_ms: Option<u64>,
    /// Versions up to here may be those of an earlier start in this life; until the first round says
    /// that nothing of them holds.
    unswept: Option<u64>,
    /// A life of this node that counts in place of its own, or in which it was removed.
    pub(crate) over: Option<Incarnation>,
}

impl Gossip {
    /// A node that knows itself. Facts that are set before the first step are told with the first
    /// message.
    #[must_use]
    pub fn new(identity: Identity, options: GossipOptions, seed: u64, now: Millis) -> Self {
        let Identity { node: me, dc, incarnation, wall } = identity;
        let options = options.sound();
        let mut random = SplitMix64::new(seed);
        let interval = usize::try_from(options.interval_ms).unwrap_or(usize::MAX);
        // Where no earlier start in this life has counted: that was one a round at most, and far
        // fewer facts than milliseconds pass. If the clock stepped back, two starts may begin at the
        // same time; chance keeps their versions apart, and whichever is lower jumps.
        let lived_ms = wall.since(incarnation.began()).min(MAX_COUNT / 2);
        let begin = lived_ms + random.index(1 << 16) as u64;
        let own = Lived::new(dc, lived_ms / options.interval_ms, Facts::new(begin));
        let own = Record {
            incarnation,
            heard: Heard::new(now, 0),
            state: State::Lived(own),
            judged: NodeState::Up,
            seen: Some(incarnation),
        };
        Self {
            me,
            phase_ms: Some(1 + random.index(interval) as u64),
            random,
            records: Records::from([(me, own)]),
            contacts: BTreeMap::new(),
            classes: Classes::new(dc, options.interval_ms),
            options,
            next_round: now,
            unswept: Some(begin),
            over: None,
        }
    }

    /// Takes note of an event, and says what is to be done.
    pub fn step(&mut self, event: GossipEvent, now: Millis, out: &mut Vec<GossipAction>) {
        if now >= self.next_round {
            self.round(now, out);
        }
        match event {
            GossipEvent::TimePassed => {}
            GossipEvent::Received { from, message } => self.receive(from, message, now, out),
            GossipEvent::PeerFound { node, dc } => {
                let is_removed = self.records.get(&node).is_some_and(|r| r.lived().is_none());
                if node != self.me && !is_removed && self.contacts.len() < MAX_NODES {
                    self.contacts.insert(node, dc);
                }
            }
            GossipEvent::PeerReached { node } => {
                if self.over.is_none() {
                    self.ask(node, now, out);
                }
            }
            GossipEvent::PeerRemoved { node, incarnation } => {
                self.hear(&Summary { node, incarnation, age_ms: 0, life: Life::Removed }, now, out);
            }
            GossipEvent::LifeBegun { incarnation } => {
                // What was told in the last life is told in this one, by the same versions.
                if let Some(own) = self.records.get_mut(&self.me) {
                    own.incarnation = incarnation;
                    self.over = None;
                }
            }
        }
    }

    /// When [`GossipEvent::TimePassed`] is due. If it comes late, this node doubts itself, and not the
    /// others.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Millis> {
        Some(self.next_round)
    }

    /// Tells a fact, in place of the one of the same name.
    ///
    /// # Errors
    /// There are too many, or this one is too large. Nothing changed.
    pub fn set_fact(&mut self, key: &str, value: Bytes) -> Result<(), FactRefused> {
        self.own().map_or(Ok(()), |own| own.facts.set(key, value))
    }

    /// Takes a fact back.
    pub fn delete_fact(&mut self, key: &str) {
        if let Some(own) = self.own() {
            own.facts.delete(key);
        }
    }

    pub(crate) fn own(&mut self) -> Option<&mut Lived> {
        self.records.get_mut(&self.me)?.lived_mut()
    }

    fn round(&mut self, now: Millis, out: &mut Vec<GossipAction>) {
        let late = now.since(self.next_round);
        let pause = self.phase_ms.take().unwrap_or(self.options.interval_ms);
        let from = if late < pause { self.next_round } else { now };
        self.next_round = from.plus(pause);
        self.records.values_mut().for_each(|record| record.heard.excuse(late));

        self.beat(now);
        self.forget(now, out);
        self.judge(now, out);
        if self.over.is_none() {
            let peers = partners::choose(
                &self.records,
                &self.contacts,
                self.me,
                &self.options,
                &mut self.random,
            );
            peers.into_iter().for_each(|to| self.ask(to, now, out));
        }
    }

    fn beat(&mut self, now: Millis) {
        let unswept = self.unswept.take();
        let Some(record) = self.records.get_mut(&self.me) else { return };
        record.heard = Heard::new(now, 0);
        if let State::Lived(own) = &mut record.state {
            own.heartbeat += 1;
            if let Some(through) = unswept {
                own.facts.sweep(through);
            }
        }
    }

    /// Begins an exchange.
    fn ask(&mut self, to: NodeId, now: Millis, out: &mut Vec<GossipAction>) {
        let limit = self.options.message_bytes;
        let digest = exchange::digest(&self.records, self.me, now, limit, &mut self.random);
        out.push(GossipAction::Send { to, message: Message::Syn(digest) });
    }

    fn receive(
        &mut self,
        from: NodeId,
        message: Message,
        now: Millis,
        out: &mut Vec<GossipAction>,
    ) {
        let limit = self.options.message_bytes;
        match message {
            Message::Syn(digest) => {
                digest.summaries.iter().for_each(|told| self.hear(told, now, out));
                if self.over.is_none() {
                    let random = &mut self.random;
                    let message = exchange::answer(&self.records, &digest, now, limit, random);
                    out.push(GossipAction::Send { to: from, message });
                }
            }
            Message::Ack { summaries, deltas, more } => {
                summaries.iter().for_each(|told| self.hear(told, now, out));
                let is_news = self.learn(&deltas, out);
                if self.over.is_some() {
                    return;
                }
                if let Some(message) = exchange::wanted(&self.records, &summaries, limit) {
                    out.push(GossipAction::Send { to: from, message });
                }
                // A node that joins has everything after some round trips, not after some rounds.
                if more && is_news {
                    self.ask(from, now, out);
                }
            }
            Message::Ack2 { deltas } => {
                self.learn(&deltas, out);
            }
        }
    }
}
