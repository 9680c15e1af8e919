//! Removes old backups, and the files that no remaining backup needs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::ready;
use futures::{StreamExt, TryStreamExt};
use object_store::ObjectMeta;
use serde::Serialize;

use crate::error::Result;
use crate::identity::Incarnations;
use crate::lease::{Holder, Lease};
use crate::manifest::{Folder, Manifest, Part, unix_millis};
use crate::object::{Digest, OBJECTS};
use crate::points::POINTS;
use crate::replacement::{RECEIPTS, Receipt, supersedes};
use crate::restore::CHECKPOINTS;
use crate::temporary::Temporary;
use crate::{BackupError, Job, Repository};

/// The number of files that are deleted at once.
const AT_ONCE: usize = 16;

/// Which backups to keep. A backup stays if either rule keeps it, or if neither rule is given.
///
/// The rules apply separately to the backups of each cluster and of each keyspace, and always keep
/// the newest complete one, the one with the newest saved state, and the newest that read every
/// node. They also keep the last backup of a dropped keyspace. The backups of a replacement do not
/// count against those of a lost cluster until it has been restored.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct PruneOptions {
    /// Keeps this many of the newest complete backups.
    pub keep: Option<usize>,
    /// Keeps the backups that are at most this old.
    pub keep_within: Option<Duration>,
    /// The ids of backups to remove whatever the rules say.
    pub remove: Vec<String>,
    /// Whether to only report what would be removed.
    pub dry_run: bool,
}

/// The result of a prune.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Pruned {
    /// The ids of the removed backups.
    pub removed: Vec<String>,
    /// The ids of the remaining ones.
    pub kept: Vec<String>,
    /// The number of deleted data files and temporary files.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
}

/// Removes backups and the files that only they need.
///
/// # Errors
/// Another command is running, the manifest or an index of a remaining backup is damaged, or the
/// storage fails. No remaining backup is affected.
pub async fn prune(repository: &Repository, options: &PruneOptions, job: &Job) -> Result<Pruned> {
    if options.dry_run {
        return job.unless_stopped(run(repository, options, job, None)).await;
    }
    let lease = Lease::acquire(repository, Holder::Prune, job).await?;
    lease.hold(job.unless_stopped(run(repository, options, job, Some(&lease)))).await
}

/// Deletes nothing without a lease.
async fn run(
    repository: &Repository,
    options: &PruneOptions,
    job: &Job,
    lease: Option<&Lease<'_>>,
) -> Result<Pruned> {
    let marked = mark(repository, options, job).await;
    let (mut pruned, needed) = marked.map_err(|error| error.leaving("nothing was removed"))?;
    let delete = async |file: &str| match lease {
        Some(lease) => lease.check().map(|()| repository.delete(file))?.await,
        None => Ok(()),
    };
    // Manifests go first, so that an interruption leaves no backup without its files.
    for id in repository.ids(Folder::Incomplete).await? {
        let is_complete = repository.size_of(&Folder::Complete.file(&id)).await?.is_some();
        if is_complete || pruned.removed.contains(&id) {
            delete(&Folder::Incomplete.file(&id)).await?;
        }
    }
    for id in &pruned.removed {
        delete(&Folder::Complete.file(id)).await?;
    }
    for file in repository
        .list(CHECKPOINTS)
        .chain(repository.list(RECEIPTS))
        .try_collect::<Vec<_>>()
        .await?
    {
        let name = file.location.filename().unwrap_or_default();
        if pruned.removed.iter().any(|id| name.starts_with(id)) {
            delete(file.location.as_ref()).await?;
        }
    }
    let is_unused = |file: &ObjectMeta| {
        let name = file.location.filename().unwrap_or_default().to_owned();
        let hash = Digest::try_from(name).ok().filter(|hash| hash.file() == file.location.as_ref());
        ready(hash.is_some_and(|hash| !needed.contains(&hash)))
    };
    job.begin("deleting", 0);
    let kept = BTreeSet::from_iter(pruned.kept.iter().cloned());
    let is_orphan = |file: &ObjectMeta| {
        ready(file.location.parts().nth(1).is_some_and(|id| !kept.contains(id.as_ref())))
    };
    let orphans = repository.list(POINTS).try_filter(is_orphan);
    let (delete, unused) = (&delete, repository.list(OBJECTS).try_filter(is_unused).chain(orphans));
    let deletes = unused
        .map_ok(|file| async move { delete(file.location.as_ref()).await.map(|()| file.size) });
    let mut deletes = Box::pin(deletes.try_buffer_unordered(AT_ONCE));
    while let Some(bytes) = deletes.try_next().await? {
        (pruned.files, pruned.bytes) = (pruned.files + 1, pruned.bytes + bytes);
        job.advance(0, bytes);
    }
    for file in Temporary::list(repository).await? {
        if let Some(lease) = lease {
            lease.check()?;
            file.delete().await?;
        }
        (pruned.files, pruned.bytes) = (pruned.files + 1, pruned.bytes + file.bytes);
        job.advance(0, file.bytes);
    }
    Ok(pruned)
}

/// A complete backup that began after the one that is being judged.
struct Newer {
    predecessor: Option<String>,
    is_whole: bool,
    /// The time of its last saved state.
    last_ms: u64,
    keyspaces: BTreeSet<String>,
    cluster: Incarnations,
}

/// Whether a backup has a keyspace that none of the newer ones has. One of the same name counts
/// only if it is the same keyspace, or if it has been restored from this backup.
fn is_last_of_keyspace(
    manifest: &Manifest,
    newer: &[&Newer],
    receipts: &BTreeMap<String, Receipt>,
) -> bool {
    let cluster = manifest.cluster();
    let is_restored = |name: &str| {
        let mut own = receipts.iter().filter(|(file, _)| file.starts_with(&manifest.id));
        own.any(|(_, it)| it.keyspace.as_deref().is_none_or(|it| it == name))
    };
    let continues = |newer: &Newer, name: &str| {
        newer.keyspaces.contains(name)
            && (is_restored(name) || !newer.cluster.has_recreated(name, &cluster))
    };
    manifest.keyspaces.keys().any(|name| !newer.iter().any(|it| continues(it, name)))
}

/// Decides which backups stay, and collects their objects.
async fn mark(
    repository: &Repository,
    options: &PruneOptions,
    job: &Job,
) -> Result<(Pruned, BTreeSet<Digest>)> {
    let backups = repository.backups().await?;
    if let Some(id) = options.remove.iter().find(|id| backups.iter().all(|(it, _)| it != *id)) {
        return Err(BackupError::Refused(format!("there is no backup {id}")));
    }
    let receipts = repository.receipts().await?;
    job.begin("reading manifests", backups.len() as u64);
    let (mut pruned, mut needed, mut newer) = (Pruned::default(), BTreeSet::new(), BTreeMap::new());
    for (id, folder) in backups {
        job.advance(1, 0);
        if options.remove.contains(&id) {
            pruned.removed.push(id);
            continue;
        }
        let advise = |error: BackupError| match error {
            BackupError::Damaged { .. } => error.leaving(format!("pass --remove {id} to drop it")),
            other => other,
        };
        let manifest = repository.read_manifest(folder, &id).await.map_err(advise)?;
        let scope = (manifest.source.cluster.clone(), manifest.source.keyspace.clone());
        let is_whole = folder == Folder::Complete
            && manifest.unread_nodes.is_empty()
            && !manifest.is_salvaged();
        let last_point = repository.points(&manifest).await?.pop();
        let last_ms = last_point.map_or(manifest.started_ms, |it| it.finished_ms);
        let newer: &mut Vec<Newer> = newer.entry(scope).or_default();
        let superseding = || newer.iter().filter(|it| supersedes(it.predecessor.as_deref(), &id));
        let is_newest_whole = is_whole && !superseding().any(|it| it.is_whole);
        // A continuous backup goes on while later ones are taken.
        let has_newest_state = superseding().all(|it| it.last_ms < last_ms);
        let count = superseding().count();
        let is_last = is_last_of_keyspace(&manifest, &Vec::from_iter(superseding()), &receipts);
        let is_kept = folder == Folder::Complete && (is_last || options.keeps(last_ms, count));
        let stays = count == 0 || has_newest_state || is_newest_whole || is_kept;
        if folder == Folder::Complete {
            newer.push(Newer {
                predecessor: manifest.predecessor.clone(),
                is_whole,
                last_ms,
                keyspaces: manifest.keyspaces.keys().cloned().collect(),
                cluster: manifest.cluster(),
            });
        }
        if stays {
            collect_objects(repository, &manifest, &mut needed).await.map_err(advise)?;
            pruned.kept.push(id);
        } else {
            pruned.removed.push(id);
        }
    }
    Ok((pruned, needed))
}

impl PruneOptions {
    /// Whether a complete backup stays, given its latest time and the number of newer ones.
    fn keeps(&self, last_ms: u64, newer: usize) -> bool {
        let since = |age| unix_millis(SystemTime::now().checked_sub(age).unwrap_or(UNIX_EPOCH));
        self.keep.is_none() && self.keep_within.is_none()
            || self.keep.is_some_and(|count| newer < count)
            || self.keep_within.is_some_and(|age| last_ms >= since(age))
    }
}

async fn collect_objects(
    repository: &Repository,
    manifest: &Manifest,
    needed: &mut BTreeSet<Digest>,
) -> Result<()> {
    needed.extend(manifest.schema_objects().map(|object| object.hash));
    needed.extend(manifest.parts().filter_map(|part| part.marks).map(|object| object.hash));
    for layer in manifest.parts().flat_map(Part::layers) {
        // Backups share the indexes of unchanged layers.
        if layer.index.is_some_and(|index| needed.insert(index.hash)) {
            let chunks = repository.read_index(layer).await?;
            needed.extend(chunks.iter().flat_map(|chunk| &chunk.objects).map(|it| it.hash));
        }
    }
    Ok(())
}
