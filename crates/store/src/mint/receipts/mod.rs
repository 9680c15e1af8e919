//! The stored write IDs of clients, which outlast restarts and [the table in memory](super::write_ids).
//!
//! Receipts go to one of two trees. A rotation empties the other and continues there, so a receipt
//! lasts at least from one rotation to the next. `docs/formats/store.md` has the encoding.
//!
//! A replica that takes over or rebuilds a vnode copies its receipts in [`pages`]. A node that
//! could not get or keep some records the time of that loss.

mod key;
pub(crate) mod pages;

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use meridian_crdt::{Delta, fingerprint};
use meridian_lsm::{Compaction, Db, Tiers, Tree, TreeConfig, WriteBatch};
use meridian_types::Millis;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};
use meridian_vfs::patiently;

use self::key::{KEY_BYTES, Key};
use super::write_ids::{KnownGroup, Name, SavedReply};
use crate::error::StoreError;
use crate::options::StoreOptions;

/// The number is the version of the format.
const TREES: [&str; 2] = ["receipts2-a", "receipts2-b"];
const VERSION_1_TREES: [&str; 2] = ["receipts1-a", "receipts1-b"];

/// The record with the time of the last loss. It sorts before all receipts, and expires like one.
const LOSS_KEY: &[u8] = &[0];

/// The size at which a batch of converted receipts is written.
const CONVERSION_BYTES: usize = 1 << 20;

/// Each SSTable costs the lookup of an ID without a time one wait for memory.
const MEMTABLE_BYTES: usize = 8 << 20;

/// About what a receipt without a reply takes in a memtable.
const ENTRY_BYTES: usize = 128;

/// A larger reply is left out, and a retry then learns only that it must not run.
const MAX_REPLY_BYTES: usize = 64 << 10;

const WHAT: &str = "receipt";

pub(crate) fn is_tree(name: &str) -> bool {
    TREES.contains(&name) || VERSION_1_TREES.contains(&name)
}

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
    /// The room that it needs in a batch.
    pub(crate) const fn bytes(&self) -> usize {
        KEY_BYTES + self.value.len() + 16
    }

    pub(crate) fn add_to(self, batch: &mut WriteBatch) {
        batch.put(&self.tree, self.key, self.value);
    }
}

pub(crate) struct Receipts {
    db: Db,
    configs: [TreeConfig; 2],
    /// The first gets new receipts. The second is missing during a rotation, and after a failed one.
    trees: ArcSwap<Vec<Tree>>,
    /// The time of the last loss, or 0.
    lost_at: AtomicU64,
}

impl Receipts {
    pub(crate) fn new(db: Db, options: &StoreOptions, now: Millis) -> Self {
        let trees = Vec::from_iter(TREES.iter().filter_map(|name| db.tree(name)));
        let lost_at = |tree: &Tree| match tree.get_latest(LOSS_KEY) {
            Ok(None) => 0,
            Ok(Some(time)) => time[..].try_into().map_or(now.0, u64::from_be_bytes),
            Err(_) => now.0,
        };
        let lost_at = AtomicU64::new(trees.iter().map(lost_at).max().unwrap_or(0));
        Self { db, configs: tree_configs(options), trees: ArcSwap::from_pointee(trees), lost_at }
    }

    /// Readies the trees after a start, before anything else writes to them.
    pub(crate) fn start(&self, now: Millis) {
        self.trees.load().iter().for_each(|tree| self.expect_misses(tree));
        self.convert(now);
    }

    /// Nearly every lookup is for a new write, so few receipts are ever read.
    fn expect_misses(&self, tree: &Tree) {
        tree.defer_sorting(self.configs[0].memtable_bytes / ENTRY_BYTES);
    }

    /// Moves the receipts of format 1 to the present trees. Those that it cannot move count as lost.
    fn convert(&self, now: Millis) {
        for old in VERSION_1_TREES.iter().filter_map(|name| self.db.tree(name)) {
            let copied = self.copy_version_1(&old).or_else(|error| {
                tracing::warn!(%error, "cannot convert all receipts of writes");
                self.note_loss(now)
            });
            let drop_old = || self.db.sync().and_then(|()| self.db.drop_tree(old.name()));
            if let Err(error) = copied.and_then(|()| Ok(drop_old()?)) {
                tracing::warn!(%error, "cannot drop old receipts; the next start tries again");
            }
        }
    }

    fn copy_version_1(&self, old: &Tree) -> Result<(), StoreError> {
        let Some(tree) = self.trees.load().first().cloned() else { return Ok(()) };
        let (mut batch, mut bytes) = (WriteBatch::new(), 0);
        for stored in old.scan((Bound::Unbounded, Bound::Unbounded), &self.db.snapshot().uncached())
        {
            let (key, value) = stored?;
            let Some(key) = Key::parse_version_1(&key) else { continue };
            bytes += KEY_BYTES + value.len();
            batch.put(&tree, key.to_bytes(), value);
            if bytes >= CONVERSION_BYTES {
                self.db.write(std::mem::replace(&mut batch, WriteBatch::new()))?;
                bytes = 0;
            }
        }
        if !batch.is_empty() {
            self.db.write(batch)?;
        }
        Ok(())
    }

    /// Records that receipts of writes up to this time may be missing.
    pub(crate) fn note_loss(&self, at: Millis) -> Result<(), StoreError> {
        let latest = self.lost_at.fetch_max(at.0, Ordering::SeqCst).max(at.0);
        let Some(tree) = self.trees.load().first().cloned() else { return Ok(()) };
        let mut batch = WriteBatch::new();
        batch.put(&tree, LOSS_KEY, latest.to_be_bytes());
        Ok(self.db.write(batch).map(drop)?)
    }

    pub(crate) fn lost_at(&self) -> Millis {
        Millis(self.lost_at.load(Ordering::SeqCst))
    }

    pub(super) fn issue(&self, name: Name, delta: Option<&Delta>, reply: &[u8]) -> Option<Receipt> {
        let tree = self.trees.load().first()?.clone();
        Some(Receipt { tree, key: Key::of(name).to_bytes(), value: encode(delta, reply) })
    }

    /// A receipt that cannot be read counts as a loss.
    pub(super) fn find(&self, name: Name, now: Millis) -> Result<Option<KnownGroup>, StoreError> {
        self.get(Key::of(name)).inspect_err(|_| _ = self.lost_at.fetch_max(now.0, Ordering::SeqCst))
    }

    fn get(&self, key: Key) -> Result<Option<KnownGroup>, StoreError> {
        let key = key.to_bytes();
        for tree in self.trees.load().iter() {
            if let Some(value) = patiently(|| tree.get_latest(&key))? {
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
        let fresh = self.db.create_tree(other.clone())?;
        self.expect_misses(&fresh);
        self.trees.store(Arc::new(vec![fresh, current]));
        Ok(())
    }
}

fn encode(delta: Option<&Delta>, reply: &[u8]) -> Vec<u8> {
    let mut value = delta.map(fingerprint::stripped_bytes).unwrap_or_default();
    // The delta's length goes before it, in the same allocation.
    let length = value.len();
    put_u64(&mut value, length as u64);
    value.rotate_left(length);
    put_bytes(&mut value, if reply.len() <= MAX_REPLY_BYTES { reply } else { &[] });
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

    fn hex(key: &[u8], value: &[u8]) -> String {
        [key, value].map(|it| format!("{:x}\n", Bytes::copy_from_slice(it))).concat()
    }

    #[test]
    fn both_versions_stay_readable() {
        let key = |id| Key::of((WriteId::from_bytes(id), TableId(6), Token(7 << 64)));
        let value = encode(Some(&delta()), b"reply");
        let old = [&[5; 16][..], &6_u32.to_be_bytes(), &7_u64.to_be_bytes()].concat();
        assert_eq!(hex(&old, &value), include_str!("version-1.hex"));
        assert_eq!(Key::parse_version_1(&old), Some(key([5; 16])));
        let timed = key(0x0194_1f29_7c00_7000_8000_0000_0000_0005_u128.to_be_bytes());
        assert_eq!(hex(&timed.to_bytes(), &value), include_str!("version-2.hex"));
        assert_eq!(Key::parse(&timed.to_bytes()), Some(timed));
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
