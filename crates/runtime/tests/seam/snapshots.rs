//! A read of a typed key sees each command whole or not at all.

use std::sync::atomic::AtomicBool;

use meridian_coordinator::message::ReplicaRequest;
use meridian_crdt::typed::{Element, Kind, Operation};
use meridian_service::{KeyPart, ReadKey, Step};
use meridian_types::ConsistencyLevel::{All, LocalQuorum, One};
use meridian_wire::replica::PeerMessage;

use super::counts::{create, sets};
use super::paused_replica::change;
use super::*;

/// `HSET h a N b N`.
fn set_both(n: u32, level: ConsistencyLevel) -> Request {
    let step =
        |field: &'static str| Step::of_field(field.into(), Operation::Set(n.to_string().into()));
    let Request::Change(mut both) = change("h", step("a"), level) else { unreachable!() };
    both.steps.push(step("b"));
    Request::Change(both)
}

fn read(part: KeyPart, consistency: ConsistencyLevel) -> Request {
    Request::ReadKey(ReadKey { table: sets(), key: "h".into(), field: None, part, consistency })
}

fn fields(names: &[&'static str]) -> KeyPart {
    KeyPart::Members(Kind::Map, names.iter().map(|name| Bytes::from(*name)).collect())
}

const WHOLE: KeyPart = KeyPart::Page { after: None, limit: 10 };

fn numbers(cluster: &Cluster, node: u32, request: Request) -> Vec<u32> {
    let Outcome::Key(key) = cluster.world.run(cluster.call(node, request)).unwrap() else {
        panic!("not a key")
    };
    let number = |element| match element {
        Element::Value(text) => std::str::from_utf8(&text).unwrap().parse().unwrap(),
        other => panic!("{other:?}"),
    };
    key.elements.into_iter().map(|it| number(it.element)).collect()
}

fn with_hash(nodes: u32) -> Cluster {
    let cluster = Cluster::of(nodes);
    create(&cluster);
    cluster.world.pass(30_000);
    cluster.world.run(cluster.call(1, set_both(0, All))).unwrap();
    cluster
}

/// Starts a write every millisecond, until the flag is cleared.
pub(super) fn keep_writing(
    cluster: &Cluster,
    node: u32,
    write: impl Fn(u32) -> Request + Send + 'static,
) -> Arc<AtomicBool> {
    use meridian_runtime::Host;
    let (host, world) = (Arc::clone(&cluster.hosts[&NodeId(node)]), Arc::clone(&cluster.world));
    let (node, running) =
        (Arc::clone(&cluster.nodes[&NodeId(node)]), Arc::new(AtomicBool::new(true)));
    let (flag, timeout) = (Arc::clone(&running), Duration::from_secs(5));
    Arc::clone(&host).spawn(Box::pin(async move {
        for n in (1..).take_while(|_| flag.load(Ordering::Relaxed)) {
            let (node, request) = (Arc::clone(&node), write(n));
            let context = CallContext { id: RequestId(Uuid::nil()), timeout };
            host.spawn(Box::pin(async move { drop(node.call(context, request).await) }));
            world.sleep(1).await;
        }
    }));
    running
}

#[test]
fn reads_beside_constant_writes_are_whole_and_monotonic() {
    let cluster = with_hash(4);
    let writing = keep_writing(&cluster, 1, |n| set_both(n, LocalQuorum));
    let mut newest = 0;
    for round in 0..40_u32 {
        let part = if round.is_multiple_of(2) { WHOLE } else { fields(&["a", "b"]) };
        let seen = numbers(&cluster, round / 2 % 4 + 1, read(part, LocalQuorum));
        assert!(seen.len() == 2 && seen[0] == seen[1], "round {round} saw {seen:?}");
        assert!(seen[0] >= newest, "round {round} saw {seen:?} after {newest}");
        newest = seen[0];
    }
    assert!(newest > 20, "the writes made no progress");
    writing.store(false, Ordering::Relaxed);
}

#[test]
fn a_lagging_replica_catches_up_with_whole_commands() {
    for lagging in 1..=3 {
        let mut cluster = with_hash(3);
        let (other, stopped) = (lagging % 3 + 1, (lagging + 1) % 3 + 1);
        cluster.stop(NodeId(lagging));
        cluster.world.pass(1_000);
        cluster.world.run(cluster.call(other, set_both(1, LocalQuorum))).unwrap();
        cluster.stop(NodeId(stopped));
        // Neither hints nor anti-entropy reach the replica before the read does.
        *cluster.world.lost.lock() = Some(|body| {
            let is_write =
                |it: &_| matches!(it, ReplicaRequest::Write(_) | ReplicaRequest::WriteGroup(_));
            matches!(body, PeerBody::Request(request) if is_write(request)) || compares_clocks(body)
        });
        cluster.start(NodeId(lagging), 1);
        cluster.world.pass(100);
        assert_eq!(numbers(&cluster, lagging, read(WHOLE, One)), [0, 0]);
        assert_eq!(numbers(&cluster, lagging, read(fields(&["a"]), LocalQuorum)), [1]);
        assert_eq!(numbers(&cluster, lagging, read(WHOLE, One)), [1, 1]);
    }
}

#[test]
fn a_quorum_read_waits_until_the_lagging_replica_can_pull_whole_commands() {
    let mut cluster = with_hash(3);
    cluster.stop(NodeId(3));
    cluster.world.pass(1_000);
    cluster.world.run(cluster.call(1, set_both(1, LocalQuorum))).unwrap();
    cluster.stop(NodeId(2));
    *cluster.world.lost.lock() = Some(|body| {
        matches!(body, PeerBody::Repair(_) | PeerBody::Request(ReplicaRequest::WriteGroup(_)))
    });
    cluster.start(NodeId(3), 1);
    cluster.world.pass(100);
    let refused = cluster.world.run(cluster.call(3, read(fields(&["a"]), LocalQuorum)));
    assert!(matches!(refused, Err(RequestError::Timeout { .. })), "{refused:?}");
    assert_eq!(numbers(&cluster, 3, read(WHOLE, One)), [0, 0], "the read copied a part");
    *cluster.world.lost.lock() = None;
    cluster.world.pass(10_000);
    assert_eq!(numbers(&cluster, 3, read(WHOLE, LocalQuorum)), [1, 1]);
    assert_eq!(numbers(&cluster, 3, read(WHOLE, One)), [1, 1], "a quorum has what was read");
}

#[test]
fn a_read_asks_one_other_replica_once() {
    let cluster = with_hash(3);
    let get =
        Get { table: sets(), key: "missing".into(), consistency: LocalQuorum, with_context: false };
    let parts = [WHOLE, fields(&["a", "b", "c"]), KeyPart::Count, KeyPart::Kind];
    for request in parts.map(|part| read(part, LocalQuorum)).into_iter().chain([Request::Get(get)])
    {
        cluster.world.sent.lock().clear();
        cluster.world.run(cluster.call(2, request.clone())).unwrap();
        let sent = cluster.world.sent.lock();
        let sent = sent.iter().map(|(_, _, it)| PeerMessage::decode(it.clone()).unwrap());
        let asked = sent.filter(|it| it.trace.is_some() && matches!(it.body, PeerBody::Request(_)));
        assert_eq!(asked.count(), 1, "{request:?}");
    }
}
