//! Index queries through partitions, lost disks and moves.

use meridian_coordinator::message::ReplicaRequest;
use meridian_service::{ChangeTable, CreateTable, InSession, TableChange, Touch};
use meridian_types::ConsistencyLevel::{All, EachQuorum, LocalQuorum, One, Quorum, Serial, Two};
use meridian_types::{ConflictPolicy, OnMergeFault, TableEdit, TableMerge};
use meridian_wire::client::DataOperation;
use meridian_wire::operations::{
    AdminOperation, CreateIndexRequest, DropIndexRequest, IndexStatus, ListIndexesRequest,
};
use meridian_wire::replica::{OperationBody, OperationMessage};
use meridian_wire::v1::{QueryIndexRequest, QueryIndexResponse};

use super::*;

const CONTEXT: CallContext =
    CallContext { id: RequestId(Uuid::nil()), timeout: Duration::from_secs(5) };
const NONE: [&str; 0] = [];

fn admin<O: AdminOperation>(cluster: &Cluster, request: &O) -> Result<O::Response, RequestError> {
    let (node, call) = (Arc::clone(&cluster.nodes[&NodeId(1)]), request.to_call(None));
    let response = cluster.world.run(async move { node.admin(CONTEXT, call).await })?;
    Ok(O::decode_response(response).unwrap())
}

fn create(cluster: &Cluster, table: &str, name: &str, field: &str) -> Result<bool, RequestError> {
    let mut request = CreateIndexRequest::default();
    (request.table, request.name, request.field) = (table.into(), name.into(), field.into());
    request.if_not_exists = true;
    Ok(admin(cluster, &request)?.changed)
}

fn drop_index(cluster: &Cluster) -> Result<bool, RequestError> {
    let mut request = DropIndexRequest::default();
    (request.table, request.name) = (cities().to_string(), "i".into());
    Ok(admin(cluster, &request)?.changed)
}

fn status(cluster: &Cluster) -> IndexStatus {
    let request = ListIndexesRequest { table: cities().to_string(), local: false };
    admin(cluster, &request).unwrap().indexes.remove(0)
}

fn indexed(cluster: Cluster) -> Cluster {
    cluster.world.pass(10_000);
    assert_eq!(create(&cluster, "geo.cities", "i", "n"), Ok(true));
    cluster.world.pass(100);
    cluster
}

fn change(cluster: &Cluster, change: TableChange) {
    let change = ChangeTable { name: cities(), change, if_exists: false, force: true };
    cluster.world.run(cluster.call(1, Request::ChangeTable(change))).unwrap();
}

/// A query such as `gt=1 lt=5 limit=2`.
fn query(text: &str) -> QueryIndexRequest {
    let mut query = QueryIndexRequest::default();
    (query.index, query.with_context) = ("i".into(), true);
    for (name, value) in text.split(' ').filter_map(|it| it.split_once('=')) {
        match name {
            "eq" => query.eq = Some(value.into()),
            "gt" => query.gt = Some(value.into()),
            "gte" => query.gte = Some(value.into()),
            "lt" => query.lt = Some(value.into()),
            "lte" => query.lte = Some(value.into()),
            "cursor" => query.cursor = Some(value.to_owned().into()),
            _ => query.limit = value.parse().unwrap(),
        }
    }
    query
}

fn page(
    cluster: &Cluster,
    (node, consistency): (u32, ConsistencyLevel),
    query: &QueryIndexRequest,
    session: Option<Vec<Bytes>>,
) -> Result<QueryIndexResponse, RequestError> {
    let call = meridian_service::DataCall {
        operation: QueryIndexRequest::NAME,
        table: cities(),
        writes: false,
        consistency,
        write_id: None,
        session,
    };
    let node = Arc::clone(&cluster.nodes[&NodeId(node)]);
    let query = Box::new(query.clone());
    let reply = cluster.world.run(async move { node.data(CONTEXT, call, query).await })?;
    QueryIndexRequest::response_of(reply.response)
}

/// The keys of all pages.
#[track_caller]
fn keys(cluster: &Cluster, at: (u32, ConsistencyLevel), text: &str) -> Vec<String> {
    remaining_keys(cluster, at, query(text))
}

#[track_caller]
fn remaining_keys(
    cluster: &Cluster,
    at: (u32, ConsistencyLevel),
    mut query: QueryIndexRequest,
) -> Vec<String> {
    let mut keys = Vec::new();
    loop {
        let page = page(cluster, at, &query, None).unwrap();
        keys.extend(page.matches.iter().map(|it| String::from_utf8(it.key.to_vec()).unwrap()));
        query.cursor = page.next;
        if query.cursor.is_none() {
            return keys;
        }
    }
}

fn doc(n: impl std::fmt::Display) -> String {
    format!(r#"{{"n":{n}}}"#)
}

fn fill(cluster: &Cluster, count: usize, level: ConsistencyLevel) -> Vec<String> {
    let keys = Vec::from_iter((0..count).map(|n| n.to_string()));
    keys.iter().for_each(|key| cluster.put(1, key, &doc(key), level));
    keys
}

fn put_item(cluster: &Cluster, key: &str, n: u32, edit: impl FnOnce(&mut PutItem)) {
    let Request::Put(mut put) = put(key, &doc(n), Quorum) else { unreachable!() };
    edit(&mut put.item);
    cluster.world.run(cluster.call(1, Request::Put(put))).unwrap();
}

#[test]
fn pages_are_in_field_order_and_show_a_key_with_siblings_once() {
    let dcs = [(DcId(1), "dc", 5), (DcId(2), "far", 2)];
    let cluster = indexed(Cluster::replicated(&dcs, &[("dc", 3), ("far", 2)], SyncPolicy::Always));
    let all = fill(&cluster, 30, All);
    cluster.put(2, "3", &doc(20.5), All);
    cluster.put(2, "text", &doc("\"7\""), All);
    for at in (1..).zip([One, Two, LocalQuorum, Quorum, EachQuorum, All]) {
        assert_eq!(keys(&cluster, at, "gte=0 limit=4"), all);
        assert_eq!(keys(&cluster, at, "gt=19 lte=21 limit=1"), ["20", "3", "21"]);
        assert_eq!(keys(&cluster, at, "lt=2"), ["0", "1"]);
        assert_eq!(keys(&cluster, at, "eq=\"7\""), ["text"]);
        assert_eq!(keys(&cluster, at, "gt=5 lt=5"), NONE);
    }
    cluster.world.sent.lock().clear();
    assert_eq!(
        page(&cluster, (1, All), &query("eq=3.0"), None).unwrap().matches[0].values.len(),
        2
    );
    let sent = std::mem::take(&mut *cluster.world.sent.lock());
    let operations = sent.into_iter().filter_map(|it| OperationMessage::decode(it.2));
    let is_read = |it: &OperationMessage| matches!(&it.body, OperationBody::Call(call) if call.operation == "ReadIndex");
    assert_eq!(operations.filter(is_read).count(), 6, "one for each other node");
}

#[test]
fn a_sibling_that_arrives_before_the_cursor_does_not_hide_its_key() {
    let (cluster, mut query) = (indexed(Cluster::of(3)), query("limit=2"));
    fill(&cluster, 3, All);
    query.cursor = page(&cluster, (1, Quorum), &query, None).unwrap().next;
    cluster.put(1, "2", &doc(0), All);
    assert_eq!(page(&cluster, (2, Quorum), &query, None).unwrap().matches[0].key, "2");
}

#[test]
fn pages_neither_repeat_nor_hide_any_of_many_keys_with_siblings() {
    let cluster = indexed(Cluster::of(3));
    *cluster.world.island.lock() = [NodeId(3)].into();
    cluster.put(3, "late", &doc(-1), One);
    cluster.put(1, "late", &doc(2_000), Quorum);
    let mut all = fill(&cluster, 200, Quorum);
    all.iter().for_each(|key| cluster.put(1, key, &doc(1_000), Quorum));
    all.push("late".into());
    assert_eq!(keys(&cluster, (1, Quorum), "limit=70"), all);
    let mut query = query("limit=200");
    query.cursor = page(&cluster, (1, Quorum), &query, None).unwrap().next;
    cluster.world.island.lock().clear();
    cluster.world.pass(10_000);
    let rest = page(&cluster, (1, All), &query, None).unwrap().matches;
    assert_eq!((rest.len(), &rest[0].key[..], rest[0].values.len()), (1, &b"late"[..], 2));
}

#[test]
fn a_full_cursor_hides_no_key_whose_earlier_sibling_arrives_late() {
    let cluster = indexed(Cluster::of(3));
    *cluster.world.island.lock() = [NodeId(3)].into();
    let late = Vec::from_iter((100..200).map(|n| format!("late{n}")));
    for key in &late {
        cluster.put(3, key, &doc(-1), One);
        cluster.put(1, key, &doc(9_000), Quorum);
    }
    fill(&cluster, 1_500, Quorum).iter().for_each(|key| cluster.put(1, key, &doc(5_000), Quorum));
    let mut query = query("limit=1500");
    query.cursor = page(&cluster, (1, Quorum), &query, None).unwrap().next;
    assert!(query.cursor.as_ref().unwrap().len() < 4_200);
    cluster.world.island.lock().clear();
    cluster.world.pass(10_000);
    let mut rest = remaining_keys(&cluster, (2, All), query);
    rest.retain(|key| key.starts_with("late"));
    assert_eq!(rest, late);
}

#[test]
fn a_stale_replica_neither_hides_a_match_nor_adds_one() {
    let cluster = indexed(Cluster::of(3));
    fill(&cluster, 3, All);
    cluster.world.island.lock().insert(NodeId(3));
    let found = page(&cluster, (1, Quorum), &query(""), None).unwrap().matches;
    put_item(&cluster, "0", 9, |it| it.context = found[0].context.clone());
    put_item(&cluster, "1", 1, |it| (it.value, it.context) = (None, found[1].context.clone()));
    assert!(page(&cluster, (3, Quorum), &query("eq=9"), None).is_err());
    assert_eq!(keys(&cluster, (3, One), ""), ["0", "1", "2"]);
    *cluster.world.island.lock() = [NodeId(1)].into();
    assert_eq!(keys(&cluster, (3, Quorum), "eq=9"), ["0"]);
    let first = page(&cluster, (3, Quorum), &query("limit=1"), None).unwrap();
    assert_eq!(first.matches[0].key, "2", "the page is refilled");
    assert_eq!(keys(&cluster, (3, Quorum), "limit=1"), ["2", "0"]);
}

#[test]
fn a_session_finds_its_write_through_a_replica_that_lacks_it() {
    let cluster = indexed(Cluster::of(3));
    cluster.world.island.lock().insert(NodeId(3));
    let write = InSession { tokens: Vec::new(), request: Box::new(put("k", &doc(1), Quorum)) };
    let outcome = cluster.world.run(cluster.call(1, Request::InSession(write)));
    let Ok(Outcome::InSession(written)) = outcome else { panic!("{outcome:?}") };
    cluster.world.pass(20);
    cluster.world.island.lock().clear();
    assert_eq!(keys(&cluster, (3, One), "eq=1"), NONE);
    let found = page(&cluster, (3, One), &query("eq=1"), Some(vec![written.token])).unwrap();
    assert_eq!(found.matches[0].key, "k");
}

#[test]
fn every_key_is_found_while_vnodes_move_and_a_disk_is_rebuilt() {
    let mut cluster = indexed(Cluster::of(4));
    let all = fill(&cluster, 24, All);
    cluster.leave(1, NodeId(4));
    for node in (1..=4).cycle().take(2_000).take_while(|_| !cluster.owners(1).1) {
        assert_eq!(keys(&cluster, (node, Quorum), ""), all);
        assert_eq!(keys(&cluster, (node, One), ""), all);
        cluster.world.pass(50);
    }
    assert_eq!(cluster.settle(1).len(), 3);
    cluster.lose_disks([2], 1);
    for _ in 0..20 {
        assert_eq!(keys(&cluster, (4, One), ""), all);
        cluster.world.pass(20);
    }
    cluster.world.pass(60_000);
    for node in 1..=3 {
        *cluster.world.island.lock() = [NodeId(node)].into();
        assert_eq!(keys(&cluster, (node, One), ""), all);
    }
}

#[test]
fn a_node_that_missed_a_new_definition_builds_it_before_it_counts() {
    let mut cluster = indexed(Cluster::of(3));
    cluster.put(1, "k", r#"{"n":1,"m":2}"#, All);
    cluster.put(1, "plain", "text", All);
    cluster.stop(NodeId(3));
    cluster.world.pass(100);
    assert_eq!(drop_index(&cluster), Ok(true));
    assert_eq!(create(&cluster, "geo.cities", "i", "m"), Ok(true));
    let is_refused = |cluster: &Cluster, level| {
        let error = page(cluster, (1, level), &query("eq=2"), None).unwrap_err().to_string();
        assert!(error.contains("is still being built on n-"), "{error}");
    };
    is_refused(&cluster, One);
    assert_eq!(status(&cluster).building, ["n-1", "n-2"]);
    cluster.world.pass(2_000);
    cluster.start(NodeId(3), 1);
    let is_outdated = |_: &_| cluster.nodes[&NodeId(3)].store().indexed_fields()[0].1 == "n";
    (0..1_000).take_while(is_outdated).for_each(|_| cluster.world.pass(10));
    is_refused(&cluster, All);
    assert_eq!(keys(&cluster, (3, One), "eq=2"), ["k"]);
    cluster.world.pass(10_000);
    let built = status(&cluster);
    assert_eq!((built.ready, built.percent, built.not_json), (true, 100, 3));
    assert_eq!(keys(&cluster, (3, All), "eq=1"), NONE);

    change(&cluster, TableChange::Truncate);
    cluster.put(1, "new", r#"{"m":2}"#, All);
    assert_eq!(keys(&cluster, (3, All), "eq=2"), ["new"]);
}

#[test]
fn a_key_matches_until_its_renewed_ttl_ends() {
    let cluster = indexed(Cluster::of(3));
    let after = |millis| Expiry::At(cluster.world.wall().plus(millis));
    for key in ["expires", "renewed"] {
        put_item(&cluster, key, 1, |it| it.expiry = after(1_000));
    }
    let touch =
        Touch { table: cities(), key: "renewed".into(), expiry: after(9_000), consistency: All };
    cluster.world.run(cluster.call(1, Request::Touch(touch))).unwrap();
    cluster.world.pass(5_000);
    assert_eq!(keys(&cluster, (2, Quorum), "eq=1"), ["renewed"]);
    cluster.world.pass(5_000);
    assert_eq!(keys(&cluster, (2, Quorum), "eq=1"), NONE);
    assert_eq!(status(&cluster).not_json, 0);
}

/// An indexed table whose function is `highest`, `sum` or `product`.
fn merged(function: Option<&str>) -> Cluster {
    let reducing = |step: fn(u32, u32) -> u32| {
        move |siblings: &[Bytes]| -> Result<Bytes, MergeFault> {
            let number =
                |it: &Bytes| str::from_utf8(&it[5..it.len() - 1]).unwrap().parse().unwrap();
            Ok(doc(siblings.iter().map(number).reduce(step).unwrap()).into())
        }
    };
    let mut cluster = Cluster::of(3);
    cluster.functions = OwnFunctions::default()
        .with("highest", Strength::Lattice, reducing(u32::max))
        .with("sum", Strength::Resolver, reducing(|a, b| a + b))
        .with("product", Strength::Resolver, reducing(|a, b| a * b));
    for node in [1, 2, 3].map(NodeId) {
        cluster.stop(node);
        cluster.start(node, 1);
    }
    let cluster = indexed(cluster);
    set_merge(&cluster, function);
    cluster
}

fn set_merge(cluster: &Cluster, function: Option<&str>) {
    let merge =
        function.map(|it| TableMerge { function: it.into(), on_fault: OnMergeFault::Error });
    change(cluster, TableChange::Alter(vec![TableEdit::Merge(merge)]));
}

#[test]
fn a_computed_field_matches_under_each_function_that_the_table_gets() {
    let mut cluster = merged(None);
    let all = fill(&cluster, 40, All);
    all.iter().for_each(|key| cluster.put(2, key, &doc(100), All));
    set_merge(&cluster, Some("sum"));
    cluster.world.pass(3_000);
    for (function, seventh) in [("sum", "eq=107"), ("product", "eq=700"), ("sum", "eq=107")] {
        set_merge(&cluster, Some(function));
        for level in [One, Quorum, All] {
            assert_eq!(keys(&cluster, (1, level), seventh), ["7"]);
            assert_eq!(keys(&cluster, (2, level), "gt=101 limit=7"), all[2..]);
            cluster.world.pass(2_000);
        }
    }
    cluster.lose_disks([2], 1);
    cluster.world.pass(60_000);
    assert_eq!(keys(&cluster, (2, One), "eq=107"), ["7"]);
    set_merge(&cluster, None);
    cluster.world.pass(3_000);
    assert_eq!(keys(&cluster, (1, All), "eq=107"), NONE);
    assert_eq!(keys(&cluster, (1, All), "eq=7"), ["7"]);
}

#[test]
fn a_computed_field_matches_when_each_replica_has_one_sibling() {
    let cluster = merged(Some("sum"));
    for (node, n) in [(1, 1), (2, 10), (3, 100)] {
        *cluster.world.island.lock() = [NodeId(node)].into();
        cluster.put(node, "k", &doc(n), One);
        cluster.world.pass(20);
    }
    assert_eq!(cluster.entries("k"), [1, 1, 1]);
    assert_eq!(keys(&cluster, (1, Quorum), "eq=11"), ["k"]);
    cluster.world.island.lock().clear();
    assert_eq!(cluster.entries_at(3, "k"), 1);
    assert_eq!(keys(&cluster, (3, All), "eq=111"), ["k"]);
    assert_eq!(keys(&cluster, (3, All), "lt=111"), NONE);
}

#[test]
fn a_query_pages_through_megabytes_of_keys_on_which_replicas_differ() {
    let cluster = merged(Some("sum"));
    let all = Vec::from_iter((0..1_200).map(|n| format!("{n:02000}")));
    *cluster.world.lost.lock() = Some(|body| {
        matches!(body, PeerBody::Repair(_) | PeerBody::Request(ReplicaRequest::Write(_)))
    });
    for (n, key) in all.iter().enumerate() {
        cluster.put(1, key, &doc(n), One);
        cluster.put(2, key, &doc(10_000), One);
        cluster.put(3, key, &doc(20_000), One);
    }
    assert_eq!(cluster.entries(&all[0]), [1, 1, 1]);
    let mut query = query("gte=30100 lt=30160");
    let first = page(&cluster, (1, All), &query, None).unwrap();
    assert_eq!(first.matches, [], "a key that was not read yet may come first");
    assert!(first.next.as_ref().unwrap().len() < 10_000);
    query.cursor = first.next;
    assert_eq!(remaining_keys(&cluster, (2, All), query), all[100..160]);
}

#[test]
fn a_computed_field_follows_the_expiry_of_siblings() {
    let cluster = merged(Some("sum"));
    let start = cluster.world.wall();
    for (n, millis) in [(1, 9_000), (10, 6_000), (100, 3_000)] {
        put_item(&cluster, "k", n, |it| it.expiry = Expiry::At(start.plus(millis)));
    }
    for sum in [111, 11, 1] {
        assert_eq!(keys(&cluster, (2, Quorum), &format!("eq={sum}")), ["k"]);
        assert_eq!(keys(&cluster, (2, Quorum), &format!("lt={sum}")), NONE);
        cluster.world.pass(3_000);
    }
}

#[test]
fn only_the_merged_value_matches_before_and_after_a_fold() {
    let cluster = merged(Some("highest"));
    folding::set(&cluster, &cities(), "history", "0");
    for n in 10..60 {
        cluster.put(1, "k", &doc(n), All);
        assert_eq!(keys(&cluster, (2, Quorum), &format!("lt={n}")), NONE);
        cluster.world.pass(600);
        assert_eq!(keys(&cluster, (2, Quorum), &format!("eq={n}")), ["k"]);
    }
    assert!(cluster.entries_at(1, "k") < 50, "it was folded");
    assert_eq!(status(&cluster).not_json, 0);
}

#[test]
fn invalid_definitions_and_queries_are_refused() {
    let cluster = indexed(Cluster::of(3));
    let says = |error: RequestError, text| assert!(error.to_string().contains(text), "{error}");
    let options = TableOptions { policy: ConflictPolicy::Typed, ..TableOptions::default() };
    let typed = CreateTable { name: "geo.typed".parse().unwrap(), options, if_not_exists: false };
    cluster.world.run(cluster.call(1, Request::CreateTable(typed))).unwrap();
    assert_eq!(create(&cluster, "geo.cities", "i", "n"), Ok(false));
    (1..8).for_each(|n| assert!(create(&cluster, "geo.cities", &n.to_string(), "n").unwrap()));
    for (table, name, field, text) in [
        ("geo.typed", "i", "n", "is a typed table"),
        ("geo.missing", "i", "n", "does not exist"),
        ("geo.cities", "i", "m", "exists on the field `n`"),
        ("geo.cities", "a b", "n", "an index name has"),
        ("geo.cities", "j", "a..b", "a field is a path"),
        ("geo.cities", "j", "n", "can have 8 indexes"),
    ] {
        says(create(&cluster, table, name, field).unwrap_err(), text);
    }
    for (level, bad, text) in [
        (One, "eq=ann", "eq: use a string"),
        (One, "lte=null", "lte: use a string"),
        (One, "eq=1 lt=2", "`eq` alone"),
        (One, "gt=1 lt=true", "same JSON type"),
        (One, "cursor=x", "previous page"),
        (One, "limit=10001", "invalid page size"),
        (Serial, "", "is for single keys"),
        (ConsistencyLevel::Any, "", "is for writes only"),
    ] {
        says(page(&cluster, (1, level), &query(bad), None).unwrap_err(), text);
    }
    assert_eq!(drop_index(&cluster), Ok(true));
    says(drop_index(&cluster).unwrap_err(), "has no index `i`");
    says(page(&cluster, (1, One), &query(""), None).unwrap_err(), "has no index `i`");
}

#[test]
fn an_expression_finds_each_key_once_and_in_its_order() {
    let mut random = meridian_base::random::SplitMix64::new(7);
    for (order, sign) in [("asc", 1), ("desc", -1)] {
        let cluster = Cluster::of(3);
        cluster.world.pass(10_000);
        assert_eq!(create(&cluster, "geo.cities", "i", &format!(".g, .n[] {order}")), Ok(true));
        let mut rows = Vec::new();
        for key in 10..40 {
            // The longest arrays get no entries of their own.
            let length = if key % 9 == 0 { 1_200 } else { random.below(4) };
            let numbers = Vec::from_iter((0..length).map(|_| random.below(20).cast_signed() - 10));
            cluster.put(
                1,
                &key.to_string(),
                &format!(r#"{{"g":{},"n":{numbers:?}}}"#, key % 2),
                All,
            );
            rows.extend((key % 2 == 1).then_some((key.to_string(), numbers)));
        }
        for (bounds, range) in [
            ("eq=[1,0]", 0..1),
            ("gt=[1,-3] lte=[1,4]", -2..5),
            ("gte=[1,-1]", -1..10),
            ("lt=[1,2]", -10..2),
        ] {
            let first =
                |all: &[i64]| all.iter().filter(|it| range.contains(*it)).map(|it| sign * it).min();
            let mut found = Vec::from_iter(
                rows.iter().filter_map(|(key, all)| Some((first(all)?, key.clone()))),
            );
            found.sort();
            let expected = Vec::from_iter(found.into_iter().map(|(_, key)| key));
            assert_eq!(
                keys(&cluster, (2, Quorum), &format!("{bounds} limit=2")),
                expected,
                "{order} {bounds}"
            );
        }
        assert_eq!(keys(&cluster, (2, Quorum), "eq=1 limit=4").len(), rows.len());
        for bad in ["eq=[]", "eq=[1,2,3]", "gt=[0,1] lt=[1,1]", "gt=1 lt=[1,1]"] {
            assert!(page(&cluster, (2, Quorum), &query(bad), None).is_err(), "{bad}");
        }
        for bad in [".", ".a,b", ".a[],.b[]", ".a[0]", ".a down", ".a,.b,.c,.d,.e"] {
            assert!(create(&cluster, "geo.cities", "j", bad).is_err(), "{bad}");
        }
    }
}
