//! The catalog snapshot, the open tables, and the location of a row in its table.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{ConflictPolicy, DecodeError, Row};
use meridian_lsm::{Snapshot, Tree};
use meridian_topology::VnodeCount;
use meridian_types::{
    Catalog, KeyspaceId, Limits, RingPosition, RowKey, RowName, TableDef, TableId, TableSettings,
    Token, VnodeId,
};

use crate::error::{CorruptRow, StoreError};
use crate::format::key::{self, StoredKey};
use crate::format::merge_operators::SharedPolicy;
use crate::rows::scan;
use crate::store::Inner;
use crate::vnode::locks::Vnodes;

/// The catalog, and what the store holds for it. Never changed, only replaced.
pub(crate) struct View {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) tables: BTreeMap<TableId, Arc<Table>>,
    /// Tables that are gone.
    pub(crate) dropped: BTreeSet<TableId>,
    pub(crate) keyspaces: BTreeMap<KeyspaceId, Arc<Vnodes>>,
    /// The keyspaces that have replicas in several datacenters.
    pub(crate) multi_dc: BTreeSet<KeyspaceId>,
    /// Keyspaces that were dropped since the start. Background work may still be finishing on them.
    pub(crate) dropped_keyspaces: BTreeMap<KeyspaceId, Arc<Vnodes>>,
}

/// A table and its tree.
pub(crate) struct Table {
    pub(crate) def: Arc<TableDef>,
    pub(crate) settings: TableSettings,
    pub(crate) tree: Tree,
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

impl Inner {
    pub(crate) fn locate(&self, row: &RowKey) -> Result<Place, StoreError> {
        let view = self.view();
        let table = view.tables.get(&row.table).ok_or(StoreError::UnknownTable(row.table))?.clone();
        drop(view);
        if table.def.keyspace != row.keyspace {
            let (given, actual) = (row.keyspace, table.def.keyspace);
            return Err(StoreError::WrongKeyspace { table: row.table, given, actual });
        }
        let is_typed = table.def.options.policy == ConflictPolicy::Typed;
        let limits = if is_typed { Limits::TYPED_ROW } else { Limits::DEFAULT };
        limits.check_key(&row.key)?;
        let token = self.token_of(&table.def, &row.key)?;
        let vnode = self.count.vnode_of(token);
        if vnode != row.vnode {
            return Err(StoreError::WrongVnode { given: row.vnode, actual: vnode });
        }
        let key = table.stored_key(token.high(), &row.key);
        Ok(Place { table, vnode, token, key })
    }

    /// Where a key lies on the ring. In a typed table all rows of a key lie together.
    pub(crate) fn token_of(&self, table: &TableDef, key: &Bytes) -> Result<Token, StoreError> {
        if table.options.policy == ConflictPolicy::Typed {
            let (key, _) = RowName::split(key).ok_or(StoreError::NoRowName(table.id))?;
            return Ok(self.partitioner.token(&key));
        }
        Ok(self.partitioner.token(key))
    }

    /// The stored keys of a vnode; it must be one of the ring's.
    pub(crate) fn stored_range(&self, vnode: VnodeId) -> (Bound<Bytes>, Bound<Bytes>) {
        stored_range(self.count, vnode)
    }
}

/// The stored keys of a vnode: none, of one that the ring does not have.
pub(crate) fn stored_range(count: VnodeCount, vnode: VnodeId) -> (Bound<Bytes>, Bound<Bytes>) {
    let Some(tokens) = count.token_range(vnode) else {
        return (Bound::Excluded(Bytes::new()), Bound::Excluded(Bytes::new()));
    };
    let first = key::first_of(tokens.start().high());
    (Bound::Included(first), scan::last_bound(tokens.end().high()))
}

impl Table {
    /// How versions of a row are joined: never [`ConflictPolicy::Typed`].
    pub(crate) fn policy(&self) -> ConflictPolicy {
        self.def.options.policy.of_rows()
    }

    pub(crate) fn is_typed(&self) -> bool {
        self.def.options.policy == ConflictPolicy::Typed
    }

    /// The place that a stored key stands for. In a typed table its key is a [`RowName`].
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

    /// To be called under the vnode's lock, where nobody else writes.
    pub(crate) fn row_now(&self, key: &[u8]) -> Result<Row, StoreError> {
        let stored = self.tree.get_latest(key).map_err(|cause| self.failed(key, cause))?;
        self.decode(key, stored)
    }

    pub(crate) fn decode(&self, key: &[u8], stored: Option<Bytes>) -> Result<Row, StoreError> {
        let Some(stored) = stored else { return Ok(Row::default()) };
        let mut row =
            Row::from_bytes(&stored).map_err(|cause| self.corrupt(key, None, cause.to_string()))?;
        if self.policy() == ConflictPolicy::Lww && row.entries().len() > 1 {
            // Written while the table kept siblings.
            let mut winner = Row::default();
            winner.absorb(ConflictPolicy::Lww, row);
            row = winner;
        }
        Ok(row)
    }

    /// What a failed read of a stored key means.
    pub(crate) fn failed(&self, key: &[u8], cause: meridian_lsm::Error) -> StoreError {
        match cause {
            meridian_lsm::Error::Corruption { file, offset, what } => {
                self.corrupt(key, Some(file), format!("{what}, at offset {offset}"))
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
}
