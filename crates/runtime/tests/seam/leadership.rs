//! Typed commands see current data and have one order, whichever replica leads them.

use meridian_coordinator::message::ReplicaRequest;
use meridian_crdt::typed::{Element, Operation};
use meridian_service::{Change, ChangeOutcome, Shows, Step};
use meridian_wire::replica::PeerMessage;

use super::counts::{create, sets};
use super::paused_replica::change;
use super::*;

const LEVEL: ConsistencyLevel = ConsistencyLevel::LocalQuorum;

/// Enough keys that every node leads some.
fn keys() -> impl Iterator<Item = String> {
    (0..24).map(|key| key.to_string())
}

fn cluster() -> Cluster {
    let cluster = Cluster::of(3);
    create(&cluster);
    cluster
}

fn increment(key: &str, level: ConsistencyLevel) -> Request {
    let Request::Change(change) = change(key, Step::new(Operation::Add(1)), level) else {
        panic!("a change is built");
    };
    Request::Change(Change { shows: Shows::After, ..change })
}

fn changed(outcome: Outcome) -> ChangeOutcome {
    let Outcome::Changed(changed) = outcome else { panic!("a change is answered") };
    changed
}

fn number(outcome: Outcome) -> u64 {
    let Some(Element::Value(text)) = changed(outcome).steps.remove(0).element else {
        panic!("an increment returns its value");
    };
    std::str::from_utf8(&text).unwrap().parse().unwrap()
}

fn is_background_repair(body: &PeerBody) -> bool {
    match body {
        PeerBody::Request(ReplicaRequest::Write(write)) => write.hinted,
        PeerBody::Request(ReplicaRequest::WriteGroup(group)) => group.last.hinted,
        other => compares_clocks(other),
    }
}

#[test]
fn a_replica_that_returns_catches_up_before_it_leads() {
    let mut cluster = cluster();
    cluster.stop(NodeId(3));
    cluster.world.pass(100);
    for key in keys() {
        assert_eq!(number(cluster.world.run(cluster.call(1, increment(&key, LEVEL))).unwrap()), 1);
    }
    *cluster.world.lost.lock() = Some(is_background_repair);
    cluster.start(NodeId(3), 1);
    cluster.world.pass(100);
    for key in keys() {
        assert_eq!(number(cluster.world.run(cluster.call(2, increment(&key, LEVEL))).unwrap()), 2);
    }
}

#[test]
fn a_quorum_delete_finds_a_write_that_its_datacenter_has_missed() {
    let dcs = [(DcId(1), "dc", 3), (DcId(2), "far", 1)];
    let cluster = Cluster::replicated(&dcs, &[("dc", 3), ("far", 1)], SyncPolicy::default());
    create(&cluster);
    let quorum = ConsistencyLevel::Quorum;
    *cluster.world.lost.lock() = Some(is_background_repair);
    cluster.world.island.lock().insert(NodeId(4));
    cluster.world.run(cluster.call(1, increment("key", quorum))).unwrap();
    cluster.world.island.lock().clear();
    let delete = change("key", Step::new(Operation::Clear), quorum);
    assert!(changed(cluster.world.run(cluster.call(4, delete)).unwrap()).steps[0].existed);
}

#[test]
fn no_number_is_given_twice_while_each_replica_in_turn_is_silent() {
    let cluster = cluster();
    let mut numbers = Vec::new();
    for silent in [1, 2, 3, 1, 2, 3] {
        for is_silent in [true, true, false] {
            *cluster.world.island.lock() =
                is_silent.then_some(NodeId(silent)).into_iter().collect();
            let calls = (0..12).map(|n| cluster.call(n % 3 + 1, increment("counter", LEVEL)));
            let results = cluster.world.run(futures::future::join_all(calls));
            numbers.extend(results.into_iter().flatten().map(number));
        }
    }
    let given = numbers.len();
    numbers.sort_unstable();
    numbers.dedup();
    assert_eq!(numbers.len(), given);
    assert!(given > 100, "only {given} increments were acknowledged");
}

#[test]
fn a_clean_restart_fails_no_command_at_the_other_nodes() {
    let mut cluster = cluster();
    let node = Arc::clone(&cluster.nodes[&NodeId(1)]);
    let count = move |key: String, from: u64| {
        let node = Arc::clone(&node);
        async move {
            for expected in from..from + 40 {
                let context =
                    CallContext { id: RequestId(Uuid::nil()), timeout: Duration::from_secs(1) };
                assert_eq!(
                    node.call(context, increment(&key, LEVEL)).await.map(number),
                    Ok(expected)
                );
            }
        }
    };
    let counting = futures::future::join_all(keys().map(|key| count(key, 1)));
    let (stopping, later) = (cluster.nodes.remove(&NodeId(3)).unwrap(), cluster.world.sleep(50));
    let stop = async move {
        later.await;
        stopping.stop().await.unwrap();
    };
    cluster.world.run(futures::future::join(counting, stop));
    cluster.start(NodeId(3), 1);
    cluster.world.run(futures::future::join_all(keys().map(|key| count(key, 41))));
}

#[test]
fn a_command_travels_as_one_message_and_one_hint() {
    let mut cluster = cluster();
    cluster.stop(NodeId(3));
    cluster.world.pass(100);
    let Request::Change(one) = change("set", Step::new(Operation::Clear), LEVEL) else {
        panic!("a change is built");
    };
    let steps = ["a", "b", "c"].map(|it| Step::new(Operation::Insert(it.into()))).to_vec();
    cluster.world.sent.lock().clear();
    cluster.world.run(cluster.call(1, Request::Change(Change { steps, ..one }))).unwrap();
    cluster.world.pass(1_000);
    let hints: u64 = cluster.nodes.values().flat_map(|it| it.hints().counts().into_values()).sum();
    assert_eq!(hints, 1);
    cluster.start(NodeId(3), 1);
    *cluster.world.lost.lock() = Some(compares_clocks);
    cluster.world.pass(10_000);
    let sent = cluster.world.sent.lock().clone();
    let groups = sent.into_iter().filter_map(|(_, to, bytes)| {
        match PeerMessage::decode(bytes).unwrap().body {
            PeerBody::Request(ReplicaRequest::WriteGroup(group)) => {
                Some((to == NodeId(3), group.earlier.len() + 1))
            }
            PeerBody::Request(ReplicaRequest::Propose(proposal)) => {
                Some((to == NodeId(3), proposal.vote.pending?.first()?.writes.len()))
            }
            _ => None,
        }
    });
    assert_eq!(groups.collect::<Vec<_>>(), [(false, 3), (true, 3)]);
    let store = cluster.nodes[&NodeId(3)].store();
    let table = store.catalog().table(&sets()).cloned().unwrap();
    assert_eq!(store.key_page(&table, b"set", None, 10).unwrap().rows.len(), 3);
}

#[test]
fn a_new_cluster_evaluates_no_condition_before_its_nodes_have_met() {
    let mut cluster = Cluster::of(3);
    for node in (1..=3).map(NodeId) {
        cluster.stop(node);
        cluster.disks.insert(node, Default::default());
    }
    (1..=2).for_each(|node| cluster.start(NodeId(node), 1));
    cluster.world.pass(10_000);
    let if_absent = |cluster: &Cluster| {
        let Request::Put(put) = put("key", "value", LEVEL) else { panic!("a put is built") };
        let condition = Some(meridian_service::Condition::Absent);
        cluster.world.run(cluster.call(1, Request::Put(Put { condition, ..put })))
    };
    let refusal = if_absent(&cluster).unwrap_err();
    assert_eq!(refusal.effect(), Effect::NotApplied);
    assert_eq!(refusal.code().name, "unavailable", "{refusal}");
    cluster.start(NodeId(3), 1);
    cluster.world.pass(10_000);
    assert!(matches!(if_absent(&cluster), Ok(Outcome::Put(done)) if done.applied));
}

#[test]
fn commands_of_many_clients_and_vnodes_share_their_frames() {
    let cluster = cluster();
    cluster.world.pass(5_000);
    let frames_for = |expected| {
        let calls = Vec::from_iter(keys().map(|key| cluster.call(1, increment(&key, LEVEL))));
        cluster.world.frames.store(0, Ordering::Relaxed);
        for outcome in cluster.world.run(futures::future::join_all(calls)) {
            assert_eq!(number(outcome.unwrap()), expected);
        }
        cluster.world.frames.load(Ordering::Relaxed)
    };
    // The first commands also elect their leaders. Alone, a command takes at least six messages.
    frames_for(1);
    let frames = frames_for(2);
    assert!(frames <= 2 * keys().count(), "{frames} frames");
}
