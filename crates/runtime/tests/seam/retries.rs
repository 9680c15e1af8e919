//! A client's retry applies once, although no replica has its write ID in memory any more.

use meridian_coordinator::message::ReplicaRequest;
use meridian_service::{AtomicBatch, Condition, CreateKeyspace, CreateTable, Delete, TableWrite};
use meridian_transport::Class;
use meridian_types::ConsistencyLevel::{All, EachQuorum, LocalQuorum, Quorum, Serial};
use meridian_types::WriteId;
use meridian_wire::replica::PeerMessage;

use super::across_slots::{context, increments, number, run_all};
use super::*;

fn id() -> Option<WriteId> {
    Some(WriteId::from_bytes([7; 16]))
}

fn first(key: &str, level: ConsistencyLevel, condition: Option<Condition>) -> Put {
    let Request::Put(put) = put(key, "first", level) else { panic!("not a put") };
    Put { item: PutItem { write_id: id(), ..put.item }, condition, ..put }
}

fn batch() -> Request {
    let Put { table, item, .. } = first("batch", LocalQuorum, None);
    Request::AtomicBatch(AtomicBatch {
        writes: vec![TableWrite { table, item }],
        consistency: LocalQuorum,
    })
}

/// Whether the write reports that it was applied.
fn send(cluster: &Cluster, node: u32, request: Request) -> bool {
    match cluster.world.run(cluster.call(node, request)).unwrap() {
        Outcome::Put(done) => done.applied,
        Outcome::Batch(done) => done.results.into_iter().all(|it| it.unwrap().applied),
        other => panic!("{other:?}"),
    }
}

fn overwrite(cluster: &Cluster, node: u32, key: &str) {
    let read = cluster.world.run(cluster.call(node, get(key, LocalQuorum)));
    let (Ok(Outcome::Got(got)), Request::Put(mut second)) = (read, put(key, "second", LocalQuorum))
    else {
        panic!("cannot read {key}")
    };
    second.item.context = got.context;
    assert!(send(cluster, node, Request::Put(second)));
}

/// Unlike a pull, a hint brings its write ID.
pub(super) fn is_hint(body: &PeerBody) -> bool {
    matches!(body, PeerBody::Request(ReplicaRequest::Write(write)) if write.hinted)
}

fn cut_power(cluster: &mut Cluster, size: u32) {
    for node in 1..=size {
        cluster.world.pass(6_000);
        cluster.cut(NodeId(node), 1);
    }
    cluster.world.pass(6_000);
}

fn cluster(size: u8) -> Cluster {
    Cluster::replicated(&[(DcId(1), "dc", size.into())], &[("dc", size)], SyncPolicy::Always)
}

#[test]
fn a_retry_after_a_power_cut_succeeds_and_revives_nothing() {
    let writes = [
        ("put", Request::Put(first("put", LocalQuorum, None))),
        ("absent", Request::Put(first("absent", LocalQuorum, Some(Condition::Absent)))),
        ("batch", batch()),
    ];
    for size in [1, 3] {
        let mut cluster = cluster(size);
        for (key, request) in writes.clone() {
            assert!(send(&cluster, 1, request));
            overwrite(&cluster, 1, key);
        }
        cut_power(&mut cluster, size.into());
        let retry =
            |(key, request)| (send(&cluster, size.into(), request), cluster.get(1, key, All));
        let results = writes.clone().map(retry);
        assert!(results.iter().all(|it| it.0 && it.1 == ["second"]), "{size} nodes: {results:?}");
    }
}

#[test]
fn an_increment_that_is_retried_after_a_power_cut_gets_its_first_reply() {
    for size in [1, 3] {
        let mut cluster = cluster(size);
        counts::create(&cluster);
        let add = |cluster: &Cluster, write_id| {
            let (node, mut command) =
                (Arc::clone(&cluster.nodes[&NodeId(1)]), increments(&["a"], 1).remove(0));
            command.write_id = write_id;
            cluster
                .world
                .run(async move { node.transact(context(), command).await })
                .unwrap()
                .results
        };
        let reply = add(&cluster, id());
        add(&cluster, None);
        cut_power(&mut cluster, size.into());
        assert_eq!((add(&cluster, id()), number(&cluster, 1, "a")), (reply, 2));
    }
}

#[test]
fn a_serial_retry_is_recognised_after_its_register_has_dropped_the_id() {
    // One of them is the first proposer.
    for dead in 1..=3 {
        let (mut cluster, write) = (cluster(3), Request::Put(first("a", Serial, None)));
        let node = dead % 3 + 1;
        assert!(send(&cluster, node, write.clone()));
        cluster.stop(NodeId(dead));
        cluster.world.pass(6_000);
        (0..40).for_each(|_| cluster.put(node, "a", "second", Serial));
        assert!(send(&cluster, node, write));
        assert_eq!(cluster.get(node, "a", Serial), ["second"], "without node {dead}");
    }
}

#[test]
fn a_receipt_lasts_between_ten_and_twenty_minutes() {
    let (cluster, write) = (cluster(1), Request::Put(first("a", LocalQuorum, None)));
    cluster.world.pass(590_000);
    assert!(send(&cluster, 1, write.clone()));
    overwrite(&cluster, 1, "a");
    for siblings in [1, 2] {
        cluster.world.pass(600_000);
        assert!(send(&cluster, 1, write.clone()));
        assert_eq!(cluster.get(1, "a", All).len(), siblings);
    }
}

#[test]
fn a_minority_that_missed_a_repeat_stores_no_late_attempt() {
    for (size, level) in [(5, LocalQuorum), (3, Quorum), (3, EachQuorum), (3, All)] {
        let (cluster, write) = (cluster(size), |level| Request::Put(first("a", level, None)));
        cluster.world.pass(5_000);
        cluster.world.island.lock().extend((1..=u32::from(size / 2)).map(NodeId));
        assert!(send(&cluster, 3, write(LocalQuorum)));
        overwrite(&cluster, 3, "a");
        *cluster.world.lost.lock() = Some(is_hint);
        cluster.world.island.lock().clear();
        assert!(send(&cluster, 1, write(level)));
        assert_eq!(cluster.get(1, "a", All), ["second"], "{level:?}");
    }
}

#[test]
fn a_batch_whose_delete_found_nothing_removes_nothing_when_it_is_repeated() {
    let item = PutItem { value: None, ..first("a", LocalQuorum, None).item };
    let delete = TableWrite { table: counts::sets(), item };
    let put = TableWrite { table: cities(), item: first("b", LocalQuorum, None).item };
    for (size, writes) in [(1, vec![delete.clone()]), (3, vec![delete, put])] {
        let cluster = cluster(size);
        counts::create(&cluster);
        cluster.world.pass(5_000);
        let batch = Request::AtomicBatch(AtomicBatch { writes, consistency: LocalQuorum });
        assert!(send(&cluster, 1, batch.clone()));
        cluster.world.run(run_all(&cluster, 1, increments(&["a"], 1))).unwrap();
        assert!(send(&cluster, size.into(), batch));
        assert_eq!(number(&cluster, 1, "a"), 1, "{size} nodes");
    }
}

#[test]
fn an_id_without_a_time_needs_no_third_replica_after_ordinary_events() {
    let write = |key| Request::Put(first(key, LocalQuorum, None));
    let mut cluster = cluster(3);
    cluster.world.pass(5_000);
    cluster.cut(NodeId(2), 1);
    cluster.world.pass(10_000);
    cluster.stop(NodeId(3));
    cluster.world.pass(100);
    assert!(send(&cluster, 2, write("after a power cut")));
    cluster.stop(NodeId(1));
    cluster.start(NodeId(1), 1);
    cluster.world.pass(3_000);
    assert!(send(&cluster, 1, write("after a restart")));
    let replication = BTreeMap::from([("dc".to_owned(), 3)]);
    let keyspace = CreateKeyspace { name: "later".to_owned(), replication, if_not_exists: false };
    let (table, options): (TableName, _) = ("later.a".parse().unwrap(), TableOptions::default());
    let create = CreateTable { name: table.clone(), options, if_not_exists: false };
    for request in [Request::CreateKeyspace(keyspace), Request::CreateTable(create)] {
        cluster.world.run(cluster.call(1, request)).unwrap();
    }
    cluster.world.pass(3_000);
    assert!(send(&cluster, 2, Request::Put(Put { table, ..first("new", LocalQuorum, None) })));
}

#[test]
fn a_batch_is_recognised_through_a_replica_that_missed_it() {
    let mut cluster = cluster(3);
    cluster.world.pass(5_000);
    *cluster.world.lost.lock() = Some(is_hint);
    cluster.stop(NodeId(3));
    assert!(send(&cluster, 1, batch()));
    overwrite(&cluster, 1, "batch");
    cluster.start(NodeId(3), 2);
    cut_power(&mut cluster, 2);
    assert!(send(&cluster, 3, batch()));
    assert_eq!(cluster.get(1, "batch", All), ["second"]);
}

#[test]
fn a_delete_that_found_nothing_removes_nothing_when_it_is_repeated() {
    // One of them is the first leader.
    for dead in 1..=3 {
        let (mut cluster, mut delete) = (cluster(3), first("a", LocalQuorum, None));
        counts::create(&cluster);
        (delete.table, delete.item.value) = (counts::sets(), None);
        let node = dead % 3 + 1;
        send(&cluster, node, Request::Put(delete.clone()));
        cluster.stop(NodeId(dead));
        cluster.world.pass(6_000);
        cluster.world.run(run_all(&cluster, node, increments(&["a"], 1))).unwrap();
        send(&cluster, node, Request::Put(delete));
        assert_eq!(number(&cluster, node, "a"), 1, "without node {dead}");
    }
}

#[test]
fn a_delete_that_reported_no_value_removes_nothing_when_it_is_repeated() {
    let delete = Request::Delete(Delete {
        table: cities(),
        key: "a".into(),
        context: None,
        write_id: id(),
        consistency: LocalQuorum,
        report_existed: true,
    });
    for size in [1, 3] {
        let cluster = cluster(size);
        cluster.world.run(cluster.call(1, delete.clone())).unwrap();
        cluster.put(1, "a", "second", LocalQuorum);
        cluster.world.run(cluster.call(size.into(), delete.clone())).unwrap();
        assert_eq!(cluster.get(1, "a", All), ["second"], "{size} nodes");
    }
}

#[test]
fn replicas_that_cannot_know_refuse_a_repeat_but_accept_a_younger_id() {
    let writes = [("put", Request::Put(first("put", LocalQuorum, None))), ("batch", batch())];
    let mut cluster = cluster(3);
    cluster.world.pass(5_000);
    cluster.stop(NodeId(3));
    for (key, request) in writes.clone() {
        assert!(send(&cluster, 1, request));
        overwrite(&cluster, 1, key);
    }
    cluster.world.pass(2_000);
    // Node 1 then has the only receipts.
    cluster.stop(NodeId(1));
    cluster.stop(NodeId(2));
    cluster.disks.insert(NodeId(2), Default::default());
    [2, 3].into_iter().for_each(|node| cluster.start(NodeId(node), 1));
    cluster.world.pass(6_000);
    for (node, (key, request)) in
        [2, 3].into_iter().flat_map(|it| [it; 2]).zip(writes.iter().cycle())
    {
        let repeated = cluster.world.run(cluster.call(node, request.clone()));
        assert!(repeated.is_err(), "{key} through node {node}: {repeated:?}");
    }
    let (mut young, made) = (first("young", LocalQuorum, None), cluster.world.wall().0);
    young.item.write_id =
        Some(WriteId::from_bytes((u128::from(made) << 80 | 7 << 76).to_be_bytes()));
    assert!(send(&cluster, 3, Request::Put(young)));
    cluster.start(NodeId(1), 1);
    cluster.world.pass(60_000);
    for (key, request) in writes {
        assert!(send(&cluster, 2, request));
        assert_eq!(cluster.get(3, key, All), ["second"], "{key}");
    }
}

#[test]
fn an_offer_that_arrives_after_its_repeat_gets_no_second_dot() {
    fn is_offer(body: &PeerBody) -> bool {
        matches!(body, PeerBody::Request(ReplicaRequest::Offer(_)))
    }
    let cases: [(u8, &[u32], &[u32]); 4] =
        [(3, &[3], &[]), (4, &[3, 1], &[]), (5, &[3, 1], &[]), (5, &[3, 1], &[2, 4, 5])];
    for (size, cut_off, restarted) in cases {
        let witness = NodeId(cut_off[0]);
        let (mut cluster, write) = (cluster(size), Request::Put(first("a", LocalQuorum, None)));
        let try_briefly = |cluster: &Cluster, node| {
            let call = Box::pin(cluster.call(node, write.clone()));
            drop(cluster.world.run(futures::future::select(call, cluster.world.sleep(50))));
        };
        cluster.world.pass(5_000);
        *cluster.world.lost.lock() = Some(is_offer);
        try_briefly(&cluster, 1);
        let mut late = std::mem::take(&mut *cluster.world.sent.lock());
        late.retain(|(_, to, bytes)| {
            *to == witness && PeerMessage::decode(bytes.clone()).is_ok_and(|it| is_offer(&it.body))
        });
        assert_eq!(late.len(), 1);
        // The repeat hears nothing of the witness that will get the offer.
        *cluster.world.lost.lock() = None;
        cluster.world.island.lock().extend(cut_off.iter().copied().map(NodeId));
        for node in restarted.iter().copied().map(NodeId) {
            cluster.stop(node);
            cluster.start(node, 1);
            cluster.world.pass(500);
        }
        try_briefly(&cluster, 2);
        cluster.world.island.lock().clear();
        for (from, to, bytes) in late {
            cluster.world.hand(from, to, Class::Foreground, bytes);
        }
        cluster.world.pass(20_000);
        assert!(send(&cluster, 2, write.clone()));
        assert_eq!(cluster.stored("a"), vec![1; size.into()]);
    }
}

/// Two datacenters. A minority of the first has written at QUORUM while the others were down, and is
/// now down itself.
fn after_a_write_without_a_local_majority(size: u8, write: impl Fn(&Cluster)) -> Cluster {
    let dcs = [(DcId(1), "dc", size.into()), (DcId(2), "far", 3)];
    let mut cluster = Cluster::replicated(&dcs, &[("dc", size), ("far", 3)], SyncPolicy::Always);
    let nodes = Vec::from_iter((1..=size.into()).map(NodeId));
    let (minority, majority) = nodes.split_at(nodes.len() / 2);
    counts::create(&cluster);
    cluster.world.pass(5_000);
    *cluster.world.lost.lock() = Some(is_hint);
    majority.iter().for_each(|node| cluster.stop(*node));
    cluster.world.pass(6_000);
    write(&cluster);
    minority.iter().for_each(|node| cluster.stop(*node));
    majority.iter().for_each(|node| cluster.start(*node, 1));
    cluster.world.pass(6_000);
    cluster
}

#[test]
fn a_put_at_quorum_is_recognised_by_a_local_majority_that_missed_it() {
    let Request::AtomicBatch(batch) = batch() else { unreachable!() };
    let batch = Request::AtomicBatch(AtomicBatch { consistency: Quorum, ..batch });
    let put = |key| Request::Put(first(key, Quorum, None));
    // The batchlog needs a second local node.
    for (size, key, write) in [(5, "batch", batch), (3, "put", put("put"))] {
        let cluster = after_a_write_without_a_local_majority(size, |cluster| {
            assert!(send(cluster, 1, write.clone()));
            overwrite(cluster, 6, key);
        });
        assert!(send(&cluster, 3, write));
        assert_eq!(cluster.get(3, key, Quorum), ["second"], "{key}");
        assert!(size > 3 || send(&cluster, 3, put("new")));
    }
}

#[test]
fn an_increment_at_quorum_is_recognised_by_a_local_majority_that_missed_it() {
    let add = |cluster: &Cluster, node| {
        let (node, mut command) =
            (Arc::clone(&cluster.nodes[&NodeId(node)]), increments(&["a"], 1).remove(0));
        (command.write_id, command.consistency) = (id(), Quorum);
        cluster.world.run(async move { node.transact(context(), command).await }).unwrap();
    };
    let mut cluster = after_a_write_without_a_local_majority(3, |cluster| add(cluster, 1));
    add(&cluster, 2);
    // It answers first, and has the receipt but not the reply.
    cluster.start(NodeId(1), 1);
    cluster.world.pass(6_000);
    add(&cluster, 1);
    cluster.world.pass(1_000);
    assert_eq!(number(&cluster, 4, "a"), 1);
}

#[test]
fn a_local_minority_refuses_an_id_that_the_majority_may_have_kept_to_itself() {
    let dcs = [(DcId(1), "dc", 3), (DcId(2), "far", 3)];
    let mut cluster = Cluster::replicated(&dcs, &[("dc", 3), ("far", 3)], SyncPolicy::Always);
    cluster.world.pass(20_000);
    let made_now = |cluster: &Cluster, key| {
        let (mut write, made) = (first(key, Quorum, None), cluster.world.wall().0);
        write.item.write_id =
            Some(WriteId::from_bytes((u128::from(made) << 80 | 7 << 76).to_be_bytes()));
        Request::Put(write)
    };
    cluster.world.island.lock().extend([2, 3].map(NodeId));
    let write = made_now(&cluster, "a");
    cluster.world.run(cluster.call(2, write.clone())).unwrap_err();
    [2, 3].into_iter().for_each(|node| cluster.stop(NodeId(node)));
    cluster.world.island.lock().clear();
    cluster.world.pass(6_000);
    cluster.world.run(cluster.call(1, write.clone())).unwrap_err();
    assert!(send(&cluster, 1, made_now(&cluster, "young")));
    [2, 3].into_iter().for_each(|node| cluster.start(NodeId(node), 1));
    cluster.world.pass(20_000);
    assert!(send(&cluster, 1, write));
    assert_eq!(cluster.stored("a"), [1; 6]);
}

fn is_write(body: &PeerBody) -> bool {
    matches!(body, PeerBody::Request(ReplicaRequest::Write(_)) | PeerBody::Repair(_))
}

/// The first attempt stays among the nodes that then stop, and the ID has no time.
#[test]
fn an_unacknowledged_attempt_at_quorum_does_not_apply_beside_its_retry() {
    for (absent, stopping) in [(&[1][..], &[2, 3][..]), (&[2, 3], &[1, 5, 6])] {
        let dcs = [(DcId(1), "dc", 3), (DcId(2), "far", 3), (DcId(3), "third", 3)];
        let replication = [("dc", 3), ("far", 3), ("third", 3)];
        let mut cluster = Cluster::replicated(&dcs, &replication, SyncPolicy::Always);
        let write = Request::Put(first("a", Quorum, None));
        cluster.world.pass(5_000);
        *cluster.world.lost.lock() = Some(is_write);
        let mut attempt = |down: &[u32], node| {
            down.iter().for_each(|it| cluster.stop(NodeId(*it)));
            cluster.world.pass(6_000);
            cluster.world.run(cluster.call(node, write.clone())).unwrap_err();
            down.iter().for_each(|it| cluster.start(NodeId(*it), 1));
        };
        attempt(absent, stopping[0]);
        attempt(stopping, absent[0]);
        *cluster.world.lost.lock() = None;
        cluster.world.pass(60_000);
        assert!(send(&cluster, 1, write));
        cluster.world.pass(60_000);
        assert_eq!(cluster.stored("a"), [1; 9], "without {absent:?}");
    }
}

#[test]
fn a_write_whose_session_is_ahead_of_its_datacenter_is_minted_there() {
    let dcs = [(DcId(1), "dc", 3), (DcId(2), "far", 3)];
    let cluster = Cluster::replicated(&dcs, &[("dc", 3), ("far", 3)], SyncPolicy::Always);
    cluster.world.pass(20_000);
    let ask = |node, tokens, request| {
        let inside = meridian_service::InSession { tokens, request: Box::new(request) };
        match cluster.world.run(cluster.call(node, Request::InSession(inside))).unwrap() {
            Outcome::InSession(done) => vec![done.token],
            other => panic!("{other:?}"),
        }
    };
    // The first write reaches no other datacenter by itself.
    *cluster.world.lost.lock() = Some(|body| {
        matches!(body, PeerBody::Request(ReplicaRequest::Write(it))
            if it.delta.entry.value.as_deref() == Some(b"far") && (it.hinted || !it.forward_to.is_empty()))
    });
    let tokens = ask(4, Vec::new(), put("a", "far", LocalQuorum));
    ask(1, tokens, Request::Put(first("a", EachQuorum, None)));
    let store = cluster.nodes[&NodeId(1)].store();
    let row = store.row_key(store.catalog().table(&cities()).unwrap(), "a".into());
    let stored = store.read(&row).unwrap().row;
    let own = stored.entries().iter().find(|it| it.value.as_deref() == Some(b"first")).unwrap();
    assert!(own.dot.actor.node.0 <= 3, "a repeat asks only these replicas");
}

#[test]
fn a_delete_at_quorum_that_found_nothing_in_another_datacenter_removes_nothing_later() {
    for table in [counts::sets(), cities()] {
        let (key, context, write_id) = ("a".into(), None, id());
        let delete = Request::Delete(Delete {
            table: table.clone(),
            key,
            context,
            write_id,
            consistency: Quorum,
            report_existed: true,
        });
        let mut later = Put { table: table.clone(), ..first("a", Quorum, None) };
        later.item.write_id = None;
        let mut cluster = after_a_write_without_a_local_majority(3, |cluster| {
            cluster.world.run(cluster.call(1, delete.clone())).unwrap();
            assert!(send(cluster, 1, Request::Put(later.clone())));
        });
        cluster.start(NodeId(1), 1);
        cluster.world.pass(6_000);
        // The local replicas answer first.
        *cluster.world.delay_ms.lock() =
            Some(|from, to| u64::from((from.0 > 3) != (to.0 > 3)) * 20);
        for node in 1..=3 {
            cluster.world.run(cluster.call(node, delete.clone())).unwrap();
        }
        let get =
            Get { table: table.clone(), key: "a".into(), consistency: All, with_context: false };
        let got = cluster.world.run(cluster.call(1, Request::Get(get))).unwrap();
        assert!(matches!(got, Outcome::Got(got) if got.values.len() == 1), "{table}");
    }
}
