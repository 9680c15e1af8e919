//! Reads the receipts of some vnodes in pages, and stores such pages on another replica.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Fuse;
use std::ops::{Bound, RangeInclusive};

use bytes::Bytes;
use meridian_crdt::{Dot, VnodeClock};
use meridian_lsm::{KeyRange, Scan, Snapshot, Tree, WriteBatch};
use meridian_types::varint::{Reader, put_bytes};
use meridian_types::{KeyspaceId, TableId, VnodeId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::key::{Key, whole_token};
use super::{LOSS_KEY, Receipts, WHAT, decode};
use crate::error::StoreError;
use crate::tables::Tables;

/// A page ends at the first of these limits. Replicas with the same receipts thus cut the same pages.
const PAGE_RECEIPTS: usize = 2_048;
const PAGE_BYTES: usize = 256 << 10;

/// It also ends after this many receipts of other vnodes or keyspaces.
const PAGE_SKIPS: usize = 8_192;

/// Some of the receipts of some vnodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReceiptPage {
    /// The key and the value of each, both with their lengths.
    pub receipts: Vec<u8>,
    /// A hash of the keys.
    pub digest: u64,
    /// The position after which the next page begins; `None` after the last page.
    pub next: Option<Bytes>,
}

/// The receipts that a page may have.
pub(crate) struct Selection {
    /// Ascending ranges of the top 64 bits of tokens.
    ranges: Vec<RangeInclusive<u64>>,
    tables: BTreeSet<TableId>,
}

impl Selection {
    pub(crate) fn new(tables: &Tables, keyspace: KeyspaceId, vnodes: &[VnodeId]) -> Self {
        let ranges = BTreeSet::from_iter(vnodes.iter().copied()).into_iter();
        let ranges = ranges.filter_map(|vnode| tables.count().token_range(vnode));
        Self {
            ranges: ranges.map(|it| it.start().high()..=it.end().high()).collect(),
            tables: tables.of_keyspace(keyspace, None).iter().map(|it| it.def.id).collect(),
        }
    }

    /// The keys at which a scan continues if `key` belongs to another vnode. They end with its period
    /// where they can, because a scan opens every SSTable that overlaps it.
    fn skip(&self, key: Key) -> Option<KeyRange> {
        let stored = |key: Key| Bytes::copy_from_slice(&key.to_bytes());
        match self.ranges.get(self.ranges.partition_point(|it| *it.end() < key.token)) {
            Some(range) if range.contains(&key.token) => None,
            Some(range) => Some((
                Bound::Included(stored(Key::first(key.period, *range.start()))),
                Bound::Included(stored(Key::last(key.period))),
            )),
            None => Some((Bound::Excluded(stored(Key::last(key.period))), Bound::Unbounded)),
        }
    }
}

/// A stored key and its value.
type Entry = (Bytes, Bytes);

/// Scans both trees in one order, because replicas rotate theirs at different times.
struct MergedScan(Vec<(Fuse<Scan>, Option<Entry>)>);

impl MergedScan {
    fn new(trees: &[Tree], range: &KeyRange, at: &Snapshot) -> Self {
        Self(trees.iter().map(|tree| (tree.scan(range.clone(), at).fuse(), None)).collect())
    }

    /// Of two receipts with one key, this returns that of the first tree.
    fn advance(&mut self) -> Result<Option<Entry>, StoreError> {
        for (scan, head) in self.0.iter_mut().filter(|it| it.1.is_none()) {
            *head = scan.next().transpose()?;
        }
        let heads = self.0.iter().filter_map(|it| it.1.as_ref());
        let Some(least) = heads.min_by(|a, b| a.0.cmp(&b.0)).cloned() else { return Ok(None) };
        self.0.iter_mut().for_each(|(_, head)| drop(head.take_if(|it| it.0 == least.0)));
        Ok(Some(least))
    }
}

impl Receipts {
    /// The page after a position, which is empty for the first page.
    pub(crate) fn page(&self, wanted: &Selection, after: &[u8]) -> Result<ReceiptPage, StoreError> {
        let (trees, at) = (self.trees.load_full(), self.db.snapshot().uncached());
        let mut page = ReceiptPage::default();
        let start = Bytes::copy_from_slice(after.max(LOSS_KEY));
        let mut range: KeyRange = (Bound::Excluded(start), Bound::Unbounded);
        let mut scan = MergedScan::new(&trees, &range, &at);
        let (mut taken, mut skipped) = (0, 0);
        loop {
            let Some((stored, value)) = scan.advance()? else {
                let Bound::Included(end) = range.1 else { return Ok(page) };
                range = (Bound::Excluded(end), Bound::Unbounded);
                scan = MergedScan::new(&trees, &range, &at);
                continue;
            };
            let key = parse(&stored)?;
            let skip = wanted.skip(key);
            if skip.is_none() && wanted.tables.contains(&key.table) {
                put_bytes(&mut page.receipts, &stored);
                put_bytes(&mut page.receipts, &value);
                page.digest = xxh3_64_with_seed(&stored, page.digest);
                taken += 1;
            } else {
                skipped += 1;
            }
            if taken == PAGE_RECEIPTS || page.receipts.len() >= PAGE_BYTES || skipped == PAGE_SKIPS
            {
                return Ok(ReceiptPage { next: Some(stored), ..page });
            }
            if let Some(rest) = skip {
                range = rest;
                scan = MergedScan::new(&trees, &range, &at);
            }
        }
    }

    /// Stores the receipts of another replica's page as new ones, so none expires early.
    ///
    /// A replica counts itself as a holder of a delta for which it has a receipt. So it leaves out the
    /// receipts of deltas that are neither in its clock nor in the one whose rows it has `pulled`.
    pub(crate) fn adopt(
        &self,
        tables: &Tables,
        keyspace: KeyspaceId,
        pulled: &BTreeMap<VnodeId, VnodeClock>,
        receipts: &[u8],
    ) -> Result<(), StoreError> {
        let Some(tree) = self.trees.load().first().cloned() else { return Ok(()) };
        let corrupt = |cause| StoreError::record(WHAT, &cause);
        let (mut reader, mut batch) = (Reader::new(receipts), WriteBatch::new());
        while reader.remaining() > 0 {
            let key = parse(reader.bytes(WHAT).map_err(corrupt)?)?;
            let value = reader.bytes(WHAT).map_err(corrupt)?;
            let theirs = decode(value).map_err(corrupt)?;
            let vnode = tables.count().vnode_of(whole_token(key.token));
            let Some(clock) = pulled.get(&vnode) else { continue };
            let has = |dot: Dot| clock.contains(dot) || tables.clock(keyspace, vnode).contains(dot);
            if theirs.stripped.as_ref().is_none_or(|delta| has(delta.entry.dot))
                && self.get(key)?.is_none_or(|own| own.reply.is_none() && theirs.reply.is_some())
            {
                batch.put(&tree, key.to_bytes(), value);
            }
        }
        if !batch.is_empty() {
            self.db.write(batch)?;
        }
        Ok(())
    }
}

fn parse(key: &[u8]) -> Result<Key, StoreError> {
    Key::parse(key).ok_or_else(|| StoreError::CorruptRecord {
        record: WHAT.to_owned(),
        cause: format!("its key has {} bytes", key.len()),
    })
}
