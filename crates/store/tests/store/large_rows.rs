//! A write that replaces one of many siblings costs its own size, and not that of its row.

use meridian_crdt::Delta;
use meridian_vfs::Fs;

use super::*;

const TABLE: &str = "ks.siblings";
const VALUE_BYTES: usize = 4 << 10;
const ROUNDS: usize = 4;

fn roomy(number: u32) -> Node {
    let options =
        StoreOptions { memtable_bytes: 64 << 20, total_memtable_bytes: 256 << 20, ..options() };
    Node::with(number, (MemFs::new(), MemMetadata::new()), options, number.into())
}

/// The bytes of its files, without the room that the log keeps at its end.
fn written_bytes(node: &Node) -> usize {
    node.store.sync().unwrap();
    let mut folders = vec![Path::new(DIR).to_owned()];
    let mut bytes = 0;
    while let Some(folder) = folders.pop() {
        for path in node.fs.list(&folder).unwrap().into_iter().map(|name| folder.join(name)) {
            match meridian_vfs::read_all(&node.fs, &path) {
                Ok(content) => bytes += content.iter().filter(|it| **it != 0).count(),
                Err(_) => folders.push(path),
            }
        }
    }
    bytes
}

#[test]
fn writers_that_each_replace_their_own_sibling_write_a_multiple_of_their_values() {
    for writers in [20, 80] {
        let (minter, replica) = (roomy(1), roomy(2));
        let (mut contexts, mut expected) = (vec![Context::default(); writers], Row::default());
        for (step, writer) in (0..writers).cycle().take(ROUNDS * writers).enumerate() {
            let (value, seen) = (format!("{step:x<VALUE_BYTES$}"), contexts[writer].clone());
            let delta: Delta = minter.put(TABLE, "key", &value, WriteContext::Seen(seen)).delta;
            replica.store.apply(&replica.row(TABLE, "key"), &delta, None, NOW).unwrap();
            contexts[writer].insert(delta.entry.dot);
            expected.apply(ConflictPolicy::Siblings, delta);
            if step % 7 == 0 {
                assert_eq!(minter.read(TABLE, "key").entries(), expected.entries(), "step {step}");
            }
        }
        for node in [minter, replica] {
            let (bytes, values) = (written_bytes(&node), ROUNDS * writers * VALUE_BYTES);
            assert!((values..4 * values).contains(&bytes), "{bytes} bytes for {values}");
            assert_eq!(node.restarted(9).read(TABLE, "key").entries(), expected.entries());
        }
    }
}
