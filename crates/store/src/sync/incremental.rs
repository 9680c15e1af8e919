//! What a puller lacks that has seen everything up to some moment: rows that were written since are found without a look
//! at the others.

use std::collections::BTreeSet;
use std::ops::Bound;

use meridian_crdt::{DotSet, VnodeClock};
use meridian_lsm::{Looked, Seqno, Snapshot};
use meridian_types::TableId;

use super::pull::{Pulling, Rows};
use crate::error::StoreError;
use crate::store::Inner;
use crate::vnode::locks::Vnode;
use crate::vnode::recent_dots::{Place as VnodePlace, StoredRow};

/// Entries of rows that were not written since; as many cost what one row does that is looked at.
const PASSED_AS_ONE: usize = 10;

impl Inner {
    /// The rows that a puller may lack, where they need not be looked for among all. To be called under the vnode's lock.
    pub(super) fn rows_for(
        &self,
        vnode: &Vnode,
        puller: &VnodeClock,
        missing: &DotSet,
    ) -> Option<Rows> {
        if let Some(rows) = self.recent.find(vnode.id(), missing) {
            return Some(Rows::Some(rows));
        }
        Some(Rows::Since(vnode.seen_by(puller)?, self.recent.with_context(vnode.id())?))
    }
}

impl Pulling<'_> {
    /// Looks at the rows that were written behind `since`, and at those with a context.
    pub(super) fn look_at_changed(
        &mut self,
        inner: &Inner,
        vnode: VnodePlace,
        (since, contexts): (Seqno, BTreeSet<StoredRow>),
        snapshot: &Snapshot,
    ) -> Result<(), StoreError> {
        let most = self.rows_left * PASSED_AS_ONE;
        let mut entries = most;
        let found = self.find_changed(inner, vnode, (since, contexts), snapshot, &mut entries);
        self.page.rows_examined += (most - entries) / PASSED_AS_ONE;
        found
    }

    fn find_changed(
        &mut self,
        inner: &Inner,
        (keyspace, vnode): VnodePlace,
        (since, contexts): (Seqno, BTreeSet<StoredRow>),
        snapshot: &Snapshot,
        entries: &mut usize,
    ) -> Result<(), StoreError> {
        let view = inner.view.load_full();
        let start = self.last.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let mut contexts = contexts.range((start, Bound::Unbounded)).peekable();
        let from = self.last.as_ref().map_or(TableId(0), |(table, _)| *table);
        for (id, table) in view.tables.range(from..) {
            if table.def.keyspace != keyspace {
                continue;
            }
            // Of tables that are gone.
            while contexts.next_if(|(of, _)| of < id).is_some() {}
            let mut changed = table.tree.changed(self.range(*id, inner, vnode), since, snapshot);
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
