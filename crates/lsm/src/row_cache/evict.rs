//! Keeps the cache exact when keys enter or leave a tree without a write.

use std::ops::RangeBounds;

use parking_lot::Mutex;

use super::TreeCache;
use crate::key::Seqno;
use crate::read::range::KeyRange;

impl TreeCache<'_> {
    /// Counts every key as written at `seqno`, so that older snapshots neither store an entry from
    /// now on nor find one that is stored from now on.
    pub(crate) fn fence(&self, seqno: Seqno) {
        for mut shard in self.cache.shards.iter().map(Mutex::lock) {
            shard.written = shard.written.map(|written| written.max(seqno));
        }
    }

    /// `visible` must be read after the keys have left. Reads up to it may have seen them, and so
    /// store nothing.
    pub(crate) fn evict(&self, (start, end): &KeyRange, visible: Seqno) {
        let range = (start.as_ref().map(|it| &it[..]), end.as_ref().map(|it| &it[..]));
        let tree = self.tree.id();
        self.fence(visible + 1);
        for mut shard in self.cache.shards.iter().map(Mutex::lock) {
            let is_inside = |key: &[u8]| RangeBounds::<[u8]>::contains(&range, key);
            shard.entries.retain(|key, _| key.0 != tree || !is_inside(&key.1));
        }
    }
}
