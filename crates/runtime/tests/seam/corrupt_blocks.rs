//! A node recovers from a corrupt block, whichever task reads it first.

use std::path::PathBuf;

use meridian_types::WriteId;

use super::*;

const DAMAGED: NodeId = NodeId(3);

/// A bit in the first data block of an SSTable. Opening the file does not read that block.
const BIT: u64 = 8 * 24;

const KEYS: u8 = 40;

/// A cluster whose third node has flushed its rows, clocks and receipts, and that node's SSTables.
fn flushed() -> (Cluster, Vec<PathBuf>) {
    let cluster = Cluster::of(3);
    cluster.world.pass(5_000);
    for key in 0..KEYS {
        let Request::Put(mut write) = put(&key.to_string(), "value", ConsistencyLevel::All) else {
            panic!("it makes a put");
        };
        write.item.write_id = Some(WriteId::from_bytes([key + 1; 16]));
        cluster.world.run(cluster.call(1, Request::Put(write))).unwrap();
    }
    cluster.world.pass(5_000);
    cluster.nodes[&DAMAGED].store().flush().unwrap();
    let files = cluster.disks[&DAMAGED].0.files().into_iter().map(|(path, _)| path);
    let sstables = files.filter(|it| it.extension().is_some_and(|it| it == "sst")).collect();
    (cluster, sstables)
}

#[test]
fn a_rebuild_ends_whichever_sstable_is_corrupt() {
    let mut restarts = 0;
    for nth in 0..flushed().1.len() {
        let (mut cluster, sstables) = flushed();
        cluster.disks[&DAMAGED].0.flip_bit(&sstables[nth], BIT).unwrap();
        cluster.cut(DAMAGED, 1);
        for life in 2..60 {
            cluster.world.pass(1_000);
            // The server exits, and its supervisor starts it again.
            if cluster.nodes[&DAMAGED].poisoned().is_some() {
                cluster.cut(DAMAGED, life);
                restarts += 1;
            }
        }
        assert_eq!(
            cluster.nodes[&DAMAGED].condition().lost.vnodes,
            0,
            "{}",
            sstables[nth].display()
        );
        for key in 0..KEYS {
            // A read that is the first to meet the block fails, and the node then restarts.
            let read = cluster.call(DAMAGED.0, get(&key.to_string(), ConsistencyLevel::All));
            match cluster.world.run(read) {
                Ok(Outcome::Got(got)) => assert_eq!(got.values.len(), 1),
                other => assert!(cluster.nodes[&DAMAGED].poisoned().is_some(), "{other:?}"),
            }
        }
    }
    assert!(restarts > 0, "no running node has read a corrupt block");
}
