//! Replaces a running store with one on a finer ring. The storage engine stays open.

use std::sync::Arc;

use meridian_types::{Incarnation, Millis, RowKey};

use super::open::{Found, Start};
use super::{Owners, Store};
use crate::due::DueIndex;
use crate::error::StoreError;
use crate::node::identity::Life;
use crate::options::StoreOptions;
use crate::recovery::data_loss::Losses;
use crate::recovery::split::{ClocksTree, count_after};
use crate::recovery::startup::FoundVnodes;
use crate::tables::TablesConfig;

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
        let old = &*self.owners;
        old.engine.refuse_writes();
        old.tables.drain();
        let (record, life) = (old.node.recorded_split()?, old.node.life());
        let (TablesConfig { fs, dir, .. }, clocks) = (old.tables.config(), old.engine.records());
        let start = Start {
            fs: fs.clone(),
            dir,
            metadata: old.node.metadata().clone(),
            count: count_after(options.vnode_count()?, record.splits)?,
            record,
            options,
            fresh: fresh_incarnation.behind(life.incarnation),
            now,
        };
        old.minter.save_last_stamp()?;
        let found = Found::load(clocks, &start.record, dir)?;
        let tree = ClocksTree { db: &old.db, tree: clocks };
        start.finish_split(&tree, &found, &Losses::default())?;
        let vnodes = FoundVnodes::load(clocks, &old.db.snapshot(), start.count)?;
        let incarnation =
            if old.minter.ends_with_memory() { start.fresh } else { life.incarnation };
        let lives = (Some(life), Life { incarnation, ..life });
        let due = DueIndex::open(&old.db, start.options.vnode_count()?, start.count)?;
        let engine = (old.db.clone(), clocks.clone(), due);
        let owners =
            start.owners(engine, (&found, vnodes), lives, Arc::clone(old.engine.ack_mark()));
        owners.tables.install(self.catalog())?;
        owners.node.record_start(Some(life), owners.due.start_record(life.life))?;
        let store = Self { owners: Arc::new(owners) };
        store.inherit(old);
        Ok(store)
    }

    /// Takes over the threads of the replaced store, and the state that clients would miss.
    fn inherit(&self, old: &Owners) {
        let new = &*self.owners;
        new.engine.inherit(&old.engine);
        if old.node.is_ending() {
            new.node.end_incarnation();
        }
        new.minter.write_ids().inherit(old.minter.write_ids(), |row: &RowKey| {
            Some(self.row_key(&*self.table(row.table)?, row.key.clone()))
        });
    }
}
