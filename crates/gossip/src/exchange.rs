//! What one node writes to another, within a bound.
//!
//! A message that cannot hold everything begins at a node drawn by chance, so that nobody's news is
//! always what is left out. Facts get half of the room at most where both want it: heartbeats must
//! not wait for them.

use std::collections::{BTreeMap, BTreeSet};

use meridian_base::random::SplitMix64;
use meridian_types::{Millis, NodeId};

use crate::message::{Delta, Digest, Entry, FRAME_BYTES, Life, Message, Summary};
use crate::record::{Record, State};

/// Everything that a node knows, by node; itself included.
pub(crate) type Records = BTreeMap<NodeId, Record>;

impl Digest {
    /// Whether this speaks of a node.
    #[must_use]
    pub fn covers(&self, node: NodeId) -> bool {
        if self.from <= self.through {
            (self.from..=self.through).contains(&node)
        } else {
            node >= self.from || node <= self.through
        }
    }
}

/// A message that fills up.
struct Letter {
    room: usize,
    summaries: Vec<Summary>,
    deltas: Vec<Delta>,
    /// Facts that found no room.
    more: bool,
}

impl Letter {
    fn new(limit: usize) -> Self {
        let room = limit.saturating_sub(FRAME_BYTES);
        Self { room, summaries: Vec::new(), deltas: Vec::new(), more: false }
    }

    fn add_summary(&mut self, summary: Summary) -> bool {
        let fits = summary.size() <= self.room;
        if fits {
            self.room -= summary.size();
            self.summaries.push(summary);
        }
        fits
    }

    /// Adds what a node told behind `after`, from its start, and leaves `reserve` bytes free; but one
    /// entry always goes, if there is none yet.
    fn add_facts(&mut self, node: NodeId, record: &Record, after: u64, reserve: usize) {
        let State::Lived(lived) = &record.state else { return };
        let incarnation = record.incarnation;
        let mut delta = Delta { node, incarnation, after, entries: Vec::new() };
        let mut size = delta.frame();
        for (version, change) in lived.facts.behind(after) {
            let entry = Entry { version, change: change.clone() };
            let is_first = self.deltas.is_empty() && delta.entries.is_empty();
            let free = if is_first { self.room } else { self.room.saturating_sub(reserve) };
            if size + entry.size() > free {
                self.more = true;
                break;
            }
            size += entry.size();
            delta.entries.push(entry);
        }
        if !delta.entries.is_empty() {
            self.room -= size;
            self.deltas.push(delta);
        }
    }
}

/// How a record compares with what somebody else says of the same node.
struct Comparison {
    /// Whether a summary would tell the other, or ask it, something.
    differs: bool,
    /// Whether it does not know of this life.
    is_unknown: bool,
    /// The version behind which it lacks facts.
    lacks: Option<u64>,
}

fn compare(record: &Record, theirs: Option<&Summary>) -> Comparison {
    let mine = record.lived().map_or((0, 0), |lived| (lived.heartbeat, lived.facts.version()));
    let Some(theirs) = theirs.filter(|theirs| theirs.incarnation == record.incarnation) else {
        let is_unknown = theirs.is_none_or(|theirs| theirs.incarnation < record.incarnation);
        let lacks = (is_unknown && mine.1 > 0).then_some(0);
        return Comparison { differs: is_unknown, is_unknown, lacks };
    };
    match (&record.state, theirs.life) {
        (State::Lived(_), Life::Lived { heartbeat, version, .. }) => Comparison {
            differs: mine.0 > heartbeat || mine.1 < version,
            is_unknown: false,
            lacks: (mine.1 > version).then_some(version),
        },
        (State::Removed, Life::Lived { .. }) => {
            Comparison { differs: true, is_unknown: true, lacks: None }
        }
        (_, Life::Removed) => Comparison { differs: false, is_unknown: false, lacks: None },
    }
}

/// What `me` knows, or as much of it as there is room for.
pub(crate) fn digest(
    records: &Records,
    me: NodeId,
    now: Millis,
    limit: usize,
    random: &mut SplitMix64,
) -> Digest {
    let mut letter = Letter::new(limit);
    if let Some(record) = records.get(&me) {
        letter.add_summary(record.summary(me, now));
    }
    let mut others: Vec<_> = records.iter().filter(|(node, _)| **node != me).collect();
    let start = random.index(others.len());
    others.rotate_left(start);
    let mut range = None;
    for (&node, record) in others {
        if !letter.add_summary(record.summary(node, now)) {
            let (from, through) = range.unwrap_or((me, me));
            return Digest { from, through, summaries: letter.summaries };
        }
        range = Some((range.map_or(node, |(from, _)| from), node));
    }
    Digest { from: NodeId(0), through: NodeId(u32::MAX), summaries: letter.summaries }
}

/// Answers a digest, whose news are taken already.
pub(crate) fn answer(
    records: &Records,
    digest: &Digest,
    now: Millis,
    limit: usize,
    random: &mut SplitMix64,
) -> Message {
    let theirs: BTreeMap<NodeId, &Summary> =
        digest.summaries.iter().map(|summary| (summary.node, summary)).collect();
    let spoken_of = |node| theirs.contains_key(node) || digest.covers(*node);
    let mut about: Vec<_> = records
        .iter()
        .filter(|(node, _)| spoken_of(node))
        .map(|(&node, record)| (node, record, compare(record, theirs.get(&node).copied())))
        .collect();
    let start = random.index(about.len());
    about.rotate_left(start);

    let mut letter = Letter::new(limit);
    let reserve = letter.room / 2;
    let mut introduced = BTreeSet::new();
    for (node, record, comparison) in &about {
        let Some(after) = comparison.lacks else { continue };
        // Facts of a life that is not known would not be taken.
        if comparison.is_unknown {
            if letter.room <= reserve || !letter.add_summary(record.summary(*node, now)) {
                letter.more = true;
                continue;
            }
            introduced.insert(*node);
        }
        letter.add_facts(*node, record, after, reserve);
    }
    for (node, record, comparison) in about {
        if comparison.differs && !introduced.contains(&node) {
            letter.add_summary(record.summary(node, now));
        }
    }
    let Letter { summaries, deltas, more, .. } = letter;
    Message::Ack { summaries, deltas, more }
}

/// The facts that the summaries of an answer ask for; `None` where there are none.
pub(crate) fn wanted(records: &Records, summaries: &[Summary], limit: usize) -> Option<Message> {
    let mut letter = Letter::new(limit);
    for summary in summaries {
        let Some(record) = records.get(&summary.node) else { continue };
        if record.incarnation != summary.incarnation {
            continue;
        }
        if let Some(after) = compare(record, Some(summary)).lacks {
            letter.add_facts(summary.node, record, after, 0);
        }
    }
    let deltas = letter.deltas;
    (!deltas.is_empty()).then_some(Message::Ack2 { deltas })
}
