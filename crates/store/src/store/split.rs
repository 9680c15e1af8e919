//! Replaces a running store with one on a finer ring. The storage engine stays open.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_lsm::WriteBatch;
use meridian_types::{Incarnation, Millis, RowKey, SplitVnode};

use super::open::{Found, Start};
use super::{Inner, Store};
use crate::error::StoreError;
use crate::format::key;
use crate::format::records::{self, MARK_KEY};
use crate::meta::identity::Life;
use crate::options::StoreOptions;
use crate::recovery::data_loss::Losses;
use crate::recovery::startup::FoundVnodes;
use crate::split::clocks::ClocksTree;
use crate::split::count_after;

impl Store {
    /// Completes the split of [`Self::record_split`], and returns the store of the new ring. This
    /// one refuses writes from then on, and need not be closed. `options` are those that it was
    /// opened with.
    ///
    /// As after a clean restart, the incarnation continues unless dots are still reserved; then
    /// `fresh_incarnation` replaces it.
    ///
    /// # Errors
    /// The disk failed, and this store may already refuse writes. The call can be repeated, and the
    /// next start completes the split too.
    pub fn split(
        &self,
        options: StoreOptions,
        fresh_incarnation: Incarnation,
        now: Millis,
    ) -> Result<Self, StoreError> {
        let old = &*self.inner;
        old.closed.store(true, Ordering::SeqCst);
        // A writer that has not seen the flag holds one of these locks.
        drop(old.catalog_change.lock());
        old.view().keyspaces.values().for_each(|vnodes| vnodes.drain());
        let record = self.recorded_split()?;
        let start = Start {
            fs: old.fs.clone(),
            dir: &old.dir,
            metadata: old.metadata.clone(),
            actor_node: old.actor.node,
            count: count_after(options.vnode_count()?, record.splits)?,
            record,
            options,
            fresh: fresh_incarnation.behind(old.actor.incarnation),
            now,
        };
        // The stored watermark is ahead of the clock, and would make timestamps jump.
        let mut batch = WriteBatch::new();
        batch.put(&old.clocks, MARK_KEY, records::stamp_to_bytes(old.stamps.last()));
        old.db.write(batch)?;
        let found = Found::load(&old.clocks, &start.record, &old.dir)?;
        let tree = ClocksTree { db: &old.db, tree: &old.clocks };
        start.finish_split(&tree, &found, &Losses::default())?;
        let vnodes = FoundVnodes::load(&old.clocks, &old.db.snapshot(), start.count)?;
        let incarnation =
            if old.reservations.is_empty() { old.actor.incarnation } else { start.fresh };
        let lives = (Some(old.life), Life { incarnation, ..old.life });
        let engine = (old.db.clone(), old.clocks.clone());
        let inner = start.inner(engine, (&found, vnodes), lives, Arc::clone(&old.ack_mark));
        inner.install(self.catalog())?;
        inner.begin_life(&start.record, Some(old.life))?;
        let store = Self { inner: Arc::new(inner) };
        store.inherit(old);
        Ok(store)
    }

    /// Takes over the threads of the replaced store, and the state that clients would miss.
    fn inherit(&self, old: &Inner) {
        let new = &*self.inner;
        *new.workers.lock() = old.workers.lock().take();
        *new.driver.lock() = old.driver.lock().take();
        new.damage.lock().clone_from(&old.damage.lock());
        new.life_ends.store(old.life_ends.load(Ordering::SeqCst), Ordering::SeqCst);
        new.write_ids.inherit(&old.write_ids, |row: &RowKey| {
            Some(self.row_key(&*self.table(row.table)?, row.key.clone()))
        });
        let parent = |vnode| SplitVnode { vnode, splits: old.record.splits };
        new.collected_keys.inherit(
            &old.collected_keys,
            |vnode| parent(vnode).in_ring(self.splits()).collect(),
            |stored| new.count.vnode_of(key::token_of(stored).unwrap_or_default()),
        );
    }
}
