//! `tests/merge/documents` checks merged and compacted values with Automerge itself.

use std::cell::Cell;
use std::io::{Read, repeat};

use flate2::Compression;
use flate2::read::DeflateEncoder;
use meridian_base::varint::put_bytes;

use super::chunk::{EMPTY_DOCUMENT, hash};
use super::*;

fn chunk(tag: u8, body: &[u8]) -> Vec<u8> {
    let mut out = [&EMPTY_DOCUMENT[..4], &hash(tag, body)[..4], &[tag]].concat();
    put_bytes(&mut out, body);
    out
}

/// A change with one column, padded so that it is worth compacting.
fn change(sequence: u8, spec: u8, column: &[u8]) -> Vec<u8> {
    let mut body = vec![0, 1, 0xaa, sequence, sequence, 0, 0, 0, 1, spec];
    put_bytes(&mut body, column);
    body.resize(40_000, 0);
    chunk(1, &body)
}

#[test]
fn chunks_are_kept_once_and_in_causal_order() {
    let [document, first, second] = BUILTIN.samples else { panic!("three samples") };
    let siblings = [[*second, first].concat().into(), [*first, document].concat().into()];
    assert_eq!(merge(&siblings).unwrap(), BUILTIN.samples.concat());
}

#[test]
fn damaged_chunks_are_rejected() {
    let sample = BUILTIN.samples[1];
    for at in 1..sample.len() {
        let mut damaged = sample.to_vec();
        damaged[at] ^= 1;
        assert!(merge(&[damaged.into()]).is_err() && merge(&[sample[..at].into()]).is_err());
    }
}

#[test]
fn decompression_is_bounded() {
    let mut body = Vec::new();
    let zeros = repeat(0).take(65 << 20);
    DeflateEncoder::new(zeros, Compression::fast()).read_to_end(&mut body).unwrap();
    assert!(merge(&[chunk(2, &body).into()]).unwrap_err().to_string().contains("64 MiB"));
}

#[test]
fn the_library_gets_no_chunk_that_expands_without_bound() {
    let many_changes = b"\x00\x00\x01\x01\x06\x00\xff\xff\xff\xff\x07\x00";
    for value in [
        change(1, 0x42, b"\xff\xff\xff\xff\x07\x01"),
        change(1, 0x70, b"\x7f\xff\xff\xff\xff\x07"),
        change(1, 0x15, &[&b"\xff\xff\x3f\x80\x20"[..], &[b'k'; 4096]].concat()),
        [chunk(0, many_changes), change(1, 0x42, b"")].concat(),
    ] {
        let fault = compact_automerge(value.into(), &|_| panic!("loaded")).unwrap_err();
        assert!(fault.to_string().contains("1 GiB"), "{fault}");
    }
}

#[test]
fn chunks_that_do_not_fit_together_are_loaded_in_rounds() {
    let million_operations = |sequence| change(sequence, 0x42, b"\xff\xff\x3f\x01");
    let loaded = Cell::new(0);
    let resave = |input: &[u8]| {
        let changes = input.len() / 40_000;
        assert!(changes <= 2);
        loaded.set(loaded.get() + changes);
        Ok(EMPTY_DOCUMENT.to_vec())
    };
    compact_automerge((1..=5).flat_map(million_operations).collect(), &resave).unwrap();
    assert_eq!(loaded.get(), 5);
}

#[test]
fn a_result_that_does_not_load_is_refused() {
    let resave = |input: &[u8]| match input {
        EMPTY_DOCUMENT => Err("mismatching heads".to_owned()),
        _ => Ok(EMPTY_DOCUMENT.to_vec()),
    };
    let compacted = compact_automerge(change(1, 0x42, b"").into(), &resave);
    assert!(matches!(compacted, Err(MergeFault::BadAnswer(_))), "{compacted:?}");
}
