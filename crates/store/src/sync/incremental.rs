//! Finds the rows that a puller may lack without reading the others: those with a write that it
//! misses, and those with a context (rule 7), whose dots no clock may name.

use std::collections::BTreeSet;
use std::ops::RangeBounds;

use bytes::Bytes;
use meridian_crdt::ConflictPolicy;
use meridian_lsm::{KeyRange, Looked, Seqno, Snapshot};
use meridian_types::{Mutation, TableId, broken};

use super::pull::Pulling;
use crate::due::DueIndex;
use crate::error::StoreError;
use crate::tables::table::Table;
use crate::vnode::recent_dots::StoredRow;

/// Where the writes are that a puller lacks.
#[derive(Debug)]
pub(super) enum Written {
    /// In these rows, by the index of recent dots.
    To(BTreeSet<StoredRow>),
    /// After this sequence number, by the vnode's past clocks.
    After(Seqno),
}

/// The search of one vnode.
#[derive(Debug)]
pub(super) struct Incremental {
    pub(super) written: Written,
    /// The tables of which the rows with a context were all known before the snapshot was taken.
    pub(super) tables: BTreeSet<TableId>,
}

/// Whether rows of the table can have a context.
pub(super) fn has_contexts(table: &Table) -> bool {
    table.policy() == ConflictPolicy::Siblings
}

impl Incremental {
    /// Adds the rows of a table to a page, in the order of a scan. Returns whether the page ended.
    pub(super) fn search(
        &self,
        page: &mut Pulling<'_>,
        due: &DueIndex,
        table: &Table,
        range: KeyRange,
        snapshot: &Snapshot,
    ) -> Result<bool, StoreError> {
        let id = table.def.id;
        let contexts = (has_contexts(table) && !broken(Mutation::SkipContextRows))
            .then(|| due.with_context(id, range.clone(), snapshot));
        let contexts = contexts.into_iter().flatten();
        match &self.written {
            Written::To(rows) => {
                let of_table = rows.range((id, Bytes::new())..).take_while(|(of, _)| *of == id);
                let mut keys = of_table.map(|(_, key)| key).filter(|key| range.contains(*key));
                let next =
                    |_: &mut usize| Ok(keys.next().cloned().map_or(Looked::End, Looked::Changed));
                merge(page, table, snapshot, next, contexts)
            }
            Written::After(since) => {
                let mut changed = table.tree.changed(range.clone(), *since, snapshot);
                let next = |entries: &mut usize| {
                    changed.look(entries).map_err(|cause| table.failed(b"", cause))
                };
                merge(page, table, snapshot, next, contexts)
            }
        }
    }
}

/// Reads the rows of two ascending lists of keys, each once. Returns whether the page ended.
fn merge(
    page: &mut Pulling<'_>,
    table: &Table,
    snapshot: &Snapshot,
    mut next_written: impl FnMut(&mut usize) -> Result<Looked, StoreError>,
    contexts: impl Iterator<Item = Result<Bytes, StoreError>>,
) -> Result<bool, StoreError> {
    let mut contexts = contexts.peekable();
    loop {
        let written = next_written(&mut page.entries_left)?;
        let comes_first = |context: &Result<Bytes, StoreError>| match (context, &written) {
            (Err(_), _) | (_, Looked::End) => true,
            (Ok(key), Looked::Changed(next)) => key < next,
            (Ok(key), Looked::Passed(last)) => key <= last,
        };
        while let Some(key) = contexts.next_if(comes_first) {
            if page.look_for(table, (&key?, true), snapshot)? {
                return Ok(true);
            }
        }
        match written {
            Looked::Changed(key) => {
                let context =
                    contexts.next_if(|context| matches!(context, Ok(other) if *other == key));
                if page.look_for(table, (&key, context.is_some()), snapshot)? {
                    return Ok(true);
                }
            }
            Looked::Passed(key) if page.passes_on(table, &key) => {}
            Looked::Passed(key) => {
                page.last = Some((table.def.id, key));
                return Ok(true);
            }
            Looked::End => return Ok(false),
        }
    }
}
