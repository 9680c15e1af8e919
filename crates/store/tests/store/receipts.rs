//! The receipts of a vnode move to another replica.

use meridian_crdt::VnodeClock;
use meridian_store::ReceiptPage;
use meridian_types::{VnodeId, WriteId};

use super::*;

/// A UUID of version 7.
fn id_at(time: Millis, number: u64) -> WriteId {
    let id = u128::from(time.0) << 80 | 7 << 76 | u128::from(number);
    WriteId::from_bytes(id.to_be_bytes())
}

/// The IDs lie in several periods, and every third has no time.
fn id(number: u64) -> WriteId {
    match number % 3 {
        0 => WriteId::from_bytes(u128::from(number).to_be_bytes()),
        _ => id_at(NOW.plus(number % 7 * 10_000), number),
    }
}

fn row(node: &Node, number: u64) -> RowKey {
    node.row("ks.lww", &number.to_string())
}

fn put(node: &Node, number: u64) {
    let write = LocalWrite { write_id: Some(id(number)), ..write("v", WriteContext::None) };
    node.store.mint(&row(node, number), write, NOW).unwrap();
}

fn pages(node: &Node, vnode: VnodeId) -> Vec<ReceiptPage> {
    let page = |after: &[u8]| node.store.receipt_page(row(node, 0).keyspace, &[vnode], after);
    let next = |last: &ReceiptPage| Some(page(last.next.as_ref()?).unwrap());
    std::iter::successors(Some(page(&[]).unwrap()), next).collect()
}

#[test]
fn a_replica_adopts_the_receipts_of_the_rows_that_it_has_pulled() {
    const PULLED: u64 = 4_400;
    let (source, target, vnode) = (Node::new(1), Node::new(2), VnodeId(1));
    let keyspace = row(&source, 0).keyspace;
    (0..PULLED / 2).for_each(|number| put(&source, number));
    source.store.rotate_receipts().unwrap();
    (PULLED / 2..PULLED).for_each(|number| put(&source, number));
    let complete = pages(&source, vnode);
    assert_eq!(complete.len(), 2);
    let pulled = BTreeMap::from([(vnode, VnodeClock::clone(&source.store.clock(keyspace, vnode)))]);
    (PULLED..PULLED + 20).for_each(|number| put(&source, number));
    for page in pages(&source, vnode) {
        target.store.adopt_receipts(keyspace, &pulled, &page.receipts).unwrap();
    }
    target.store.rotate_receipts().unwrap();
    assert!(pages(&target, vnode) == complete, "equal receipts give equal pages");
    for number in 0..PULLED + 20 {
        let row = row(&target, number);
        let is_known = target.store.knows_write(&target.table("ks.lww"), &row.key, id(number), NOW);
        assert_eq!(is_known, row.vnode == vnode && number < PULLED, "{number}");
    }
    assert!(target.store.adopt_receipts(keyspace, &pulled, &complete[0].receipts[..40]).is_err());
}

#[test]
fn the_latest_loss_of_receipts_outlasts_a_restart() {
    let node = Node::new(1);
    assert_eq!(node.store.receipts_lost_at(), Millis(0));
    node.store.note_lost_receipts(NOW.plus(1)).unwrap();
    node.store.note_lost_receipts(NOW).unwrap();
    let node = node.restarted(2);
    assert_eq!(node.store.receipts_lost_at(), NOW.plus(1));
    assert_eq!(pages(&node, VnodeId(0)), [ReceiptPage::default()]);
}
