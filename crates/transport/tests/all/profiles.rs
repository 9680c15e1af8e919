//! Nodes compare their configuration during the handshake.

use meridian_transport::{HandshakeRefusal, NodeProfile};

use crate::support::*;

async fn pair(first: NodeProfile, second: Option<NodeProfile>) -> (Node, Node) {
    let (one, two) = (start_as(options(1), Some(first)).await, start_as(options(2), second).await);
    one.links.set_peers(vec![peer(2, two.addr())]);
    two.links.set_peers(vec![peer(1, one.addr())]);
    (one, two)
}

fn differs(difference: &str) -> HandshakeRefusal {
    HandshakeRefusal::OtherConfiguration { difference: difference.into() }
}

#[tokio::test]
async fn both_sides_name_the_setting_that_differs_until_it_is_corrected() {
    let with = |process, value| profile(process).with_setting("partitioner", value);
    let (one, two) = pair(with(1, "murmur3"), Some(with(2, "md5"))).await;
    let by_one = differs("partitioner is `md5` on the peer and `murmur3` on this node");
    let by_two = differs("partitioner is `murmur3` on the peer and `md5` on this node");
    assert_eq!((one.refused().await, two.refused().await), (by_one.clone(), by_two));
    two.links.close().await;
    assert_eq!(one.links.refusals(), [(two.id, by_one)]);

    let two = start_as(options(2), Some(with(3, "murmur3"))).await;
    link(&one, &two).await;
    assert_eq!(one.links.refusals(), []);
}

#[tokio::test]
async fn another_secret_is_refused() {
    let (one, _two) = pair(profile(1), Some(NodeProfile::new(2, b"another secret"))).await;
    assert_eq!(one.refused().await, differs("cluster.secret is not the same"));
}

#[tokio::test]
async fn older_peers_with_fewer_settings_or_no_profile_are_admitted() {
    for older in [None, Some(profile(2))] {
        let largest = profile(1).with_setting("new", "x".repeat(11 << 10));
        let (one, two) = pair(largest, older).await;
        one.up(two.id).await;
        two.up(one.id).await;
    }
}
