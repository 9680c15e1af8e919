//! Finds the keys that had expired when a group wrote them.

use meridian_crdt::Dot;
use meridian_crdt::typed::label::{self, Effect};
use meridian_lsm::Snapshot;
use meridian_types::{Hlc, Millis};
use meridian_vfs::patiently;

use super::ChangeSource;
use crate::cache::ChangedRow;
use crate::error::StoreError;
use crate::format::key::head_len;
use crate::tables::expired::expired_at;
use crate::vnode::locks::Vnode;
use crate::vnode::overwritten::{KEPT_MS, OverwrittenExpiry};
use crate::vnode::recent_dots::RecentDots;

/// A group whose rows are stored, and whose dots are not in the clock yet.
pub(super) struct StoredGroup<'a> {
    pub(super) recent: &'a RecentDots,
    pub(super) before: Snapshot,
    pub(super) top: Hlc,
    pub(super) source: ChangeSource,
}

impl StoredGroup<'_> {
    #[cold]
    pub(super) fn note_expiries(&self, vnode: &mut Vnode, mut rows: Vec<ChangedRow<'_>>) {
        let key_of = |row: &ChangedRow<'_>| (row.place.table.def.id, row.place.token);
        vnode.overwritten.age();
        rows.retain(|row| !row.dots.is_empty() && vnode.overwritten.observes(key_of(row).0));
        for rows in rows.chunk_by(|one, other| key_of(one) == key_of(other)) {
            if let Err(error) = patiently(|| self.note_key(vnode, rows)) {
                tracing::debug!(%error, "cannot tell whether a written key had expired");
                vnode.overwritten.withdraw_all();
            }
        }
    }

    fn note_key(&self, vnode: &mut Vnode, rows: &[ChangedRow<'_>]) -> Result<(), StoreError> {
        let (place, table) = (rows[0].place, &*rows[0].place.table);
        let head = head_len(&place.key).filter(|_| table.is_typed()).unwrap_or(place.key.len());
        let first = first_write(vnode, rows)?;
        // A write that has lost to a later one leaves no entry.
        let unknown = if self.source == ChangeSource::Write { self.top } else { Hlc::ZERO };
        let time = first.map_or(unknown, |((stamp, _), _)| stamp).millis();
        vnode.overwritten.withdraw(table.def.id, place.token, time);
        let is_labelled = rows.iter().any(|row| row.place.key[head..].starts_with(label::PREFIX));
        let (Some((write, false)), false) = (first, is_labelled) else { return Ok(()) };
        let (moment, since) =
            ((&**vnode.clock(), &self.before), Millis(time.0.saturating_sub(KEPT_MS)));
        if let Some(deadline) =
            expired_at((self.recent, table), moment, &place.key[..head], (since, time))?
        {
            vnode
                .overwritten
                .add(table.def.id, OverwrittenExpiry { key: place.token, deadline, write });
        }
        Ok(())
    }
}

/// A write, and whether it is a renewal, which proves that its writer found the key.
type FirstWrite = ((Hlc, Dot), bool);

fn first_write(vnode: &Vnode, rows: &[ChangedRow<'_>]) -> Result<Option<FirstWrite>, StoreError> {
    let mut first = None;
    for ChangedRow { place, dots, .. } in rows {
        let (table, key) = (&place.table, &place.key);
        for entry in table.row_now(key)?.entries().iter().filter(|it| dots.contains(it.dot)) {
            let effect = Effect::of(table.subkey(key)?.as_ref(), entry, vnode.clock().dots());
            let is_renewal = matches!(effect, Ok(Some(Effect::Renewed(_))));
            first = first.into_iter().chain([((entry.stamp, entry.dot), is_renewal)]).min();
        }
    }
    Ok(first)
}
