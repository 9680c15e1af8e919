//! Whom a write wakes, and which vnodes a clock report must read.

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Wake, Waker};

use meridian_store::Interest;
use meridian_types::{KeyspaceId, VnodeId};

use super::*;

const TABLE: &str = "ks.lww";

#[derive(Default)]
struct WakeUps(AtomicUsize);

impl Wake for WakeUps {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

fn keyspace(node: &Node) -> KeyspaceId {
    node.table(TABLE).keyspace
}

/// Waits for each interest, makes a change, and returns the positions of those that it wakes.
fn woken(node: &Node, interests: &[Interest<'_>], change: impl FnOnce()) -> Vec<usize> {
    let poll = |wait: &mut Pin<Box<dyn Future<Output = ()>>>, wake_ups: &Arc<WakeUps>| {
        let waker = Waker::from(Arc::clone(wake_ups));
        wait.as_mut().poll(&mut std::task::Context::from_waker(&waker)).is_ready()
    };
    let mut waits = Vec::new();
    for interest in interests {
        let mut subscription = node.store.subscribe(keyspace(node), interest).unwrap();
        let since = Some(subscription.changes(None).position);
        let mut wait: Pin<Box<dyn Future<Output = ()>>> =
            Box::pin(async move { subscription.changed(since).await });
        let wake_ups = Arc::<WakeUps>::default();
        assert!(!poll(&mut wait, &wake_ups));
        waits.push((wait, wake_ups));
    }
    change();
    let mut woken = Vec::new();
    for (at, (wait, wake_ups)) in waits.iter_mut().enumerate() {
        let count = wake_ups.0.load(Ordering::Relaxed);
        assert_eq!(count, usize::from(poll(wait, wake_ups)), "{:?}", interests[at]);
        woken.extend((count > 0).then_some(at));
    }
    woken
}

fn put(node: &Node, table: &str, key: &str) {
    node.put(table, key, "value", WriteContext::None);
}

#[test]
fn a_write_wakes_only_the_watchers_of_its_key_however_many_others_wait() {
    let node = Node::new(1);
    for count in [90, 900] {
        let names = Vec::from_iter((0..count).map(|n| format!("quiet-{n}-")));
        let keys = names.iter().map(|it| Interest::Key { table: "lww", key: it.as_bytes() });
        let prefixes =
            names.iter().map(|it| Interest::Prefix { table: "lww", prefix: it.as_bytes() });
        let interests = Vec::from_iter(keys.chain(prefixes));
        let writes = || {
            (0..100).for_each(|n| put(&node, TABLE, &format!("quiet-{n}")));
            put(&node, "ks.siblings", "quiet-8-");
            put(&node, TABLE, "quiet-7-");
            put(&node, TABLE, "quiet-7-");
        };
        assert_eq!(woken(&node, &interests, writes), [7, count + 7]);
    }
}

#[test]
fn keys_and_prefixes_match_by_their_bytes() {
    let (node, long) = (Node::new(1), "k".repeat(300));
    let names = ["", "a", "a\0", "a\0\u{1}", "a\0b", "ab", "abc", "ac", "b", long.as_str()];
    let keys = names.map(|it| Interest::Key { table: "lww", key: it.as_bytes() });
    let prefixes = names.map(|it| Interest::Prefix { table: "lww", prefix: it.as_bytes() });
    for (at, key) in names.into_iter().enumerate().skip(1) {
        assert_eq!(woken(&node, &keys, || put(&node, TABLE, key)), [at]);
        let expected = Vec::from_iter((0..names.len()).filter(|it| key.starts_with(names[*it])));
        assert_eq!(woken(&node, &prefixes, || put(&node, TABLE, key)), expected);
    }
}

#[test]
fn dots_without_rows_wake_every_watcher_of_their_vnode() {
    let (node, peer) = (Node::new(1), Node::new(2));
    let vnode = node.row(TABLE, "deleted").vnode;
    let mut names = (0..).map(|n| format!("key-{n}"));
    let elsewhere = names.find(|key| node.row(TABLE, key).vnode != vnode).unwrap();
    let interests = [
        Interest::Key { table: "lww", key: b"deleted" },
        Interest::Key { table: "lww", key: elsewhere.as_bytes() },
        Interest::Prefix { table: "siblings", prefix: b"x" },
        Interest::Vnode(vnode),
        Interest::Vnode(VnodeId(1 - vnode.0)),
        Interest::Keyspace,
    ];
    assert_eq!(woken(&node, &interests, || put(&node, TABLE, &elsewhere)), [1, 4, 5]);
    put(&peer, TABLE, "deleted");
    let clock = peer.store.clock(keyspace(&peer), vnode);
    let join = || node.store.join_clock(keyspace(&node), vnode, &clock).unwrap();
    assert_eq!(woken(&node, &interests, join), [0, 2, 3, 5]);
}

#[test]
fn one_write_lists_one_vnode_however_many_there_are() {
    for (vnode_bits, count) in [(6, 64), (10, 1_024)] {
        let node = Node::with(1, Default::default(), StoreOptions { vnode_bits, ..options() }, 1);
        (0..count).for_each(|n| put(&node, TABLE, &format!("key-{n}")));
        let changes = |since| node.store.changed_vnodes(keyspace(&node), since).unwrap();
        let first = changes(None);
        assert_eq!(first.vnodes, None);
        put(&node, TABLE, "key");
        let second = changes(Some(first.position));
        assert_eq!(second.vnodes, Some(vec![node.row(TABLE, "key").vnode]));
        assert_eq!(changes(Some(second.position)).vnodes, Some(Vec::new()));
        assert_eq!(changes(Some(first.position)), second, "a reader takes nothing from another");
    }
}
