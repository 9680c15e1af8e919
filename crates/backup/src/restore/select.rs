//! Which backup is restored, which of its tables, and under which names.

use std::collections::BTreeMap;

use meridian_types::{TableName, TableNameError};

use crate::chunk::undamaged;
use crate::error::Result;
use crate::manifest::{Folder, Function, Manifest, Table};
use crate::object::Object;
use crate::points::{PointName, show_time};
use crate::{BackupError, Repository};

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
    fn is_in(&self, manifest: &Manifest) -> bool {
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

    fn describe(&self) -> String {
        match self {
            Self::Everything => String::new(),
            Self::Keyspace { name, .. } => format!(" of keyspace {name}"),
            Self::Table { name, .. } => format!(" of table {name}"),
        }
    }

    /// Finds the backup and the recovery points that come closest to a time without passing it.
    pub(super) async fn choose_at(
        &self,
        repository: &Repository,
        id: Option<&str>,
        at: u64,
    ) -> Result<(Manifest, Vec<PointName>)> {
        let points_of = async |manifest: Manifest| {
            let mut points = repository.points(&manifest).await?;
            points.retain(|point| point.finished_ms <= at);
            Ok::<_, BackupError>((manifest, points))
        };
        let mut best = points_of(self.choose(repository, id, Some(at)).await?).await?;
        // A continuous backup goes on with its own backup while later ones are taken.
        for older in repository
            .ids(Folder::Complete)
            .await?
            .iter()
            .filter(|it| id.is_none() && **it < best.0.id)
        {
            let older = undamaged(repository.read_manifest(Folder::Complete, older).await)?;
            let covers = |it: &Manifest| {
                self.is_in(it)
                    && (*self != Self::Everything || it.source.keyspace == best.0.source.keyspace)
            };
            if let Some(older) = older.filter(|it| it.followed && covers(it)) {
                let older = points_of(older).await?;
                let time = |(manifest, points): &(Manifest, Vec<PointName>)| {
                    points.last().map_or(manifest.started_ms, |it| it.finished_ms)
                };
                best = std::cmp::max_by_key(older, best, time);
                break;
            }
        }
        Ok(best)
    }

    /// Finds the backup. A damaged manifest is an error rather than a reason to restore older data.
    pub(super) async fn choose(
        &self,
        repository: &Repository,
        id: Option<&str>,
        at: Option<u64>,
    ) -> Result<Manifest> {
        let ids = match id {
            Some(id) => vec![id.to_owned()],
            None => repository.ids(Folder::Complete).await?,
        };
        let mut newest: Option<Manifest> = None;
        for id in ids {
            let manifest = repository.read_manifest(Folder::Complete, &id).await?;
            if at.is_some_and(|at| manifest.finished_ms.is_none_or(|finished| finished > at)) {
                continue;
            }
            let is_partial = manifest.source.keyspace.is_some() && *self == Self::Everything;
            if let Some(newest) =
                newest.as_ref().filter(|newest| newest.source.keyspace != manifest.source.keyspace)
            {
                return Err(BackupError::Refused(format!(
                    "the newest backup, {}, holds only one keyspace, and older ones hold others; \
                     choose with --backup or --keyspace",
                    newest.id
                )));
            } else if is_partial {
                newest.get_or_insert(manifest);
            } else if self.is_in(&manifest) {
                return Ok(manifest);
            }
        }
        let with_id = id.map(|id| format!(" with the id {id}")).unwrap_or_default();
        let by =
            at.map(|at| format!(" that had finished by {}", show_time(at))).unwrap_or_default();
        newest.ok_or_else(|| repository.no_backup(&(self.describe() + &with_id + &by)))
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
    /// The source's replication factors, by the keyspace's name in the cluster.
    pub(super) keyspaces: BTreeMap<String, &'a BTreeMap<String, u8>>,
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
            keyspaces.insert(target.to_owned(), replication);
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
