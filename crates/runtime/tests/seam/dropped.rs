//! Tables that are changed, emptied and dropped, with nodes that hear of it late.

use meridian_service::{ChangeTable, CreateKeyspace, CreateTable, TableChange};
use meridian_types::{ConflictPolicy, TableEdit};
use meridian_wire::operations::{CreateUserRequest, DropKeyspaceRequest, ListUsersRequest};
use meridian_wire::replica::{CatalogMessage, CatalogReply};

use super::*;

const ALL: ConsistencyLevel = ConsistencyLevel::All;
const QUORUM: ConsistencyLevel = ConsistencyLevel::Quorum;

fn change(cluster: &Cluster, node: u32, change: TableChange) -> Result<bool, RequestError> {
    let change = ChangeTable { name: cities(), change, if_exists: false, force: false };
    match cluster.world.run(cluster.call(node, Request::ChangeTable(change)))? {
        Outcome::Created { new } => Ok(new),
        other => panic!("{other:?}"),
    }
}

/// Nothing is left to be done between the nodes, and what they know is the same.
fn assert_settled(cluster: &Cluster) {
    let vnodes = (0..1 << VNODE_BITS).map(meridian_types::VnodeId);
    let vnodes: Vec<_> = vnodes.collect();
    let digests = |node: &Arc<Node>| {
        let keyspace = node.store().catalog().keyspace("geo").unwrap().id;
        node.store().clock_digests(keyspace, &vnodes)
    };
    for node in cluster.nodes.values() {
        assert_eq!((node.hints_queued(), node.differing_vnodes()), (0, 0));
        assert!(node.condition().failure.is_none());
        assert_eq!(digests(node), digests(&cluster.nodes[&NodeId(1)]));
    }
}

fn drop_keyspace(cluster: &Cluster, name: &str) -> Result<bool, RequestError> {
    let request = DropKeyspaceRequest { name: name.to_owned(), if_exists: false };
    cluster.operate(1, request).map(|it| it.dropped)
}

fn create_keyspace(cluster: &Cluster, name: &str) {
    let (name, replication) = (name.to_owned(), BTreeMap::new());
    let create = CreateKeyspace { name, replication, if_not_exists: false };
    cluster.world.run(cluster.call(1, Request::CreateKeyspace(create))).unwrap();
}

#[test]
fn nothing_is_deleted_while_a_replica_is_unreachable() {
    let cluster = Cluster::of(5);
    cluster.put(1, "a", "old", ALL);
    create_keyspace(&cluster, "app");
    // The links still count as up.
    cluster.world.island.lock().extend([NodeId(4), NodeId(5)]);
    let answers = [
        change(&cluster, 1, TableChange::Truncate),
        change(&cluster, 1, TableChange::Drop),
        drop_keyspace(&cluster, "app"),
    ];
    let is_refused = |it: &_| matches!(it, Err(RequestError::Unavailable { .. }));
    assert!(answers.iter().all(is_refused), "{answers:?}");
    cluster.world.island.lock().clear();
    cluster.world.pass(30_000);
    assert_eq!(cluster.get(5, "a", ALL), ["old"]);
    assert_eq!(change(&cluster, 1, TableChange::Truncate), Ok(true));
}

#[test]
fn a_node_without_replicas_does_not_hold_up_a_deletion() {
    let dcs = [(DcId(1), "dc", 3), (DcId(2), "far", 3)];
    let mut cluster = Cluster::in_dcs(&dcs, SyncPolicy::default());
    cluster.stop(NodeId(6));
    cluster.world.pass(100);
    assert_eq!(change(&cluster, 1, TableChange::Truncate), Ok(true));
}

#[test]
fn roles_end_with_their_table_or_keyspace() {
    let mut cluster = Cluster::of(3);
    create_keyspace(&cluster, "app");
    let granted =
        ["admin:*", "read:app", "read:apple", "read:geo", "write:app.t", "write:geo.cities"];
    let (name, password) = ("ann".to_owned(), "a-long-password-for-ann".to_owned());
    let roles = granted.map(str::to_owned).to_vec();
    cluster.operate(2, CreateUserRequest { name, password, roles }).unwrap();
    let assert_roles = |cluster: &Cluster, expected: &[&str]| {
        for node in cluster.nodes.keys() {
            let mut users = cluster.operate(node.0, ListUsersRequest {}).unwrap().users;
            users[0].roles.sort();
            assert_eq!(users[0].roles, expected, "on node {node}");
        }
    };
    assert_eq!(change(&cluster, 1, TableChange::Truncate), Ok(true));
    assert_roles(&cluster, &granted);
    assert_eq!(change(&cluster, 1, TableChange::Drop), Ok(true));
    assert_roles(&cluster, &granted[..5]);

    cluster.stop(NodeId(3));
    drop_keyspace(&cluster, "app").unwrap_err();
    assert_roles(&cluster, &granted[..5]);
    cluster.start(NodeId(3), 1);
    assert_eq!(drop_keyspace(&cluster, "app"), Ok(true));
    assert_roles(&cluster, &["admin:*", "read:apple", "read:geo"]);
}

#[test]
fn a_hint_for_a_node_that_was_away_brings_no_row_back() {
    let mut cluster = Cluster::of(3);
    for key in ["a", "b", "c"] {
        cluster.put(1, key, "old", ALL);
    }
    cluster.stop(NodeId(3));
    cluster.world.pass(100);
    // A hint waits for node 3, which has the table as it was.
    cluster.put(1, "d", "old", QUORUM);
    cluster.world.pass(1_000);
    assert_eq!(cluster.nodes[&NodeId(1)].hints().counts(), BTreeMap::from([(NodeId(3), 1)]));
    let refused = change(&cluster, 2, TableChange::Truncate);
    assert!(matches!(refused, Err(RequestError::Unavailable { .. })), "{refused:?}");
    cluster.start(NodeId(3), 1);
    assert_eq!(change(&cluster, 2, TableChange::Truncate), Ok(true));
    cluster.put(1, "a", "new", QUORUM);
    assert_eq!(
        (cluster.get(1, "a", QUORUM), cluster.get(2, "b", QUORUM)),
        (vec!["new".into()], vec![])
    );
    cluster.world.pass(60_000);
    for node in 1..=3 {
        assert_eq!(cluster.get(node, "a", ALL), ["new"]);
        assert!(["b", "c", "d"].iter().all(|key| cluster.get(node, key, ALL).is_empty()));
    }
    assert_settled(&cluster);
}

fn has_catalog(body: &PeerBody) -> bool {
    matches!(
        body,
        PeerBody::Catalog(CatalogMessage::Publish(_))
            | PeerBody::CatalogReply(CatalogReply::Catalog(_))
    )
}

#[test]
fn who_has_not_heard_that_a_table_is_gone_acknowledges_nothing_alone() {
    let cluster = Cluster::of(3);
    cluster.put(1, "a", "old", ALL);
    *cluster.world.lost.lock() = Some(has_catalog);
    let dropped = change(&cluster, 1, TableChange::Drop);
    assert!(matches!(dropped, Err(RequestError::Timeout { .. })), "{dropped:?}");
    let late = cluster.world.run(cluster.call(2, put("a", "late", ALL)));
    assert!(late.is_err(), "node 1 does not take it");
    *cluster.world.lost.lock() = None;
    cluster.world.pass(60_000);
    for node in 1..=3 {
        let answer = cluster.world.run(cluster.call(node, put("a", "later", QUORUM)));
        assert!(matches!(answer, Err(RequestError::UnknownTable(_))), "{answer:?}");
    }
    assert_settled(&cluster);
}

#[test]
fn a_table_of_the_same_name_has_none_of_the_rows_and_may_be_of_another_kind() {
    let mut cluster = Cluster::of(3);
    cluster.put(1, "a", "old", ALL);
    assert_eq!(change(&cluster, 1, TableChange::Drop), Ok(true));
    let again = change(&cluster, 1, TableChange::Drop);
    assert!(matches!(again, Err(RequestError::UnknownTable(_))), "{again:?}");
    let options = TableOptions { policy: ConflictPolicy::Lww, ..TableOptions::default() };
    let create = CreateTable { name: cities(), options, if_not_exists: false };
    cluster.world.run(cluster.call(2, Request::CreateTable(create))).unwrap();
    assert_eq!(cluster.get(3, "a", ALL), [""; 0]);
    cluster.put(1, "a", "one", ALL);
    cluster.put(2, "a", "two", ALL);
    assert_eq!(cluster.get(3, "a", ALL), ["two"]);
    // What a node begins with names the first one: it stays gone.
    cluster.stop(NodeId(2));
    cluster.start(NodeId(2), 1);
    cluster.world.pass(60_000);
    assert_eq!(cluster.get(2, "a", ALL), ["two"]);
    assert_settled(&cluster);
}

#[test]
fn other_options_hold_for_what_is_written_from_then_on() {
    let cluster = Cluster::of(3);
    let edit = || TableChange::Alter(vec![TableEdit::DefaultTtl(Some(5_000))]);
    assert_eq!(change(&cluster, 1, edit()), Ok(true));
    assert_eq!(change(&cluster, 2, edit()), Ok(false));
    let Request::Put(mut put) = put("a", "short", ALL) else { unreachable!() };
    put.item.expiry = Expiry::TableDefault;
    cluster.world.run(cluster.call(3, Request::Put(put))).unwrap();
    assert_eq!(cluster.get(1, "a", ALL), ["short"]);
    cluster.world.pass(6_000);
    assert_eq!(cluster.get(1, "a", ALL), [""; 0]);
}
