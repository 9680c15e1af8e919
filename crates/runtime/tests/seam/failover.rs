//! Commands take effect once or never, at whichever moment their leader or coordinator fails.

use futures::future::{join, join_all};
use meridian_coordinator::leadership::Standing;
use meridian_coordinator::message::ReplicaRequest;
use meridian_service::{Condition, Program, Results, Transaction, TransactionOutcome};
use meridian_transport::Class;
use meridian_wire::replica::PeerMessage;

use super::across_slots::{context, increments, number, replies, run_all};
use super::counts::{create, sets};
use super::*;

/// Enough keys that every node leads some.
const KEYS: [&str; 12] = ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11"];

fn cluster(replicas: u8) -> Cluster {
    let dcs = [(DcId(1), "dc", replicas.into())];
    let cluster = Cluster::replicated(&dcs, &[("dc", replicas)], SyncPolicy::default());
    create(&cluster);
    cluster.world.pass(5_000);
    cluster
}

type Outcomes = Result<Vec<TransactionOutcome>, RequestError>;

/// Runs the transactions separately.
fn run_each(
    cluster: &Cluster,
    node: u32,
    all: Vec<Transaction>,
) -> impl Future<Output = Outcomes> + use<> {
    let node = Arc::clone(&cluster.nodes[&NodeId(node)]);
    async move {
        join_all(all.into_iter().map(|it| node.transact(context(), it))).await.into_iter().collect()
    }
}

pub(super) fn cut_off_after(
    cluster: &Cluster,
    node: u32,
    millis: u64,
) -> impl Future<Output = ()> + use<> {
    let world = Arc::clone(&cluster.world);
    async move {
        world.sleep(millis).await;
        world.island.lock().insert(NodeId(node));
    }
}

pub(super) fn heal(cluster: &Cluster) {
    cluster.world.island.lock().clear();
    cluster.world.pass(2_000);
}

#[test]
fn a_client_of_a_healthy_node_gets_every_number_once() {
    for replicas in [3, 5] {
        let (cluster, mut expected) = (cluster(replicas), 0);
        for (after_ms, victim) in (0..12).flat_map(|it| [(it, 2), (it, 3)]) {
            let calls = run_each(&cluster, 1, increments(&KEYS, 1));
            let (outcomes, ()) =
                cluster.world.run(join(calls, cut_off_after(&cluster, victim, after_ms)));
            expected += 1;
            assert_eq!(
                replies(&outcomes.unwrap()),
                [expected; KEYS.len()],
                "node {victim} after {after_ms} ms"
            );
            heal(&cluster);
        }
        assert_eq!(KEYS.map(|key| number(&cluster, 2, key)), [expected; KEYS.len()]);
    }
}

#[test]
fn a_command_that_later_ones_have_passed_never_takes_effect() {
    let cluster = cluster(3);
    for after_ms in 0..8 {
        let calls = run_each(&cluster, 1, increments(&KEYS, 100));
        drop(cluster.world.run(join(calls, cut_off_after(&cluster, 1, after_ms))));
        let last =
            replies(&cluster.world.run(run_each(&cluster, 2, increments(&KEYS, 1))).unwrap());
        heal(&cluster);
        cluster.world.pass(10_000);
        assert_eq!(KEYS.map(|key| number(&cluster, 1, key)), last[..], "after {after_ms} ms");
    }
    assert!(cluster.nodes.values().all(|node| !node.store().has_reservations()));
}

#[test]
fn a_submission_that_arrives_after_its_retry_is_refused() {
    let mut cluster = cluster(3);
    cluster.world.island.lock().insert(NodeId(2));
    cluster.world.run(run_each(&cluster, 1, increments(&KEYS, 1))).unwrap();
    let mut late = std::mem::take(&mut *cluster.world.sent.lock());
    late.retain(|(_, to, bytes)| {
        let body = PeerMessage::decode(bytes.clone()).map(|message| message.body);
        *to == NodeId(2) && matches!(body, Ok(PeerBody::Request(ReplicaRequest::Transact(_))))
    });
    assert!(!late.is_empty());
    heal(&cluster);
    cluster.world.pass(10_000);
    // No replica remembers the write IDs after this.
    for node in (1..=3).map(NodeId) {
        cluster.stop(node);
        cluster.start(node, 1);
        cluster.world.pass(1_000);
    }
    late.into_iter()
        .for_each(|(from, to, bytes)| cluster.world.hand(from, to, Class::Foreground, bytes));
    cluster.world.pass(1_000);
    assert_eq!(KEYS.map(|key| number(&cluster, 3, key)), [1; KEYS.len()]);
}

#[test]
fn a_group_that_is_proposed_again_is_not_remembered_as_applied() {
    let cluster = cluster(3);
    let is_proposal =
        |body: &PeerBody| matches!(body, PeerBody::Request(ReplicaRequest::Propose(_)));
    *cluster.world.lost.lock() = Some(is_proposal);
    cluster.world.sent.lock().clear();
    let call = Box::pin(run_each(&cluster, 1, increments(&["a"], 1)));
    drop(cluster.world.run(futures::future::select(call, cluster.world.sleep(50))));
    let sent = std::mem::take(&mut *cluster.world.sent.lock());
    let proposal = sent.into_iter().find_map(|(from, to, bytes)| {
        match PeerMessage::decode(bytes).ok()?.body {
            PeerBody::Request(ReplicaRequest::Propose(proposal)) => Some((from, to, proposal)),
            _ => None,
        }
    });
    let (leader, follower, mut proposal) = proposal.unwrap();
    let group = proposal.vote.pending.as_ref().unwrap()[0].clone();
    let ((row, delta), store) = (&group.writes[0], cluster.nodes[&follower].store());
    let mut is_remembered_after = |is_pending: bool| {
        proposal.standing = Standing::Open;
        proposal.vote.ballot.index += 1;
        proposal.vote.pending.take_if(|_| !is_pending);
        let body = PeerBody::Request(ReplicaRequest::Propose(proposal.clone()));
        let message = PeerMessage { call: 0, trace: None, deadline_ms: None, body };
        cluster.world.hand(leader, follower, Class::Foreground, message.encode());
        cluster.world.pass(10);
        let command = (row.table, &group.key[..], group.write_id.unwrap());
        store.recall_command(command, cluster.world.wall()).0.is_some()
    };
    assert!(!is_remembered_after(true));
    // The clock gets the dot without its row, as from a pull after the dot was counted as void.
    store.release_dot(row.keyspace, row.vnode, delta.entry.dot).unwrap();
    assert!(!is_remembered_after(true));
    assert!(is_remembered_after(false), "a ballot without the group proves its commit");
}

/// Node 1 coordinates the first transaction, and node 2 only leads parts of it.
#[test]
fn the_next_transaction_sees_all_of_an_interrupted_one_or_none() {
    let cluster = cluster(3);
    for (after_ms, victim) in (0..20).step_by(2).flat_map(|it| [(it, 1), (it, 2)]) {
        let first = run_all(&cluster, 1, increments(&KEYS, 100));
        let (cut, next) =
            (cut_off_after(&cluster, victim, after_ms), run_all(&cluster, 3, increments(&KEYS, 1)));
        let (first, next) = cluster.world.run(join(first, async {
            cut.await;
            next.await
        }));
        let case = format!("node {victim} after {after_ms} ms");
        assert!(victim == 1 || first.is_ok(), "{case}: {first:?}");
        let seen = replies(&next.expect(&case));
        assert_eq!(seen, [seen[0]; KEYS.len()], "{case}");
        heal(&cluster);
    }
    cluster.world.pass(30_000);
    let last = KEYS.map(|key| number(&cluster, 1, key));
    assert_eq!((last, last[0] % 100), ([last[0]; KEYS.len()], 20));
}

#[test]
fn the_commands_that_wait_for_a_round_share_the_next() {
    let cluster = cluster(3);
    cluster.world.sent.lock().clear();
    let mut numbers =
        replies(&cluster.world.run(run_each(&cluster, 1, increments(&["a"; 50], 1))).unwrap());
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(1..=50));
    let sent = cluster.world.sent.lock();
    let messages = sent.iter().filter_map(|(.., bytes)| PeerMessage::decode(bytes.clone()).ok());
    let proposals =
        messages.filter(|it| matches!(it.body, PeerBody::Request(ReplicaRequest::Propose(_))));
    assert!((2..=6).contains(&proposals.count()));
}

#[test]
fn an_interrupted_move_on_an_untyped_table_leaves_the_value_under_one_key() {
    interrupt_moves(ConsistencyLevel::LocalQuorum, 0);
}

#[test]
fn the_batchlog_completes_an_interrupted_move_at_one() {
    interrupt_moves(ConsistencyLevel::One, 25_000);
}

fn interrupt_moves(level: ConsistencyLevel, replay_ms: u64) {
    let (cluster, mut moves) = (cluster(3), Vec::new());
    for after_ms in (0..30).step_by(3) {
        let tag = if after_ms % 2 == 1 { "{one slot}" } else { "" };
        let [from, to] = ["from", "to"].map(|name| format!("{tag}{name}{after_ms}"));
        cluster.put(1, &from, "value", ConsistencyLevel::All);
        let part = |key: &str, keeps_value: bool| {
            let Request::Put(mut write) = put(key, "value", level) else {
                panic!("a put is built")
            };
            write.item.value.take_if(|_| !keeps_value);
            Transaction::new(
                cities(),
                vec![write.item.key.clone()],
                Program::Requests(vec![Request::Put(write)]),
                level,
            )
        };
        let call = run_all(&cluster, 1, vec![part(&from, false), part(&to, true)]);
        drop(cluster.world.run(join(call, cut_off_after(&cluster, 1, after_ms))));
        cluster.world.pass(replay_ms);
        let [left, moved] =
            [from, to].map(|key| cluster.get(2, &key, ConsistencyLevel::LocalQuorum).len());
        assert_eq!(left + moved, 1, "after {after_ms} ms");
        moves.push(moved);
        heal(&cluster);
    }
    assert_eq!((moves.first(), moves.last()), (Some(&0), Some(&1)));
}

/// Puts a value under each key through node 1, without a context.
fn put_each(cluster: &Cluster, keys: &[String], value: &str) -> impl Future<Output = ()> + use<> {
    let call = |key: &String| cluster.call(1, put(key, value, ConsistencyLevel::LocalQuorum));
    let calls = join_all(Vec::from_iter(keys.iter().map(call)));
    async { calls.await.into_iter().for_each(|result| drop(result.unwrap())) }
}

#[test]
fn a_forwarded_put_is_stored_once_whenever_a_replica_fails() {
    for replicas in [3, 5] {
        let dcs = [(DcId(1), "dc", u32::from(replicas) + 2)];
        let cluster = Cluster::replicated(&dcs, &[("dc", replicas)], SyncPolicy::default());
        cluster.world.pass(5_000);
        let mut written = Vec::new();
        for (after_ms, victim) in (0..6).flat_map(|it| [2, 3, 4].map(|victim| (it, victim))) {
            let keys = KEYS.map(|key| format!("{key}/{after_ms}/{victim}"));
            cluster.world.doubles.store(victim == 4, Ordering::Relaxed);
            let puts = put_each(&cluster, &keys, "value");
            cluster.world.run(join(puts, cut_off_after(&cluster, victim, after_ms)));
            heal(&cluster);
            written.extend(keys);
        }
        cluster.world.pass(20_000);
        for key in written {
            assert_eq!(cluster.stored(&key), vec![1; replicas.into()], "{key}");
        }
        assert!(cluster.nodes.values().all(|node| !node.store().has_reservations()));
    }
}

#[test]
fn a_forwarded_put_that_arrives_after_its_retry_is_void() {
    let (mut cluster, keys) = (Cluster::of(5), Vec::from_iter((0..40).map(|n| n.to_string())));
    cluster.world.pass(5_000);
    cluster.world.island.lock().insert(NodeId(2));
    cluster.world.run(put_each(&cluster, &keys, "value"));
    let mut late = std::mem::take(&mut *cluster.world.sent.lock());
    late.retain(|(_, to, bytes)| {
        let body = PeerMessage::decode(bytes.clone()).map(|message| message.body);
        *to == NodeId(2) && matches!(body, Ok(PeerBody::Request(ReplicaRequest::Attempt(_))))
    });
    assert!(!late.is_empty());
    heal(&cluster);
    cluster.world.pass(10_000);
    // First the minter forgets the write IDs, and then the witnesses their fences.
    for restarted in [2..=2, 3..=5] {
        for node in restarted.map(NodeId) {
            cluster.stop(node);
            cluster.world.pass(10);
            cluster.start(node, 1);
            cluster.world.pass(1_000);
        }
        for (from, to, bytes) in late.clone() {
            cluster.world.hand(from, to, Class::Foreground, bytes);
        }
        cluster.world.pass(3_000);
        keys.iter().for_each(|key| assert_eq!(cluster.entries(key), [1; 3], "{key}"));
        assert!(!cluster.nodes[&NodeId(2)].store().has_reservations());
    }
}

#[test]
fn a_hedged_read_changes_no_leader() {
    let cluster = cluster(3);
    let versions = || {
        let mut reads = increments(&KEYS, 0);
        for read in &mut reads {
            (read.program, read.read_only, read.with_versions) =
                (Program::Requests(Vec::new()), true, true);
        }
        let outcomes = cluster.world.run(run_each(&cluster, 1, reads)).unwrap();
        Vec::from_iter(outcomes.into_iter().map(|it| it.versions))
    };
    let before = versions();
    cluster.world.island.lock().insert(NodeId(2));
    let reads = KEYS.map(|key| cluster.call(1, get(key, ConsistencyLevel::LocalQuorum)));
    assert!(cluster.world.run(join_all(reads)).iter().all(Result::is_ok));
    cluster.world.island.lock().clear();
    assert_eq!(versions(), before);
}

#[test]
fn a_retry_returns_a_large_value_that_its_first_attempt_has_replaced() {
    let cluster = cluster(3);
    let swap = |round: u8| {
        let value = Some(vec![round; 1_100 << 10].into());
        let item = PutItem {
            key: "k".into(),
            value,
            expiry: Expiry::Never,
            context: None,
            write_id: None,
        };
        let (consistency, with_context) = (ConsistencyLevel::LocalQuorum, false);
        let get = Get { table: sets(), key: "k".into(), consistency, with_context };
        let put = Put { table: sets(), item, condition: None, consistency, with_context };
        let program = Program::Requests(vec![Request::Get(get), Request::Put(put)]);
        vec![Transaction::new(sets(), vec!["k".into()], program, consistency)]
    };
    let cases = (3..7).flat_map(|after_ms| [1, 2, 3].map(|victim| (after_ms, victim)));
    for (round, (after_ms, victim)) in (0..).zip(cases) {
        let call = run_each(&cluster, victim % 3 + 1, swap(round));
        let (done, ()) = cluster.world.run(join(call, cut_off_after(&cluster, victim, after_ms)));
        let Some(Results::Outcomes(outcomes)) = done.unwrap().remove(0).results else {
            panic!("no results")
        };
        let Outcome::Got(got) = &outcomes[0] else { panic!("not a get") };
        assert_eq!(got.values.first().map(|it| it.value[0]), round.checked_sub(1));
        heal(&cluster);
    }
}

/// Creates each key at SERIAL through node 1, and returns which were absent.
fn create_each(cluster: &Cluster, keys: &[String]) -> impl Future<Output = Vec<bool>> + use<> {
    let calls = join_all(Vec::from_iter(keys.iter().map(|key| {
        let Request::Put(put) = put(key, "created", ConsistencyLevel::Serial) else {
            panic!("a put is built")
        };
        cluster.call(1, Request::Put(Put { condition: Some(Condition::Absent), ..put }))
    })));
    let is_applied = |done| matches!(done, Outcome::Put(put) if put.applied);
    async move { calls.await.into_iter().map(Result::unwrap).map(is_applied).collect() }
}

#[test]
fn a_serial_write_gets_its_result_whenever_its_proposer_fails() {
    let cluster = cluster(3);
    for after_ms in 0..10 {
        let keys = KEYS.map(|key| format!("{key}/{after_ms}"));
        for (victim, is_absent) in [(2, true), (3, false)] {
            let cut = cut_off_after(&cluster, victim, after_ms);
            let (created, ()) = cluster.world.run(join(create_each(&cluster, &keys), cut));
            assert_eq!(created, [is_absent; KEYS.len()], "after {after_ms} ms");
            heal(&cluster);
        }
    }
}

#[test]
fn a_serial_write_that_arrives_after_its_retry_has_failed_is_refused() {
    let (cluster, keys) = (cluster(3), KEYS.map(String::from));
    cluster.world.run(create_each(&cluster, &keys));
    cluster.world.sent.lock().clear();
    cluster.world.island.lock().insert(NodeId(2));
    assert_eq!(cluster.world.run(create_each(&cluster, &keys)), [false; KEYS.len()]);
    let mut late = std::mem::take(&mut *cluster.world.sent.lock());
    late.retain(|(_, to, bytes)| {
        let body = PeerMessage::decode(bytes.clone()).map(|message| message.body);
        *to == NodeId(2) && matches!(body, Ok(PeerBody::Request(ReplicaRequest::Transact(_))))
    });
    assert!(!late.is_empty());
    heal(&cluster);
    for key in KEYS {
        let Request::Put(mut delete) = put(key, "", ConsistencyLevel::Serial) else {
            panic!("a put is built")
        };
        delete.item.value = None;
        cluster.world.run(cluster.call(3, Request::Put(delete))).unwrap();
    }
    for (from, to, bytes) in late {
        cluster.world.hand(from, to, Class::Foreground, bytes);
    }
    cluster.world.pass(1_000);
    assert!(KEYS.iter().all(|key| cluster.get(3, key, ConsistencyLevel::Serial).is_empty()));
}

#[test]
fn a_write_reaches_another_datacenter_past_a_silent_forwarder() {
    let dcs = [(DcId(1), "dc", 1), (DcId(2), "far", 3)];
    let cluster = Cluster::replicated(&dcs, &[("dc", 1), ("far", 3)], SyncPolicy::default());
    cluster.world.pass(5_000);
    for victim in 2..=4 {
        cluster.world.island.lock().insert(NodeId(victim));
        cluster.put(1, "k", "value", ConsistencyLevel::Quorum);
        cluster.put(1, "k", "value", ConsistencyLevel::EachQuorum);
        heal(&cluster);
    }
}
