//! Typed tables: operations on the rows of a key, and its rows in pages.
//!
//! A key's rows lie together, its head row first. What the head row says was cleared is shown to
//! nobody, whenever it comes, and is removed by whoever forgets ([`crate::gc::tombstones`]). The head row keeps
//! saying it, so a replica needs no mask of its own beside it.

use std::borrow::Cow;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::{Head, Kind, Mask, Operation, Part, Refused, Seen, Subkey};
use meridian_crdt::{DecodeError, Delta, Dot, DotSet, Entry, Row, VnodeClock};
use meridian_lsm::Snapshot;
use meridian_types::{Epoch, Limits, Millis, RowName, TableDef, WriteId};

use crate::error::StoreError;
use crate::format::key;
use crate::recovery::orphans::proven;
use crate::rows::scan::PAGE_BYTES;
use crate::rows::write::Minted;
use crate::store::{Inner, Store};
use crate::tables::view::{Place, Table};

/// Rows that one page of a key looks at, at most.
pub const KEY_ROWS_EXAMINED: usize = 10_000;

/// An operation on a typed row failed.
#[derive(Debug, thiserror::Error)]
pub enum TypedError {
    /// The value that is there does not allow it. Nothing was changed.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The store refused it.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// An operation that this replica is the leading one for.
#[derive(Clone, Debug)]
pub struct TypedWrite {
    /// The field of a map that it is about; `None` for the key itself.
    pub field: Option<Bytes>,
    /// What is done.
    pub operation: Operation,
    /// Of an [`Operation::Clear`] of a key: whether it begins the next life. Then nothing changes if the last one
    /// is not over, and what was written after its end stays.
    pub begins_life: bool,
    /// The write's name, so that a retry gets the same dot, and an increment counts once.
    pub write_id: Option<WriteId>,
    /// Of the layout that it was planned with, as in [`crate::LocalWrite::epoch`].
    pub epoch: Option<Epoch>,
}

/// Rows of one key, of one moment, in their order.
#[derive(Clone, Debug, Default)]
pub struct KeyPage {
    /// The clock that they were read under.
    pub clock: Arc<VnodeClock>,
    /// The head row.
    pub head: Row,
    /// The other rows, by what stands behind the key, with what the head row clears among them.
    pub rows: Vec<(Bytes, Row)>,
    /// Where the next page starts; `None` after the last. Give it back as `after`.
    pub next: Option<Bytes>,
}

impl Store {
    /// Runs an operation on a key of a typed table and stores what it changes, as the leading replica.
    /// `None` where nothing changes. A retry gets the delta of the first try, whatever it asks for
    /// now.
    ///
    /// # Errors
    /// Nothing was changed, but for an error of the storage engine that says otherwise.
    pub fn operate(
        &self,
        table: &TableDef,
        key: &[u8],
        write: &TypedWrite,
        now: Millis,
    ) -> Result<Option<Minted>, TypedError> {
        let inner = &*self.inner;
        let subkey = write.operation.subkey(write.field.clone());
        let row = self.row_key(table, RowName::join(key, &subkey.to_bytes()));
        let place = inner.locate(&row)?;
        let mut vnode = place.table.vnodes.lock(place.vnode);
        inner.check_open()?;
        place.table.vnodes.admit(place.vnode, write.epoch)?;
        let known =
            write.write_id.and_then(|id| inner.write_ids.find(id, row.table, place.token, now));
        if let Some(delta) = known {
            inner.counters.retries.add();
            let (delta, commit) = (Delta::clone(&delta), vnode.commit());
            return Ok(Some(Minted { delta, retried: true, commit }));
        }
        let dot = inner.next_dot(&vnode, vnode.clock())?;
        let found = place.table.row_now(&place.key)?;
        let masks = inner.masks(&place, key, &subkey)?;
        let spared = match write.begins_life {
            false => DotSet::default(),
            true => match inner.younger_than_life(&place, &found, dot.actor, now)? {
                Some(younger) => younger,
                None => return Ok(None),
            },
        };
        let (stamp, carried) = inner.stamps.tick(now);
        let seen = Seen {
            row: &proven(found.clone(), vnode.clock()),
            masks: &masks.iter().collect::<Vec<_>>(),
            clock: vnode.clock(),
            dot,
            stamp,
            spared: &spared,
        };
        let Some(delta) = write.operation.delta(&seen)? else { return Ok(None) };
        if delta.context.contains(dot) {
            let (keyspace, vnode) = (row.keyspace, row.vnode);
            return Err(StoreError::ForgottenDot { keyspace, vnode, dot }.into());
        }
        Limits::TYPED_ROW
            .check_value(delta.entry.value.as_ref().map_or(0, Bytes::len))
            .map_err(StoreError::from)?;
        let commit = inner.store_delta(&place, &mut vnode, &delta, Some(found), carried)?;
        if let Some(id) = write.write_id {
            inner.write_ids.note(id, row.table, place.token, &delta, now);
        }
        Ok(Some(Minted { delta, retried: false, commit }))
    }

    /// Rows of a key behind `after`, at most `limit` of them, and its head row of the same moment.
    ///
    /// # Errors
    /// A row that cannot be read fails the page: it must not look as if it were not there.
    pub fn key_page(
        &self,
        table: &TableDef,
        key: &[u8],
        after: Option<&Bytes>,
        limit: usize,
    ) -> Result<KeyPage, StoreError> {
        let inner = &*self.inner;
        let place = inner.locate(&self.row_key(table, RowName::join(key, b"")))?;
        let table = &place.table;
        let (clock, snapshot) = {
            let vnode = table.vnodes.lock(place.vnode);
            (vnode.clock().clone(), inner.db.snapshot())
        };
        let head = proven(table.row_at(&place.key, &snapshot)?, &clock);
        let behind = [&place.key[..], after.map_or(&b""[..], Bytes::as_ref)].concat();
        let range = (Bound::Excluded(Bytes::from(behind)), Bound::Excluded(end_behind(&place.key)));
        let mut page = KeyPage { clock, head, ..KeyPage::default() };
        let (mut last, mut bytes) = (Bytes::new(), 0);
        for (examined, stored) in table.tree.scan(range, &snapshot).enumerate() {
            let is_full = page.rows.len() >= limit || bytes >= PAGE_BYTES;
            if examined > 0 && (is_full || examined == KEY_ROWS_EXAMINED) {
                page.next = Some(last);
                return Ok(page);
            }
            let (stored_key, value) = stored.map_err(|cause| table.failed(&place.key, cause))?;
            last = stored_key.slice(place.key.len()..);
            let size = stored_key.len() + value.len();
            let row = proven(table.decode(&stored_key, Some(value))?, &page.clock);
            if !row.entries().is_empty() {
                bytes += size;
                page.rows.push((last.clone(), row));
            }
        }
        Ok(page)
    }
}

/// Behind all rows of the key or field whose head row is stored here: whatever begins with the same bytes.
pub(crate) fn end_behind(head: &[u8]) -> Bytes {
    let mut end = head.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            break;
        }
    }
    end.into()
}

impl Inner {
    /// What is hidden of the row of an operation: by the key's head row, and by that of its field. To
    /// be called under the vnode's lock.
    fn masks(&self, place: &Place, key: &[u8], subkey: &Subkey) -> Result<Vec<Mask>, StoreError> {
        let field = subkey.field.as_ref().map(|field| Subkey::head(Some(field.clone())));
        let heads = std::iter::once(Subkey::head(None)).chain(field);
        heads
            .map(|head| {
                let name = RowName::join(key, &head.to_bytes());
                let stored = place.table.stored_key(place.token.high(), &name);
                place.table.mask(&stored, place.table.row_now(&stored)?.entries())
            })
            .collect()
    }
}

impl Table {
    /// What a head row hides.
    pub(crate) fn mask<'a>(
        &self,
        stored: &[u8],
        head: impl IntoIterator<Item = &'a Entry>,
    ) -> Result<Mask, StoreError> {
        let head = Head::of(head).map_err(|cause| self.corrupt(stored, None, cause.to_string()))?;
        Ok(Mask::from(head.cleared))
    }

    /// The place of a row behind its key; `None` in tables that are not typed.
    pub(crate) fn subkey(&self, stored: &[u8]) -> Result<Option<Subkey>, StoreError> {
        if !self.is_typed() {
            return Ok(None);
        }
        let corrupt = |cause: DecodeError| self.corrupt(stored, None, cause.to_string());
        let subkey = key::subkey_of(&Bytes::copy_from_slice(stored)).map_err(corrupt)?;
        Subkey::from_bytes(&subkey).map(Some).map_err(corrupt)
    }

    /// Whether rows behind this one may have something to forget, once it is written.
    pub(crate) fn may_clear(&self, stored: &[u8]) -> Result<bool, StoreError> {
        let subkey = key::head_len(stored).filter(|_| self.is_typed()).map(|len| &stored[len..]);
        match subkey {
            Some([kind]) if *kind == Kind::Value as u8 => Ok(false),
            _ => Ok(self.subkey(stored)?.is_some_and(|subkey| subkey.part == Part::Head)),
        }
    }
}

/// What the head rows of typed tables cleared of the rows behind them, for whoever walks along these:
/// those who forget remove what every replica durably knows, and those who compare leave it out, because
/// replicas remove it at different times.
pub(crate) struct Cleared<K> {
    is_known: K,
    /// The head rows that the last row lies behind, by their stored keys, what they cleared, and
    /// whether they say so to somebody who does not know it yet.
    heads: Vec<(Bytes, Mask, bool)>,
    /// Whether the last row is the head row of a field.
    is_field: bool,
}

impl<K: Fn(Dot) -> bool> Cleared<K> {
    pub(crate) fn new(is_known: K) -> Self {
        Self { is_known, heads: Vec::new(), is_field: false }
    }

    /// Goes to a row; head rows are looked up where the walk comes to another key or field.
    pub(crate) fn go_to(
        &mut self,
        table: &Table,
        stored: &Bytes,
        at: &Snapshot,
    ) -> Result<(), StoreError> {
        let Some(subkey) = table.subkey(stored)? else {
            self.heads.clear();
            return Ok(());
        };
        self.is_field = subkey.field.is_some() && subkey.part == Part::Head;
        let key = stored.len() - subkey.to_bytes().len();
        let field = subkey.field.map(|field| key + Subkey::head(Some(field)).to_bytes().len());
        let behind = std::iter::once(key).chain(field).filter(|end| *end < stored.len());
        let before = std::mem::take(&mut self.heads);
        for head in behind.map(|end| stored.slice(..end)) {
            let known = before.iter().find(|(known, ..)| *known == head).cloned();
            self.heads.push(match known {
                Some(known) => known,
                None => {
                    let row = table.row_at(&head, at)?;
                    let told = row.entries().iter().filter(|entry| (self.is_known)(entry.dot));
                    let mask = table.mask(&head, told)?;
                    let waits = table.mask(&head, row.entries())? != mask;
                    (head, mask, waits)
                }
            });
        }
        Ok(())
    }

    /// Whether an entry of the row was cleared, and by what everybody knows.
    pub(crate) fn hides(&self, entry: &Entry) -> bool {
        self.heads.iter().any(|(_, mask, _)| mask.hides(entry.dot))
    }

    /// The row without what was cleared.
    pub(crate) fn left_of(&self, row: Row) -> Row {
        match row.entries().iter().any(|entry| self.hides(entry)) {
            true => self.heads.iter().fold(row, |row, (_, mask, _)| mask.left_of(&row)),
            false => row,
        }
    }

    /// Everything that is hidden of the row.
    pub(crate) fn mask(&self) -> Cow<'_, Mask> {
        if let [(_, mask, _)] = &self.heads[..] {
            return Cow::Borrowed(mask);
        }
        let mut hidden = DotSet::default();
        self.heads.iter().for_each(|(_, mask, _)| hidden.union_with(mask.dots()));
        Cow::Owned(hidden.into())
    }

    /// The row as a reader sees it; see [`Mask::shown`].
    pub(crate) fn shown(&self, table: &Table, stored: &[u8], row: Row) -> Result<Row, StoreError> {
        let mask = self.mask();
        if mask.is_empty() {
            return Ok(row);
        }
        let subkey = table.subkey(stored)?.unwrap_or(Subkey::head(None));
        mask.shown(&subkey, &row).map_err(|cause| table.corrupt(stored, None, cause.to_string()))
    }

    /// Whether more may have been cleared of the row than everybody knows.
    pub(crate) fn waits(&self) -> bool {
        self.heads.iter().any(|(.., waits)| *waits)
    }

    /// Whether every replica has it, too: only then it may go. What clears a field stays as long as it hides
    /// what nobody else does: some of that may not have arrived yet.
    pub(crate) fn removes(&self, entry: &Entry) -> bool {
        let covers = |(_, mask, _): &(Bytes, Mask, bool)| {
            Head::from_entry(entry).is_ok_and(|head| head.cleared.is_subset(mask.dots()))
        };
        self.hides(entry)
            && (self.is_known)(entry.dot)
            && (!self.is_field || self.heads.first().is_some_and(covers))
    }
}
