//! The stored write IDs of clients, which outlast restarts and [the table in memory](super::write_ids).
//!
//! Receipts go to one of two trees. A rotation empties the other and continues there, so a receipt
//! lasts at least from one rotation to the next. `docs/formats/store.md` has the encoding.

use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use meridian_crdt::{Delta, fingerprint};
use meridian_lsm::{Compaction, Db, Tiers, Tree, TreeConfig, WriteBatch};
use meridian_types::varint::{DecodeError, Reader, put_bytes};
use meridian_vfs::patiently;

use super::write_ids::{KnownGroup, Name, SavedReply};
use crate::error::StoreError;
use crate::options::StoreOptions;

/// The `1` is the version of the format.
pub(crate) const TREES: [&str; 2] = ["receipts1-a", "receipts1-b"];

const MEMTABLE_BYTES: usize = 4 << 20;

/// A larger reply is left out, and a retry then learns only that it must not run.
const MAX_REPLY_BYTES: usize = 64 << 10;

const KEY_BYTES: usize = 28;
const WHAT: &str = "receipt";

pub(crate) fn tree_configs(options: &StoreOptions) -> [TreeConfig; 2] {
    TREES.map(|name| TreeConfig {
        memtable_bytes: MEMTABLE_BYTES.min(options.memtable_bytes),
        compaction: Compaction::SizeTiered(Tiers::default()),
        ..TreeConfig::new(name)
    })
}

/// A receipt that is not stored yet.
pub(crate) struct Receipt {
    tree: Tree,
    key: [u8; KEY_BYTES],
    value: Vec<u8>,
}

impl Receipt {
    pub(crate) fn add_to(self, batch: &mut WriteBatch) {
        batch.put(&self.tree, self.key, self.value);
    }
}

pub(crate) struct Receipts {
    db: Db,
    configs: [TreeConfig; 2],
    /// The first gets new receipts. The second is missing during a rotation, and after a failed one.
    trees: ArcSwap<Vec<Tree>>,
}

impl Receipts {
    pub(super) fn new(db: Db, options: &StoreOptions) -> Self {
        let trees = ArcSwap::from_pointee(TREES.iter().filter_map(|name| db.tree(name)).collect());
        Self { db, configs: tree_configs(options), trees }
    }

    pub(super) fn issue(&self, name: Name, delta: Option<&Delta>, reply: &[u8]) -> Option<Receipt> {
        let tree = self.trees.load().first()?.clone();
        Some(Receipt { tree, key: key_of(name), value: encode(delta, reply) })
    }

    pub(super) fn find(&self, name: Name) -> Result<Option<KnownGroup>, StoreError> {
        for tree in self.trees.load().iter() {
            if let Some(value) = patiently(|| tree.get_latest(&key_of(name)))? {
                return decode(&value).map(Some).map_err(|cause| StoreError::record(WHAT, &cause));
            }
        }
        Ok(None)
    }

    /// About how many receipts the tree of new ones holds.
    pub(crate) fn recent(&self) -> u64 {
        self.trees.load().first().map_or(0, |tree| self.entries(tree.name()))
    }

    fn entries(&self, tree: &str) -> u64 {
        let trees = self.db.stats().trees;
        trees.iter().find(|it| it.name == tree).map_or(0, |it| it.approximate_entries)
    }

    /// Drops the receipts from before the previous rotation. Calls must not overlap.
    pub(crate) fn rotate(&self) -> Result<(), StoreError> {
        let Some(current) = self.trees.load().first().cloned() else { return Ok(()) };
        let other = &self.configs[usize::from(current.name() == TREES[0])];
        self.trees.store(Arc::new(vec![current.clone()]));
        if self.entries(&other.name) > 0 {
            self.db.drop_tree(&other.name)?;
        }
        self.trees.store(Arc::new(vec![self.db.create_tree(other.clone())?, current]));
        Ok(())
    }
}

/// The ID comes first, so that a new one with a time in it sorts after every SSTable.
fn key_of((id, table, token): Name) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    key[..16].copy_from_slice(&id.to_bytes());
    key[16..20].copy_from_slice(&table.0.to_be_bytes());
    key[20..].copy_from_slice(&token.high().to_be_bytes());
    key
}

fn encode(delta: Option<&Delta>, reply: &[u8]) -> Vec<u8> {
    let delta = delta.map(|it| fingerprint::strip(it).to_bytes()).unwrap_or_default();
    let reply = if reply.len() <= MAX_REPLY_BYTES { reply } else { &[] };
    let mut value = Vec::with_capacity(delta.len() + reply.len() + 8);
    put_bytes(&mut value, &delta);
    put_bytes(&mut value, reply);
    value
}

fn decode(value: &[u8]) -> Result<KnownGroup, DecodeError> {
    let mut reader = Reader::new(value);
    let mut part =
        || reader.bytes(WHAT).map(|it| (!it.is_empty()).then(|| Bytes::copy_from_slice(it)));
    let (delta, reply) = (part()?, part()?);
    reader.finish()?;
    Ok(KnownGroup {
        deltas: Vec::new(),
        reply: reply.map(|it| SavedReply { bytes: it.len(), value: Box::new(it) }),
        stripped: delta.as_ref().map(Delta::from_bytes).transpose()?.map(Box::new),
    })
}

#[cfg(test)]
mod tests {
    use meridian_crdt::{Actor, Context, Dot, Entry};
    use meridian_types::{Hlc, Incarnation, NodeId, TableId, Token, WriteId};

    use super::*;

    fn delta() -> Delta {
        let dot = Dot::new(Actor { node: NodeId(1), incarnation: Incarnation(2) }, 3);
        let entry = Entry { dot, stamp: Hlc(4), expires: None, value: Some("value".into()) };
        Delta { entry, context: Context::default() }
    }

    #[test]
    fn version_1_stays_readable() {
        let key = key_of((WriteId::from_bytes([5; 16]), TableId(6), Token(7 << 64)));
        let value = encode(Some(&delta()), b"reply");
        let hex = [&key[..], &value].map(|it| format!("{:x}\n", Bytes::copy_from_slice(it)));
        assert_eq!(hex.concat(), include_str!("receipt-version-1.hex"));
        let read = decode(&value).unwrap();
        assert_eq!(read.reply.unwrap().value.downcast_ref(), Some(&Bytes::from("reply")));
        let restored = fingerprint::restore(&read.stripped.unwrap(), Some(&"value".into()));
        assert_eq!(restored, Some(delta()));
    }

    #[test]
    fn a_truncated_receipt_is_refused() {
        let value = encode(Some(&delta()), b"reply");
        assert!((0..value.len()).all(|length| decode(&value[..length]).is_err()));
    }
}
