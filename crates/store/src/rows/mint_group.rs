//! Mints many independent values of one vnode in one WAL batch, for a restore.

use bytes::Bytes;
use meridian_crdt::{Context, Delta, Dot, Entry};
use meridian_lsm::Commit;
use meridian_types::{Epoch, Limits, Millis, RowKey};

use super::group::StagedGroup;
use crate::error::StoreError;
use crate::recovery::orphans::proven;
use crate::store::Store;
use crate::tables::hlc::Carried;

/// A value for [`Store::mint_group`].
#[derive(Clone, Debug)]
pub struct NewValue {
    /// The row.
    pub row: RowKey,
    /// The value.
    pub value: Bytes,
    /// When the value stops being visible.
    pub expires: Option<Millis>,
}

impl Store {
    /// Stores each value without a context, in order, as the leading replica. All rows must lie in
    /// one vnode of one table. With `skip_stored`, a value that its row already has with the same
    /// deadline is left out. `epoch` is as in [`crate::LocalWrite::epoch`].
    ///
    /// Returns the deltas, and the commit that must settle before they are sent.
    ///
    /// # Errors
    /// Nothing was changed, unless an error of the storage engine says otherwise.
    pub fn mint_group(
        &self,
        values: Vec<NewValue>,
        (epoch, skip_stored): (Option<Epoch>, bool),
        now: Millis,
    ) -> Result<(Vec<(RowKey, Delta)>, Commit), StoreError> {
        let inner = &*self.inner;
        let Some(first) = values.first() else { return Ok((Vec::new(), Commit::default())) };
        let (keyspace, id, table) = (first.row.keyspace, first.row.vnode, first.row.table);
        let stored_table = inner.locate(&first.row)?.table;
        let mut places = Vec::with_capacity(values.len());
        for NewValue { row, value, .. } in &values {
            Limits::DEFAULT.check_value(value.len())?;
            if row.table != table {
                return Err(StoreError::UnknownTable(row.table));
            }
            if row.vnode != id {
                return Err(StoreError::WrongVnode { given: id, actual: row.vnode });
            }
            places.push(inner.locate(row)?);
        }
        let mut vnode = stored_table.vnodes.lock(id);
        inner.check_open()?;
        stored_table.vnodes.admit(id, epoch)?;
        stored_table.vnodes.check_here(id)?;
        let first_dot = inner.next_dot(&vnode, vnode.clock())?;
        let (mut staged, mut carried) = (StagedGroup::new(inner), Carried::default());
        let mut group: Vec<(RowKey, Delta)> = Vec::with_capacity(values.len());
        for (NewValue { row, value, expires }, place) in values.into_iter().zip(places) {
            let stored = place.table.row_now(&place.key)?;
            if skip_stored {
                let stored = proven(stored.clone(), vnode.clock());
                let is_same =
                    |it: &Entry| it.expires == expires && it.value.as_ref() == Some(&value);
                if stored.renewed().entries().iter().any(is_same) {
                    continue;
                }
            }
            let counter = first_dot.counter.checked_add(group.len() as u64);
            let counter = counter.ok_or(StoreError::CountersExhausted { keyspace, vnode: id })?;
            let (stamp, more) = inner.winning_stamp(&place, &vnode, false, now)?;
            carried = carried.max(more);
            let dot = Dot::new(first_dot.actor, counter);
            let entry = Entry { dot, stamp, expires, value: Some(value) };
            let delta = Delta { entry, context: Context::default() };
            staged.add(&vnode, place, delta.clone(), Some(stored))?;
            group.push((row, delta));
        }
        let commit = match group.is_empty() {
            true => vnode.commit(),
            false => inner.store_group(&mut vnode, staged, carried)?,
        };
        Ok((group, commit))
    }
}
