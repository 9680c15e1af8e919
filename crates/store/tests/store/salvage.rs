//! Damage to any file costs only what is damaged, and is never silent.

use std::path::PathBuf;

use meridian_crdt::VnodeClock;
use meridian_store::{HintMemory, OtherReplicas, SledMetadata, SyncPolicy};
use meridian_types::VnodeId;
use meridian_vfs::{CrashChoice, Fs, read_all};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::pulls::{keyspace, pull};
use super::*;

const TABLE: &str = "ks.siblings";
const KEYS: usize = 400;

fn open(fs: &MemFs, vnode_bits: u32, fresh: u64) -> Result<Node, StoreError> {
    let (disk, metadata) = (Arc::new(fs.clone()), MemMetadata::new());
    let tiers = SledMetadata::simulated(
        disk.clone(),
        "/meta".as_ref(),
        metadata.clone(),
        HintMemory::default(),
    )?;
    let options =
        StoreOptions { vnode_bits, sync: SyncPolicy::Always, memtable_bytes: 1 << 20, ..options() };
    let (store, opened) = Store::open(
        disk,
        DIR.as_ref(),
        Arc::new(tiers),
        identity(1),
        options,
        Incarnation(fresh),
        NOW,
    )?;
    Ok(Node { number: 1, fs: fs.clone(), metadata, store, opened })
}

/// Restarts after each corrupt file, as a server does.
fn start(fs: &MemFs, vnode_bits: u32) -> Result<Node, StoreError> {
    let node = open(fs, vnode_bits, 50)?;
    let Err(damage) = node.store.page(table(TABLE), None, u64::MAX, KEYS, b"") else {
        return Ok(node);
    };
    assert!(node.store.note_damage(&damage)?, "{damage}");
    drop(node);
    open(fs, vnode_bits, 60)
}

fn value(key: usize) -> Option<String> {
    (!key.is_multiple_of(7)).then(|| format!("{key:0200}"))
}

fn vnodes(bits: u32) -> Vec<VnodeId> {
    (0..1 << bits).map(VnodeId).collect()
}

/// Every key is flushed, then overwritten or deleted. The last writes are only in the WAL.
fn filled(vnode_bits: u32) -> Node {
    let node = open(&MemFs::new(), vnode_bits, 1).unwrap();
    node.store.join_catalog(&catalog()).unwrap();
    node.store.begin(keyspace(), &vnodes(vnode_bits)).unwrap();
    (0..KEYS).for_each(|key| _ = node.put(TABLE, &key.to_string(), "old", WriteContext::None));
    for key in 0..KEYS {
        if key == 0 || key == KEYS - 20 {
            node.store.flush().unwrap();
        }
        let context = WriteContext::Seen(node.token(TABLE, &key.to_string()));
        let write =
            LocalWrite { value: value(key).map(Bytes::from), context, ..LocalWrite::default() };
        node.store.mint(&node.row(TABLE, &key.to_string()), write, NOW).unwrap();
        node.store.sync().unwrap();
    }
    node
}

fn wrong_keys(node: &Node) -> Vec<RowKey> {
    let is_wrong =
        |key: &usize| values(&node.read(TABLE, &key.to_string())) != value(*key).as_slice();
    (0..KEYS).filter(is_wrong).map(|key| node.row(TABLE, &key.to_string())).collect()
}

fn contents(fs: &MemFs, dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = fs.list(dir).unwrap().into_iter().map(|name| dir.join(name));
    let files = files.map(|file| (file.clone(), read_all(fs, &file).unwrap()));
    files.filter(|(_, bytes)| !bytes.is_empty()).collect()
}

/// Closes the node, and flips a bit in the middle of its largest SSTable.
fn flip_largest(node: Node) -> MemFs {
    node.store.close().unwrap();
    let mut files = contents(&node.fs, DIR.as_ref());
    files.retain(|file, _| file.extension().is_some_and(|it| it == "sst"));
    let (file, bytes) = files.into_iter().max_by_key(|(_, bytes)| bytes.len()).unwrap();
    node.fs.flip_bit(&file, bytes.len() as u64 * 4).unwrap();
    node.fs
}

#[test]
fn any_damaged_file_leaves_all_data_or_a_named_loss_or_an_unchanged_directory() {
    let Node { fs, store, .. } = filled(5);
    store.close().unwrap();
    let [mut whole, mut named, mut refused] = [0; 3];
    for dir in [DIR, "/meta/durable"].map(Path::new) {
        for ((file, mut bytes), seed) in
            (0..12).flat_map(|seed| contents(&fs, dir).into_iter().map(move |it| (it, seed)))
        {
            let used = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
            let random = xxh3_64_with_seed(file.as_os_str().as_encoded_bytes(), seed);
            let at = usize::try_from(random).unwrap() % used;
            match seed % 3 {
                0 => bytes.truncate(at),
                1 => bytes[at..used.min(at + 512)].fill(0),
                _ => bytes[at] ^= 1 << (at % 8),
            }
            let fs = fs.crash_clone(CrashChoice::KeepEverything);
            fs.create(&file).unwrap().append(&bytes).unwrap();
            let (before, what) = (contents(&fs, dir), format!("{}, seed {seed}", file.display()));
            let node = match start(&fs, 5) {
                Ok(node) => node,
                Err(error) => {
                    assert!(error.to_string().contains(file.to_str().unwrap()), "{what}: {error}");
                    assert!(contents(&fs, dir) == before, "{what}: files were changed");
                    refused += 1;
                    continue;
                }
            };
            let (wrong, unsound) = (wrong_keys(&node), node.store.unsound(keyspace(), &vnodes(5)));
            assert!(wrong.iter().all(|key| unsound.contains(&key.vnode)), "{what}");
            assert!(
                wrong.is_empty() || node.opened.lost.concat().contains(file.to_str().unwrap()),
                "{what}"
            );
            *(if wrong.is_empty() { &mut whole } else { &mut named }) += 1;
            node.store.accept_loss(keyspace(), &unsound).unwrap();
            for vnode in unsound {
                node.store.end_rebuild(keyspace(), vnode, &OtherReplicas::default()).unwrap();
            }
            // A block holds fewer than 50 new rows, and 512 bytes touch at most three blocks.
            let is_table = file.extension().is_some_and(|it| it == "sst");
            let most =
                if is_table { [KEYS, 150, 50][usize::try_from(seed % 3).unwrap()] } else { 0 };
            assert!(wrong_keys(&node).len() <= most, "{what}");
        }
    }
    assert!(whole > 10 && named > 10 && refused > 10, "{whole}, {named}, {refused}");
}

#[test]
fn a_bad_block_of_votes_rebuilds_only_their_vnodes() {
    let node = filled(5);
    for vnode in vnodes(5) {
        let vote =
            (0..500).flat_map(|n| xxh3_64_with_seed(&vnode.0.to_be_bytes(), n).to_be_bytes());
        node.store.put_vote_record((keyspace(), vnode), None, &Vec::from_iter(vote)).unwrap();
    }
    let node = start(&flip_largest(node), 5).unwrap();
    let (votes, unsound) =
        (node.store.vote_records().unwrap(), node.store.unsound(keyspace(), &vnodes(5)));
    assert!(votes.len() < 32 && unsound.len() <= 4, "{unsound:?}");
    assert!(
        vnodes(5).iter().all(|it| unsound.contains(it) || votes.iter().any(|vote| vote.1 == *it))
    );
}

#[test]
fn a_damaged_vnode_fetches_only_the_spans_that_differ() {
    let (node, peer, none) = (filled(1), Node::new(2), VnodeClock::default());
    pull(&peer, &node);
    let (node, mut fetched) = (start(&flip_largest(node), 1).unwrap(), 0);
    for vnode in node.store.unsound(keyspace(), &vnodes(1)) {
        let mut source = peer.store.pull_source((keyspace(), vnode), &none, true).unwrap();
        let clock = peer.store.clock(keyspace(), vnode);
        let (mut pull, mut after) =
            (node.store.begin_full_pull(keyspace(), vnode, clock).unwrap(), None);
        pull.try_stream().unwrap();
        loop {
            let (clock, held) = pull.held(after.as_ref(), (1, 1_000)).unwrap();
            let page =
                peer.store.page_of(&mut source, &none, (after.clone(), &held), 1_000).unwrap();
            match page.same {
                0 => {
                    _ = pull
                        .sweep(after.as_ref(), &page.rows, page.next.as_ref(), &page.clock)
                        .unwrap()
                }
                _ => assert!(pull.pass(page.next.as_ref(), &clock).unwrap()),
            }
            fetched += page.rows.len();
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        assert!(pull.finish_stream().unwrap());
    }
    assert!((1..70).contains(&fetched), "{fetched}");
    assert_eq!(wrong_keys(&node), []);
}

#[test]
fn a_synced_wal_that_is_cut_after_a_crash_makes_the_replica_suspect() {
    let fs = filled(1).fs;
    let (file, bytes) = contents(&fs, DIR.as_ref()).pop_last().unwrap();
    fs.truncate(&file, bytes.iter().rposition(|byte| *byte != 0).unwrap() / 2).unwrap();
    let node = start(&fs, 1).unwrap();
    assert!(node.opened.tail_lost && !wrong_keys(&node).is_empty());
    assert_eq!(node.store.unsound(keyspace(), &vnodes(1)), vnodes(1));
}
