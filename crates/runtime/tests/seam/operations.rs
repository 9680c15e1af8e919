//! The limits, deadlines and forwarding of admin operations.

use futures::future::join_all;
use meridian_service::AdminCall;
use meridian_wire::operations::{
    AdminOperation, CompactRequest, FlushRequest, GetTableActivityRequest,
};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(1);

/// Sends the calls to node 1 at the same time.
fn run(
    cluster: &Cluster,
    calls: Vec<AdminCall>,
    timeout: Duration,
) -> Vec<Result<Bytes, RequestError>> {
    let node = Arc::clone(&cluster.nodes[&NodeId(1)]);
    let context = CallContext { id: RequestId(Uuid::nil()), timeout };
    let all = async move { join_all(calls.into_iter().map(|it| node.admin(context, it))).await };
    cluster.world.run(all)
}

fn flush(node: &str) -> AdminCall {
    FlushRequest {}.to_call(Some(node.to_owned()))
}

fn has_sstables(cluster: &Cluster, node: u32) -> bool {
    cluster.nodes[&NodeId(node)].store().stats().tables.iter().any(|table| table.disk_bytes > 0)
}

#[test]
fn only_the_named_node_runs_an_operation() {
    let cluster = Cluster::of(3);
    cluster.put(1, "key", "value", ConsistencyLevel::All);
    run(&cluster, vec![flush("n-2")], TIMEOUT).remove(0).unwrap();
    assert_eq!([1, 2, 3].map(|node| has_sstables(&cluster, node)), [false, true, false]);
}

#[test]
fn operations_beyond_a_limit_are_refused_until_the_others_end() {
    let cluster = Cluster::of(3);
    let compact = CompactRequest { table: cities().to_string() }.to_call(None);
    for (call, limit) in [(flush("n-1"), 16), (compact, 1)] {
        let mut results = run(&cluster, vec![call.clone(); limit + 1], TIMEOUT);
        assert_eq!(results.pop().unwrap().unwrap_err().code().name, "overloaded");
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        run(&cluster, vec![call], TIMEOUT).remove(0).unwrap();
    }
}

#[test]
fn an_operation_that_times_out_has_an_unknown_effect_and_completes() {
    let cluster = Cluster::of(3);
    cluster.put(1, "key", "value", ConsistencyLevel::All);
    let error = run(&cluster, vec![flush("n-1")], Duration::ZERO).remove(0).unwrap_err();
    assert_eq!(error.effect(), Effect::Unknown, "{error}");
    cluster.world.pass(10);
    assert!(has_sstables(&cluster, 1));

    cluster.world.cut.store(true, Ordering::Relaxed);
    let error = run(&cluster, vec![flush("n-2")], TIMEOUT).remove(0).unwrap_err();
    assert_eq!(error.effect(), Effect::Unknown, "{error}");
}

#[test]
fn a_node_stops_only_after_its_running_operations() {
    let cluster = Cluster::of(3);
    let node = Arc::clone(&cluster.nodes[&NodeId(1)]);
    let context = CallContext { id: RequestId(Uuid::nil()), timeout: TIMEOUT };
    let call = CompactRequest { table: cities().to_string() }.to_call(None);
    let (during, stopped, after) = cluster.world.run(async move {
        let (during, stopped) = futures::join!(node.admin(context, call.clone()), node.stop());
        (during, stopped, node.admin(context, call).await)
    });
    during.unwrap();
    stopped.unwrap();
    assert_eq!(after, Err(RequestError::Stopping));
}

#[test]
fn unknown_operations_and_undecodable_requests_are_refused() {
    let cluster = Cluster::of(3);
    let unknown = AdminCall::new("Missing", Bytes::new(), None);
    let damaged = AdminCall::new("Compact", Bytes::from_static(&[0xff]), Some("n-2".to_owned()));
    for result in run(&cluster, vec![unknown, damaged], TIMEOUT) {
        assert_eq!(result.unwrap_err().code().name, "invalid_argument");
    }
}

#[test]
fn a_backup_learns_when_a_silent_minority_of_nodes_holds_a_quorum() {
    let cluster = Cluster::of(5);
    let silent_keyspaces = |silent: &[u32]| {
        *cluster.world.island.lock() = silent.iter().copied().map(NodeId).collect();
        let call = GetTableActivityRequest::default().to_call(None);
        let reply = run(&cluster, vec![call], 10 * TIMEOUT).remove(0).unwrap();
        GetTableActivityRequest::decode_response(reply).unwrap().silent_keyspaces
    };
    cluster.put(1, "key", "value", ConsistencyLevel::All);
    let replicas = Vec::from_iter((2..=5).filter(|node| cluster.entries_at(*node, "key") > 0));
    assert!(silent_keyspaces(&replicas[..1]).is_empty());
    assert!(silent_keyspaces(&replicas[..2]).iter().any(|it| it == cities().keyspace()));
}
