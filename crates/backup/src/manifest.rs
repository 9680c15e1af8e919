//! Manifests: the schema of one backup and the indexes of its tables.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use futures::TryStreamExt;
use meridian_types::{Partitioner, Strength, TableDef, TableName, TableOptions};
use meridian_wire::operations::ExportRowsRequest;
use meridian_wire::records::SALVAGE;
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::identity::Incarnations;
use crate::object::Object;
use crate::points::show_time;
use crate::{BackupError, Repository};

const SUFFIX: &str = ".manifest";

/// A table is saved as this many equal ranges, which are the units of concurrency and resumption.
pub(crate) const PARTS: usize = 16;
const PART_TOKENS: u64 = u64::MAX / PARTS as u64 + 1;

/// Where a manifest is stored. A backup exists once its manifest is in `backups`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Folder {
    Complete,
    Incomplete,
}

impl Folder {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Complete => "backups",
            Self::Incomplete => "incomplete",
        }
    }

    pub(crate) fn file(self, id: &str) -> String {
        format!("{}/{id}{SUFFIX}", self.name())
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) id: String,
    pub(crate) started_ms: u64,
    /// When the last record had been read.
    #[serde(default)]
    pub(crate) finished_ms: Option<u64>,
    /// Whether recovery points may follow it.
    #[serde(default)]
    pub(crate) followed: bool,
    pub(crate) source: Source,
    #[serde(default)]
    pub(crate) incarnations: Incarnations,
    #[serde(default)]
    pub(crate) directories: Incarnations,
    /// The backups up to this id are of a lost cluster or keyspace, whose data this one lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) predecessor: Option<String>,
    /// The nodes that may hold acknowledged writes which the backup lacks.
    #[serde(default)]
    pub(crate) unread_nodes: BTreeSet<String>,
    /// The replication factors of each keyspace.
    pub(crate) keyspaces: BTreeMap<String, BTreeMap<String, u8>>,
    /// The datacenters of each resident keyspace.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) residencies: BTreeMap<String, Vec<String>>,
    pub(crate) functions: Vec<Function>,
    pub(crate) users: Option<Object>,
    pub(crate) tables: Vec<Table>,
}

/// What a backup was taken from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Source {
    pub(crate) cluster: String,
    pub(crate) datacenter: String,
    pub(crate) keyspace: Option<String>,
    pub(crate) replicas: String,
}

impl Source {
    /// The request for a part of a table.
    pub(crate) fn range(&self, table: &TableDef, part: usize) -> ExportRowsRequest {
        let first_token = part as u64 * PART_TOKENS;
        ExportRowsRequest {
            table: table.name.to_string(),
            table_id: table.id.0,
            datacenter: self.datacenter.clone(),
            replicas: self.replicas.clone(),
            first_token,
            last_token: first_token + (PART_TOKENS - 1),
            ..ExportRowsRequest::default()
        }
    }
}

/// The active module of a merge function.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Function {
    pub(crate) name: String,
    pub(crate) strength: Strength,
    pub(crate) package: Object,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Table {
    pub(crate) name: TableName,
    pub(crate) options: TableOptions,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) settings: BTreeMap<String, String>,
    pub(crate) identity: String,
    /// Equal ranges of the ring. `None` until the range has been saved.
    pub(crate) parts: Vec<Option<Part>>,
    /// The writes that `keep_discarded` has kept, of the whole ring.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) discarded: Option<Part>,
}

/// Records in token order.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Layer {
    /// The list of its chunks; `None` if it has no records.
    pub(crate) index: Option<Object>,
    pub(crate) records: u64,
    pub(crate) bytes: u64,
    /// Whether it holds only the changed elements of some key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) amends: bool,
}

/// One range of a table.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Part {
    #[serde(flatten)]
    pub(crate) base: Layer,
    /// Oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) changes: Vec<Layer>,
    /// Orders the keys when layers are merged.
    #[serde(default)]
    pub(crate) partitioner: Partitioner,
    /// What the next backup need not read.
    #[serde(default)]
    pub(crate) marks: Option<Object>,
    /// The size of the records that were read, and of the files that were written for them.
    #[serde(default)]
    pub(crate) read_bytes: Option<u64>,
    pub(crate) added_bytes: u64,
}

impl Part {
    pub(crate) fn layers(&self) -> impl Iterator<Item = &Layer> {
        std::iter::once(&self.base).chain(&self.changes)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.layers().map(|layer| layer.bytes).sum()
    }
}

/// The description of a backup.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Summary {
    /// When the backup began, in milliseconds since 1970.
    pub started_ms: u64,
    /// The name of the source cluster.
    pub cluster: String,
    /// The datacenter that was read.
    pub datacenter: String,
    /// The keyspace, unless the whole cluster was saved.
    pub keyspace: Option<String>,
    /// The replicas that had to answer.
    pub replicas: String,
    /// The nodes that could not be read. The backup lacks the writes that only they held.
    pub unread_nodes: BTreeSet<String>,
    /// The last backup of an earlier cluster in this location, unless that had been restored into
    /// this backup's cluster.
    pub predecessor: Option<String>,
    /// The tables.
    pub tables: Vec<TableName>,
    /// The number of values, siblings and elements, including those that stored changes replace.
    pub records: u64,
    /// Their uncompressed size.
    pub bytes: u64,
    /// The size of those that this backup read from the cluster.
    pub read_bytes: u64,
    /// The earliest time that `restore --at` takes from this backup.
    pub finished_ms: Option<u64>,
    /// The time of its last recovery point.
    pub followed_until_ms: Option<u64>,
    /// The size of the files that this backup added for them.
    pub added_bytes: u64,
}

/// A backup in a repository.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Listed {
    /// Its id. Ids sort by time.
    pub id: String,
    /// `complete`, `incomplete` (running or interrupted) or `damaged`.
    pub state: &'static str,
    /// Its description, unless the manifest is damaged.
    #[serde(flatten)]
    pub summary: Option<Summary>,
    /// What is wrong with a damaged manifest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl Table {
    /// The ranges in order, and then the discarded writes.
    pub(crate) fn saved_parts(&self) -> impl Iterator<Item = &Part> {
        self.parts.iter().flatten().chain(&self.discarded)
    }
}

impl Manifest {
    /// Earlier formats have only the incarnations.
    pub(crate) fn cluster(&self) -> Incarnations {
        let mut all = self.directories.clone();
        all.extend(self.incarnations.clone());
        all
    }

    /// Whether a key may hold part of a batch.
    pub(crate) fn is_salvaged(&self) -> bool {
        self.source.replicas == SALVAGE
    }

    pub(crate) fn table(&self, name: &TableName) -> Option<&Table> {
        self.tables.iter().find(|table| table.name == *name)
    }

    pub(crate) fn parts(&self) -> impl Iterator<Item = &Part> {
        self.tables.iter().flat_map(Table::saved_parts)
    }

    /// The objects of the merge functions and the users.
    pub(crate) fn schema_objects(&self) -> impl Iterator<Item = Object> {
        self.functions.iter().map(|function| function.package).chain(self.users)
    }

    pub(crate) fn listed(&self, folder: Folder) -> Listed {
        let Source { cluster, datacenter, keyspace, replicas } = self.source.clone();
        let summary = Summary {
            started_ms: self.started_ms,
            cluster,
            datacenter,
            keyspace,
            replicas,
            unread_nodes: self.unread_nodes.clone(),
            predecessor: self.predecessor.clone(),
            tables: self.tables.iter().map(|table| table.name.clone()).collect(),
            records: self.parts().flat_map(Part::layers).map(|layer| layer.records).sum(),
            bytes: self.parts().map(Part::bytes).sum(),
            read_bytes: self.parts().map(|part| part.read_bytes.unwrap_or(part.base.bytes)).sum(),
            finished_ms: self.finished_ms,
            followed_until_ms: None,
            added_bytes: self.parts().map(|part| part.added_bytes).sum(),
        };
        let state = if folder == Folder::Complete { "complete" } else { "incomplete" };
        Listed { id: self.id.clone(), state, summary: Some(summary), error: None }
    }
}

pub(crate) fn to_json(value: &impl Serialize) -> Result<String> {
    serde_json::to_string(value).map_err(|why| BackupError::Refused(why.to_string()))
}

pub(crate) fn unix_millis(time: SystemTime) -> u64 {
    let elapsed = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    elapsed.as_millis().try_into().unwrap_or(u64::MAX)
}

/// A name that sorts by time, such as `20261226T063400.123Z-5f0c`.
pub(crate) fn new_id(now: SystemTime) -> Result<String> {
    let random = getrandom::u32().map_err(|why| BackupError::Refused(why.to_string()))?;
    Ok(format!("{}-{:04x}", time_in_id(unix_millis(now)), random >> 16))
}

fn time_in_id(millis: u64) -> String {
    show_time(millis).replace(['-', ':'], "")
}

/// Tells by the id alone, since the manifest may be damaged.
pub(crate) fn began_after(id: &str, millis: u64) -> bool {
    id.split_once('-').is_some_and(|(time, _)| *time > *time_in_id(millis))
}

impl Repository {
    pub(crate) async fn write_manifest(&self, folder: Folder, manifest: &Manifest) -> Result<()> {
        let body = to_json(manifest)? + "\n";
        self.write_checked(&folder.file(&manifest.id), body.as_bytes()).await
    }

    pub(crate) async fn read_manifest(&self, folder: Folder, id: &str) -> Result<Manifest> {
        let file = folder.file(id);
        let Some(bytes) = self.read_checked(&file).await? else {
            let is_incomplete = self.size_of(&Folder::Incomplete.file(id)).await?.is_some();
            let why = if is_incomplete { "the backup is incomplete" } else { "no such backup" };
            return Err(self.damaged(&file, format_args!("is missing: {why}")));
        };
        let invalid = |why| self.damaged(&file, format!("cannot be read: {why}"));
        let manifest: Manifest = serde_json::from_slice(&bytes).map_err(invalid)?;
        let has_gaps = manifest.tables.iter().any(|table| table.parts.iter().any(Option::is_none));
        if manifest.id != id {
            Err(self.damaged(&file, "is the manifest of another backup"))
        } else if folder == Folder::Complete && has_gaps {
            Err(self.damaged(&file, "describes an incomplete backup"))
        } else {
            Ok(manifest)
        }
    }

    /// The ids of the manifests in a folder, newest first.
    pub(crate) async fn ids(&self, folder: Folder) -> Result<Vec<String>> {
        let files: Vec<_> = self.list(folder.name()).try_collect().await?;
        let names = files.iter().filter_map(|file| file.location.filename()?.strip_suffix(SUFFIX));
        let mut ids: Vec<String> = names.map(str::to_owned).collect();
        ids.sort_by(|one, other| other.cmp(one));
        Ok(ids)
    }

    /// All backups, newest first. One whose incomplete manifest was left behind appears once.
    pub(crate) async fn backups(&self) -> Result<Vec<(String, Folder)>> {
        let mut all = BTreeMap::new();
        for folder in [Folder::Incomplete, Folder::Complete] {
            all.extend(self.ids(folder).await?.into_iter().map(|id| (id, folder)));
        }
        Ok(all.into_iter().rev().collect())
    }

    pub(crate) fn no_backup(&self, of_what: &str) -> BackupError {
        BackupError::Refused(format!("{} has no complete backup{of_what}", self.location()))
    }
}

/// Lists the backups, oldest first. Only the manifests are checked.
///
/// # Errors
/// The repository cannot be read.
pub async fn list(repository: &Repository) -> Result<Vec<Listed>> {
    let mut all = Vec::new();
    for (id, folder) in repository.backups().await?.into_iter().rev() {
        all.push(match repository.read_manifest(folder, &id).await {
            Ok(manifest) => {
                let (mut listed, last) =
                    (manifest.listed(folder), repository.points(&manifest).await?.pop());
                listed
                    .summary
                    .iter_mut()
                    .for_each(|it| it.followed_until_ms = last.map(|last| last.finished_ms));
                listed
            }
            Err(error @ BackupError::Damaged { .. }) => {
                Listed { id, state: "damaged", summary: None, error: Some(error.to_string()) }
            }
            Err(error) => return Err(error),
        });
    }
    Ok(all)
}
