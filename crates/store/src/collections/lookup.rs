//! Finds the type and deadline of a key outside a transaction.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::VnodeClock;
use meridian_crdt::typed::{Element, Expiry, Head, Hiding, Kind, Mask, Subkey};
use meridian_lsm::Snapshot;
use meridian_types::Millis;

use crate::cache::{CollectionCaches, end_of_kind, of_kind};
use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::key::end_behind;
use crate::tables::skip_cleared::Walk;
use crate::tables::table::{Place, proven};
use crate::vnode::locks::Vnode;
use crate::vnode::recent_dots::RecentDots;

/// A key's rows, clock and member indexes at one instant.
pub(super) struct KeySnapshot {
    pub(super) clock: Arc<VnodeClock>,
    snapshot: Snapshot,
    /// The indexed kinds in order, and whether each has members.
    indexed: Vec<(Kind, bool)>,
}

impl KeySnapshot {
    pub(super) fn new(
        engine: &Engine,
        caches: &CollectionCaches,
        head: &Place,
        vnode: &Vnode,
    ) -> Self {
        let indexed = [Kind::Set, Kind::SortedSet]
            .into_iter()
            .filter(|_| vnode.has_orders)
            .filter_map(|kind| {
                let key = (head.table.def.id, of_kind(&head.key, kind));
                Some((kind, caches.indexes().has_members(&key)?))
            });
        Self {
            clock: vnode.clock().clone(),
            snapshot: engine.snapshot(),
            indexed: indexed.collect(),
        }
    }

    /// The kind of the key's first visible row, and the key's deadline.
    pub(super) fn kind(
        &self,
        recent: &RecentDots,
        place: &Place,
        now: Millis,
    ) -> Result<(Option<Kind>, Option<Millis>), StoreError> {
        let (Self { clock, snapshot, indexed }, table) = (self, &*place.table);
        let prefix = Bytes::copy_from_slice(&place.key);
        let row = proven(table.row_at(&prefix, snapshot)?, clock);
        let expiry = Expiry::at(row.entries(), now).map_err(table.undecodable(&prefix))?;
        let head = Head::of(row.entries()).map_err(table.undecodable(&prefix))?;
        let mut expires = expiry.collection_deadline();
        if head.has_ended(now) {
            return Ok((None, expires));
        }
        let mask = Mask::from(head.cleared);
        let at_most = indexed.iter().find(|(_, has_members)| *has_members).map(|(kind, _)| *kind);
        let end = at_most.map_or_else(|| end_behind(&prefix), |kind| of_kind(&prefix, kind));
        let empty = indexed.iter().take_while(|(_, has_members)| !has_members);
        let skipped = empty.map(|(kind, _)| (of_kind(&prefix, *kind), end_of_kind(&prefix, *kind)));
        let mut start = Bound::Excluded(prefix.clone());
        for (until, from) in skipped.chain([(end, Bytes::new())]) {
            let range = (std::mem::replace(&mut start, Bound::Included(from)), until);
            let (hidden, mut hiding) = ((prefix.clone(), mask.clone()), Hiding::by(mask.clone()));
            for found in Walk::new((recent, table), (&**clock, snapshot), hidden, range) {
                let (stored, row) = found?;
                let corrupt = table.undecodable(&stored);
                let subkey = Subkey::from_bytes(&stored.slice(prefix.len()..)).map_err(corrupt)?;
                hiding.go_to(&subkey, &row).map_err(corrupt)?;
                let shown = expiry.shown(hiding.mask(), &subkey, &row).map_err(corrupt)?;
                if Element::of(&subkey, &shown).map_err(corrupt)?.is_some() {
                    if subkey.kind() == Some(Kind::Value) {
                        expires = expiry.deadline(hiding.mask(), &subkey, &row).map_err(corrupt)?;
                    }
                    return Ok((subkey.kind(), expires));
                }
            }
        }
        Ok((at_most, expires))
    }
}
