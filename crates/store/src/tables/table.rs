//! An open table, and the decoding of its rows.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::{Expired, Expiry, Head, Kind, Mask, Part, Subkey};
use meridian_crdt::{ConflictPolicy, DecodeError, Dot, Entry, Heads, Liveness, Row, VnodeClock};
use meridian_lsm::{Snapshot, Tree, WriteBatch};
use meridian_types::varint::Reader;
use meridian_types::{Millis, RingPosition, TableDef, TableSettings, Token, VnodeId};

use super::conflicts::TableConflicts;
use super::indexes::Indexes;
use super::masks::Cleared;
use super::set_aside::{PANICKED, SetAside};
use super::summaries::{LONG_ROW, Summaries};
use crate::error::{CorruptRow, StoreError};
use crate::format::key::{self, StoredKey};
use crate::format::merge_operators::SharedPolicy;
use crate::vnode::clock_history::MemtableStart;
use crate::vnode::locks::Vnodes;

/// A table and its tree.
pub(crate) struct Table {
    pub(crate) def: Arc<TableDef>,
    pub(crate) settings: TableSettings,
    pub(crate) conflicts: TableConflicts,
    pub(crate) tree: Tree,
    pub(crate) memtable: MemtableStart,
    pub(crate) indexes: Arc<Indexes>,
    pub(crate) summaries: Arc<Summaries>,
    pub(crate) set_aside: Arc<SetAside>,
    pub(crate) policy: SharedPolicy,
    pub(crate) vnodes: Arc<Vnodes>,
}

/// Where a row is.
#[derive(Clone)]
pub(crate) struct Place {
    pub(crate) table: Arc<Table>,
    pub(crate) vnode: VnodeId,
    pub(crate) token: Token,
    pub(crate) key: StoredKey,
}

impl Table {
    /// How versions of a row are joined: never [`ConflictPolicy::Typed`].
    pub(crate) fn policy(&self) -> ConflictPolicy {
        self.def.options.policy.of_rows()
    }

    pub(crate) fn is_typed(&self) -> bool {
        self.def.options.policy == ConflictPolicy::Typed
    }

    /// The place that a stored key stands for. In a typed table its key is a row name.
    pub(crate) fn position(&self, stored: &Bytes) -> Result<RingPosition, DecodeError> {
        if self.is_typed() { key::decode_name(stored) } else { key::decode(stored) }
    }

    /// The stored form of a place.
    pub(crate) fn stored_key(&self, token: u64, key: &[u8]) -> StoredKey {
        if self.is_typed() { key::encode_name(token, key) } else { key::encode(token, key) }
    }

    pub(crate) fn row_at(&self, key: &[u8], at: &Snapshot) -> Result<Row, StoreError> {
        let stored = self.tree.get(key, at).map_err(|cause| self.failed(key, cause))?;
        self.decode(key, stored)
    }

    /// The latest version of a row. The caller holds the vnode lock.
    #[inline]
    pub(crate) fn row_now(&self, key: &[u8]) -> Result<Row, StoreError> {
        let stored = self.tree.get_latest(key).map_err(|cause| self.failed(key, cause))?;
        self.decode(key, stored)
    }

    #[inline]
    pub(crate) fn decode(&self, key: &[u8], stored: Option<Bytes>) -> Result<Row, StoreError> {
        stored.map_or_else(|| Ok(Row::default()), |stored| self.decode_present(key, &stored))
    }

    fn decode_present(&self, key: &[u8], stored: &Bytes) -> Result<Row, StoreError> {
        let mut row = Row::from_bytes(stored).map_err(self.undecodable(key))?;
        if row.entries().len() >= LONG_ROW {
            self.summaries.long_reads.add();
        }
        if self.policy() == ConflictPolicy::Lww && row.entries().len() > 1 {
            // Written while the table kept siblings.
            let mut winner = Row::default();
            winner.absorb(ConflictPolicy::Lww, row);
            row = winner;
        }
        Ok(row)
    }

    /// Replaces a stored row.
    pub(crate) fn put(&self, batch: &mut WriteBatch, key: &[u8], row: &Row) {
        put_stored(batch, &self.tree, key, row);
        self.summaries.discard(batch, key);
    }

    /// What a failed read of a stored key means.
    pub(crate) fn failed(&self, key: &[u8], cause: meridian_lsm::Error) -> StoreError {
        match cause {
            meridian_lsm::Error::Corruption { file, offset, what } => {
                self.corrupt(key, Some(file), format!("{what}, at offset {offset}"))
            }
            meridian_lsm::Error::Merge { reason, .. } if reason == PANICKED => {
                self.set_aside.error()
            }
            meridian_lsm::Error::Merge { reason, .. } => self.corrupt(key, None, reason),
            cause => cause.into(),
        }
    }

    pub(crate) fn corrupt(
        &self,
        stored_key: &[u8],
        file: Option<PathBuf>,
        cause: String,
    ) -> StoreError {
        let stored = Bytes::copy_from_slice(stored_key);
        let key = self.position(&stored).map_or(stored, |position| position.key);
        let table = self.def.name.clone();
        StoreError::Corrupt(Box::new(CorruptRow { table, key, file, cause }))
    }

    /// Converts a decoding error in the row with this stored key.
    pub(crate) fn undecodable<'a>(
        &'a self,
        stored: &'a [u8],
    ) -> impl Fn(DecodeError) -> StoreError + Copy + 'a {
        move |cause| self.corrupt(stored, None, cause.to_string())
    }

    /// What a head row hides.
    pub(crate) fn mask<'a>(
        &self,
        stored: &[u8],
        head: impl IntoIterator<Item = &'a Entry>,
    ) -> Result<Mask, StoreError> {
        let head = Head::of(head).map_err(self.undecodable(stored))?;
        Ok(Mask::from(head.cleared))
    }

    /// The place of a row behind its key; `None` in tables that are not typed.
    pub(crate) fn subkey(&self, stored: &[u8]) -> Result<Option<Subkey>, StoreError> {
        if !self.is_typed() {
            return Ok(None);
        }
        let corrupt = self.undecodable(stored);
        let subkey = Bytes::copy_from_slice(key::subkey_of(stored).map_err(corrupt)?);
        Subkey::from_bytes(&subkey).map(Some).map_err(corrupt)
    }

    /// Whether this is a head row, which can mask the rows after it.
    pub(crate) fn may_clear(&self, stored: &[u8]) -> Result<bool, StoreError> {
        let subkey = key::head_len(stored).filter(|_| self.is_typed()).map(|len| &stored[len..]);
        match subkey {
            Some([kind, ..]) if *kind != Kind::Map as u8 => Ok(false),
            // A field's head row ends with the field's name.
            Some([_, field @ ..]) => {
                let mut reader = Reader::new(field);
                reader.bytes("subkey").map_err(self.undecodable(stored))?;
                Ok(reader.remaining() == 0)
            }
            _ => Ok(self.subkey(stored)?.is_some_and(|subkey| subkey.part == Part::Head)),
        }
    }

    /// Evaluates a key's head row at `now`. The caller holds the vnode lock.
    pub(crate) fn expiry_now(&self, head: &[u8], now: Millis) -> Result<Expiry, StoreError> {
        let expiry = Expiry::at(self.row_now(head)?.entries(), now);
        expiry.map_err(self.undecodable(head))
    }

    /// A stored row as the caches count it. `cleared` must have reached the row.
    pub(crate) fn cached_view(
        &self,
        (cleared, expired): (&Cleared<impl Fn(Dot) -> bool>, &Expired),
        stored: &[u8],
        row: Row,
    ) -> Result<Row, StoreError> {
        if expired.is_empty() {
            return cleared.shown(self, stored, row);
        }
        let subkey = self.subkey(stored)?.unwrap_or(Subkey::head(None));
        let shown = expired.shown(&cleared.mask(), &subkey, &row);
        shown.map_err(self.undecodable(stored))
    }

    /// The rules by which the entries of a row end. The head rows of a typed key are read only if
    /// one of the row's `versions` needs them.
    pub(crate) fn liveness<'r>(
        &self,
        stored: &[u8],
        versions: impl IntoIterator<Item = &'r Row>,
        cut: Millis,
        at: impl FnOnce() -> Snapshot,
    ) -> Result<Liveness, StoreError> {
        if !self.is_typed() {
            return Ok(Liveness::of(self.policy(), stored, cut));
        }
        let encoded = key::subkey_of(stored).map_err(self.undecodable(stored))?;
        let alone = Liveness::of_subkey(encoded, cut);
        if !versions.into_iter().any(|row| alone.needs_heads(row)) {
            return Ok(alone);
        }
        let Some(subkey) = self.subkey(stored)? else { return Ok(alone) };
        let (mut cleared, at) = (Cleared::new(|_| true), at());
        cleared.go_to(self, &Bytes::copy_from_slice(stored), &at)?;
        let head = self.row_at(&stored[..stored.len() - encoded.len()], &at)?;
        let expiry = Expiry::at(head.entries(), cut).map_err(self.undecodable(stored))?;
        Ok(Liveness::under(Heads { subkey, mask: cleared.mask().into_owned(), expiry }))
    }
}

/// The row without orphaned entries, whose dots the clock of the same instant lacks.
pub(crate) fn proven(row: Row, clock: &VnodeClock) -> Row {
    if !has_orphans(&row, clock) {
        return row;
    }
    let entries = row.entries().iter().filter(|entry| clock.contains(entry.dot));
    // A context that covered a hidden entry would report it as deleted.
    let hidden = row.entries().iter().map(|entry| entry.dot).filter(|dot| !clock.contains(*dot));
    let context = row.context().dots().difference(&hidden.collect());
    let mut proven = Row::new(entries.cloned(), context.into());
    proven.copy_write_contexts(&row);
    proven
}

pub(crate) fn has_orphans(row: &Row, clock: &VnodeClock) -> bool {
    row.entries().iter().any(|entry| !clock.contains(entry.dot))
}

/// Replaces a stored row of a table that has no summaries.
pub(crate) fn put_stored(batch: &mut WriteBatch, tree: &Tree, key: &[u8], row: &Row) {
    assert!(row.summary().is_none(), "an outline lacks entries");
    if row.is_empty() {
        batch.delete(tree, key);
    } else {
        batch.put(tree, key, row.to_bytes());
    }
}
