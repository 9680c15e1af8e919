//! What a node believes about the replicas that a peer is rebuilding.

use meridian_repair::message::RepairRequest;
use meridian_transport::Class;
use meridian_wire::replica::PeerMessage;

use super::*;

const OBSERVER: NodeId = NodeId(1);
const REBUILDER: NodeId = NodeId(3);

fn shown_as_rebuilding(cluster: &Cluster) -> u64 {
    let view = cluster.world.run(cluster.call(OBSERVER.0, Request::Cluster)).unwrap();
    let Outcome::Cluster(view) = view else { panic!("it was asked for the cluster") };
    view.nodes.iter().find(|node| node.id == REBUILDER).unwrap().unsound_vnodes
}

/// A cluster in which a rebuild cannot end, because no comparison gets a reply.
fn rebuilding() -> Cluster {
    let mut cluster = Cluster::of(3);
    cluster.world.pass(30_000);
    assert_eq!(shown_as_rebuilding(&cluster), 0);
    *cluster.world.lost.lock() = Some(compares_clocks);
    cluster.put(1, "a", "value", ConsistencyLevel::All);
    cluster.cut(REBUILDER, 1);
    cluster.world.sent.lock().clear();
    cluster
}

fn pass_until<T>(cluster: &Cluster, mut find: impl FnMut() -> Option<T>) -> T {
    let step = |_| {
        cluster.world.pass(10);
        find()
    };
    (0..6_000).find_map(step).unwrap()
}

/// Delivers a message from the time of a rebuild after its end, and returns what the observer shows.
fn after_late(is_chosen: fn(&PeerBody) -> bool) -> u64 {
    let cluster = rebuilding();
    let late = pass_until(&cluster, || {
        let sent = std::mem::take(&mut *cluster.world.sent.lock());
        let towards = sent.into_iter().filter(|it| (it.0, it.1) == (REBUILDER, OBSERVER));
        towards.map(|it| it.2).find(|it| is_chosen(&PeerMessage::decode(it.clone()).unwrap().body))
    });
    pass_until(&cluster, || (shown_as_rebuilding(&cluster) > 0).then_some(()));
    *cluster.world.lost.lock() = None;
    pass_until(&cluster, || (shown_as_rebuilding(&cluster) == 0).then_some(()));
    cluster.world.pass(100);
    cluster.world.hand(REBUILDER, OBSERVER, Class::Background, late);
    cluster.world.pass(10);
    shown_as_rebuilding(&cluster)
}

fn is_reply(body: &PeerBody) -> bool {
    matches!(body, PeerBody::RepairReply(RepairReply::Report(_)))
}

fn is_request(body: &PeerBody) -> bool {
    matches!(body, PeerBody::Repair(RepairRequest::Compare { .. }))
}

#[test]
fn a_comparison_carries_the_replica_states_of_its_sender() {
    let cluster = rebuilding();
    cluster.world.pass(5_000);
    assert!(shown_as_rebuilding(&cluster) > 0, "the observer gets no reply, but it gets requests");
    *cluster.world.lost.lock() = None;
    cluster.world.pass(60_000);
    assert_eq!(shown_as_rebuilding(&cluster), 0);
}

#[test]
fn a_late_reply_or_request_does_not_undo_the_end_of_a_rebuild() {
    assert_eq!([is_reply, is_request].map(after_late), [0, 0]);
}

#[test]
#[cfg(debug_assertions)]
fn without_its_version_a_late_message_undoes_the_end_of_a_rebuild() {
    meridian_types::leave_out(Some(meridian_types::Mutation::TakeLateStates));
    let shown = [is_reply, is_request].map(after_late);
    assert!(!shown.contains(&0), "{shown:?}");
}
