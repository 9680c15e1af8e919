//! `tests/merge/documents` compares the results with those of Yjs itself.

use super::*;

fn merged(updates: &[&[u8]]) -> Result<Bytes, MergeFault> {
    merge(&Vec::from_iter(updates.iter().copied().map(Bytes::copy_from_slice)))
}

#[test]
fn a_gap_stays_open_until_its_update_arrives() {
    let (ab, c) = (BUILTIN.samples[0], BUILTIN.samples[1]);
    let with_gap = merged(&[ab, b"\x01\x01\x01\x03\x84\x01\x02\x01d\x00"]).unwrap();
    assert_eq!(merged(&[&with_gap, c]).unwrap(), b"\x01\x01\x01\x00\x04\x01\x01t\x04abcd\x00"[..]);
}

#[test]
fn a_collected_element_loses_its_content() {
    let (ab, without_b) = (BUILTIN.samples[0], BUILTIN.samples[3]);
    assert_eq!(merged(&[ab, without_b]).unwrap(), without_b);
}

#[test]
fn truncated_updates_false_lengths_and_deep_values_are_rejected() {
    for sample in BUILTIN.samples {
        assert!((0..sample.len()).all(|len| merged(&[&sample[..len]]).is_err()));
    }
    let list = b"\x01\x01\x01\x00\x08\x01\x01l";
    for (rest, why) in [
        (b"\xff\xff\xff\xff\x0f".to_vec(), "truncated"),
        (b"\x01\x75".repeat(100_000), "256 levels"),
        (b"\x01\x77\x01\xff\x00".to_vec(), "UTF-8"),
        (b"\x01\x78\x00\x00".to_vec(), "follows its end"),
    ] {
        let fault = merged(&[&[list, &rest[..]].concat()]).unwrap_err().to_string();
        assert!(fault.contains(why), "{fault}");
    }
}

#[test]
fn the_length_of_a_collected_range_costs_no_time() {
    let long = b"\x01\x01\x01\x00\x00\xff\xff\xff\xff\xff\xff\x7f\x00";
    assert_eq!(merged(&[long, BUILTIN.samples[0], long]).unwrap(), long[..]);
}
