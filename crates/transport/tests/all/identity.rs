//! Two processes with one node ID.

use std::cell::Cell;

use meridian_transport::{Class, HandshakeRefusal};
use meridian_types::Incarnation;

use crate::support::*;

#[tokio::test]
async fn a_second_process_is_refused_and_does_not_disturb_the_first() {
    // A copied data directory, and two processes of an older version.
    for (first, second, incarnation) in [(Some(profile(2)), Some(profile(3)), 0), (None, None, 9)] {
        let one = start_as(options(1), Some(profile(1))).await;
        let two = start_as(options(2), first).await;
        link(&one, &two).await;
        let mut options = options(2);
        options.handshake.incarnation = Incarnation(incarnation);
        let duplicate = start_as(options, second).await;
        duplicate.links.set_peers(vec![peer(1, one.addr())]);
        assert_eq!(duplicate.refused().await, HandshakeRefusal::DuplicateNode);
        assert_eq!(one.links.refusals(), [(two.id, HandshakeRefusal::DuplicateNode)]);
        two.send(one.id, Class::Foreground, "still linked").await;
        one.recorder.until("a message", |record| record.messages.len() == 1).await;
        assert_eq!(one.recorder.look(|record| record.changes.clone()), [(two.id, UP)]);
    }
}

#[tokio::test]
async fn a_restart_is_admitted_while_the_connections_of_the_crashed_process_are_still_open() {
    let (one, to_two, two, to_one) = two_with_proxies(|_| {}).await;
    to_two.cut();
    to_one.cut();
    let restarted = start_as(options(2), Some(profile(3))).await;
    one.links.set_peers(vec![peer(2, restarted.addr())]);
    restarted.links.set_peers(vec![peer(1, one.addr())]);
    let was_refused = Cell::new(false);
    eventually("linked", || {
        was_refused.set(was_refused.get() || !one.links.refusals().is_empty());
        restarted.links.is_up(one.id)
    })
    .await;
    assert!(!was_refused.get());

    // The first process was only partitioned. It has been replaced, so now it is the duplicate.
    to_one.heal();
    assert_eq!(two.refused().await, HandshakeRefusal::DuplicateNode);
}
