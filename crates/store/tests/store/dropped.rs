//! Tables that are gone: what still comes for them is known, and nothing is stored.

use meridian_types::VnodeId;
use meridian_types::catalog::DropHorizon;

use super::pulls::{keyspace, pull};
use super::*;

fn without(table: &str) -> Catalog {
    let mut catalog = catalog();
    assert!(catalog.drop_table(&table.parse().unwrap()));
    catalog
}

fn clocks(node: &Node) -> [u128; 2] {
    [0, 1].map(|vnode| node.store.clock(keyspace(), VnodeId(vnode)).digest())
}

#[test]
fn what_comes_for_a_table_that_is_gone_is_known_from_then_on() {
    let (a, b) = (Node::new(1), Node::new(2));
    let rows = ["ks.siblings", "ks.lww"].map(|name| a.row(name, "k"));
    let minted = ["ks.siblings", "ks.lww"].map(|name| a.put(name, "k", "x", WriteContext::None));
    b.store.join_catalog(&without("ks.siblings")).unwrap();
    assert!(b.store.is_dropped(rows[0].table) && !b.store.is_dropped(rows[1].table));
    for (row, minted) in rows.iter().zip(&minted) {
        let apply = || b.store.apply(row, &minted.delta, None, NOW).unwrap().new;
        assert!(apply() && !apply());
    }
    assert!(matches!(b.store.read(&rows[0]), Err(StoreError::UnknownTable(_))));
    assert!(b.store.mint(&rows[0], write("y", WriteContext::None), NOW).is_err());
    assert_eq!((clocks(&a), values(&b.read("ks.lww", "k"))), (clocks(&b), vec!["x".to_owned()]));
    // And after a start, whoever begins with the first catalog again.
    let b = b.restarted(9);
    assert!(b.store.is_dropped(rows[0].table));
    assert_eq!((clocks(&a), b.store.stats().tables.len()), (clocks(&b), 1));
}

#[test]
fn a_pull_goes_by_rows_of_a_table_that_is_gone_here() {
    let (a, b) = (Node::new(1), Node::new(2));
    for n in 0..50 {
        for table in ["ks.siblings", "ks.lww"] {
            a.put(table, &n.to_string(), "x", WriteContext::None);
        }
    }
    b.store.join_catalog(&without("ks.siblings")).unwrap();
    assert_eq!(pull(&b, &a), 50);
    assert_eq!(clocks(&a), clocks(&b));
    // The other way round there is nothing left to bring.
    assert_eq!(pull(&a, &b), 0);
}

/// The catalog of a cluster that has dropped and forgotten all tables of [`catalog`].
fn forgetful() -> Catalog {
    let mut catalog = catalog();
    assert!(["ks.siblings", "ks.lww"].iter().all(|it| catalog.drop_table(&it.parse().unwrap())));
    let mut horizon = Catalog::default();
    horizon.restore_table_horizon(DropHorizon { floor: 5, start: 9, ids: BTreeMap::new() });
    catalog.join(&horizon);
    catalog.restore_table_horizon(horizon.table_horizon().clone());
    assert_eq!(catalog.dropped().count() + catalog.dropped_tables().count(), 0);
    catalog
}

#[test]
fn a_node_that_was_down_for_long_discards_forgotten_tables() {
    let (a, b) = (Node::new(1), Node::new(2));
    let (row, minted) = (a.row("ks.lww", "k"), a.put("ks.lww", "k", "x", WriteContext::None));
    b.store.join_catalog(&forgetful()).unwrap();
    a.store.join_catalog(&forgetful()).unwrap();
    let a = a.restarted(9);
    assert!(a.store.is_dropped(row.table) && a.store.stats().tables.is_empty());
    // Its pending write is finished, and does not block a peer's clock.
    assert!(b.store.apply(&row, &minted.delta, None, NOW).unwrap().new);
    assert_eq!(clocks(&a), clocks(&b));
}

#[test]
fn old_dropped_keyspaces_are_released_without_a_restart() {
    let (node, mut catalog) = (Node::new(1), catalog());
    let mut ids = Vec::new();
    for _ in 0..12 {
        let replication = BTreeMap::from([("us".to_owned(), 3)]);
        ids.push(catalog.create_keyspace("tmp", replication, Version::default()).unwrap().id);
        node.store.join_catalog(&catalog).unwrap();
        assert!(catalog.drop_keyspace("tmp"));
        node.store.join_catalog(&catalog).unwrap();
    }
    let is_held = |id: &&meridian_types::KeyspaceId| node.store.begin(**id, &[]).is_ok();
    assert_eq!(Vec::from_iter(ids.iter().filter(is_held)), Vec::from_iter(&ids[3..]));
}
