//! The tuple encoding of sort keys.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use meridian_client::{SortKey, SortKeyPart};

#[test]
fn tuples_keep_their_order_and_decode() {
    let mut parts = vec![SortKeyPart::from(Bytes::from_static(b"\0\xff"))];
    parts.extend(["", "\0", "a", "a\0", "a\0b", "ab", "ü"].map(SortKeyPart::from));
    parts.extend(
        [i64::MIN, -65_536, -256, -255, -1, 0, 1, 255, 256, i64::MAX].map(SortKeyPart::from),
    );
    parts.push(u64::MAX.into());
    parts
        .extend([f64::NEG_INFINITY, -1.5, -0.0, 0.0, 5e-324, 1.5, f64::MAX].map(SortKeyPart::from));
    parts.extend([false, true].map(SortKeyPart::from));
    let mut previous = Bytes::new();
    for first in &parts {
        for second in &parts {
            let key = Bytes::from(SortKey::of(first.clone()).with(second.clone()));
            assert!(previous < key, "{first:?} {second:?}");
            assert_eq!(SortKey::decode(&key), Some(vec![first.clone(), second.clone()]));
            previous = key;
        }
    }
}

#[test]
fn the_bytes_are_those_of_the_tuple_layer() {
    let key = SortKey::of("a\0")
        .with(-256)
        .with(1.0)
        .with(true)
        .with(UNIX_EPOCH - Duration::from_nanos(1));
    assert_eq!(
        Bytes::from(key),
        &b"\x02a\0\xff\0\x12\xfe\xff\x21\xbf\xf0\0\0\0\0\0\0\x27\x13\xfe"[..]
    );
    for other in
        [&b"text"[..], b"\x02a", b"\x02\xfe\0", b"\x16\x01", b"\x15\0", b"\x0c\0\0\0\0\0\0\0\0"]
    {
        assert_eq!(SortKey::decode(other), None, "{other:?}");
    }
}
