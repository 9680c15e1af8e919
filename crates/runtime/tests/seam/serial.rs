//! `SERIAL` and `LOCAL_SERIAL`: each key is one register, whatever happens to its replicas.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::{Either, join_all, select};
use meridian_register::{Encoded, Membership};
use meridian_runtime::Host;
use meridian_service::{Condition, Delete, GetOutcome, PutOutcome, Touch};
use meridian_types::Millis;
use parking_lot::Mutex;

use super::*;

const LEVEL: ConsistencyLevel = ConsistencyLevel::LocalSerial;

pub(super) fn write(
    key: &str,
    value: &str,
    condition: Option<Condition>,
    context: Option<Bytes>,
) -> Request {
    let Request::Put(put) = put(key, value, LEVEL) else { unreachable!() };
    let item = PutItem { context, ..put.item };
    Request::Put(Put { item, condition, with_context: true, ..put })
}

fn got(outcome: Outcome) -> GetOutcome {
    let Outcome::Got(got) = outcome else { panic!("{outcome:?}") };
    got
}

pub(super) fn done(outcome: Outcome) -> PutOutcome {
    let Outcome::Put(done) = outcome else { panic!("{outcome:?}") };
    done
}

impl Cluster {
    pub(super) fn ask(&self, node: u32, request: Request) -> Result<Outcome, RequestError> {
        self.world.run(self.call(node, request))
    }

    pub(super) fn shown(&self, node: u32, key: &str) -> Vec<Bytes> {
        let got = got(self.ask(node, get(key, LEVEL)).unwrap());
        got.values.into_iter().map(|read| read.value).collect()
    }
}

#[test]
fn of_many_who_create_a_key_one_does() {
    let cluster = Cluster::of(5);
    for key in ["a", "b", "c"] {
        let create = |node: u32| {
            let request = write(key, &node.to_string(), Some(Condition::Absent), None);
            cluster.call(node, request)
        };
        let all = join_all((1..=5).map(create).collect::<Vec<_>>());
        let told = cluster.world.run(all).into_iter().map(|one| done(one.unwrap()));
        let won: Vec<_> = (1..=5).zip(told).filter(|(_, done)| done.applied).collect();
        let [(winner, _)] = &won[..] else { panic!("{won:?}") };
        for node in 1..=5 {
            assert_eq!(cluster.shown(node, key), [winner.to_string()]);
        }
    }
}

#[test]
fn a_context_replaces_what_was_read_and_nothing_else() {
    let cluster = Cluster::of(3);
    let before = got(cluster.ask(1, get("a", LEVEL)).unwrap());
    assert!(before.values.is_empty());
    let swap = |node, value: &str, context: &Option<Bytes>| {
        done(cluster.ask(node, write("a", value, None, context.clone())).unwrap())
    };
    let first = swap(2, "1", &before.context);
    assert!(first.applied);
    let late = swap(3, "2", &before.context);
    assert!(!late.applied && cluster.shown(1, "a") == ["1"]);
    // Whoever was refused is told what to go on from.
    assert!(swap(3, "2", &late.context).applied && !swap(1, "3", &first.context).applied);
    assert_eq!(cluster.shown(1, "a"), ["2"]);
    assert_eq!(cluster.get(1, "a", ConsistencyLevel::All), ["2"]);
    let refused = cluster.ask(1, write("b", "4", None, first.context)).unwrap_err();
    assert!(matches!(refused, RequestError::Context(_)), "{refused}");
}

#[test]
fn keys_expire_and_are_deleted_and_their_history_goes_on() {
    let cluster = Cluster::of(3);
    let old = done(cluster.ask(1, write("a", "1", None, None)).unwrap());
    let delete = |report_existed| {
        let (table, key) = (cities(), "a".into());
        let (context, write_id) = (None, None);
        let request = Delete { table, key, context, write_id, consistency: LEVEL, report_existed };
        done(cluster.ask(2, Request::Delete(request)).unwrap()).existed
    };
    assert_eq!((delete(true), delete(true), delete(false)), (Some(true), Some(false), None));
    assert!(cluster.shown(3, "a").is_empty());
    let back = done(cluster.ask(3, write("a", "2", None, old.context)).unwrap());
    assert!(!back.applied, "a deleted key is not as if it had never been");
    assert!(done(cluster.ask(3, write("a", "2", Some(Condition::Absent), None)).unwrap()).applied);
    let at = Millis(cluster.hosts[&NodeId(1)].wall().0 + 5_000);
    let (table, key) = (cities(), Bytes::from("a"));
    let touch = Touch { table, key, expiry: Expiry::At(at), consistency: LEVEL };
    let Outcome::Touched(touched) = cluster.ask(1, Request::Touch(touch)).unwrap() else {
        panic!("a touch answers a touch");
    };
    assert!(touched.existed && touched.changed && cluster.shown(2, "a") == ["2"]);
    cluster.world.pass(6_000);
    assert!(cluster.shown(2, "a").is_empty());
}

#[test]
fn any_majority_is_enough_from_the_first_operation_on() {
    let mut cluster = Cluster::of(3);
    cluster.world.pass(5_000);
    cluster.stop(NodeId(3));
    cluster.world.pass(100);
    assert!(done(cluster.ask(1, write("a", "1", None, None)).unwrap()).applied);
    // The replica that missed the start of the group takes the place of one that did not.
    cluster.stop(NodeId(2));
    cluster.start(NodeId(3), 1);
    cluster.world.pass(500);
    assert!(done(cluster.ask(1, write("a", "2", None, None)).unwrap()).applied);
    assert_eq!(cluster.shown(3, "a"), ["2"]);
    cluster.stop(NodeId(1));
    cluster.world.pass(100);
    let alone = cluster.ask(3, write("a", "3", None, None)).unwrap_err();
    assert!(matches!(alone, RequestError::Unavailable { .. }), "{alone}");
}

#[test]
fn a_group_that_a_majority_started_names_its_replicas_once_all_are_back() {
    let mut cluster = Cluster::of(3);
    cluster.world.pass(5_000);
    cluster.stop(NodeId(3));
    cluster.world.pass(100);
    assert!(done(cluster.ask(1, write("a", "1", None, None)).unwrap()).applied);
    let named = |cluster: &Cluster, node| {
        let registers = Registers::in_memory(&cluster.disks[&NodeId(node)].1, Incarnation(1));
        let seats = registers.unwrap().seats().unwrap().into_iter();
        let group = |seat: Bytes| Membership::from_bytes(&seat).unwrap().founding.unwrap();
        seats.map(|(_, seat)| group(seat).is_fully_named()).collect::<Vec<_>>()
    };
    assert_eq!([1, 2, 3].map(|node| named(&cluster, node)), [vec![false], vec![false], vec![]]);
    cluster.start(NodeId(3), 1);
    cluster.world.pass(5_000);
    assert_eq!([1, 2, 3].map(|node| named(&cluster, node)), [[true]; 3]);
    assert_eq!(cluster.shown(3, "a"), ["1"]);
}

#[test]
fn a_replica_that_lost_its_disk_takes_part_when_the_others_have_named_it_anew() {
    let mut cluster = Cluster::of(3);
    assert!(done(cluster.ask(1, write("a", "1", None, None)).unwrap()).applied);
    cluster.stop(NodeId(3));
    cluster.disks.insert(NodeId(3), Default::default());
    cluster.start(NodeId(3), 1);
    cluster.stop(NodeId(1));
    cluster.world.pass(100);
    // One that remembers and one that does not are no majority.
    let refused = cluster.ask(2, get("a", LEVEL)).unwrap_err();
    assert_eq!(refused.effect(), Effect::NotApplied, "{refused}");
    cluster.start(NodeId(1), 1);
    cluster.world.pass(10_000);
    assert!(done(cluster.ask(3, write("a", "2", None, None)).unwrap()).applied);
    // Whoever meets it there sees to that, beside everything else.
    cluster.world.pass(10_000);
    cluster.stop(NodeId(1));
    cluster.world.pass(100);
    assert_eq!(cluster.shown(2, "a"), ["2"]);
}

/// A value, each written once.
type Value = Option<u32>;

#[derive(Clone, Copy, Debug)]
enum Told {
    Read(Value),
    /// Whether this value was replaced by that one; `None` where nobody knows.
    Swapped(Value, u32, Option<bool>),
}

/// What a client was told, between two moments.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    from: usize,
    to: usize,
    told: Told,
}

/// The moments of a history, and what is known of calls that have not ended.
#[derive(Default)]
pub(super) struct History {
    moment: usize,
    pub(super) ended: Vec<Call>,
    open: BTreeMap<usize, Told>,
}

impl History {
    fn begin(&mut self, told: Told) -> usize {
        self.moment += 1;
        self.open.insert(self.moment, told);
        self.moment
    }

    fn end(&mut self, from: usize, told: Told) {
        self.moment += 1;
        self.open.remove(&from);
        self.ended.push(Call { from, to: self.moment, told });
    }

    /// Everybody who waits is gone: a swap may have happened by now, or never will.
    pub(super) fn end_all(&mut self) {
        for (from, told) in std::mem::take(&mut self.open) {
            if matches!(told, Told::Swapped(..)) {
                self.end(from, told);
            }
        }
    }

    /// How many values were replaced for certain.
    pub(super) fn swaps(&self) -> usize {
        let applied = |told: &&Call| matches!(told.told, Told::Swapped(.., Some(true)));
        self.ended.iter().filter(applied).count()
    }

    /// Whether one register could have answered so: Wing and Gong's search (1993).
    pub(super) fn is_linearizable(&self) -> bool {
        assert!(self.ended.len() <= 128);
        let (mut tried, mut open) = (BTreeSet::new(), vec![(0u128, None)]);
        while let Some((done, value)) = open.pop() {
            let left = |at: &usize| done & 1 << at == 0;
            let rest: Vec<_> = (0..self.ended.len()).filter(left).collect();
            if rest.is_empty() {
                return true;
            }
            if !tried.insert((done, value)) {
                continue;
            }
            let first_end = rest.iter().map(|at| self.ended[*at].to).min().unwrap_or(0);
            for at in rest {
                let Call { from, told, .. } = self.ended[at];
                if from > first_end {
                    continue;
                }
                let done = done | 1 << at;
                match told {
                    Told::Read(shown) if shown == value => open.push((done, value)),
                    Told::Swapped(seen, new, Some(true)) if seen == value => {
                        open.push((done, Some(new)));
                    }
                    Told::Swapped(seen, _, Some(false)) if seen != value => {
                        open.push((done, value));
                    }
                    Told::Swapped(seen, new, None) => {
                        open.push((done, value));
                        if seen == value {
                            open.push((done, Some(new)));
                        }
                    }
                    _ => {}
                }
            }
        }
        false
    }
}

/// Reads, and replaces what it has read, some times.
pub(super) async fn client(node: Arc<Node>, history: Arc<Mutex<History>>, first: u32) {
    let context = CallContext { id: RequestId(Uuid::nil()), timeout: Duration::from_secs(2) };
    for new in first..first + 3 {
        let from = history.lock().begin(Told::Read(None));
        let Ok(outcome) = node.call(context, get("a", LEVEL)).await else { continue };
        let seen = got(outcome);
        let value = seen
            .values
            .first()
            .map(|read| std::str::from_utf8(&read.value).unwrap().parse::<u32>().unwrap());
        history.lock().end(from, Told::Read(value));
        let from = history.lock().begin(Told::Swapped(value, new, None));
        let swap = write("a", &new.to_string(), None, seen.context);
        let applied = match node.call(context, swap).await {
            Ok(outcome) => Some(done(outcome).applied),
            Err(error) if error.effect() == Effect::NotApplied => {
                history.lock().open.remove(&from);
                continue;
            }
            Err(_) => None,
        };
        history.lock().end(from, Told::Swapped(value, new, applied));
    }
}

#[test]
fn registers_are_linearizable_while_the_power_fails() {
    let mut swaps = 0;
    for seed in 0..12u64 {
        let mut cluster = Cluster::of(3);
        cluster.shown(1, "a");
        let history = Arc::<Mutex<History>>::default();
        for round in 0..4u32 {
            let clients = (1..=3).map(|node| {
                let first = 100 * round + 10 * node;
                client(Arc::clone(&cluster.nodes[&NodeId(node)]), Arc::clone(&history), first)
            });
            let death = cluster.world.sleep(3 + (7 * seed + 5 * u64::from(round)) % 40);
            let clients = Box::pin(join_all(clients.collect::<Vec<_>>()));
            let all = async move { matches!(select(clients, death).await, Either::Left(_)) };
            cluster.world.run(all);
            history.lock().end_all();
            let victim = NodeId(u32::try_from((seed + u64::from(round)) % 3).unwrap() + 1);
            cluster.cut(victim, u64::from(round) + 1);
            cluster.world.pass(500);
        }
        let history = history.lock();
        assert!(history.is_linearizable(), "seed {seed}: {:#?}", history.ended);
        swaps += history.swaps();
    }
    assert!(swaps > 50, "only {swaps} swaps");
}

#[test]
fn the_check_of_histories_finds_a_lost_update() {
    let mut history = History::default();
    for new in [1, 2] {
        let from = history.begin(Told::Read(None));
        history.end(from, Told::Swapped(None, new, Some(true)));
    }
    assert!(!history.is_linearizable());
    history.ended.pop();
    assert!(history.is_linearizable());
}
