//! Streams, resets and the recovery of orphans write many large rows in bounded WAL batches.

use meridian_store::{SyncPolicy, VnodeKind};
use meridian_types::VnodeId;
use meridian_vfs::{CrashChoice, Fs, read_all};

use super::indexes::define;
use super::lost::{full_pull, others, sound};
use super::pulls::keyspace;
use super::streams::stream_pages;
use super::*;

const TABLE: &str = "ks.siblings";
const VNODE: VnodeId = VnodeId(0);
const MIB: usize = 1 << 20;
const ROWS: usize = 16;

/// A node that keeps all its WAL.
fn open(number: u32, disks: (MemFs, MemMetadata), fresh: u64) -> Node {
    let (memtable_bytes, total_memtable_bytes, sync) = (64 * MIB, 256 * MIB, SyncPolicy::Always);
    let options = StoreOptions { memtable_bytes, total_memtable_bytes, sync, ..options() };
    Node::with(number, disks, options, fresh)
}

fn roomy(number: u32) -> Node {
    open(number, (MemFs::new(), MemMetadata::new()), number.into())
}

fn keys(node: &Node, width: usize) -> Vec<String> {
    let all = (0..).map(|n| format!("{n:width$}"));
    all.filter(|key| node.row(TABLE, key).vnode == VNODE).take(ROWS).collect()
}

fn segments(fs: &MemFs) -> Vec<std::path::PathBuf> {
    let names = fs.list(Path::new(DIR)).unwrap().into_iter();
    let logs = names.filter(|name| name.extension().is_some_and(|it| it == "log"));
    logs.map(|name| Path::new(DIR).join(name)).collect()
}

/// The size of each batch in the WAL (`docs/formats/lsm-wal.md`).
fn batches(node: &Node) -> Vec<usize> {
    node.store.sync().unwrap();
    let length = |at: &[u8]| u32::from_le_bytes(*at.first_chunk().unwrap()) as usize;
    let mut sizes = Vec::new();
    for segment in segments(&node.fs) {
        let bytes = read_all(&node.fs, &segment).unwrap();
        let mut chunks = &bytes[32..];
        while chunks.first() == Some(&0xa7) {
            let (mut payload, rest) = chunks[40..].split_at(length(&chunks[8..]));
            while !payload.is_empty() {
                sizes.push(length(&payload[12..]));
                payload = &payload[16 + length(&payload[12..])..];
            }
            chunks = rest;
        }
    }
    sizes
}

#[track_caller]
fn assert_pieces(sizes: &[usize], at_most: usize) {
    let (total, largest) = (sizes.iter().sum::<usize>(), sizes.iter().max().unwrap());
    assert!(total > 3 * at_most / 2 && *largest <= at_most, "{largest} of {total} bytes");
}

#[test]
fn a_stream_writes_the_index_entries_of_a_page_in_pieces() {
    let (source, replica) = (roomy(1), roomy(2));
    define(&replica, TABLE, Some(".to[]"));
    // Each index entry repeats its key, so a row derives 0.4 MB.
    let value = format!(r#"{{"to":{:?}}}"#, Vec::from_iter(0..100));
    // Only a replica that lacks many writes gets a stream.
    for key in keys(&source, 4_000).iter().cycle().take(8 * ROWS) {
        source.put(TABLE, key, &value, WriteContext::WhatIsHere);
    }
    assert!(stream_pages(&replica, &source, MIB, || ()).finish_stream().unwrap());
    assert_pieces(&batches(&replica), 3 * MIB);
}

#[test]
fn a_reset_and_the_recovery_of_its_orphans_rewrite_rows_in_pieces() {
    let (node, peers) = (roomy(1), [2, 3].map(Node::new));
    let (keys, value) = (keys(&node, 1), "v".repeat(MIB / 2));
    // A row keeps the context of a write that its replica has not received.
    let absent = Node::new(4);
    for key in &keys {
        absent.put(TABLE, key, "", WriteContext::None);
        node.put(TABLE, key, &value, WriteContext::Seen(absent.token(TABLE, key)));
    }
    node.store.flush().unwrap();
    // The later write shows that the damaged one was synced.
    for key in ["damaged", "later"] {
        node.put("ks.lww", key, &"v".repeat(1_000), WriteContext::None);
        node.store.sync().unwrap();
    }
    let (fs, metadata) =
        (node.fs.crash_clone(CrashChoice::KeepEverything), node.metadata.crash_clone());
    fs.flip_bit(segments(&fs).iter().max().unwrap(), 8 * 500).unwrap();

    let node = open(1, (fs, metadata), 50);
    assert_eq!(node.store.state(keyspace(), VNODE).kind, VnodeKind::Rebuilding);
    assert_pieces(&batches(&node), 2 * MIB);

    node.store.flush().unwrap();
    peers.iter().for_each(|peer| full_pull(&node.store, &peer.store, VNODE, Some(sound())));
    node.store.end_rebuild(keyspace(), VNODE, &others()).unwrap();
    assert_pieces(&batches(&node), 5 * MIB);
    assert!(keys.iter().all(|key| values(&node.read(TABLE, key)) == [value.as_str()]));
}
