//! The one implementation of [`HintLog`], on the trees of the metadata's database.
//!
//! A tree per target, and one for intents; keys are ids, most significant byte first. Ids are given
//! in one order over all targets, so the oldest hint of all is the smallest first key.
//!
//! INVARIANT: counts and bytes in memory are those of the trees; they are counted anew at the start.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::DecodeError;
use meridian_types::{Millis, Mutation, NodeId, broken};
use parking_lot::Mutex;

use super::{
    Fulfilment, GroupHint, Hint, HintCounters, HintError, HintId, HintLimits, HintLog, HintMemory,
    Intent, Undelivered,
};
use crate::logs::locator::Locator;
use crate::metadata::{
    HINT_TREE_PREFIX, MemMetadata, MetadataError, MetadataTree, MetadataTrees, SledMetadata, Usage,
};
use crate::store::Store;

const INTENTS: &str = "intents";

/// Bytes of a key, which count as stored with its value.
const KEY_BYTES: u64 = 8;

/// One of the insert methods of a tree.
type Insert = fn(&dyn MetadataTree, &[u8], &[u8]) -> Result<(), MetadataError>;

/// Hints and intents, in `sled` or in memory.
#[derive(Debug)]
pub struct Hints {
    trees: Arc<dyn MetadataTrees>,
    limits: HintLimits,
    hint_limit: Mutex<Option<u64>>,
    memory: HintMemory,
    book: Mutex<Book>,
    locator: Locator,
}

#[derive(Debug)]
struct Book {
    targets: BTreeMap<NodeId, Shelf>,
    intents: Shelf,
    next: u64,
    counters: HintCounters,
    undelivered: Undelivered,
}

/// One tree and what is in it.
#[derive(Debug)]
struct Shelf {
    tree: Arc<dyn MetadataTree>,
    count: u64,
    bytes: u64,
}

impl Shelf {
    fn open(trees: &dyn MetadataTrees, name: &str) -> Result<Self, MetadataError> {
        let tree = trees.tree(name)?;
        let (mut count, mut bytes) = (0, 0);
        tree.visit(Bound::Unbounded, &mut |_key, value| {
            count += 1;
            bytes += KEY_BYTES + value.len() as u64;
            true
        })?;
        Ok(Self { tree, count, bytes })
    }

    fn insert(&mut self, id: u64, value: &[u8], insert: Insert) -> Result<u64, MetadataError> {
        insert(&*self.tree, &id.to_be_bytes(), value)?;
        let bytes = KEY_BYTES + value.len() as u64;
        self.count += 1;
        self.bytes += bytes;
        Ok(bytes)
    }

    /// Puts other bytes in the place of an item. One that is not there is left alone.
    fn replace(&mut self, id: u64, value: &[u8]) -> Result<(), MetadataError> {
        let Some(old) = self.tree.get(&id.to_be_bytes())? else { return Ok(()) };
        self.tree.insert(&id.to_be_bytes(), value)?;
        self.bytes = self.bytes.saturating_sub(old.len() as u64) + value.len() as u64;
        Ok(())
    }

    /// The bytes that this freed; `None` where there was nothing.
    fn remove(&mut self, id: u64) -> Result<Option<u64>, MetadataError> {
        let Some(len) = self.tree.remove(&id.to_be_bytes())? else { return Ok(None) };
        let bytes = KEY_BYTES + len as u64;
        self.count = self.count.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
        Ok(Some(bytes))
    }

    fn first(&self) -> Result<Option<HintId>, MetadataError> {
        let mut first = None;
        self.tree.visit(Bound::Unbounded, &mut |key, _value| {
            first = id_of(key).map(HintId);
            false
        })?;
        Ok(first)
    }
}

/// The undecoded items of a tree behind `after`.
fn page_of(
    tree: &dyn MetadataTree,
    after: Option<HintId>,
    max_items: usize,
    max_bytes: usize,
) -> Result<Vec<(HintId, Bytes)>, MetadataError> {
    let start = after.map(|id| id.0.to_be_bytes());
    let from = start.as_ref().map_or(Bound::Unbounded, |id| Bound::Excluded(&id[..]));
    let (mut items, mut bytes) = (Vec::new(), 0usize);
    tree.visit(from, &mut |key, value| {
        bytes = bytes.saturating_add(value.len());
        if items.len() == max_items || (bytes > max_bytes && !items.is_empty()) {
            return false;
        }
        if let Some(id) = id_of(key) {
            items.push((HintId(id), Bytes::copy_from_slice(value)));
        }
        true
    })?;
    Ok(items)
}

fn target_of(tree: &str) -> Option<NodeId> {
    tree.strip_prefix(HINT_TREE_PREFIX)?.parse().ok().map(NodeId)
}

fn id_of(key: &[u8]) -> Option<u64> {
    key.try_into().ok().map(u64::from_be_bytes)
}

impl Hints {
    /// Hints in the database of the node's metadata. Counts what is there.
    ///
    /// # Errors
    /// The database cannot be read. Nothing was changed.
    pub fn on_sled(metadata: &SledMetadata, limits: HintLimits) -> Result<Self, HintError> {
        Self::open(Arc::new(metadata.clone()), limits, metadata.memory())
    }

    /// Hints in memory, beside the metadata there.
    ///
    /// # Errors
    /// A fault that a test injected.
    pub fn in_memory(metadata: &MemMetadata, limits: HintLimits) -> Result<Self, HintError> {
        Self::open(Arc::new(metadata.clone()), limits, HintMemory::default())
    }

    fn open(
        trees: Arc<dyn MetadataTrees>,
        limits: HintLimits,
        memory: HintMemory,
    ) -> Result<Self, HintError> {
        let mut targets = BTreeMap::new();
        let mut last = 0;
        for name in trees.names()? {
            let Some(node) = target_of(&name) else { continue };
            let shelf = Shelf::open(&*trees, &name)?;
            last = last.max(last_id(&shelf)?);
            targets.insert(node, shelf);
        }
        let intents = Shelf::open(&*trees, INTENTS)?;
        last = last.max(last_id(&intents)?);
        let counters = HintCounters {
            found: targets.values().map(|shelf| shelf.count).sum(),
            hint_bytes: targets.values().map(|shelf| shelf.bytes).sum(),
            intent_bytes: intents.bytes,
            intents: intents.count,
            ..HintCounters::default()
        };
        let undelivered = Undelivered::new();
        let book = Book { targets, intents, next: last + 1, counters, undelivered };
        Ok(Self {
            trees,
            limits,
            hint_limit: Mutex::default(),
            memory,
            book: Mutex::new(book),
            locator: Locator::default(),
        })
    }

    fn encode_intent(&self, intent: &Intent) -> Vec<u8> {
        let mut intent = intent.clone();
        self.locator.tag([&mut intent.row]);
        intent.to_bytes()
    }

    fn decode_intent(&self, id: HintId, bytes: &Bytes) -> Result<Intent, HintError> {
        let intent = Intent::from_bytes(bytes);
        let mut intent = intent.map_err(|cause| HintError::DamagedIntent { id, cause })?;
        self.locator.locate([&mut intent.row]);
        Ok(intent)
    }

    fn append_with(
        &self,
        target: NodeId,
        bytes: &[u8],
        insert: Insert,
    ) -> Result<HintId, HintError> {
        let mut book = self.book.lock();
        let book = &mut *book;
        let id = book.next_id();
        let shelf = match book.targets.entry(target) {
            Entry::Occupied(shelf) => shelf.into_mut(),
            Entry::Vacant(place) => {
                let name = format!("{HINT_TREE_PREFIX}{}", target.0);
                place.insert(Shelf::open(&*self.trees, &name)?)
            }
        };
        book.counters.hint_bytes += shelf.insert(id, bytes, insert)?;
        book.counters.stored += 1;
        self.make_room(book)?;
        Ok(HintId(id))
    }

    /// Drops the oldest hints of all until they fit.
    fn make_room(&self, book: &mut Book) -> Result<(), MetadataError> {
        let limit = self.hint_limit.lock().unwrap_or(self.limits.hint_bytes);
        while book.counters.hint_bytes > limit {
            let mut oldest = None;
            for (node, shelf) in book.targets.iter().filter(|(_, shelf)| shelf.count > 0) {
                oldest = oldest.into_iter().chain(shelf.first()?.map(|id| (id, *node))).min();
            }
            let Some((id, node)) = oldest else { break };
            let shelf = book.targets.get(&node);
            let oldest =
                shelf.map(|shelf| page_of(&*shelf.tree, None, 1, usize::MAX)).transpose()?;
            let mut oldest = oldest.into_iter().flatten();
            let hint = oldest.next().and_then(|(_, bytes)| GroupHint::from_bytes(&bytes).ok());
            book.give_up(node, id, hint.as_ref().map(|hint| &hint.last))?;
            book.counters.dropped += 1;
        }
        Ok(())
    }
}

fn last_id(shelf: &Shelf) -> Result<u64, MetadataError> {
    Ok(shelf.tree.last_key()?.as_deref().and_then(id_of).unwrap_or(0))
}

impl Book {
    fn next_id(&mut self) -> u64 {
        let id = self.next;
        self.next += 1;
        id
    }

    fn forget(&mut self, target: NodeId, id: u64) -> Result<bool, MetadataError> {
        let Some(shelf) = self.targets.get_mut(&target) else { return Ok(false) };
        let Some(bytes) = shelf.remove(id)? else { return Ok(false) };
        self.counters.hint_bytes = self.counters.hint_bytes.saturating_sub(bytes);
        Ok(true)
    }

    /// Forgets a hint that was not delivered, and notes where the target must compare.
    fn give_up(
        &mut self,
        target: NodeId,
        id: HintId,
        hint: Option<&Hint>,
    ) -> Result<bool, MetadataError> {
        let gone = self.forget(target, id.0)?;
        if gone {
            let keyspace = hint.map(|hint| hint.row.keyspace);
            self.undelivered.entry(target).or_default().insert(keyspace);
        }
        Ok(gone)
    }

    /// Counts hints that their tree has lost as dropped. Their keyspaces are unknown.
    fn lose(&mut self, target: NodeId, lost: Usage) {
        let Some(shelf) = self.targets.get_mut(&target) else { return };
        shelf.count = shelf.count.saturating_sub(lost.entries);
        shelf.bytes = shelf.bytes.saturating_sub(lost.bytes);
        self.counters.hint_bytes = self.counters.hint_bytes.saturating_sub(lost.bytes);
        self.counters.dropped += lost.entries;
        self.undelivered.entry(target).or_default().insert(None);
    }

    fn damaged(
        &mut self,
        target: NodeId,
        id: HintId,
        cause: &DecodeError,
    ) -> Result<(), HintError> {
        tracing::error!(target_node = target.0, hint = id.0, %cause, "dropped a corrupt hint");
        if self.give_up(target, id, None)? {
            self.counters.damaged += 1;
        }
        Ok(())
    }
}

impl HintLog for Hints {
    fn limit_hints(&self, bytes: Option<u64>) {
        *self.hint_limit.lock() = bytes;
    }

    fn append(&self, target: NodeId, hint: &Hint) -> Result<HintId, HintError> {
        self.append_with(target, &hint.to_bytes(), |tree, key, value| tree.insert(key, value))
    }

    fn append_best_effort(&self, target: NodeId, hint: &Hint) -> Result<HintId, HintError> {
        self.append_with(target, &hint.to_bytes(), |tree, key, value| {
            tree.insert_best_effort(key, value)
        })
    }

    fn append_group(
        &self,
        target: NodeId,
        group: &GroupHint,
        durable: bool,
    ) -> Result<(), HintError> {
        let insert: Insert = match durable {
            true => |tree, key, value| tree.insert(key, value),
            false => |tree, key, value| tree.insert_best_effort(key, value),
        };
        self.append_with(target, &group.to_bytes(), insert).map(drop)
    }

    fn maintain(&self) -> Result<(), HintError> {
        for (tree, lost) in self.trees.take_lost() {
            let Some(target) = target_of(&tree) else { continue };
            self.book.lock().lose(target, lost);
        }
        Ok(self.trees.maintain()?)
    }

    fn follow_ring(&self, store: &Store) {
        self.locator.follow(store);
    }

    fn memory(&self) -> HintMemory {
        self.memory
    }

    fn page(
        &self,
        target: NodeId,
        after: Option<HintId>,
        max_hints: usize,
        max_bytes: usize,
    ) -> Result<Vec<(HintId, Hint)>, HintError> {
        let groups = self.page_of_groups(target, after, max_hints, max_bytes)?.into_iter();
        Ok(groups.flat_map(|(id, group)| group.into_parts().map(move |hint| (id, hint))).collect())
    }

    fn page_of_groups(
        &self,
        target: NodeId,
        after: Option<HintId>,
        max_hints: usize,
        max_bytes: usize,
    ) -> Result<Vec<(HintId, GroupHint)>, HintError> {
        // Not locked while it is read: requests keep hints and wait for that.
        let tree = self.book.lock().targets.get(&target).map(|shelf| Arc::clone(&shelf.tree));
        let Some(tree) = tree else { return Ok(Vec::new()) };
        let items = page_of(&*tree, after, max_hints, max_bytes)?;
        let mut hints = Vec::with_capacity(items.len());
        for (id, bytes) in items {
            match GroupHint::from_bytes(&bytes) {
                Ok(hint) => hints.push((id, hint)),
                Err(cause) => self.book.lock().damaged(target, id, &cause)?,
            }
        }
        Ok(hints)
    }

    fn remove(&self, target: NodeId, ids: &[HintId], why: Fulfilment) -> Result<(), HintError> {
        for id in ids {
            // For each, as in `page`.
            let mut book = self.book.lock();
            if book.forget(target, id.0)? {
                match why {
                    Fulfilment::Delivered => book.counters.delivered += 1,
                    Fulfilment::Superseded => book.counters.superseded += 1,
                }
            }
        }
        Ok(())
    }

    fn expire(
        &self,
        now: Millis,
        is_gone: &dyn Fn(NodeId) -> bool,
    ) -> Result<BTreeMap<NodeId, u64>, HintError> {
        /// Hints looked at under one lock.
        const PAGE: usize = 256;
        const PAGE_BYTES: usize = 1 << 20;
        let targets: Vec<NodeId> = self.book.lock().targets.keys().copied().collect();
        let mut expired = BTreeMap::new();
        for target in targets {
            let all = is_gone(target);
            // Hints of a target are in the order of their creation, but for steps of the wall clock:
            // those are found in a later round.
            loop {
                let page = self.page(target, None, PAGE, PAGE_BYTES)?;
                let mut old = 0;
                for (id, hint) in &page {
                    if !all && !hint.expired(now, self.limits.window_ms) {
                        break;
                    }
                    old += 1;
                    let mut book = self.book.lock();
                    if book.give_up(target, *id, Some(hint))? {
                        book.counters.expired += u64::from(!broken(Mutation::ExpireSilently));
                        *expired.entry(target).or_default() += 1;
                    }
                }
                if page.is_empty() || old < page.len() {
                    break;
                }
            }
        }
        Ok(expired)
    }

    fn take_undelivered(&self) -> Undelivered {
        std::mem::take(&mut self.book.lock().undelivered)
    }

    fn counts(&self) -> BTreeMap<NodeId, u64> {
        let book = self.book.lock();
        let waiting = book.targets.iter().filter(|(_, shelf)| shelf.count > 0);
        waiting.map(|(node, shelf)| (*node, shelf.count)).collect()
    }

    fn append_intent(&self, intent: &Intent) -> Result<HintId, HintError> {
        let bytes = self.encode_intent(intent);
        let mut book = self.book.lock();
        let kept = book.intents.bytes;
        if kept + KEY_BYTES + bytes.len() as u64 > self.limits.intent_bytes {
            book.counters.intents_refused += 1;
            return Err(HintError::IntentsFull { bytes: kept, limit: self.limits.intent_bytes });
        }
        let id = book.next_id();
        book.intents.insert(id, &bytes, |tree, key, value| tree.insert(key, value))?;
        book.counters.intents_stored += 1;
        Ok(HintId(id))
    }

    fn intents(
        &self,
        after: Option<HintId>,
        max_intents: usize,
        max_bytes: usize,
    ) -> Result<Vec<(HintId, Intent)>, HintError> {
        let items = page_of(&*self.book.lock().intents.tree, after, max_intents, max_bytes)?;
        items.into_iter().map(|(id, bytes)| Ok((id, self.decode_intent(id, &bytes)?))).collect()
    }

    fn intent(&self, id: HintId) -> Result<Option<Intent>, HintError> {
        let bytes = self.book.lock().intents.tree.get(&id.0.to_be_bytes())?;
        bytes.map(|bytes| self.decode_intent(id, &bytes)).transpose()
    }

    fn name_intent(&self, id: HintId, named: &Intent) -> Result<(), HintError> {
        Ok(self.book.lock().intents.replace(id.0, &self.encode_intent(named))?)
    }

    fn remove_intents(&self, ids: &[HintId]) -> Result<(), HintError> {
        let mut book = self.book.lock();
        for id in ids {
            book.intents.remove(id.0)?;
        }
        Ok(())
    }

    fn counters(&self) -> HintCounters {
        let book = self.book.lock();
        let Shelf { count, bytes, .. } = book.intents;
        HintCounters { intents: count, intent_bytes: bytes, ..book.counters }
    }

    fn flush(&self) -> Result<(), HintError> {
        self.trees.flush_best_effort();
        Ok(self.trees.flush()?)
    }
}
