//! Tables: created, changed, emptied and dropped.
//!
//! A name may have had several tables, one after the other. Each has an id of its own, so whatever is still under way
//! for one that was dropped never comes to the next one. The catalog remembers how many are gone; that number only
//! grows, so two catalogs join to the larger one, and with it to the same tables.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    Catalog, CatalogError, Compaction, Compression, TableDef, TableMerge, TableOptions, Version,
    id_of,
};
use crate::{TableId, TableName};

/// A change to a table's options. The policy cannot change because it determines the row format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TableEdit {
    /// The TTL in milliseconds for future writes without an expiry; `None` disables it.
    #[serde(rename = "default_ttl_ms")]
    DefaultTtl(Option<u64>),
    /// The compression of newly written blocks.
    Compression(Compression),
    /// How files are compacted.
    Compaction(Compaction),
    /// The merge function of a `siblings` table; `None` returns all siblings.
    Merge(Option<TableMerge>),
}

impl TableOptions {
    /// Takes an edit.
    pub fn edit(&mut self, edit: TableEdit) {
        match edit {
            TableEdit::DefaultTtl(ttl) => self.default_ttl_ms = ttl,
            TableEdit::Compression(compression) => self.compression = compression,
            TableEdit::Compaction(compaction) => self.compaction = compaction,
            TableEdit::Merge(merge) => self.merge = merge,
        }
    }
}

/// How many tables of each name are gone.
pub(super) type Dropped = BTreeMap<TableName, u32>;

/// The id of the table that has a name after so many others.
fn id_of_table(name: &TableName, generation: u32) -> TableId {
    TableId(match generation {
        0 => id_of(name.as_str()),
        // No name has this character.
        _ => id_of(&format!("{name}#{generation}")),
    })
}

impl Catalog {
    /// Defines a table.
    ///
    /// # Errors
    /// A keyspace that is not there, a name that is taken, or an id that another name's hash
    /// already has. The catalog is unchanged.
    pub fn create_table(
        &mut self,
        name: &TableName,
        options: TableOptions,
        version: Version,
    ) -> Result<&TableDef, CatalogError> {
        if self.tables.contains_key(name) {
            return Err(CatalogError::Exists(name.to_string()));
        }
        if self.tables.len() >= Self::MAX_TABLES {
            return Err(CatalogError::NoRoom(name.to_string()));
        }
        let generation = self.table_horizon.next_generation(&self.dropped, name);
        let id = id_of_table(name, generation);
        if let Some(holder) = self.tables.values().find(|t| t.id == id && t.name != *name) {
            return Err(CatalogError::same_id(name.as_str(), holder.name.as_str()));
        }
        if self.dropped_tables().any(|gone| gone == id) {
            return Err(CatalogError::same_id(name.as_str(), "a dropped table"));
        }
        let keyspace = self.keyspace(name.keyspace()).map(|keyspace| keyspace.id);
        let keyspace =
            keyspace.ok_or_else(|| CatalogError::NoKeyspace(name.keyspace().to_owned()))?;
        let name = name.clone();
        self.table_horizon.set_count(&mut self.dropped, name.clone(), generation);
        self.restore_table(TableDef { id, keyspace, name, options, version, generation })
    }

    /// Takes a definition that another catalog holds.
    ///
    /// # Errors
    /// As for [`Self::restore_keyspace`]; or it contradicts itself, or what is known to be gone.
    pub fn restore_table(&mut self, def: TableDef) -> Result<&TableDef, CatalogError> {
        let keyspace = self.keyspace(def.name.keyspace()).map(|keyspace| keyspace.id);
        let keyspace =
            keyspace.ok_or_else(|| CatalogError::NoKeyspace(def.name.keyspace().to_owned()))?;
        if self.tables.contains_key(&def.name) {
            return Err(CatalogError::Exists(def.name.to_string()));
        }
        if self.tables.len() >= Self::MAX_JOINED {
            return Err(CatalogError::NoRoom(def.name.to_string()));
        }
        let is_its = def.id == id_of_table(&def.name, def.generation) && def.keyspace == keyspace;
        if !is_its || def.generation < self.times_dropped(&def.name) {
            return Err(CatalogError::Inconsistent(def.name.to_string()));
        }
        Ok(self.tables.entry(def.name.clone()).or_insert(def))
    }

    /// Changes a table; whether that is anything new.
    pub fn alter_table(&mut self, name: &TableName, edits: &[TableEdit], version: Version) -> bool {
        let Some(def) = self.tables.get_mut(name) else { return false };
        let mut options = def.options.clone();
        edits.iter().for_each(|edit| options.edit(edit.clone()));
        if options == def.options {
            return false;
        }
        (def.options, def.version) = (options, version.after(def.version));
        true
    }

    /// Drops a table; whether there was one. Its rows go, and no later table of the name has them.
    pub fn drop_table(&mut self, name: &TableName) -> bool {
        let Some(def) = self.tables.remove(name) else { return false };
        self.clear_table_settings(name);
        self.table_horizon.record(&mut self.dropped, def.name, def.generation, def.id.0);
        true
    }

    /// Drops a table and creates it anew as it was; whether there was one.
    ///
    /// # Errors
    /// Its new id, a hash, is another table's. The catalog is unchanged.
    pub fn truncate_table(
        &mut self,
        name: &TableName,
        version: Version,
    ) -> Result<bool, CatalogError> {
        let Some(TableDef { options, version: before, .. }) = self.tables.get(name).cloned() else {
            return Ok(false);
        };
        let mut next = self.clone();
        next.drop_table(name);
        next.create_table(name, options, version.after(before))?;
        next.settings.clone_from(&self.settings);
        *self = next;
        Ok(true)
    }

    /// The generation below which all tables of a name are gone.
    #[must_use]
    pub fn times_dropped(&self, name: &TableName) -> u32 {
        self.table_horizon.count(&self.dropped, name)
    }

    /// Names of which tables are gone, each with how many.
    pub fn dropped(&self) -> impl Iterator<Item = (&TableName, u32)> {
        self.dropped.iter().map(|(name, times)| (name, *times))
    }

    /// Takes note that tables of a name are gone, before those that are there are taken.
    pub fn restore_dropped(&mut self, name: TableName, times: u32) {
        self.dropped.insert(name, times);
    }

    /// The ids of tables that are gone. Those of very old ones are forgotten.
    pub fn dropped_tables(&self) -> impl Iterator<Item = TableId> {
        let id = |name: &TableName, generation| id_of_table(name, generation).0;
        self.table_horizon.dropped_ids(&self.dropped, id).map(TableId)
    }

    /// The later definition of each name, without what either side knows to be gone.
    pub(super) fn join_tables(&mut self, other: &Self) {
        self.table_horizon.join(&mut self.dropped, &other.table_horizon, &other.dropped);
        let rank = |def: &TableDef| (def.generation, def.version);
        for (name, def) in &other.tables {
            let mine = self.tables.entry(name.clone()).or_insert_with(|| def.clone());
            if rank(mine) < rank(def) {
                *mine = def.clone();
            }
        }
        let Self { tables, dropped, table_horizon, .. } = self;
        tables.retain(|name, def| def.generation >= table_horizon.count(dropped, name));
    }
}
