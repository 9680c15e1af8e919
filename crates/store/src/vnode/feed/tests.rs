use super::topics::{MAX_UNUSED, UNUSED_POSITIONS};
use super::*;
use crate::format::key;

fn feed() -> Arc<Feed> {
    Arc::new(Feed::new(VnodeCount::new(128).unwrap()))
}

fn write(feed: &Feed, vnode: u32, name: &[u8]) {
    let stored = key::encode(0, name);
    feed.rows_changed(VnodeId(vnode), std::iter::once(("t", &stored[..])));
    feed.clock_changed(VnodeId(vnode));
}

fn subscribe(feed: &Arc<Feed>, prefix: &[u8]) -> Subscription {
    Subscription::new(Arc::clone(feed), &Interest::Prefix { table: "t", prefix }, None)
}

#[test]
fn a_topic_outlasts_the_gap_between_two_polls() {
    let feed = feed();
    let since = Some(subscribe(&feed, b"a").changes(None).position);
    write(&feed, 1, b"a1");
    write(&feed, 2, b"b1");
    assert_eq!(subscribe(&feed, b"a").changes(since).vnodes, Some(vec![VnodeId(1)]));
}

#[test]
fn a_subscriber_whose_topic_has_ended_gets_every_changed_vnode() {
    let feed = feed();
    let since = Some(subscribe(&feed, b"a").changes(None).position);
    (0..UNUSED_POSITIONS).for_each(|_| write(&feed, 100, b"b"));
    assert!(!feed.has_topics.load(SeqCst), "writers no longer lock");
    write(&feed, 2, b"a");
    let expected = Some(vec![VnodeId(2), VnodeId(100)]);
    assert_eq!(subscribe(&feed, b"a").changes(since).vnodes, expected);
}

#[test]
fn unused_topics_are_bounded() {
    let feed = feed();
    let first = subscribe(&feed, b"a").topic.clone();
    (0..MAX_UNUSED).for_each(|number| drop(subscribe(&feed, &number.to_be_bytes())));
    assert!(feed.state.lock().topics.get_mut(&first).is_none());
}
