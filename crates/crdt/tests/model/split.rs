//! Replicas that split their vnodes at different times, under late and lost deltas, pulls and
//! tombstone collection.
//!
//! Checked after every step: a replica shows exactly the unreplaced writes that it has heard of, a
//! context covers only writes that its reader had heard of, and a replica that satisfies a session
//! has heard of the session's writes. At the end all replicas agree and no row keeps a context.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_crdt::{Context, Delta, Dot, Entry, Row, Session, SessionLimits, VnodeClock};
use meridian_types::{ConflictPolicy, Hlc, KeyspaceId, SplitVnode, VnodeId};

use crate::support::{self, Choices, life, random_history};

const REPLICAS: usize = 3;
const MAX_SPLITS: u8 = 2;
/// One key for each vnode of the last ring.
const KEYS: usize = 1 << MAX_SPLITS;
const KEYSPACE: KeyspaceId = KeyspaceId(1);
const POLICY: ConflictPolicy = ConflictPolicy::Siblings;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Op {
    Read {
        at: usize,
        key: usize,
    },
    /// Uses the context of the key's last read, from whichever ring.
    Write {
        at: usize,
        key: usize,
        deletes: bool,
        in_session: bool,
    },
    /// Delivers an earlier write directly or as a hint.
    Deliver {
        to: usize,
        write: usize,
    },
    Pull {
        to: usize,
        from: usize,
        key: usize,
    },
    Collect {
        at: usize,
        key: usize,
    },
    Split {
        at: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    SecondChildStartsEmpty,
    AcceptLaterRing,
    HintKeepsItsVnodeNumber,
    SessionIgnoresRings,
}

impl Mutation {
    const ALL: &[Self] = &[
        Self::SecondChildStartsEmpty,
        Self::AcceptLaterRing,
        Self::HintKeepsItsVnodeNumber,
        Self::SessionIgnoresRings,
    ];
}

type Violation = String;

#[derive(Debug)]
pub(crate) struct History {
    ops: Box<[Op]>,
    session_vnodes: usize,
}

random_history!("split", 10);

impl History {
    fn draw(seed: u64) -> Self {
        let mut choices = Choices::new(seed);
        let session_vnodes = choices.one_of(&[1, 2, 64]);
        let op = |_| {
            let (at, key) = (choices.below(REPLICAS), choices.below(KEYS));
            match choices.below(12) {
                0 | 1 => Op::Read { at, key },
                2..=4 => Op::Write {
                    at,
                    key,
                    deletes: choices.chance(0.3),
                    in_session: choices.chance(0.3),
                },
                5..=7 => Op::Deliver { to: at, write: choices.below(64) },
                8 | 9 => Op::Pull { to: at, from: choices.below(REPLICAS), key },
                10 => Op::Collect { at, key },
                _ => Op::Split { at },
            }
        };
        Self { ops: (0..40).map(op).collect(), session_vnodes }
    }
}

/// Writes by their index.
type Writes = BTreeSet<usize>;

struct Write {
    key: usize,
    delta: Delta,
    minted_in: SplitVnode,
    replaces: Writes,
    in_session: bool,
}

#[derive(Clone, Default)]
struct Replica {
    splits: u8,
    clocks: Vec<VnodeClock>,
    rows: [Row; KEYS],
    /// The oracle: the writes of each key that have reached this replica, or were replaced there.
    heard: [Writes; KEYS],
}

impl Replica {
    fn vnode(&self, key: usize) -> usize {
        key >> (MAX_SPLITS - self.splits)
    }

    fn name(&self, key: usize) -> SplitVnode {
        SplitVnode {
            vnode: VnodeId(self.vnode(key).try_into().expect("the model has few vnodes")),
            splits: self.splits,
        }
    }

    fn clock(&self, key: usize) -> &VnodeClock {
        &self.clocks[self.vnode(key)]
    }
}

struct World {
    replicas: Vec<Replica>,
    writes: Vec<Write>,
    reads: [(Context, Writes); KEYS],
    session: Session,
    limits: SessionLimits,
    broken: Option<Mutation>,
}

impl World {
    fn step(&mut self, op: Op) {
        match op {
            Op::Read { at, key } => {
                let replica = &self.replicas[at];
                let context = replica.rows[key].reader_context(replica.clock(key));
                self.reads[key] = (context, replica.heard[key].clone());
            }
            Op::Write { at, key, deletes, in_session } => self.write(at, key, deletes, in_session),
            Op::Deliver { to, write } if !self.writes.is_empty() => {
                self.deliver(to, write % self.writes.len());
            }
            Op::Deliver { .. } => {}
            Op::Pull { to, from, key } => self.pull(to, from, key),
            Op::Collect { at, key } => {
                let is_stable = |dot| self.replicas.iter().all(|it| it.clock(key).contains(dot));
                let row = &self.replicas[at].rows[key];
                let kept =
                    row.entries().iter().filter(|it| it.value.is_some() || !is_stable(it.dot));
                let row = Row::new(kept.cloned(), row.context().clone());
                self.replicas[at].rows[key] = row;
            }
            Op::Split { at } if self.replicas[at].splits < MAX_SPLITS => {
                let is_broken = self.broken == Some(Mutation::SecondChildStartsEmpty);
                let children = |parent: &VnodeClock| {
                    [parent.clone(), if is_broken { VnodeClock::default() } else { parent.clone() }]
                };
                let replica = &mut self.replicas[at];
                replica.clocks = replica.clocks.iter().flat_map(children).collect();
                replica.splits += 1;
            }
            Op::Split { .. } => {}
        }
    }

    fn write(&mut self, at: usize, key: usize, deletes: bool, in_session: bool) {
        let (replica, actor, index) = (&self.replicas[at], life(at, 0), self.writes.len());
        let dot = Dot::new(actor, replica.clock(key).highest(actor) + 1);
        let value = (!deletes).then(|| Bytes::from(index.to_string()));
        let entry = Entry { dot, stamp: Hlc(index as u64), expires: None, value };
        let ((context, replaces), minted_in) = (self.reads[key].clone(), replica.name(key));
        if in_session {
            self.session.note(KEYSPACE, self.session_name(minted_in).tagged(), [dot], None);
            self.session.trim(self.limits);
        }
        let delta = Delta { entry, context };
        self.writes.push(Write { key, delta, minted_in, replaces, in_session });
        self.deliver(at, index);
    }

    fn session_name(&self, name: SplitVnode) -> SplitVnode {
        let is_broken = self.broken == Some(Mutation::SessionIgnoresRings);
        SplitVnode { splits: if is_broken { 0 } else { name.splits }, ..name }
    }

    fn deliver(&mut self, to: usize, index: usize) {
        let (replica, write) = (&mut self.replicas[to], &self.writes[index]);
        let (key, minted_in) = (write.key, write.minted_in);
        if minted_in.splits > replica.splits && self.broken != Some(Mutation::AcceptLaterRing) {
            return;
        }
        let vnode = match self.broken {
            Some(Mutation::HintKeepsItsVnodeNumber) => minted_in.vnode.0 as usize,
            _ => replica.vnode(key),
        };
        if replica.clocks[vnode].insert(write.delta.entry.dot) {
            replica.rows[key].apply(POLICY, write.delta.clone());
            replica.rows[key].strip(&replica.clocks[vnode]);
        }
        replica.heard[key].extend(write.replaces.iter().chain([&index]));
    }

    /// Pulls the vnode of `key`. Only replicas of one ring exchange messages.
    fn pull(&mut self, to: usize, from: usize, key: usize) {
        let (peer, replica) = (self.replicas[from].clone(), &mut self.replicas[to]);
        if peer.splits != replica.splits {
            return;
        }
        let vnode = peer.vnode(key);
        let keys = || (0..KEYS).filter(|key| peer.vnode(*key) == vnode);
        let (began, clock) = (replica.clocks[vnode].clone(), &mut replica.clocks[vnode]);
        for key in keys().filter(|key| peer.rows[*key].is_news_to(&began)) {
            let theirs = peer.rows[key].full_context(peer.clock(key));
            replica.rows[key].join_answer(POLICY, clock, &peer.rows[key], &theirs);
        }
        clock.join(&peer.clocks[vnode]);
        for key in keys() {
            replica.rows[key].strip(clock);
            replica.heard[key].extend(&peer.heard[key]);
        }
    }

    fn check(&self, at: usize, key: usize) -> Result<(), Violation> {
        let replica = &self.replicas[at];
        let (row, heard, clock) = (&replica.rows[key], &replica.heard[key], replica.clock(key));
        let is_live =
            |index: &&usize| heard.iter().all(|it| !self.writes[*it].replaces.contains(*index));
        let value = |index: &usize| self.writes[*index].delta.entry.value.clone();
        let expected: BTreeSet<Bytes> = heard.iter().filter(is_live).filter_map(value).collect();
        let shown: BTreeSet<Bytes> =
            row.entries().iter().filter_map(|it| it.value.clone()).collect();
        if shown != expected {
            return Err(format!("replica {at} shows {shown:?} of key {key}, not {expected:?}"));
        }
        let context = row.reader_context(clock);
        let seen = self.session.seen_across_splits(KEYSPACE, self.session_name(replica.name(key)));
        let serves_session = seen.is_some_and(|seen| clock.has_all(&seen));
        let writes = self.writes.iter().enumerate();
        for (index, write) in writes.filter(|(index, it)| it.key == key && !heard.contains(index)) {
            if context.contains(write.delta.entry.dot) {
                return Err(format!("a context of replica {at} covers the unseen write {index}"));
            }
            if serves_session && write.in_session {
                return Err(format!("replica {at} serves the session without its write {index}"));
            }
        }
        Ok(())
    }
}

fn run(history: &History, broken: Option<Mutation>) -> Result<(), Violation> {
    let replica = Replica { clocks: vec![VnodeClock::default()], ..Replica::default() };
    let mut world = World {
        replicas: vec![replica; REPLICAS],
        writes: Vec::new(),
        reads: Default::default(),
        session: Session::default(),
        limits: SessionLimits { vnodes: history.session_vnodes, ..SessionLimits::default() },
        broken,
    };
    let splits = (0..MAX_SPLITS).flat_map(|_| (0..REPLICAS).map(|at| Op::Split { at }));
    let round = (0..2 * REPLICAS).map(|turn| ((turn + 1) % REPLICAS, turn % REPLICAS));
    let pulls = round.flat_map(|(to, from)| (0..KEYS).map(move |key| Op::Pull { to, from, key }));
    for op in history.ops.iter().copied().chain(splits).chain(pulls) {
        world.step(op);
        // Only the replica that acted can have changed, but a write raises the session's demands.
        let changed = match op {
            Op::Write { in_session: true, .. } => 0..REPLICAS,
            Op::Read { .. } => 0..0,
            Op::Write { at, .. } | Op::Collect { at, .. } | Op::Split { at } => at..at + 1,
            Op::Deliver { to, .. } | Op::Pull { to, .. } => to..to + 1,
        };
        changed
            .into_iter()
            .try_for_each(|at| (0..KEYS).try_for_each(|key| world.check(at, key)))?;
    }
    let is_settled = |replica: &Replica| {
        replica.clocks == world.replicas[0].clocks
            && replica.heard.iter().map(BTreeSet::len).sum::<usize>() == world.writes.len()
            && replica.rows.iter().all(|row| row.context().is_empty())
    };
    match world.replicas.iter().all(is_settled) {
        true => Ok(()),
        false => Err("the replicas do not converge".to_owned()),
    }
}

#[test]
fn every_history_keeps_its_promises() {
    support::every_history_keeps_its_promises::<History>();
}

#[test]
fn every_rule_is_needed() {
    for rule in Mutation::ALL {
        assert!(!support::holds_without::<History>(*rule), "{rule:?} goes unnoticed");
    }
}
