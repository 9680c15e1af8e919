//! A scan finishes even if visiting the whole ring takes longer than one request may.

use meridian_service::Scan;
use meridian_types::ConsistencyLevel::All;

use super::*;

/// The number of keys and of pages.
fn scan_all(cluster: &Cluster, timeout: Duration) -> (usize, usize) {
    let Request::Get(Get { table, .. }) = get("", All) else { unreachable!() };
    let (prefix, consistency) = (Bytes::new(), All);
    let mut scan =
        Scan { table, cursor: None, limit: 100, prefix, with_values: false, consistency };
    let (mut keys, mut pages) = (0, 0);
    while pages == 0 || scan.cursor.is_some() {
        let (node, request) = (Arc::clone(&cluster.nodes[&NodeId(1)]), Request::Scan(scan.clone()));
        let context = CallContext { id: RequestId(Uuid::nil()), timeout };
        let outcome = cluster.world.run(async move { node.call(context, request).await });
        let Outcome::Page(page) = outcome.unwrap() else { panic!("not a page") };
        (keys, pages, scan.cursor) = (keys + page.rows.len(), pages + 1, page.next);
    }
    (keys, pages)
}

#[test]
fn a_page_ends_with_a_cursor_before_its_time_is_up() {
    let cluster = Cluster::replicated(&[(DcId(1), "dc", 5)], &[("dc", 3)], SyncPolicy::default());
    cluster.world.pass(10_000);
    (0..20).for_each(|key| cluster.put(1, &key.to_string(), "value", All));
    let began = cluster.world.wall();
    assert_eq!(scan_all(&cluster, Duration::from_secs(5)), (20, 1));
    let too_short = Duration::from_millis(cluster.world.wall().since(began) * 3 / 4);
    let (keys, pages) = scan_all(&cluster, too_short);
    assert_eq!(keys, 20);
    assert!(pages > 1);
}
