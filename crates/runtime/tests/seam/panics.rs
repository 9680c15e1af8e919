//! What a panic does to a node.

use std::panic::{AssertUnwindSafe, catch_unwind};

use futures::future::BoxFuture;
use meridian_runtime::{Host, TokioHost, Transport};
use meridian_service::{Audience, Publication, Severity};
use meridian_types::{Millis, Mutation};
use meridian_wire::operations::CreateIndexRequest;

use super::folding::{collecting, entries, list, tags_with};
use super::*;

/// The production host, with a bug in a method that only one background task calls.
struct BrokenHost(TokioHost);

impl Host for BrokenHost {
    fn wall(&self) -> Millis {
        self.0.wall()
    }

    fn now(&self) -> Millis {
        self.0.now()
    }

    fn random(&self) -> u64 {
        self.0.random()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.spawn(task);
    }

    fn block(&self, work: Box<dyn FnOnce() + Send>) {
        self.0.block(work);
    }

    fn sleep(&self, until: Millis) -> BoxFuture<'static, ()> {
        self.0.sleep(until)
    }

    fn clients_ask(&self, _: bool) {
        panic!("a bug");
    }
}

async fn start_embedded(host: Arc<dyn Host>, metrics: &Arc<Metrics>) -> Node {
    let cluster = Cluster::replicated(&[(DcId(1), "dc", 1)], &[("dc", 1)], SyncPolicy::default());
    let (options, metadata) = (cluster.options(NodeId(1)), MemMetadata::default());
    let parts = Parts {
        host,
        fs: Arc::new(MemFs::new()),
        hints: Arc::new(Hints::in_memory(&metadata, HintLimits::default()).unwrap()),
        batches: Arc::new(Batches::in_memory(&metadata, MAX_BATCH_BYTES).unwrap()),
        registers: Arc::new(Registers::in_memory(&metadata, Incarnation(1)).unwrap()),
        metadata: Arc::new(metadata),
        links: Box::new(Transport::of(&options)),
    };
    Node::start_on(parts, options, Arc::clone(metrics)).await.unwrap()
}

fn severity_of(node: &Node, what: &str) -> Option<Severity> {
    node.findings().iter().find(|it| it.what == what).map(|it| it.severity)
}

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "this node runs in real time")]
async fn a_dead_background_task_fails_an_embedded_node_until_it_restarts() {
    let metrics = Arc::new(Metrics::new());
    let node = start_embedded(Arc::new(BrokenHost(TokioHost::new().unwrap())), &metrics).await;
    let poisoned = async {
        let mut every = tokio::time::interval(Duration::from_millis(20));
        while node.poisoned().is_none() {
            every.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), poisoned).await.unwrap();
    let what = "task `gauges` panicked: a bug";
    assert_eq!(node.poisoned().unwrap(), what);
    assert_eq!(severity_of(&node, what), Some(Severity::Failure));

    drop(node);
    let node = start_embedded(Arc::new(TokioHost::new().unwrap()), &metrics).await;
    assert_eq!(node.poisoned(), None);
}

#[test]
fn a_panic_that_a_client_causes_only_degrades_a_node() {
    struct Broken;
    impl Audience for Broken {
        fn hear(&self, _: &Publication) {
            panic!("a bug");
        }
    }
    let cluster = Cluster::of(3);
    let node = &cluster.nodes[&NodeId(2)];
    node.attend(Arc::new(Broken));
    let message = Publication { channel: "c".into(), message: "m".into(), sharded: false };
    cluster.nodes[&NodeId(1)].publish(&message);
    assert!(catch_unwind(AssertUnwindSafe(|| cluster.world.pass(100))).is_err());

    assert_eq!(severity_of(node, "task `peer message` panicked"), Some(Severity::Warning));
    assert_eq!(node.poisoned(), None);
    cluster.put(1, "key", "value", ConsistencyLevel::All);
}

#[cfg(debug_assertions)]
#[test]
fn a_row_that_makes_background_work_panic_is_set_aside() {
    let mut cluster = collecting();
    cluster.verification.every = Duration::from_secs(200);
    cluster.stop(NodeId(1));
    cluster.start(NodeId(1), 2);
    cluster.world.pass(5_000);
    let expiry = Expiry::At(cluster.world.wall().plus(10_000));
    // Both keys are in one vnode. Two writes leave operands for compaction to merge.
    for (key, value) in [("{k}bad", "panic"), ("{k}bad", "more"), ("{k}good", "value")] {
        let Request::Put(mut put) = put(key, value, ConsistencyLevel::All) else { unreachable!() };
        put.item.expiry = expiry;
        cluster.world.run(cluster.call(1, Request::Put(put))).unwrap();
    }
    let tags = tags_with(&cluster, &[("history", "0")]);
    (0..20).for_each(|n| tags.put(1, &list(n..n + 1), None));
    tags.put(1, r#"["panic"]"#, None);
    (1..=3).for_each(|node| _ = tags.get_from(node).unwrap());
    let mut index = CreateIndexRequest::default();
    (index.table, index.name, index.field) = (cities().to_string(), "i".into(), "n".into());

    meridian_types::leave_out(Some(Mutation::PanicOnRow));
    versions::admin(&cluster, &index).unwrap();
    for node in cluster.nodes.values() {
        node.store().compact(node.store().catalog().table(&cities()).unwrap().id).unwrap();
    }
    for _ in 0..12 {
        // This world has no periodic sync, and only durable reports count.
        cluster.put(1, "{k}other", "value", ConsistencyLevel::All);
        cluster.world.pass(60_000);
    }
    assert_eq!(cluster.stored("{k}good"), [0; 0], "the other rows are still collected");
    for node in cluster.nodes.values() {
        assert_eq!(node.poisoned(), None);
        assert!(node.findings().iter().all(|it| it.severity != Severity::Failure));
        for table in ["geo.cities", "geo.tags"] {
            let what = format!("1 row of {table} is set aside after a panic");
            assert_eq!(severity_of(node, &what), Some(Severity::Warning), "{:?}", node.findings());
        }
    }

    meridian_types::leave_out(None);
    assert_eq!(cluster.entries("{k}bad"), [2; 3], "nothing of it was removed");
    assert_eq!(entries(&tags, 1), 21);
    tags.put(1, "[]", tags.get_from(1).unwrap().context);
    cluster.world.pass(5_000);
    let what = "1 row of geo.tags is set aside after a panic";
    assert_eq!(severity_of(&cluster.nodes[&NodeId(1)], what), None, "the row has changed");
}
