//! Messages above the size limit of a frame.

use bytes::Bytes;
use meridian_transport::{Class, SendRefused};

use crate::support::*;

/// The pattern's length does not divide that of a fragment, so swapped fragments would show.
fn oversized() -> Bytes {
    b"abcdefg".repeat(3 << 20).into()
}

#[tokio::test]
async fn oversized_messages_arrive_in_order_and_do_not_crowd_out_small_ones() {
    let one = start_as(options(1), Some(profile(1))).await;
    let two = start_as(options(2), Some(profile(2))).await;
    link(&one, &two).await;
    let sent = ["first".into(), oversized(), "between".into(), oversized(), "last".into()];
    for message in &sent {
        assert_eq!(one.links.send(two.id, Class::Background, message.clone()), Ok(()));
    }
    two.recorder.until("all messages", |record| record.messages.len() == sent.len()).await;
    assert!(two.recorder.look(|record| record.of(Class::Background) == sent));
    assert_eq!(one.links.stats()[0].classes[1].1.queued_bytes, 0);
    let fragments = |node: &Node, peer| node.links.fragments_moved(peer, Class::Background);
    assert_eq!((fragments(&one, two.id), fragments(&two, one.id)), (168, 168));

    // The runtime has one thread, so nothing leaves the queue in between.
    let send = || one.links.send(two.id, Class::Background, sent[1].clone());
    assert_eq!((0..100).filter(|_| send().is_ok()).count(), 6);
    assert_eq!(send(), Err(SendRefused::Full));
}

#[tokio::test]
async fn an_older_peer_is_sent_no_fragments() {
    let (one, two) = (start_as(options(1), Some(profile(1))).await, start(options(2)).await);
    link(&one, &two).await;
    let refused = SendRefused::TooLarge { bytes: 21 << 20, limit: 16 << 20 };
    assert_eq!(one.links.send(two.id, Class::Background, oversized()), Err(refused));
    one.send(two.id, Class::Background, vec![7; 2 << 20]).await;
    two.recorder.until("the message", |record| record.messages.len() == 1).await;
    assert_eq!(one.links.fragments_moved(two.id, Class::Background), 0);
}
