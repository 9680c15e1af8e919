//! Clients that look for each key's node are sent to the one that leads it.

use meridian_coordinator::message::ReplicaRequest;
use meridian_crdt::typed::Operation;
use meridian_service::{Change, Shard, Shows, Step};
use meridian_types::Token;
use meridian_wire::replica::{PeerBody, PeerMessage};

use super::counts::{create, sets};
use super::*;

/// The slots of a node's view, each with where it leads to.
fn slots(cluster: &Cluster, node: u32) -> Vec<String> {
    let shards = cluster.nodes[&NodeId(node)].shards(&sets());
    let own = shards.iter().filter(|shard| shard.is_own).map(|shard| shard.node);
    assert_eq!(own.collect::<Vec<_>>(), [NodeId(node)]);
    let of = |shard: Shard| {
        let all = shard.slots.into_iter().flatten();
        all.map(move |slot| (slot, shard.address.clone()))
    };
    let slots: BTreeMap<u16, String> = shards.into_iter().flat_map(of).collect();
    assert_eq!(slots.len(), 16_384);
    slots.into_values().collect()
}

/// Whether a change that is asked for at a node is done there.
fn leads(cluster: &Cluster, node: u32, key: &str) -> bool {
    let change = Change {
        table: sets(),
        key: key.to_owned().into(),
        kind: None,
        replaces: false,
        condition: None,
        steps: vec![Step::new(Operation::Add(1))],
        pop: None,
        shows: Shows::After,
        consistency: ConsistencyLevel::LocalQuorum,
        write_id: None,
    };
    cluster.world.sent.lock().clear();
    cluster.world.run(cluster.call(node, Request::Change(change))).unwrap();
    let sent = std::mem::take(&mut *cluster.world.sent.lock());
    let is_handed_on = |bytes: Bytes| {
        let body = PeerMessage::decode(bytes).unwrap().body;
        matches!(
            body,
            PeerBody::Request(
                ReplicaRequest::Coordinate(_)
                    | ReplicaRequest::Attempt(_)
                    | ReplicaRequest::Transact(_)
            )
        )
    };
    !sent.into_iter().any(|(_, _, bytes)| is_handed_on(bytes))
}

#[test]
fn each_slot_has_the_node_that_leads_its_keys() {
    let dcs = [(DcId(1), "dc", 4), (DcId(2), "far", 1)];
    let mut cluster = Cluster::in_dcs(&dcs, SyncPolicy::default());
    create(&cluster);
    assert_eq!(cluster.nodes[&NodeId(1)].shards(&sets()), []);
    for (id, node) in &cluster.nodes {
        node.announce(format!("n{id}:6001"));
    }
    // Until every replica is known to have lost nothing: others lead until then.
    cluster.world.pass(60_000);
    let shown = slots(&cluster, 1);
    for node in 2..=4 {
        assert_eq!(slots(&cluster, node), shown, "all nodes say the same");
    }
    for node in 1..=4 {
        let share = shown.iter().filter(|address| **address == format!("n{node}:6001")).count();
        assert!((2_048..=6_144).contains(&share), "node {node} has {share} slots");
    }
    for key in 0..40 {
        let key = key.to_string();
        let slot = Partitioner::SlotMurmur3.token(key.as_bytes()).slot();
        assert_eq!(Token::of_slot(slot).slot(), slot);
        for node in 1..=4 {
            let is_shown = shown[usize::from(slot)] == format!("n{node}:6001");
            assert_eq!(leads(&cluster, node, &key), is_shown, "key {key} at node {node}");
        }
    }
    cluster.stop(NodeId(2));
    cluster.world.pass(100);
    let without = slots(&cluster, 1);
    assert!(!without.contains(&"n2:6001".to_owned()));
    let stay = |(now, before): (&String, &String)| now == before || before == "n2:6001";
    assert!(without.iter().zip(&shown).all(stay), "only what it had goes elsewhere");
}
