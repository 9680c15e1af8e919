//! What a puller lacks that has seen everything up to some moment: rows that were written since are found without a look
//! at the others.

use std::collections::BTreeSet;
use std::ops::Bound;

use meridian_lsm::{Looked, Seqno, Snapshot};

use super::pull::Pulling;
use crate::error::StoreError;
use crate::tables::Tables;
use crate::vnode::recent_dots::{Place as VnodePlace, StoredRow};

/// Entries of rows that were not written since; as many cost what one row does that is looked at.
const PASSED_AS_ONE: usize = 10;

impl Pulling<'_> {
    /// Looks at the rows that were written behind `since`, and at those with a context.
    pub(super) fn look_at_changed(
        &mut self,
        tables: &Tables,
        vnode: VnodePlace,
        (since, contexts): (Seqno, BTreeSet<StoredRow>),
        snapshot: &Snapshot,
    ) -> Result<(), StoreError> {
        let most = self.rows_left * PASSED_AS_ONE;
        let mut entries = most;
        let found = self.find_changed(tables, vnode, (since, contexts), snapshot, &mut entries);
        self.page.rows_examined += (most - entries) / PASSED_AS_ONE;
        found
    }

    fn find_changed(
        &mut self,
        tables: &Tables,
        (keyspace, vnode): VnodePlace,
        (since, contexts): (Seqno, BTreeSet<StoredRow>),
        snapshot: &Snapshot,
        entries: &mut usize,
    ) -> Result<(), StoreError> {
        let start = self.last.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let mut contexts = contexts.range((start, Bound::Unbounded)).peekable();
        for table in &tables.of_keyspace(keyspace, self.last.as_ref()) {
            let id = &table.def.id;
            // Of tables that are gone.
            while contexts.next_if(|(of, _)| of < id).is_some() {}
            let mut changed = table.tree.changed(self.range(*id, tables, vnode), since, snapshot);
            loop {
                let looked = changed.look(entries).map_err(|cause| table.failed(b"", cause))?;
                let comes_first = |(of, key): &&StoredRow| {
                    of == id
                        && match &looked {
                            Looked::Changed(next) => key < next,
                            Looked::Passed(last) => key <= last,
                            Looked::End => true,
                        }
                };
                while let Some((_, key)) = contexts.next_if(comes_first) {
                    if self.look_for(table, key, snapshot)? {
                        return Ok(());
                    }
                }
                match looked {
                    Looked::Changed(key) => {
                        contexts.next_if(|(of, other)| of == id && *other == key);
                        if self.look_for(table, &key, snapshot)? {
                            return Ok(());
                        }
                    }
                    Looked::Passed(key) => {
                        self.page.next = Some((*id, key));
                        return Ok(());
                    }
                    Looked::End => break,
                }
            }
        }
        Ok(())
    }
}
