//! The active version of a merge function follows the commands: not the clocks, and not what a
//! node has missed.

use meridian_service::{
    ChangeTable, CreateTable, MergeFunctions, ModuleState, ModuleView, RegisterModule, TableChange,
};
use meridian_types::{Hlc, ModuleId, OnMergeFault, TableEdit, TableMerge};
use meridian_wire::operations::{
    AdminOperation, AlterTableSettingsRequest, ImportRowsRequest, ListConflictsRequest,
};
use meridian_wire::records::{Record, from_base64, to_base64};

use super::across_slots::increments;
use super::evaluation::transact;
use super::merging::{Table, texts};
use super::*;

const MIN: &str = r#"{"n": "min"}"#;
const MAX: &str = r#"{"n": "max"}"#;

/// Runs a command on the function `f`, and returns its versions, newest first.
fn command(cluster: &Cluster, node: u32, request: MergeFunctions) -> Vec<ModuleView> {
    // Versions are listed by their time of registration.
    cluster.world.pass(10);
    match cluster.world.run(cluster.call(node, Request::MergeFunctions(request))) {
        Ok(Outcome::Functions(mut functions)) => functions.remove(0).modules,
        other => panic!("{other:?}"),
    }
}

fn register(cluster: &Cluster, rules: &'static str, strength: Strength) -> Vec<ModuleView> {
    let (name, module) = ("f".to_owned(), Bytes::from(rules));
    let register = RegisterModule { name, module, strength, ..RegisterModule::default() };
    command(cluster, 1, MergeFunctions::Register(register))
}

fn promote(cluster: &Cluster) -> Vec<ModuleView> {
    command(
        cluster,
        1,
        MergeFunctions::Promote { name: "f".to_owned(), module: String::new(), force: true },
    )
}

fn roll_back(cluster: &Cluster, node: u32) -> Vec<ModuleView> {
    command(cluster, node, MergeFunctions::Rollback { name: "f".to_owned(), force: true })
}

fn scores(cluster: &Cluster) -> Table<'_> {
    Table { cluster, name: "geo.scores".parse().unwrap() }
}

fn document(number: u32) -> String {
    format!(r#"{{"n":{number}}}"#)
}

/// Gives the key the siblings 1 and 9, under a first version of `f`.
fn begin(cluster: &Cluster, rules: &'static str) {
    cluster.world.pass(10_000);
    register(cluster, rules, Strength::Lattice);
    let table = Table::create(cluster, "geo.scores", "f", OnMergeFault::Siblings).unwrap();
    table.put(1, &document(1), None);
    table.put(2, &document(9), None);
}

#[track_caller]
fn assert_reads(cluster: &Cluster, node: u32, number: u32) {
    assert_eq!(texts(&scores(cluster).get_from(node).unwrap()), [document(number)]);
}

/// Node 3 misses a change, and has not compared catalogs by itself yet when this returns.
fn after_missing(change: impl FnOnce(&Cluster)) -> Cluster {
    let mut cluster = Cluster::of(3);
    begin(&cluster, MIN);
    cluster.stop(NodeId(3));
    cluster.world.pass(5_000);
    change(&cluster);
    cluster.start(NodeId(3), 1);
    cluster.world.pass(100);
    cluster
}

fn promote_max(cluster: &Cluster) {
    register(cluster, MAX, Strength::Lattice);
    promote(cluster);
}

#[test]
fn a_node_that_missed_a_promotion_fetches_the_module_for_its_first_read() {
    assert_reads(&after_missing(promote_max), 3, 9);
}

#[test]
fn a_silent_peer_does_not_keep_the_module_from_a_read() {
    let cluster = after_missing(promote_max);
    cluster.world.island.lock().insert(NodeId(1));
    let read = Get { consistency: ConsistencyLevel::Quorum, ..scores(&cluster).read() };
    match cluster.world.run(cluster.call(3, Request::Get(read))) {
        Ok(Outcome::Got(got)) => assert_eq!(texts(&got), [document(9)]),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_forwarded_write_succeeds_although_its_replica_has_a_catalog_that_cannot_be_fetched() {
    let cluster = Cluster::of(4);
    counts::create(&cluster);
    cluster.world.pass(30_000);
    cluster.put(1, "key", "value", ConsistencyLevel::All);
    let outsider = (1..=4).find(|&node| cluster.entries_at(node, "key") == 0).unwrap();
    cluster.world.island.lock().insert(NodeId(outsider));
    cluster.world.pass(10_000);
    let (name, options) = (scores(&cluster).name, TableOptions::default());
    let create = CreateTable { name: name.clone(), options, if_not_exists: false };
    cluster.world.run(cluster.call(outsider % 4 + 1, Request::CreateTable(create))).unwrap();
    *cluster.world.lost.lock() =
        Some(|body| matches!(body, PeerBody::Catalog(_) | PeerBody::CatalogReply(_)));
    cluster.world.island.lock().clear();
    cluster.world.pass(10_000);

    let write = increments(&["key"], 1).remove(0);
    assert!(transact(&cluster, outsider, write).results.is_some());
    assert!(cluster.nodes[&NodeId(outsider)].store().catalog().table(&name).is_none());
}

#[test]
fn a_node_that_missed_a_promotion_can_roll_it_back() {
    let cluster = after_missing(promote_max);
    roll_back(&cluster, 3);
    assert_reads(&cluster, 1, 1);
}

#[test]
fn a_node_that_missed_another_function_for_a_table_uses_it_for_its_first_read() {
    let cluster = after_missing(|cluster| {
        let merge = TableMerge { function: "joined".to_owned(), on_fault: OnMergeFault::Error };
        let change = TableChange::Alter(vec![TableEdit::Merge(Some(merge))]);
        let change =
            ChangeTable { name: scores(cluster).name, change, if_exists: false, force: true };
        cluster.world.run(cluster.call(1, Request::ChangeTable(change))).unwrap();
    });
    assert_eq!(texts(&scores(&cluster).get_from(3).unwrap()), [r#"{"n":1}+{"n":9}"#]);
}

#[test]
fn most_datacenters_change_versions_and_the_other_one_follows_with_its_writes() {
    let dcs = [(DcId(1), "us", 1), (DcId(2), "eu", 1), (DcId(3), "sa", 1)];
    let replication = [("us", 1), ("eu", 1), ("sa", 1)];
    let mut cluster = Cluster::replicated(&dcs, &replication, SyncPolicy::Always);
    begin(&cluster, MAX);
    register(&cluster, MIN, Strength::Lattice);
    promote(&cluster);

    cluster.world.island.lock().insert(NodeId(3));
    let Request::Put(mut write) = put("key", &document(20), ConsistencyLevel::LocalOne) else {
        unreachable!()
    };
    write.table = scores(&cluster).name;
    cluster.world.run(cluster.call(3, Request::Put(write))).unwrap();
    cluster.stop(NodeId(3));
    cluster.world.pass(5_000);
    let states = Vec::from_iter(roll_back(&cluster, 2).iter().map(|module| module.state));
    assert_eq!(states, [ModuleState::Before, ModuleState::Active]);
    register(&cluster, r#"{"n": "max", "tags": "union"}"#, Strength::Lattice);
    assert_eq!(promote(&cluster)[0].state, ModuleState::Active);

    cluster.world.island.lock().clear();
    cluster.start(NodeId(3), 1);
    cluster.world.pass(20_000);
    (1..=3).for_each(|node| assert_reads(&cluster, node, 20));
}

#[test]
fn a_promotion_with_a_future_time_is_active_and_can_be_changed() {
    let cluster = Cluster::of(3);
    begin(&cluster, MIN);
    register(&cluster, MAX, Strength::Lattice);
    let store = cluster.nodes[&NodeId(1)].store();
    let mut catalog = Catalog::clone(&store.catalog());
    let newest = catalog.function("f").unwrap().modules.last().unwrap().clone();
    let stamp = Hlc::new(cluster.world.wall().plus(8 * 3_600_000), 0);
    catalog.promote_module("f", newest, Version { stamp, node: NodeId(1) });
    store.join_catalog(&catalog).unwrap();
    cluster.world.pass(10_000);
    assert_reads(&cluster, 2, 9);
    roll_back(&cluster, 2);
    assert_reads(&cluster, 3, 1);
}

#[test]
fn a_lattice_that_is_promoted_as_a_resolver_keeps_every_sibling() {
    use ModuleState::{Active, Before, Registered};
    use Strength::{Lattice, Resolver};
    let kinds = |modules: Vec<ModuleView>| {
        Vec::from_iter(modules.into_iter().map(|module| (module.strength, module.state)))
    };
    let cluster = Cluster::of(3);
    begin(&cluster, MAX);
    let registered = register(&cluster, MAX, Resolver);
    assert_eq!(kinds(registered), [(Resolver, Registered), (Lattice, Active)]);
    assert_eq!(kinds(promote(&cluster)), [(Resolver, Active), (Lattice, Before)]);
    let table = scores(&cluster);
    (10..28).for_each(|number| table.put(1, &document(number), None));
    assert_reads(&cluster, 1, 27);
    cluster.world.pass(60_000);
    assert_eq!(table.stored(), [20; 3]);
    assert_eq!(kinds(roll_back(&cluster, 1)), [(Resolver, Before), (Lattice, Active)]);
}

pub(super) fn admin<O: AdminOperation>(
    cluster: &Cluster,
    request: &O,
) -> Result<O::Response, RequestError> {
    let (node, call) = (Arc::clone(&cluster.nodes[&NodeId(2)]), request.to_call(None));
    let context = CallContext { id: RequestId(Uuid::nil()), timeout: Duration::from_secs(5) };
    let response = cluster.world.run(async move { node.admin(context, call).await })?;
    Ok(O::decode_response(response).unwrap())
}

/// The keys of `geo.scores` that a rollback of the module does not restore, read one to a page.
fn unrestored(cluster: &Cluster, module: ModuleId) -> Result<Vec<String>, RequestError> {
    let (mut request, mut found) = (ListConflictsRequest::default(), Vec::new());
    (request.table, request.limit) = (scores(cluster).name.to_string(), 1);
    request.unrestored_modules = vec![module.to_string()];
    loop {
        let page = admin(cluster, &request)?;
        assert!(page.conflicts.len() <= 1 && page.active_until_ms.is_some(), "{page:?}");
        for it in page.conflicts {
            let key = from_base64(&it.key_base64).unwrap();
            found.push(format!("{} {}", key.escape_ascii(), it.kind));
        }
        request.cursor = page.next;
        if request.cursor.is_none() {
            found.sort();
            return Ok(found);
        }
    }
}

#[test]
fn a_rollback_reports_the_keys_that_were_folded_or_written_back() {
    let cluster = Cluster::of(3);
    begin(&cluster, MAX);
    let table = scores(&cluster);
    let set = [("history".to_owned(), "0".to_owned())].into();
    let alter = AlterTableSettingsRequest { table: table.name.to_string(), set, reset: Vec::new() };
    let read = |key: &'static str| {
        let get = Request::Get(Get { key: key.into(), ..table.read() });
        let Ok(Outcome::Got(got)) = cluster.world.run(cluster.call(1, get)) else { panic!() };
        got
    };
    let write = |key, number, context| {
        let Request::Put(mut write) = put(key, &document(number), ConsistencyLevel::All) else {
            unreachable!()
        };
        (write.table, write.item.context) = (table.name.clone(), context);
        cluster.world.run(cluster.call(1, Request::Put(write))).unwrap();
    };
    let fold = |key| {
        (10..30).for_each(|number| write(key, number, None));
        read(key);
        cluster.world.pass(120_000);
    };
    admin(&cluster, &alter).unwrap();
    fold("restored");
    let wrong = register(&cluster, MIN, Strength::Lattice)[0].id;
    write("earlier", 1, None);
    write("earlier", 2, read("earlier").context);
    promote(&cluster);

    fold("folded");
    for key in ["rewritten", "written"] {
        (1..=2).for_each(|number| write(key, number, None));
        write(key, 1, read(key).context);
    }
    write("restored", 3, None);
    assert_eq!(texts(&read("restored")), [document(3)]);
    roll_back(&cluster, 1);
    assert_eq!(texts(&read("restored")), [document(29)]);
    assert_eq!(texts(&read("folded")), [document(10)]);

    cluster.world.pass(5_000);
    write("rewritten", 7, read("rewritten").context);
    // The restored version folds the wrong result again.
    fold("folded");
    let expected = ["folded folded", "rewritten unknown", "written written_back"];
    assert_eq!(unrestored(&cluster, wrong).unwrap(), expected);
    let refused = unrestored(&cluster, ModuleId([1; 32])).unwrap_err();
    assert_eq!(refused.code().name, "invalid_argument");
}

#[test]
fn an_import_in_a_datacenter_that_is_cut_off_is_recorded_afterwards_despite_a_restart() {
    let dcs = [(DcId(1), "us", 1), (DcId(2), "eu", 1), (DcId(3), "sa", 1)];
    let replication = [("us", 1), ("eu", 1), ("sa", 1)];
    let mut cluster = Cluster::replicated(&dcs, &replication, SyncPolicy::Always);
    begin(&cluster, MAX);
    let wrong = register(&cluster, MIN, Strength::Lattice)[0].id;
    promote(&cluster);
    cluster.world.pass(5_000);
    cluster.world.island.lock().insert(NodeId(2));
    cluster.world.pass(10_000);

    let (name, mut records) = (scores(&cluster).name, Vec::new());
    let (key, value) = ("copied".into(), document(1).into());
    Record { key, subkey: Bytes::new(), expires: None, value }.encode(&mut records);
    let import = ImportRowsRequest {
        table: name.to_string(),
        table_id: cluster.nodes[&NodeId(2)].store().catalog().table(&name).unwrap().id.0,
        consistency: "LOCAL_QUORUM".to_owned(),
        records: to_base64(&records),
        ..ImportRowsRequest::default()
    };
    admin(&cluster, &import).unwrap();
    let catalog = cluster.nodes[&NodeId(2)].store().catalog();
    assert_eq!(catalog.table_settings(&name).imported(), None);
    cluster.cut(NodeId(2), 1);
    cluster.world.island.lock().clear();
    cluster.world.pass(60_000);
    roll_back(&cluster, 1);
    assert_eq!(unrestored(&cluster, wrong).unwrap(), ["copied unknown", "key unknown"]);
}
