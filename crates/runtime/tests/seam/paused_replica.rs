//! Every kind of read succeeds while one replica is silent and its link is still up.

use meridian_coordinator::message::ReplicaRequest;
use meridian_crdt::typed::{Kind, Operation, Selection, Span};
use meridian_service::{Change, InSession, KeyPart, MultiGet, ReadKey, Scan, Shows, Step};
use meridian_wire::replica::PeerMessage;

use super::counts::{create, sets};
use super::*;

const LEVEL: ConsistencyLevel = ConsistencyLevel::LocalQuorum;

/// More than the hedge budget's burst.
const KEYS: usize = 300;

pub(super) fn change(key: &str, step: Step, consistency: ConsistencyLevel) -> Request {
    Request::Change(Change {
        table: sets(),
        key: key.to_owned().into(),
        kind: None,
        replaces: false,
        condition: None,
        steps: vec![step],
        pop: None,
        shows: Shows::Nothing,
        consistency,
        write_id: None,
    })
}

pub(super) fn read_key(key: &str, field: Option<Bytes>, part: KeyPart) -> Request {
    let key = key.to_owned().into();
    Request::ReadKey(ReadKey { table: sets(), key, field, part, consistency: LEVEL })
}

pub(super) fn scan(table: TableName) -> Request {
    let (prefix, limit) = (Bytes::new(), 1_000);
    Request::Scan(Scan {
        table,
        prefix,
        cursor: None,
        limit,
        with_values: true,
        consistency: LEVEL,
    })
}

fn loaded(nodes: u32) -> Cluster {
    let cluster = Cluster::of(nodes);
    create(&cluster);
    let insert = || Step::new(Operation::Insert("member".into()));
    let in_field = Step { field: Some("field".into()), ..insert() };
    let sets = (0..KEYS).map(|key| (key.to_string(), insert()));
    for (key, step) in sets.chain([("map".to_owned(), in_field)]) {
        cluster.put(1, &key, "value", ConsistencyLevel::All);
        cluster.world.run(cluster.call(1, change(&key, step, ConsistencyLevel::All))).unwrap();
    }
    cluster
}

/// Runs each read on every other node while each node in turn is paused, and expects the answer of
/// the healthy cluster. Returns whether the reads sent page requests.
fn same_answers(nodes: u32, reads: &[Request]) -> bool {
    let cluster = loaded(nodes);
    let answer = |node, read: &Request| {
        let node = Arc::clone(&cluster.nodes[&NodeId(node)]);
        let context = CallContext { id: RequestId(Uuid::nil()), timeout: Duration::from_secs(1) };
        let read = read.clone();
        match cluster.world.run(async move { node.call(context, read).await }) {
            Ok(Outcome::InSession(inside)) => Ok(*inside.outcome),
            other => other,
        }
    };
    cluster.world.sent.lock().clear();
    for read in reads {
        let healthy = answer(1, read).unwrap();
        for paused in 1..=nodes {
            for node in (1..=nodes).filter(|node| *node != paused) {
                cluster.world.island.lock().insert(NodeId(paused));
                let got = answer(node, read);
                let is_same = got.as_ref() == Ok(&healthy);
                assert!(is_same, "node {node}, {paused} paused: {:?} for {read:?}", got.err());
                cluster.world.island.lock().clear();
                cluster.world.pass(5_000);
            }
        }
    }
    let sent = cluster.world.sent.lock();
    // Progress probes are operations, which have another format.
    let mut bodies =
        sent.iter().filter_map(|(_, _, it)| Some(PeerMessage::decode(it.clone()).ok()?.body));
    bodies.any(|body| matches!(body, PeerBody::Request(ReplicaRequest::Page(_))))
}

#[test]
fn collections_are_read_from_the_other_replicas() {
    let page = || KeyPart::Page { after: None, limit: 10 };
    let reads = [
        read_key("0", None, page()),
        read_key("0", None, KeyPart::Kind),
        read_key("missing", None, KeyPart::Members(Kind::Value, Vec::new())),
        read_key("map", None, KeyPart::Members(Kind::Map, vec!["field".into()])),
        read_key("map", Some("field".into()), page()),
        read_key("map", Some("field".into()), KeyPart::Count),
    ];
    same_answers(4, &reads);
}

#[test]
fn counts_and_ranks_hedge_without_reading_rows() {
    let first = Selection { span: Span::All, reversed: false, skip: 0, count: 1 };
    let parts = [KeyPart::Count, KeyPart::Selected(Kind::Set, first)];
    assert!(!same_answers(4, &parts.map(|part| read_key("0", None, part))));
}

#[test]
fn a_scan_does_not_wait_for_the_paused_replica_in_every_segment() {
    same_answers(4, &[scan(cities()), scan(sets())]);
}

#[test]
fn a_multi_get_larger_than_the_hedge_budget_succeeds() {
    let keys = (0..KEYS).map(|key| key.to_string().into()).collect();
    let read = MultiGet { table: cities(), keys, consistency: LEVEL, with_context: false };
    same_answers(3, &[Request::MultiGet(read)]);
}

#[test]
fn reads_in_a_session_hedge() {
    let inside = |it| Request::InSession(InSession { tokens: Vec::new(), request: Box::new(it) });
    same_answers(3, &[read_key("0", None, KeyPart::Count), scan(cities())].map(inside));
}
