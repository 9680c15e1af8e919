//! Which tables of a backup are restored, and under which names.

use std::collections::BTreeMap;

use meridian_types::{TableName, TableNameError};

use crate::BackupError;
use crate::error::Result;
use crate::keyspace::SavedKeyspace;
use crate::manifest::{Function, Manifest, Table};
use crate::object::Object;

/// A part of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Selection {
    /// All of it.
    Everything,
    /// One keyspace and its tables.
    Keyspace {
        /// Its name in the backup.
        name: String,
        /// Its name in the cluster.
        target: String,
    },
    /// One table.
    Table {
        /// Its name in the backup.
        name: TableName,
        /// Its name in the cluster.
        target: TableName,
    },
}

impl Selection {
    pub(super) fn is_in(&self, manifest: &Manifest) -> bool {
        match self {
            Self::Everything => true,
            Self::Keyspace { name, .. } => manifest.keyspaces.contains_key(name),
            Self::Table { name, .. } => manifest.table(name).is_some(),
        }
    }

    pub(super) fn includes(&self, table: &TableName) -> bool {
        match self {
            Self::Everything => true,
            Self::Keyspace { name, .. } => name == table.keyspace(),
            Self::Table { name, .. } => name == table,
        }
    }

    pub(super) fn describe(&self) -> String {
        match self {
            Self::Everything => String::new(),
            Self::Keyspace { name, .. } => format!(" of keyspace {name}"),
            Self::Table { name, .. } => format!(" of table {name}"),
        }
    }
}

/// A table of the backup and its name in the cluster.
pub(super) struct Target<'a> {
    pub(super) source: &'a Table,
    pub(super) name: TableName,
}

/// What a restore creates.
pub(super) struct Plan<'a> {
    pub(super) manifest: &'a Manifest,
    /// By the keyspace's name in the cluster.
    pub(super) keyspaces: BTreeMap<String, SavedKeyspace<'a>>,
    pub(super) functions: Vec<&'a Function>,
    pub(super) tables: Vec<Target<'a>>,
    pub(super) users: Option<Object>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(manifest: &'a Manifest, selection: &Selection) -> Result<Self> {
        let invalid = |why: TableNameError| BackupError::Refused(why.to_string());
        let (mut keyspaces, mut tables) = (BTreeMap::new(), Vec::new());
        for (keyspace, replication) in &manifest.keyspaces {
            let target: &str = match selection {
                Selection::Everything => keyspace,
                Selection::Keyspace { name, target } if name == keyspace => target,
                Selection::Table { name, target } if name.keyspace() == keyspace => {
                    target.keyspace()
                }
                _ => continue,
            };
            TableName::new(target, "any").map_err(invalid)?;
            let residency = manifest.residencies.get(keyspace).map(Vec::as_slice);
            let copies = replication.values().copied().map(usize::from).sum();
            let was_on_every_node = (1..=copies).contains(&manifest.incarnations.count());
            let saved = SavedKeyspace { replication, was_on_every_node, residency };
            keyspaces.insert(target.to_owned(), saved);
            for source in manifest.tables.iter().filter(|it| it.name.keyspace() == keyspace) {
                let name = match selection {
                    Selection::Table { name, .. } if *name != source.name => continue,
                    Selection::Table { target, .. } => target.clone(),
                    _ => TableName::new(target, source.name.table()).map_err(invalid)?,
                };
                tables.push(Target { source, name });
            }
        }
        let is_needed = |function: &&Function| {
            let mut merges = tables.iter().filter_map(|it| it.source.options.merge.as_ref());
            *selection == Selection::Everything || merges.any(|it| it.function == function.name)
        };
        let functions = manifest.functions.iter().filter(is_needed).collect();
        let users = manifest.users.filter(|_| *selection == Selection::Everything);
        Ok(Self { manifest, keyspaces, functions, tables, users })
    }
}
