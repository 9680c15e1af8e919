//! Random histories of one typed key: deltas that are lost, repeated and late, pulls that break off. In
//! the end every replica shows what an oracle makes of the log of all writes, and their tallies are
//! equal.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use meridian_crdt::typed::{Part, Subkey};
use meridian_crdt::{Dot, DotSet};
use meridian_types::Hlc;

use super::command::{BEGIN_LIFE, NOW, run};
use super::replica::{Replica, Sent};
use crate::support::{self, Choices, RandomHistory, holds_without};

/// A rule that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    /// All replicas count in one slot, and not each in its own.
    ShareSlots,
    /// A write says nothing of what it replaces.
    WriteUnseen,
    /// A replica goes on counting in a slot that may have been cleared.
    CountOnWhatWasCleared,
    /// A write that replaces what was cleared does not say so.
    LeaveOutSilently,
    /// A member that is there already is not added again: see the test in `conflicts`.
    AddOnlyWhatIsMissing,
}

const RULES: &[Mutation] = &[
    Mutation::ShareSlots,
    Mutation::WriteUnseen,
    Mutation::CountOnWhatWasCleared,
    Mutation::LeaveOutSilently,
];

/// What is done to a key, by what it is. The oracle knows all but the two that mix kinds; of those it checks that
/// the replicas agree.
const COMMANDS: [&[&str]; 11] = [
    &["SET 5", "SET 60", "INCRBY 100", "INCRBY 1000", "INCRBY -100", "DEL"],
    &["SADD a", "SADD b", "SADD a", "SREM a", "SREM b", "DEL", BEGIN_LIFE],
    &["ZINCRBY 1 a", "ZINCRBY 10 a", "ZINCRBY 100 a", "ZREM a"],
    &["HINCRBY f 1", "HINCRBY f 10", "HINCRBY f 100", "DEL", BEGIN_LIFE],
    &[
        "HSET f 5",
        "HINCRBY f 2",
        "HDEL f",
        "HSADD s x",
        "HSADD s y",
        "HSREM s x",
        "HDEL s",
        "DEL",
        BEGIN_LIFE,
    ],
    &[
        "SET x",
        "ASSIGN y",
        "SADD a",
        "ZADD 1 a",
        "ZINCRBY 2 a",
        "ZREM a",
        "PFADD x",
        "EXPIRE 9",
        "DEL",
    ],
    &["ASSIGN x", "ASSIGN y", "ASSIGN z", "DEL", BEGIN_LIFE],
    &["SWITCH on", "SWITCH on", "SWITCH off", "DEL", BEGIN_LIFE],
    &["GADD a", "GADD b", "GADD a", "DEL", BEGIN_LIFE],
    &["GROW 1", "GROW 10", "GROW 100", "DEL", BEGIN_LIFE],
    // `n` and `r` go to one row.
    &["PFADD n", "PFADD r", "PFADD x", "DEL", BEGIN_LIFE],
];
/// Those that the rules need; the others are drawn less often.
const FIRST_KINDS: usize = 6;
const NUMBERS: usize = 0;
const MEMBERS: usize = 1;
const SCORES: usize = 2;
const FIELDS: usize = 3;
const VERSIONS: usize = 6;
const FLAG: usize = 7;
const KEPT_MEMBERS: usize = 8;
const GROWING: usize = 9;
const ITEMS: usize = 10;

#[derive(Clone, Debug)]
pub(crate) struct History {
    replicas: usize,
    kind: usize,
    ops: Cow<'static, [Op]>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Op {
    Run {
        at: usize,
        command: usize,
    },
    /// A delta that is under way arrives, or is lost, or arrives and stays under way as well.
    Deliver {
        pick: usize,
        twice: bool,
        lost: bool,
    },
    /// A pull that breaks off after so many rows.
    Pull {
        to: usize,
        from: usize,
        rows: usize,
    },
}

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    Shown { replica: usize, shown: String, wanted: String },
    Disagree { shown: Vec<String> },
    TalliesDiffer,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

struct Write {
    command: &'static str,
    stamp: Hlc,
    /// What it replaced, and what that had replaced.
    past: BTreeSet<Dot>,
    /// Of that, what its writer saw: not what had been cleared.
    seen: BTreeSet<Dot>,
    /// What it cleared.
    cleared: DotSet,
}

#[derive(Default)]
struct Log {
    writes: BTreeMap<Dot, Write>,
}

impl Log {
    fn note(&mut self, command: &'static str, before: &Replica, sent: &Sent) {
        let subkey = Subkey::from_bytes(&sent.subkey).unwrap();
        let (mut past, mut seen) = (BTreeSet::new(), BTreeSet::new());
        for entry in before.entries(&subkey) {
            past.insert(entry.dot);
            past.extend(&self.writes[&entry.dot].past);
        }
        for entry in before.left(&subkey).entries() {
            seen.insert(entry.dot);
            seen.extend(&self.writes[&entry.dot].seen);
        }
        let cleared = match subkey.part {
            Part::Head if command == BEGIN_LIFE => {
                before.clock.dots().difference(&before.younger())
            }
            Part::Head => before.clock.dots().clone(),
            Part::Row(..) => DotSet::default(),
        };
        let entry = &sent.delta.entry;
        let write = Write { command, stamp: entry.stamp, past, seen, cleared };
        self.writes.insert(entry.dot, write);
    }

    /// The writes of a command that nobody has replaced or cleared who had seen them.
    fn left<'a>(&'a self, command: &'a str) -> impl Iterator<Item = (&'a Dot, &'a Write)> {
        let is_gone = |dot: &Dot| {
            self.writes.values().any(|by| by.past.contains(dot) || by.cleared.contains(*dot))
        };
        let written = self.writes.iter().filter(move |(_, it)| it.command.starts_with(command));
        written.filter(move |(dot, _)| !is_gone(dot))
    }

    /// What is left of what a command has written: members that were added, versions, `on`.
    fn words(&self, command: &str) -> String {
        let last = |write: &'static str| write.rsplit(' ').next().unwrap();
        let words: BTreeSet<&str> = self.left(command).map(|(_, it)| last(it.command)).collect();
        text(words.into_iter().collect::<Vec<_>>().join(" "))
    }

    /// The last written number and all that was added to it, but for what a later value, or a
    /// deletion, had seen.
    fn number(&self, add: &str, delete: &str) -> Option<i64> {
        let with = |word: &str| {
            let writes = self.writes.iter().filter(|(_, it)| it.command.starts_with(word));
            writes.collect::<Vec<_>>()
        };
        let seen_by = |dot: &Dot, word| with(word).iter().any(|(_, by)| by.past.contains(dot));
        let last = with("SET").into_iter().max_by_key(|(dot, write)| (write.stamp, **dot));
        let last = last.filter(|(dot, _)| !seen_by(dot, delete));
        let counted = with(add).into_iter();
        let counted = counted.filter(|(dot, _)| !seen_by(dot, "SET") && !seen_by(dot, delete));
        sum(last.into_iter().chain(counted).map(|(_, write)| write))
    }

    /// All that a command has added, as far as a write has seen it that is left.
    fn added(&self, command: &str) -> Vec<&Write> {
        let left = self.left(command);
        let dots: BTreeSet<Dot> =
            left.flat_map(|(dot, write)| write.seen.iter().copied().chain([*dot])).collect();
        dots.iter().map(|dot| &self.writes[dot]).collect()
    }

    /// How many different items were counted. Of so few the estimate is exact.
    fn items(&self) -> String {
        let items: BTreeSet<&str> = self.added("PFADD").iter().map(|it| it.command).collect();
        text(if items.is_empty() { String::new() } else { items.len().to_string() })
    }
}

/// Of the numbers in commands; `None` without any.
fn sum<'a>(writes: impl Iterator<Item = &'a Write>) -> Option<i64> {
    let number =
        |write: &Write| write.command.split(' ').find_map(|word| word.parse::<i64>().ok()).unwrap();
    writes.map(number).fold(None, |sum, number| Some(sum.unwrap_or(0) + number))
}

fn text(shown: String) -> String {
    if shown.is_empty() { "–".to_owned() } else { shown }
}

fn check(history: &History, broken: Option<Mutation>) -> Result<(), Violation> {
    let mut replicas: Vec<Replica> = (0..history.replicas).map(Replica::new).collect();
    replicas.iter_mut().for_each(|replica| replica.broken = broken);
    let mut network: Vec<(usize, Sent)> = Vec::new();
    let mut log = Log::default();
    for op in history.ops.iter() {
        match *op {
            Op::Run { at, command } => {
                let command = COMMANDS[history.kind][command];
                let before = replicas[at].clone();
                // A text that is no number refuses to be counted on.
                for sent in run(&mut replicas[at], command, NOW).unwrap_or_default() {
                    log.note(command, &before, &sent);
                    let others = (0..history.replicas).filter(|to| *to != at);
                    network.extend(others.map(|to| (to, sent.clone())));
                }
            }
            Op::Deliver { pick, twice, lost } if !network.is_empty() => {
                let at = pick % network.len();
                let (to, sent) = &network[at];
                if !lost {
                    replicas[*to].apply(sent);
                }
                if !twice {
                    network.remove(at);
                }
            }
            Op::Deliver { .. } => {}
            Op::Pull { to, from, rows } => {
                let peer = replicas[from].clone();
                replicas[to].pull(&peer, rows);
            }
        }
    }
    for _ in 0..2 {
        for (to, from) in
            (0..history.replicas).flat_map(|to| (0..history.replicas).map(move |it| (to, it)))
        {
            let peer = replicas[from].clone();
            replicas[to].pull(&peer, usize::MAX);
        }
    }
    network.iter().for_each(|(to, sent)| replicas[*to].apply(sent));
    compare(history, &replicas, &log)
}

fn compare(history: &History, replicas: &[Replica], log: &Log) -> Result<(), Violation> {
    let shown: Vec<String> = replicas.iter().map(|replica| replica.text(NOW)).collect();
    let wanted = match history.kind {
        NUMBERS => Some(text(log.number("INCRBY", "DEL").map_or(String::new(), |n| n.to_string()))),
        MEMBERS => Some(log.words("SADD")),
        VERSIONS => Some(log.words("ASSIGN")),
        FLAG => Some(log.words("SWITCH on")),
        KEPT_MEMBERS => Some(log.words("GADD")),
        ITEMS => Some(log.items()),
        GROWING => {
            let number = sum(log.added("GROW").into_iter());
            Some(text(number.map_or(String::new(), |number| number.to_string())))
        }
        SCORES => {
            let score = log.number("ZINCRBY", "ZREM");
            Some(text(score.map_or(String::new(), |score| format!("a:{score}"))))
        }
        FIELDS => {
            let number = sum(log.added("HINCRBY").into_iter());
            Some(text(number.map_or(String::new(), |number| format!("f={number}"))))
        }
        _ => None,
    };
    if let Some(wanted) = wanted
        && let Some(replica) = shown.iter().position(|shown| *shown != wanted)
    {
        return Err(Violation::Shown { replica, shown: shown[replica].clone(), wanted });
    }
    if shown.iter().any(|one| *one != shown[0]) {
        return Err(Violation::Disagree { shown });
    }
    match replicas.iter().all(|replica| replica.tally() == replicas[0].tally()) {
        true => Ok(()),
        false => Err(Violation::TalliesDiffer),
    }
}

impl RandomHistory for History {
    const MODEL: &str = "typed";
    const RULES: &[Mutation] = RULES;

    type Op = Op;
    type Rule = Mutation;
    type Violation = Violation;

    fn drawn(seed: u64) -> Self {
        let c = &mut Choices::new(seed);
        let replicas = c.one_of(&[2, 3, 3]);
        let kind = match seed.is_multiple_of(5) {
            true => FIRST_KINDS + c.below(COMMANDS.len() - FIRST_KINDS),
            false => c.below(FIRST_KINDS),
        };
        // What goes wrong with numbers takes more replicas, and more time, than anything else.
        let (replicas, length) = match kind == FIELDS && c.chance(0.8) {
            true => (c.one_of(&[4, 5]), 10 + c.below(40)),
            false => (replicas, 4 + c.below(24)),
        };
        let lossy = c.chance(0.5);
        let mut ops = Vec::new();
        for _ in 0..length {
            let at = c.below(replicas);
            ops.push(match c.below(10) {
                0..5 => Op::Run { at, command: c.below(COMMANDS[kind].len()) },
                5..8 => Op::Deliver {
                    pick: c.below(1 << 20),
                    twice: c.chance(0.2),
                    lost: lossy && c.chance(0.3),
                },
                _ => Op::Pull {
                    to: at,
                    from: (at + 1 + c.below(replicas - 1)) % replicas,
                    rows: c.one_of(&[usize::MAX, 0, 1, 2]),
                },
            });
        }
        Self { replicas, kind, ops: Cow::Owned(ops) }
    }

    fn ops(&self) -> &[Op] {
        &self.ops
    }

    fn with(&self, ops: &[Op]) -> Self {
        Self { ops: Cow::Owned(ops.to_vec()), ..*self }
    }

    fn check(&self, broken: Option<Mutation>) -> Result<(), Violation> {
        check(self, broken)
    }
}

#[test]
fn every_history_keeps_its_promises() {
    support::every_history_keeps_its_promises::<History>();
}

#[test]
fn every_rule_left_out_breaks_a_promise() {
    let mut idle = meridian_sample::one_in(2, RULES);
    idle.retain(|rule| holds_without::<History>(**rule));
    assert!(idle.is_empty(), "no history needs {idle:?}");
}
