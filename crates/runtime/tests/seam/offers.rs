//! How a minter settles an offer that no witness has answered.

use meridian_coordinator::message::{ReplicaReply, ReplicaRequest};
use meridian_coordinator::offer::OfferedWrite;
use meridian_types::WriteId;
use meridian_wire::replica::PeerMessage;

use super::*;

/// Whether a message would tell the minter that a witness has its write.
fn reveals_the_write(body: &PeerBody) -> bool {
    matches!(body, PeerBody::Reply(ReplicaReply::Written(_) | ReplicaReply::Withdrawn(_)))
        || compares_clocks(body)
}

fn has_sent_a_withdrawal(world: &World) -> bool {
    let sent = std::mem::take(&mut *world.sent.lock());
    sent.into_iter().any(|(from, _, bytes)| match PeerMessage::decode(bytes).unwrap().body {
        PeerBody::Request(ReplicaRequest::Withdraw(it)) => {
            from == NodeId(1) && matches!(it.write, OfferedWrite::Dot(..))
        }
        _ => false,
    })
}

/// The witnesses store a write and stay silent, and a read brings it to the minter while that
/// withdraws it.
fn settle_a_stored_offer() -> Cluster {
    let cluster = Cluster::of(3);
    cluster.world.pass(30_000);
    let Request::Put(mut write) = put("a", "value", ConsistencyLevel::Quorum) else {
        panic!("it makes a put");
    };
    write.item.write_id = Some(WriteId::from_bytes([7; 16]));
    *cluster.world.lost.lock() = Some(reveals_the_write);
    cluster.world.sent.lock().clear();
    let (world, read) =
        (Arc::clone(&cluster.world), cluster.call(1, get("a", ConsistencyLevel::All)));
    let repair = async move {
        while !has_sent_a_withdrawal(&world) {
            world.sleep(10).await;
        }
        read.await
    };
    let (_, read) =
        cluster.world.run(futures::future::join(cluster.call(1, Request::Put(write)), repair));
    assert_eq!(cluster.entries_at(1, "a"), 1, "{read:?}");
    cluster.world.pass(30_000);
    cluster
}

#[test]
fn an_offer_that_arrives_during_its_withdrawal_is_stored_once() {
    let cluster = settle_a_stored_offer();
    assert_eq!(cluster.entries("a"), [1, 1, 1]);
    assert!(!cluster.nodes[&NodeId(1)].store().has_reservations());
}

#[test]
#[cfg(debug_assertions)]
#[should_panic = "no replica has stored a void offer"]
fn an_assertion_stops_a_stored_offer_from_being_void() {
    meridian_types::leave_out(Some(meridian_types::Mutation::VoidUnansweredOffer));
    settle_a_stored_offer();
}
