//! Serves the pages of one typed key from a snapshot, for backups and exports.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::Subkey;
use meridian_crdt::typed::items::Position;
use meridian_crdt::{Row, VnodeClock};
use meridian_store::{ChangesSince, Listing, Store, VnodeView};
use meridian_types::{Millis, RingPosition};
use meridian_wire::v1::{KeyRowsRequest, KeyRowsResponse, key_rows_response};
use xxhash_rust::xxh3::Xxh3;

use super::leases::Leases;
use crate::cluster::TableRef;
use crate::read::RowError;

/// A page ends with the row that brings it to this size.
const PAGE_BYTES: usize = 1 << 20;

/// One request's access to its key.
pub(super) struct KeyRows<'a> {
    pub(super) store: &'a Store,
    pub(super) table: &'a TableRef,
    pub(super) key: RingPosition,
    pub(super) snapshots: &'a Leases<Arc<VnodeView>>,
}

impl KeyRows<'_> {
    pub(super) fn read(
        &self,
        request: &KeyRowsRequest,
        now: Millis,
    ) -> Result<KeyRowsResponse, RowError> {
        let mut response = KeyRowsResponse::default();
        let view = match request.snapshot {
            Some(id) if !request.open => self.snapshots.renew(id, now),
            id => {
                let changes = match &request.elements_since {
                    Some(since) => self.view_elements(since)?,
                    None => self.view_items(request.since.as_ref())?,
                };
                response.has_changes = changes.is_some();
                let view = if response.has_changes { changes } else { self.view(None)? };
                view.map(|view| self.keep(view, id, now))
            }
        };
        let Some(view) = view else { return Ok(KeyRowsResponse { lost: true, ..response }) };
        let subkeys = request.start.clone()..request.end.clone();
        let page = view.rows(&self.key, &subkeys, !request.changes_only, PAGE_BYTES)?;
        let mut rows = Vec::from_iter(page.rows.into_iter().map(|it| (it.subkey, it.row)));
        if request.changes_only {
            for subkey in self.governing(&subkeys, &rows)? {
                let row = view.row(&self.key, &subkey)?;
                rows.push((subkey, row));
            }
        }
        response.digest = digest(&rows, page.next.as_ref());
        if response.digest != request.known_digest {
            let encode = |(subkey, row): (Bytes, Row)| key_rows_response::Row {
                subkey,
                row: row.to_bytes().into(),
            };
            response.rows = rows.into_iter().map(encode).collect();
        }
        Ok(KeyRowsResponse { clock: view.clock().to_bytes().into(), next: page.next, ..response })
    }

    fn keep(&self, view: VnodeView, id: Option<u64>, now: Millis) -> Arc<VnodeView> {
        let Some(id) = id else { return Arc::new(view) };
        let view = Arc::new(view);
        self.snapshots.insert(id, Arc::clone(&view), now);
        view
    }

    /// A view whose changed rows can be joined without the other replicas' unchanged ones. For that
    /// this replica must have all writes up to the clock, and no newer range tombstone.
    fn view_items(&self, since: Option<&Bytes>) -> Result<Option<VnodeView>, RowError> {
        let Some(since) = since else { return Ok(None) };
        let Some(mut view) = self.view(Some(&VnodeClock::from_bytes(since)?))? else {
            return Ok(None);
        };
        view.shrink();
        let tombstones = view.row(&self.key, &Position::Deleted.encoded())?;
        Ok((!view.is_written(&tombstones)).then_some(view))
    }

    /// The same for a collection, whose head row the caller must judge.
    fn view_elements(&self, since: &Bytes) -> Result<Option<VnodeView>, RowError> {
        let Some(view) = self.view(Some(&VnodeClock::from_bytes(since)?))? else { return Ok(None) };
        Ok(view.of_elements(&self.key)?)
    }

    /// The subkeys of the range tombstones or head rows that decide what the changed rows show.
    fn governing(
        &self,
        page: &Range<Bytes>,
        changed: &[(Bytes, Row)],
    ) -> Result<BTreeSet<Bytes>, RowError> {
        let first = self.table.item_policy.map(|_| Position::Deleted.encoded()).unwrap_or_default();
        let mut subkeys = BTreeSet::from_iter(page.contains(&first).then_some(first));
        for (subkey, _) in changed {
            let field = Subkey::from_bytes(subkey)?.field;
            subkeys.extend(field.map(|name| Bytes::from(Subkey::head(Some(name)).to_bytes())));
        }
        Ok(subkeys)
    }

    fn view(&self, since: Option<&VnodeClock>) -> Result<Option<VnodeView>, RowError> {
        let (vnode, from) = (self.store.vnode_of(&self.key.key), Bytes::new());
        let present = self.store.clock(self.table.keyspace.def.id, vnode);
        let wanted = ChangesSince {
            table: self.table.def.id,
            vnode,
            seen: since.unwrap_or(&present),
            prefix: &self.key.key,
            is_key: true,
            initial: since.is_none(),
            from: Some(&from),
        };
        Ok(self.store.view_changes(&wanted, Listing::Watch)?.ok())
    }
}

fn digest(rows: &[(Bytes, Row)], next: Option<&Bytes>) -> Bytes {
    let mut hash = Xxh3::new();
    for (subkey, row) in rows {
        hash.update(subkey);
        hash.update(&row.digest().to_be_bytes());
    }
    hash.update(next.map(|next| &next[..]).unwrap_or_default());
    Bytes::copy_from_slice(&hash.digest128().to_be_bytes())
}
