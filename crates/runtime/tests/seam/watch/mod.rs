//! Watches: a client that mirrors a table from the events must end with what the table holds.

mod events;
mod seeded;
mod without_writes;

use meridian_crdt::typed::{Element, Operation};
use meridian_service::{
    Change, ChangeTable, CreateTable, Delete, KeyOutcome, KeyPart, ReadKey, ReadValue, Shows, Step,
    TableChange, Watch, WatchEvent, WatchStream, WatchedKeys, WatchedState,
};
use meridian_topology::plan::{Edit, Knowledge};
use meridian_types::ConflictPolicy;
use meridian_types::ConsistencyLevel::{All, LocalQuorum};
use meridian_wire::client::DataOperation;
use meridian_wire::v1::ReadItemsRequest;

use super::*;

/// Long enough for tombstones of every policy to be collected.
const COLLECTION_MS: u64 = 20_000;

/// Keys and their sorted values or members.
type Contents = BTreeMap<String, Vec<String>>;

fn table() -> TableName {
    "geo.watched".parse().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn sorted(texts: impl Iterator<Item = String>) -> Vec<String> {
    let mut texts = Vec::from_iter(texts);
    texts.sort();
    texts
}

fn values(values: &[ReadValue]) -> Vec<String> {
    sorted(values.iter().map(|read| text(&read.value)))
}

/// The members of a set, or the values of a partition's items.
fn members(page: &KeyOutcome) -> Vec<String> {
    sorted(page.elements.iter().flat_map(|it| match &it.element {
        Element::Member(member) => vec![text(member)],
        Element::Value(page) => {
            let items = ReadItemsRequest::decode_response(page.clone()).unwrap().items;
            items.iter().flat_map(|it| &it.values).map(|it| text(&it.value)).collect()
        }
        other => panic!("unexpected {other:?}"),
    }))
}

/// A cluster that collects tombstones, and its watched table.
struct Watched {
    cluster: Cluster,
    policy: ConflictPolicy,
    life: u64,
}

impl Watched {
    fn new(dcs: &[(DcId, &str, u32)], replication: &[(&str, u8)], policy: ConflictPolicy) -> Self {
        // Only durable writes are collected, and this world has no thread for the periodic sync.
        let mut cluster = Cluster::replicated(dcs, replication, SyncPolicy::Always);
        let options = TableOptions { policy, ..TableOptions::default() };
        let create = CreateTable { name: table(), options, if_not_exists: false };
        cluster.world.run(cluster.call(1, Request::CreateTable(create))).unwrap();
        cluster.world.pass(5_000);
        cluster.collects = true;
        cluster.collection.every = Duration::from_secs(2);
        cluster.collection.max_skew = Duration::from_secs(1);
        let mut watched = Self { cluster, policy, life: 0 };
        watched.restart_all();
        watched
    }

    fn of(nodes: u32, replicas: u8, policy: ConflictPolicy) -> Self {
        Self::new(&[(DcId(1), "dc", nodes)], &[("dc", replicas)], policy)
    }

    fn restart(&mut self, node: NodeId) {
        self.life += 1;
        self.cluster.stop(node);
        // Requests that still wait in the stopped node lock its disk, so it starts from a copy.
        self.cluster.cut(node, self.life);
    }

    fn restart_all(&mut self) {
        for node in Vec::from_iter(self.cluster.nodes.keys().copied()) {
            self.restart(node);
            self.cluster.world.pass(1_000);
        }
    }

    /// Sets a key or adds a member; without a value, deletes the key.
    fn write(
        &self,
        (node, consistency): (u32, ConsistencyLevel),
        key: &str,
        value: Option<&str>,
    ) -> Result<(), RequestError> {
        let (table, key) = (table(), Bytes::from(key.to_owned()));
        let value = value.map(|value| Bytes::from(value.to_owned()));
        let request = if self.policy == ConflictPolicy::Typed {
            Request::Change(Change {
                table,
                key,
                kind: None,
                replaces: false,
                condition: None,
                steps: vec![Step::new(value.map_or(Operation::Clear, Operation::Insert))],
                pop: None,
                shows: Shows::Nothing,
                consistency,
                write_id: None,
            })
        } else if value.is_some() {
            let item = PutItem { key, value, expiry: Expiry::Never, context: None, write_id: None };
            Request::Put(Put { table, item, condition: None, consistency, with_context: false })
        } else {
            let (context, write_id, report_existed) = (None, None, false);
            Request::Delete(Delete { table, key, context, write_id, consistency, report_existed })
        };
        self.cluster.world.run(self.cluster.call(node, request)).map(drop)
    }

    fn set(&self, key: &str, value: &str) {
        self.write((1, LocalQuorum), key, Some(value)).unwrap();
    }

    fn delete(&self, key: &str) {
        self.write((1, LocalQuorum), key, None).unwrap();
    }

    /// What all replicas hold of some keys.
    fn read(&self, keys: impl Iterator<Item = String>) -> Contents {
        let read = |key: &str| {
            let (table, key, consistency) = (table(), key.to_owned().into(), All);
            let part = KeyPart::Page { after: None, limit: 1_000 };
            let request = match self.policy {
                ConflictPolicy::Typed => {
                    Request::ReadKey(ReadKey { table, key, field: None, part, consistency })
                }
                _ => Request::Get(Get { table, key, consistency, with_context: false }),
            };
            match self.cluster.world.run(self.cluster.call(1, request)).unwrap() {
                Outcome::Key(page) => members(&page),
                Outcome::Got(got) => values(&got.values),
                other => panic!("unexpected {other:?}"),
            }
        };
        keys.map(|key| (key.clone(), read(&key))).filter(|(_, held)| !held.is_empty()).collect()
    }

    /// The number of tombstones and values that the nodes have of a plain key.
    fn entries(&self, key: &str) -> usize {
        let of = |node: &Arc<Node>| {
            let table = node.store().catalog().table(&table()).cloned().unwrap();
            let row = node.store().row_key(&table, key.to_owned().into());
            node.store().read(&row).unwrap().row.entries().len()
        };
        self.cluster.nodes.values().map(of).sum()
    }
}

/// A client that keeps a copy of the watched keys.
pub(super) struct Mirror {
    pub(super) watch: Watch,
    stream: Option<Box<dyn WatchStream>>,
    pub(super) contents: Contents,
    changes: usize,
    initial_done: bool,
}

impl Mirror {
    pub(super) fn new(keys: WatchedKeys, initial: bool) -> Self {
        let mut watch = Watch::new(table(), keys);
        watch.initial = initial;
        Self { watch, stream: None, contents: Contents::new(), changes: 0, initial_done: false }
    }

    fn of_table(cluster: &Cluster, node: u32) -> Self {
        let mut mirror = Self::new(WatchedKeys::ALL, false);
        mirror.connect(cluster, node).unwrap();
        mirror
    }

    /// Opens a stream from the last checkpoint, and takes its first event.
    pub(super) fn connect(&mut self, cluster: &Cluster, node: u32) -> Result<(), RequestError> {
        let (node, watch) = (Arc::clone(&cluster.nodes[&NodeId(node)]), self.watch.clone());
        let context = CallContext { id: RequestId(Uuid::nil()), timeout: Duration::from_secs(5) };
        self.stream = None;
        self.stream = Some(cluster.world.run(async move { node.watch(context, watch).await })?);
        self.take(cluster, 1, 1)
    }

    /// Takes at most so many events within a time.
    fn take(&mut self, cluster: &Cluster, most: usize, millis: u64) -> Result<(), RequestError> {
        let Some(mut stream) = self.stream.take() else { return Ok(()) };
        let mut time = cluster.world.sleep(millis);
        let (events, ended) = cluster.world.run(async move {
            let mut events = Vec::new();
            while events.len() < most {
                match futures::future::select(stream.next(), &mut time).await {
                    futures::future::Either::Left((Ok(event), _)) => events.push(event),
                    futures::future::Either::Left((Err(error), _)) => return (events, Err(error)),
                    futures::future::Either::Right(_) => break,
                }
            }
            (events, Ok(stream))
        });
        events.into_iter().for_each(|event| self.apply(event));
        ended.map(|stream| self.stream = Some(stream))
    }

    fn apply(&mut self, event: WatchEvent) {
        match event {
            WatchEvent::Change(change) => {
                self.changes += 1;
                match (text(&change.key), change.state) {
                    (key, WatchedState::Deleted) => self.contents.remove(&key),
                    (key, WatchedState::Plain(read)) => self.contents.insert(key, values(&read)),
                    (key, WatchedState::Typed(page)) => self.contents.insert(key, members(&page)),
                };
            }
            WatchEvent::Delta(change) => {
                let added = match &change.state {
                    WatchedState::Plain(added) => values(added),
                    WatchedState::Typed(page) => members(page),
                    WatchedState::Deleted => panic!("{change:?}"),
                };
                self.contents.entry(text(&change.key)).or_default().extend(added);
            }
            WatchEvent::Checkpoint(checkpoint) => {
                self.watch.cursor = Some(checkpoint.cursor);
                self.initial_done = checkpoint.initial_done;
            }
            _ => {}
        }
    }

    /// Follows the stream for a second, and returns the keys that exist.
    pub(super) fn keys(&mut self, cluster: &Cluster) -> Vec<&str> {
        self.take(cluster, usize::MAX, 1_000).unwrap();
        self.contents.keys().map(String::as_str).collect()
    }
}

#[test]
fn a_watch_delivers_only_its_keys_and_old_ones_only_on_request() {
    for policy in [ConflictPolicy::Lww, ConflictPolicy::Typed] {
        let watched = Watched::of(5, 3, policy);
        let cluster = &watched.cluster;
        ["a-old", "b-old", "gone"].into_iter().for_each(|key| watched.set(key, "1"));
        watched.delete("gone");
        cluster.world.pass(100);
        let mut mirrors = [
            Mirror::new(WatchedKeys::Key("a".into()), false),
            Mirror::new(WatchedKeys::Prefix("a".into()), false),
            Mirror::new(WatchedKeys::Prefix("a".into()), true),
            Mirror::new(WatchedKeys::ALL, true),
        ];
        mirrors.iter_mut().for_each(|mirror| mirror.connect(cluster, 5).unwrap());
        assert_eq!(mirrors.each_ref().map(|it| it.initial_done), [true, true, false, false]);
        ["a", "ab", "b"].into_iter().for_each(|key| watched.set(key, "2"));
        cluster.put(1, "a-of-another-table", "2", LocalQuorum);
        let keys = mirrors.each_mut().map(|mirror| mirror.keys(cluster).join(" "));
        assert_eq!(keys, ["a", "a ab", "a a-old ab", "a a-old ab b b-old"], "{policy:?}");
        assert!(mirrors.iter().all(|mirror| mirror.initial_done));
        watched.delete("a");
        assert_eq!(mirrors[0].keys(cluster), [""; 0]);
    }
}

#[test]
fn a_slow_watcher_gets_the_latest_state_and_not_every_write() {
    let watched = Watched::of(3, 3, ConflictPolicy::Lww);
    let mut mirror = Mirror::of_table(&watched.cluster, 2);
    (0..200).for_each(|n| watched.set("hot", &n.to_string()));
    let large = "x".repeat(100_000);
    (0..60).for_each(|n| watched.set(&format!("large-{n}"), &large));
    assert_eq!(mirror.keys(&watched.cluster).len(), 61);
    assert_eq!((mirror.changes, &mirror.contents["hot"][..]), (61, &["199".to_owned()][..]));
}

#[test]
fn collected_deletes_are_delivered_also_after_a_restart() {
    for policy in [ConflictPolicy::Siblings, ConflictPolicy::Lww] {
        let mut watched = Watched::of(3, 3, policy);
        let mut mirrors = [1, 2].map(|node| Mirror::of_table(&watched.cluster, node));
        watched.set("a", "1");
        for mirror in &mut mirrors {
            assert_eq!(mirror.keys(&watched.cluster), ["a"]);
            mirror.stream = None;
        }
        watched.delete("a");
        for _ in 0..COLLECTION_MS / 1_000 {
            // LWW collection waits for a sync, which in this world only a write causes.
            watched.cluster.put(1, "of-another-table", "1", All);
            watched.cluster.world.pass(1_000);
        }
        assert_eq!(watched.entries("a"), 0, "{policy:?}");
        mirrors[0].connect(&watched.cluster, 3).unwrap();
        assert_eq!(mirrors[0].keys(&watched.cluster), [""; 0]);
        mirrors[0].stream = None;
        watched.restart_all();
        mirrors[1].connect(&watched.cluster, 3).unwrap();
        assert_eq!(mirrors[1].keys(&watched.cluster), [""; 0]);
        mirrors[0].connect(&watched.cluster, 3).unwrap();
    }
}

#[test]
fn a_new_owner_serves_a_live_watch_and_refuses_one_that_missed_a_collected_delete() {
    let watched = Watched::of(3, 1, ConflictPolicy::Siblings);
    let (cluster, keys) = (&watched.cluster, || (0..40).map(|n| format!("key-{n}")));
    let [mut live, mut absent] = [1, 2].map(|node| Mirror::of_table(cluster, node));
    keys().for_each(|key| watched.set(&key, "1"));
    assert_eq!(absent.keys(cluster).len(), 40);
    absent.stream = None;
    keys().for_each(|key| watched.delete(&key));
    live.take(cluster, usize::MAX, COLLECTION_MS).unwrap();
    assert_eq!(keys().map(|key| watched.entries(&key)).sum::<usize>(), 0);
    cluster.change(1, 1, &[Edit::Leave(NodeId(3))], &Knowledge::default());
    for key in keys() {
        watched.set(&format!("new-{key}"), "2");
        live.take(cluster, usize::MAX, 100).unwrap();
    }
    assert_eq!(cluster.settle(1).len(), 2);
    live.take(cluster, usize::MAX, 15_000).unwrap();
    assert_eq!(live.keys(cluster).len(), 40);
    assert!(absent.connect(cluster, 1).unwrap_err().is_cursor_expired());
}

#[test]
fn a_truncation_ends_a_watch_and_its_cursor() {
    let watched = Watched::of(3, 3, ConflictPolicy::Lww);
    let (cluster, mut mirror) = (&watched.cluster, Mirror::of_table(&watched.cluster, 2));
    let truncate = ChangeTable {
        name: table(),
        change: TableChange::Truncate,
        if_exists: false,
        force: false,
    };
    cluster.world.run(cluster.call(1, Request::ChangeTable(truncate))).unwrap();
    assert!(mirror.take(cluster, usize::MAX, 5_000).unwrap_err().is_cursor_expired());
    assert!(mirror.connect(cluster, 3).unwrap_err().is_cursor_expired());
}

#[test]
fn a_vnode_without_a_live_replica_ends_the_watch_with_a_retryable_error() {
    let mut watched = Watched::of(2, 1, ConflictPolicy::Lww);
    let mut mirror = Mirror::of_table(&watched.cluster, 1);
    watched.cluster.stop(NodeId(2));
    assert!(mirror.take(&watched.cluster, usize::MAX, 30_000).unwrap_err().is_retryable());
    assert!(mirror.connect(&watched.cluster, 1).unwrap_err().is_retryable());
}

#[test]
fn the_number_of_watches_is_limited() {
    let watched = Watched::of(1, 1, ConflictPolicy::Lww);
    let open = |keys: WatchedKeys| {
        let mut mirror = Mirror::new(keys, false);
        mirror.connect(&watched.cluster, 1).map(|()| mirror)
    };
    let key = || WatchedKeys::Key("k".into());
    // A watch of a table counts as 16 of a key.
    let all = (0..1_023).map(|_| WatchedKeys::ALL).chain((0..16).map(|_| key()));
    let mut mirrors: Vec<Mirror> = all.map(|keys| open(keys).unwrap()).collect();
    assert!(matches!(open(key()), Err(RequestError::Overloaded { .. })));
    let mut other = Watch::new(table(), WatchedKeys::Key("k".into()));
    other.holder = meridian_service::pool::Holder::of("another user");
    let node = Arc::clone(&watched.cluster.nodes[&NodeId(1)]);
    let context = CallContext { id: RequestId(Uuid::nil()), timeout: Duration::from_secs(1) };
    watched.cluster.world.run(async move { node.watch(context, other).await.map(drop) }).unwrap();
    mirrors.pop();
    open(key()).unwrap();
}
