//! Sessions between real rows and clocks: interrupted, while the peer goes on writing, in full.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::{Actor, ConflictPolicy, Context, Delta, Dot, Entry, Row};
use meridian_types::{Hlc, Incarnation, NodeId, TableId, VnodeKind};
use proptest::prelude::*;

use super::*;

const POLICY: ConflictPolicy = ConflictPolicy::Siblings;

/// A replica of one vnode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Replica {
    rows: BTreeMap<u8, Row>,
    clock: VnodeClock,
    /// The incarnation that it mints under.
    life: u64,
}

fn position(key: u8) -> PullPosition {
    PullPosition { table: TableId(1), at: Bytes::copy_from_slice(&[key]) }
}

fn behind(after: Option<&PullPosition>) -> Bound<u8> {
    after.map_or(Bound::Unbounded, |at| Bound::Excluded(at.at[0]))
}

impl Replica {
    fn apply(&mut self, key: u8, delta: &Delta) {
        if self.clock.insert(delta.entry.dot) {
            let row = self.rows.entry(key).or_default();
            row.apply(POLICY, delta.clone());
            row.strip(&self.clock);
        }
    }

    fn write(&mut self, node: u32, key: u8, seen: bool) -> Delta {
        let actor = Actor { node: NodeId(node), incarnation: Incarnation(self.life) };
        let dot = Dot::new(actor, self.clock.highest(actor) + 1);
        let row = self.rows.get(&key).cloned().unwrap_or_default();
        let context = if seen { row.reader_context(&self.clock) } else { Context::default() };
        let value = Some(Bytes::from(format!("{dot}")));
        let delta = Delta { entry: Entry { dot, stamp: Hlc(0), expires: None, value }, context };
        self.apply(key, &delta);
        delta
    }

    /// What is here behind a position, a row a span.
    fn held(&self, after: Option<&PullPosition>, spans: usize) -> Vec<HeldSpan> {
        let rows = self.rows.range((behind(after), Bound::Unbounded)).take(spans);
        let span = |(key, row): (&u8, &Row)| HeldSpan {
            until: (Some(key) != self.rows.keys().last()).then(|| position(*key)),
            digest: u128::from(*key) ^ row.digest(),
        };
        rows.map(span).collect()
    }

    /// How many of a puller's spans are the same here.
    fn same(&self, request: &PullRequest) -> usize {
        let mine = self.held(request.after.as_ref(), request.held.len());
        let pairs = mine.iter().zip(&request.held);
        pairs.take_while(|(mine, theirs)| mine == theirs).count()
    }

    /// A page as the store makes it: what is news to the puller, a row a page.
    fn page(&self, request: &PullRequest) -> PullPage {
        let (same, clock) = (self.same(request), self.clock.clone());
        let alike = same.checked_sub(1).map(|last| request.held[last].until.clone());
        if let Some(next) = alike.clone().filter(|_| same == request.held.len()) {
            return PullPage { clock, same, next, ..PullPage::default() };
        }
        let start = behind(alike.flatten().as_ref().or(request.after.as_ref()));
        let wanted = |row: &Row| request.full && !row.is_empty() || row.is_news_to(&request.clock);
        let mut rows = self.rows.range((start, Bound::Unbounded)).filter(|(_, row)| wanted(row));
        let Some((&key, row)) = rows.next() else {
            return PullPage { clock, same, ..PullPage::default() };
        };
        let pulled =
            PulledRow { table: TableId(1), key: Bytes::copy_from_slice(&[key]), row: row.clone() };
        let next = rows.next().is_some().then(|| position(key));
        let standing = PeerStanding::SOUND;
        PullPage { clock, standing, rows: vec![pulled], next, same, ..PullPage::default() }
    }

    fn join(&mut self, rows: Vec<PulledRow>, coverage: &VnodeClock, sweep: Option<Sweep>) {
        let mut named = BTreeSet::new();
        for PulledRow { key, row, .. } in rows {
            named.insert(key[0]);
            self.join_row(key[0], &row, coverage);
        }
        let Some(Sweep { after, until }) = sweep else { return };
        let absent = |key: &u8| {
            let here = Some(position(*key));
            !named.contains(key) && here > after && (until.is_none() || here <= until)
        };
        for key in self.rows.keys().copied().filter(absent).collect::<Vec<_>>() {
            self.join_row(key, &Row::default(), coverage);
        }
    }

    fn join_row(&mut self, key: u8, row: &Row, coverage: &VnodeClock) {
        let theirs = row.full_context(coverage);
        let mine = self.rows.entry(key).or_default();
        mine.join_answer(POLICY, &mut self.clock, row, &theirs);
    }

    fn join_clock(&mut self, clock: &VnodeClock, own_entries: bool) {
        if own_entries {
            for entry in self.rows.values().flat_map(Row::entries) {
                self.clock.insert(entry.dot);
            }
        }
        self.clock.join(clock);
        for row in self.rows.values_mut() {
            row.strip(&self.clock);
        }
    }

    /// The dots that a reader sees, by key.
    fn shown(&self) -> BTreeMap<u8, Vec<Dot>> {
        let shown = self.rows.iter().map(|(&key, row)| {
            (key, row.entries().iter().map(|entry| entry.dot).collect::<Vec<_>>())
        });
        shown.filter(|(_, dots)| !dots.is_empty()).collect()
    }
}

fn options(kind: PullKind) -> PullOptions {
    let (keyspace, vnode) = (KeyspaceId(1), VnodeId(0));
    PullOptions { keyspace, vnode, kind, page_bytes: 1, page_timeout_ms: 50 }
}

/// Runs a session between two of the replicas. After each page `between` may change them; the
/// session breaks off after `pages`, if given.
fn pull(
    replicas: &mut [Replica],
    pair: (usize, usize),
    kind: PullKind,
    pages: Option<u32>,
    between: impl FnMut(&mut [Replica], u32),
) -> Result<Pulled, PullError> {
    go_on(replicas, pair, kind, &mut None, pages, between)
}

/// As [`pull`], from where an earlier session broke off, if one did; and what is left of this one.
fn go_on(
    replicas: &mut [Replica],
    (puller, peer): (usize, usize),
    kind: PullKind,
    rest: &mut Option<Rest>,
    pages: Option<u32>,
    mut between: impl FnMut(&mut [Replica], u32),
) -> Result<Pulled, PullError> {
    let (mut actions, now) = (Vec::new(), Millis(0));
    let own = replicas[puller].clock.clone();
    let mut session = match rest.take() {
        Some(rest) => PullSession::go_on_with(options(kind), own, rest, now, &mut actions),
        None => PullSession::start(options(kind), own, now, &mut actions),
    };
    let (mut sent, mut told_at) = (0, VnodeClock::default());
    loop {
        let action = actions.remove(0);
        let event = match action {
            PullAction::Request(_) if pages == Some(sent) => PullEvent::PeerDown,
            PullAction::Request(request) => {
                let page = replicas[peer].page(&request);
                sent += 1;
                between(replicas, sent);
                PullEvent::PageArrived(page)
            }
            PullAction::Digest { after, spans } => {
                told_at.clone_from(&replicas[puller].clock);
                PullEvent::Digested(replicas[puller].held(after.as_ref(), spans))
            }
            PullAction::Pass { until: _, clock } => {
                let came = replicas[puller].clock.beyond(&told_at);
                PullEvent::Passed(came.difference(clock.dots()) == came)
            }
            PullAction::Join { rows, coverage, sweep } => {
                replicas[puller].join(rows, &coverage, sweep);
                PullEvent::Joined
            }
            PullAction::JoinClock { clock, own_entries, standing: _ } => {
                replicas[puller].join_clock(&clock, own_entries);
                PullEvent::Joined
            }
            PullAction::Ended(result) => {
                assert!(session.is_over() && actions.is_empty());
                *rest = session.rest();
                assert!(result.is_err() || rest.is_none());
                return result;
            }
        };
        session.step(event, Millis(0), &mut actions);
    }
}

#[derive(Clone, Debug)]
enum Step {
    Write {
        at: usize,
        key: u8,
        seen: bool,
        reaches: u8,
    },
    Sync(usize),
    /// A replica loses what it has not synced.
    Crash(usize),
    Pull {
        puller: usize,
        peer: usize,
        /// Whether it begins anew where the last one between them broke off.
        anew: bool,
        pages: Option<u32>,
        write_between: Option<(u32, u8, bool)>,
    },
}

fn some_step() -> impl Strategy<Value = Step> {
    let write = (0..3_usize, 0..4_u8, any::<bool>(), 0..8_u8)
        .prop_map(|(at, key, seen, reaches)| Step::Write { at, key, seen, reaches });
    let write_between = prop::option::of((1..4_u32, 0..4_u8, any::<bool>()));
    let pull = (0..3_usize, 0..3_usize, any::<bool>(), prop::option::of(0..3_u32), write_between)
        .prop_filter("two replicas", |(a, b, ..)| a != b)
        .prop_map(|(puller, peer, anew, pages, write_between)| Step::Pull {
            puller,
            peer,
            anew,
            pages,
            write_between,
        });
    let node = || 0..3_usize;
    prop_oneof![
        8 => write,
        6 => pull,
        1 => node().prop_map(Step::Sync),
        1 => node().prop_map(Step::Crash),
    ]
}

fn node(at: usize) -> u32 {
    u32::try_from(at).unwrap()
}

/// What every replica shows once all have everything: what no write has seen.
fn oracle(writes: &[(u8, Delta)]) -> BTreeMap<u8, Vec<Dot>> {
    let mut shown = BTreeMap::<u8, Vec<Dot>>::new();
    for (key, write) in writes {
        let dot = write.entry.dot;
        if !writes.iter().any(|(other, later)| other == key && later.context.contains(dot)) {
            shown.entry(*key).or_default().push(dot);
        }
    }
    for dots in shown.values_mut() {
        dots.sort_unstable();
    }
    shown
}

fn check_equal_clocks(replicas: &[Replica]) -> Result<(), TestCaseError> {
    for a in replicas {
        for b in replicas.iter().filter(|b| a.clock == b.clock) {
            prop_assert_eq!(a.shown(), b.shown(), "equal clocks, different rows");
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3_000, ..ProptestConfig::default() })]

    #[test]
    fn pulls_bring_everything_and_never_claim_more(
        steps in prop::collection::vec(some_step(), 1..25),
    ) {
        let mut replicas = vec![Replica::default(); 3];
        let mut writes = Vec::new();
        let mut rests = BTreeMap::<(usize, usize), Option<Rest>>::new();
        let mut synced = replicas.clone();
        for step in steps {
            match step {
                Step::Write { at, key, seen, reaches } => {
                    let delta = replicas[at].write(node(at), key, seen);
                    for (_, other) in (0..3).zip(&mut replicas).filter(|(o, _)| reaches >> o & 1 == 1) {
                        other.apply(key, &delta);
                    }
                    writes.push((key, delta));
                }
                Step::Sync(at) => synced[at] = replicas[at].clone(),
                Step::Crash(at) => {
                    let life = replicas[at].life + 1;
                    replicas[at] = Replica { life, ..synced[at].clone() };
                    rests.retain(|(puller, _), _| *puller != at);
                }
                Step::Pull { puller, peer, anew, pages, write_between } => {
                    let rest = rests.entry((puller, peer)).or_default();
                    if anew {
                        *rest = None;
                    }
                    let brings = match rest {
                        Some(rest) => rest.clock().clone(),
                        None => replicas[peer].clock.clone(),
                    };
                    let ended = go_on(
                        &mut replicas,
                        (puller, peer),
                        PullKind::Missing,
                        rest,
                        pages,
                        |replicas, page| {
                            if let Some((_, key, seen)) = write_between.filter(|w| w.0 == page) {
                                writes.push((key, replicas[peer].write(node(peer), key, seen)));
                            }
                        },
                    );
                    let whole = pages.is_none() && !matches!(ended, Err(PullError::HasLess { .. }));
                    prop_assert!(ended.is_ok() || !whole, "{:?}", ended);
                    if whole {
                        prop_assert!(brings.is_covered_by(&replicas[puller].clock));
                    }
                }
            }
            check_equal_clocks(&replicas)?;
        }
        for _ in 0..2 {
            for pair in [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)] {
                let ended = pull(&mut replicas, pair, PullKind::Missing, None, |_, _| {});
                prop_assert!(ended.is_ok());
            }
        }
        // What a crash took of a replica that was alone with it is gone.
        writes.retain(|(_, write)| replicas[0].clock.contains(write.entry.dot));
        for replica in &replicas {
            prop_assert_eq!(replica.shown(), oracle(&writes));
        }
    }

    /// A replica that lost tables, and with them the proof of its clock, is whole again after a
    /// full pull from a peer that has everything.
    #[test]
    fn a_full_pull_rebuilds(
        writes in prop::collection::vec((0..2_usize, 0..6_u8, any::<bool>()), 1..20),
        old in 0..20_usize,
        kept: u8,
        collected: u8,
    ) {
        let mut replicas = vec![Replica::default(); 2];
        let mut restored = BTreeMap::new();
        for (number, (at, key, seen)) in writes.into_iter().enumerate() {
            if number == old {
                restored = replicas[0].rows.clone();
            }
            let delta = replicas[at].write(node(at), key, seen);
            replicas[1 - at].apply(key, &delta);
        }
        // Deleted, and the markers collected: only the clock remembers them.
        replicas[1].rows.retain(|key, _| collected >> key & 1 == 0);
        // Older versions of some rows come to light, others are gone.
        restored.retain(|key, _| kept >> key & 1 == 1);
        replicas[0] = Replica { rows: restored, ..Replica::default() };
        let ended = pull(&mut replicas, (0, 1), PullKind::Full, None, |_, _| {});
        prop_assert!(ended.is_ok());
        prop_assert_eq!(replicas[0].shown(), replicas[1].shown());
        prop_assert!(replicas[1].clock.is_covered_by(&replicas[0].clock));
    }
}

fn request_of(actions: &[PullAction]) -> &PullRequest {
    let [PullAction::Request(request)] = actions else { panic!("{actions:?}") };
    request
}

fn start() -> (PullSession, Vec<PullAction>) {
    let mut actions = Vec::new();
    let own = VnodeClock::default();
    (PullSession::start(options(PullKind::Missing), own, Millis(100), &mut actions), actions)
}

fn page(next: Option<u8>) -> PullPage {
    let mut replica = Replica::default();
    replica.write(1, next.unwrap_or(9), false);
    let request = PullRequest {
        stream: 0,
        keyspace: KeyspaceId(1),
        vnode: VnodeId(0),
        clock: VnodeClock::default(),
        after: None,
        full: false,
        max_bytes: 1,
        held: Vec::new(),
    };
    PullPage { next: next.map(position), ..replica.page(&request) }
}

#[test]
fn a_silent_peer_ends_the_session_in_time_and_joins_no_clock() {
    let (mut session, mut actions) = start();
    assert_eq!(request_of(&actions).after, None);
    actions.clear();
    assert_eq!(session.next_wakeup(), Some(Millis(150)));
    session.step(PullEvent::TimePassed, Millis(149), &mut actions);
    assert!(actions.is_empty());
    session.step(PullEvent::TimePassed, Millis(150), &mut actions);
    let error = PullError::Timeout { page: 1, timeout_ms: 50 };
    assert_eq!(actions, [PullAction::Ended(Err(error))]);
    session.step(PullEvent::PageArrived(page(None)), Millis(151), &mut actions);
    assert_eq!((actions.len(), session.next_wakeup()), (1, None));
}

#[test]
fn each_page_has_its_own_time_and_joining_has_none() {
    let (mut session, mut actions) = start();
    actions.clear();
    session.step(PullEvent::PageArrived(page(Some(3))), Millis(140), &mut actions);
    assert!(matches!(actions[..], [PullAction::Join { .. }]));
    assert_eq!(session.next_wakeup(), None);
    actions.clear();
    session.step(PullEvent::Joined, Millis(500), &mut actions);
    assert_eq!(request_of(&actions).after, Some(position(3)));
    assert_eq!(session.next_wakeup(), Some(Millis(550)));
}

#[test]
fn who_must_sweep_joins_nothing_but_in_full() {
    let page = PullPage { must_sweep: true, ..PullPage::default() };
    let (mut session, mut actions) = start();
    actions.clear();
    session.step(PullEvent::PageArrived(page), Millis(100), &mut actions);
    assert_eq!(actions, [PullAction::Ended(Err(PullError::MustSweep))]);
    assert!(session.rest().is_none());
}

#[test]
fn a_peer_whose_pages_do_not_go_on_is_given_up() {
    let (mut session, mut actions) = start();
    session.step(PullEvent::PageArrived(page(Some(3))), Millis(100), &mut actions);
    session.step(PullEvent::Joined, Millis(100), &mut actions);
    actions.clear();
    session.step(PullEvent::PageArrived(page(Some(3))), Millis(100), &mut actions);
    assert_eq!(actions, [PullAction::Ended(Err(PullError::NoProgress { page: 2 }))]);
}

#[test]
fn what_breaks_off_joins_no_clock() {
    let less = PullPage { clock: VnodeClock::default(), ..page(None) };
    for event in [
        PullEvent::PageArrived(less),
        PullEvent::Refused("rebuilding".into()),
        PullEvent::PeerDown,
        PullEvent::JoinFailed("disk".into()),
    ] {
        let (mut session, mut actions) = start();
        session.step(PullEvent::PageArrived(page(Some(3))), Millis(100), &mut actions);
        if !matches!(event, PullEvent::JoinFailed(_)) {
            session.step(PullEvent::Joined, Millis(100), &mut actions);
        }
        actions.clear();
        session.step(event, Millis(100), &mut actions);
        assert!(matches!(actions[..], [PullAction::Ended(Err(_))]), "{actions:?}");
    }
}

#[test]
fn a_pull_that_brings_nothing_says_what_its_peer_could_prove_all_the_same() {
    let (mut session, mut actions) = start();
    actions.clear();
    let standing = PeerStanding { loss: Incarnation(7), ..PeerStanding::SOUND };
    let page = PullPage { standing, ..PullPage::default() };
    session.step(PullEvent::PageArrived(page), Millis(100), &mut actions);
    let clock = VnodeClock::default();
    assert_eq!(actions, [PullAction::JoinClock { clock, standing, own_entries: false }]);
    actions.clear();
    session.step(PullEvent::Joined, Millis(100), &mut actions);
    let pulled = Pulled { pages: 1, from_sound: true, ..Pulled::default() };
    assert_eq!(actions, [PullAction::Ended(Ok(pulled))]);
}

#[test]
fn what_a_peer_could_prove_is_that_of_the_first_page() {
    let (mut session, mut actions) = start();
    let standing = PeerStanding { kind: VnodeKind::Suspect, ..PeerStanding::SOUND };
    for (standing, next) in [(standing, Some(1)), (PeerStanding::SOUND, None)] {
        let page = PullPage { standing, rows: Vec::new(), ..page(next) };
        session.step(PullEvent::PageArrived(page), Millis(100), &mut actions);
    }
    let told = actions.iter().find_map(|action| match action {
        PullAction::JoinClock { standing, .. } => Some(*standing),
        _ => None,
    });
    assert_eq!(told, Some(standing));
}

/// Two replicas of six rows that are the same, but for those of `other` at the peer.
fn alike(other: &[u8]) -> Vec<Replica> {
    let mut replicas = vec![Replica::default(); 2];
    for key in 0..6 {
        let delta = replicas[1].write(1, key, false);
        replicas[0].apply(key, &delta);
    }
    for key in other {
        replicas[1].write(1, *key, true);
    }
    replicas
}

#[test]
fn a_full_pull_brings_what_differs_and_nothing_else() {
    for (other, pages) in [(&[][..], 3), (&[0], 4), (&[2, 5], 4), (&[0, 1, 2, 3, 4, 5], 6)] {
        let mut replicas = alike(other);
        let pulled = pull(&mut replicas, (0, 1), PullKind::Full, None, |_, _| {}).unwrap();
        assert_eq!((pulled.rows, pulled.pages), (other.len() as u64, pages), "{other:?}");
        assert_eq!(replicas[0].shown(), replicas[1].shown());
        assert_eq!(replicas[0].clock, replicas[1].clock);
    }
}

/// It was the same when it was told, and the peer had seen it go: a write that comes late to a row which was there on
/// neither side.
#[test]
fn what_came_since_it_was_told_is_pulled_all_the_same() {
    let mut replicas = alike(&[]);
    let late = replicas[1].write(1, 9, false);
    replicas[1].rows.remove(&9);
    let come_late = |replicas: &mut [Replica], page: u32| {
        if page == 3 {
            replicas[0].apply(9, &late);
        }
    };
    let pulled = pull(&mut replicas, (0, 1), PullKind::Full, None, come_late).unwrap();
    assert_eq!(pulled.pages, 6);
    assert_eq!(replicas[0].shown(), replicas[1].shown());
}
