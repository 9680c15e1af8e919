//! Retries by write ID and watched keys, through whole nodes.

use meridian_crdt::typed::{Element, Operation};
use meridian_service::{
    Change, ChangeOutcome, KeyVersion, Program, Shows, Step, Transaction, TransactionOutcome,
};
use meridian_types::WriteId;

use super::counts::{create, sets};
use super::*;

const LEVEL: ConsistencyLevel = ConsistencyLevel::LocalQuorum;

fn change(key: &str, operation: Operation, id: Option<u8>) -> Request {
    Request::Change(Change {
        table: sets(),
        key: key.to_owned().into(),
        kind: None,
        replaces: false,
        condition: None,
        steps: vec![Step::new(operation)],
        pop: None,
        shows: Shows::After,
        consistency: LEVEL,
        write_id: id.map(|id| WriteId::from_bytes([id; 16])),
    })
}

fn run(cluster: &Cluster, request: Request) -> Result<ChangeOutcome, RequestError> {
    match cluster.world.run(cluster.call(1, request))? {
        Outcome::Changed(done) => Ok(done),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_retry_is_not_evaluated_again_after_its_leader_has_stopped() {
    let mut cluster = Cluster::of(3);
    create(&cluster);
    for is_retry in [false, true] {
        // Enough keys that every node leads some.
        for n in 0..24 {
            let sum = run(&cluster, change(&format!("n{n}"), Operation::Add(5), Some(1))).unwrap();
            assert_eq!(sum.steps[0].element, Some(Element::Value("5".into())));
            let added =
                run(&cluster, change(&format!("s{n}"), Operation::Insert("m".into()), Some(2)))
                    .unwrap();
            assert!(!added.steps[0].existed, "the reply of the first attempt");
        }
        if !is_retry {
            cluster.world.pass(100);
            cluster.stop(NodeId(3));
            cluster.world.pass(100);
        }
    }
}

pub(super) fn transact(
    cluster: &Cluster,
    node: u32,
    transaction: Transaction,
) -> TransactionOutcome {
    let node = Arc::clone(&cluster.nodes[&NodeId(node)]);
    let context = CallContext { id: RequestId(Uuid::nil()), timeout: Duration::from_secs(5) };
    cluster.world.run(async move { node.transact(context, transaction).await }).unwrap()
}

fn on_key(requests: Vec<Request>) -> Transaction {
    Transaction::new(sets(), vec!["k".into()], Program::Requests(requests), LEVEL)
}

fn watch(cluster: &Cluster) -> KeyVersion {
    let mut transaction = on_key(Vec::new());
    (transaction.read_only, transaction.with_versions) = (true, true);
    transact(cluster, 2, transaction).versions[0]
}

/// Whether a transaction that watches the key runs.
fn is_unchanged(cluster: &Cluster, version: KeyVersion) -> bool {
    let mut transaction = on_key(vec![change("{k}other", Operation::Add(1), None)]);
    transaction.watched = vec![("k".into(), version)];
    transact(cluster, 3, transaction).results.is_some()
}

#[test]
fn a_watch_notices_a_write_that_was_undone_and_an_expiry() {
    let cluster = Cluster::of(3);
    create(&cluster);
    // Versions belong to the leader, and the nodes of a new keyspace may still disagree on it.
    cluster.world.pass(60_000);
    let version = watch(&cluster);
    assert!(is_unchanged(&cluster, version) && is_unchanged(&cluster, version));

    let undone = [Operation::Insert("m".into()), Operation::Remove("m".into())];
    transact(&cluster, 1, on_key(undone.map(|operation| change("k", operation, None)).to_vec()));
    assert!(!is_unchanged(&cluster, version));

    let expiring = [Operation::Add(1), Operation::Expire(Some(cluster.world.wall().plus(2_000)))];
    transact(&cluster, 1, on_key(expiring.map(|operation| change("k", operation, None)).to_vec()));
    let version = watch(&cluster);
    assert!(is_unchanged(&cluster, version));
    cluster.world.pass(2_000);
    assert!(!is_unchanged(&cluster, version));
}
