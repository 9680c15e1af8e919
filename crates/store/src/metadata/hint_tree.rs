//! The hints for one replica, as one ordered tree over both tiers.
//!
//! Each hint is in exactly one tier. Keys are inserted in ascending order and never replaced.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::durable::DurableTree;
use super::sled_tier::SledTier;
use super::{From, MetadataError, MetadataTree, Visit};

#[derive(Debug)]
pub(super) struct HintTree {
    name: String,
    sled: Arc<Mutex<SledTier>>,
    durable: Arc<DurableTree>,
    /// The durable tier has only tombstones below this key. Without it, each search for the oldest
    /// hint would read all removed hints again.
    first_durable: Mutex<Bytes>,
}

impl HintTree {
    pub(super) fn new(name: &str, sled: Arc<Mutex<SledTier>>, durable: Arc<DurableTree>) -> Self {
        Self { name: name.to_owned(), sled, durable, first_durable: Mutex::default() }
    }
}

impl MetadataTree for HintTree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MetadataError> {
        let found = self.sled.lock().with_tree(&self.name, |tree| tree.get(key)).flatten();
        if found.is_some() { Ok(found) } else { self.durable.get(key) }
    }

    fn insert(&self, key: &[u8], value: &[u8]) -> Result<(), MetadataError> {
        self.durable.insert(key, value)
    }

    fn insert_best_effort(&self, key: &[u8], value: &[u8]) -> Result<(), MetadataError> {
        let is_stored = self.sled.lock().offer_hint(&self.name, key, value);
        if is_stored { Ok(()) } else { self.insert(key, value) }
    }

    fn remove(&self, key: &[u8]) -> Result<Option<usize>, MetadataError> {
        let removed = self.sled.lock().remove_hint(&self.name, key);
        if removed.is_some() { Ok(removed) } else { self.durable.remove(key) }
    }

    fn visit(&self, from: From<'_>, visit: Visit<'_>) -> Result<(), MetadataError> {
        // Locked before the snapshot, so that the visit never shows a hint and misses an older one.
        let mut sled = self.sled.lock();
        let first = self.first_durable.lock().clone();
        let is_from_start = from == Bound::Unbounded;
        let start = if is_from_start { Bound::Included(&first[..]) } else { from };
        let mut durable = self.durable.scan(start).peekable();
        if is_from_start && let Some(Ok((key, _))) = durable.peek() {
            *self.first_durable.lock() = Bytes::copy_from_slice(key);
        }
        let mut wants_more = true;
        sled.with_tree(&self.name, |tree| {
            tree.visit(from, &mut |key, value| {
                while wants_more
                    && let Some(Ok((older, hint))) =
                        durable.next_if(|next| next.as_ref().is_ok_and(|next| next.0[..] < *key))
                {
                    wants_more = visit(&older, &hint);
                }
                // The loop below returns the error.
                if matches!(durable.peek(), Some(Err(_))) {
                    return false;
                }
                wants_more = wants_more && visit(key, value);
                wants_more
            })
        });
        drop(sled);
        while wants_more && let Some((key, value)) = durable.next().transpose()? {
            wants_more = visit(&key, &value);
        }
        Ok(())
    }

    fn last_key(&self) -> Result<Option<Bytes>, MetadataError> {
        let in_sled = self.sled.lock().with_tree(&self.name, |tree| tree.last_key()).flatten();
        Ok(in_sled.max(self.durable.last_key()?))
    }
}
