//! Collects expired keys that nobody writes again.

use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::Row;
use meridian_crdt::typed::{Expiry, Mask, Part, Seen, Subkey};
use meridian_types::Millis;

use super::{OpenHead, Reclaimed, TypedPass};
use crate::error::StoreError;
use crate::format::key::end_behind;

/// What has finally expired of a key.
pub(super) struct KeyExpiry {
    /// The stored key of the head row.
    head: Bytes,
    /// `None` while some replica may not know the head row.
    settled: Option<Expiry>,
}

impl TypedPass<'_> {
    /// Whether a row is past the deadline that it was written under, and no renewal can arrive.
    pub(super) fn has_expired(
        &mut self,
        subkey: &Subkey,
        (stored, row): (&Bytes, &Row),
        mask: &Mask,
    ) -> Result<bool, StoreError> {
        let closed = self.judged.closed;
        let has_passed = row.entries().iter().any(|it| it.expires.is_some_and(|at| at <= closed));
        if subkey.part == Part::Head || !has_passed {
            return Ok(false);
        }
        if !self.key.as_ref().is_some_and(|key| stored.starts_with(&key.head)) {
            let head = stored.slice(..stored.len() - subkey.to_bytes().len());
            let row = self.table.row_at(&head, self.snapshot)?;
            if !row.entries().is_empty() {
                let mut vnode = self.table.vnodes.lock(self.part.vnode);
                self.collector.caches.drop_outdated_caches(
                    (self.table, &mut *vnode),
                    &head,
                    self.part.now,
                )?;
            }
            let settled = Expiry::settled(row.entries(), closed).map_err(self.corrupt(&head))?;
            let settled = self.horizon().covers(&row).then_some(settled);
            self.key = Some(KeyExpiry { head, settled });
        }
        let Some(expiry) = self.key.as_ref().and_then(|key| key.settled.as_ref()) else {
            return Ok(false);
        };
        expiry.is_collectable(mask, subkey, row).map_err(self.corrupt(stored))
    }

    /// Clears what a key's head row has finally expired, so that the next pass purges it.
    pub(super) fn clear_expired(
        &self,
        head: &OpenHead,
        done: &mut Reclaimed,
    ) -> Result<(), StoreError> {
        if head.is_field {
            return Ok(());
        }
        let OpenHead { stored, row, .. } = head;
        let mask = self.table.mask(stored, row.entries())?;
        let at = |time| Expiry::settled(row.entries(), time).map_err(self.corrupt(stored));
        let has_work = |it: &Expiry| it.has_ended() || !it.expired().dots().is_subset(mask.dots());
        if !has_work(&at(Millis(u64::MAX))?) {
            return Ok(());
        }
        done.collected.left += 1;
        if !self.horizon().covers(row) {
            return Ok(());
        }
        done.is_retiring |= has_work(&at(self.part.now)?);
        let expiry = at(self.judged.closed)?;
        if !self.judged.rewrites || !has_work(&expiry) {
            return Ok(());
        }
        let contested = self.rows_with_siblings(stored)?;
        self.rewrite((stored, row), done, |seen| {
            // A write that is not stable may belong to the key's next lifetime.
            let spared = seen.clock.dots().difference(self.horizon().stable());
            let seen = Seen { masks: &[&mask], spared: &spared, ..*seen };
            if expiry.has_ended() {
                return Ok(Some(expiry.clear(&seen)));
            }
            let rows = contested.iter().map(|(subkey, row)| (subkey, row));
            expiry.harden(&seen, rows).map_err(self.corrupt(stored))
        })
    }

    /// The rows of a key that concurrent writes have left with several entries.
    fn rows_with_siblings(&self, head: &Bytes) -> Result<Vec<(Subkey, Row)>, StoreError> {
        let behind = (Bound::Excluded(head.clone()), Bound::Excluded(end_behind(head)));
        let mut rows = Vec::new();
        for found in self.table.tree.scan(behind, self.snapshot) {
            let (stored, value) = found.map_err(|cause| self.table.failed(head, cause))?;
            let row = self.table.decode(&stored, Some(value))?;
            if row.entries().len() > 1 {
                rows.extend(self.table.subkey(&stored)?.map(|subkey| (subkey, row)));
            }
        }
        Ok(rows)
    }
}
