//! Reads every file that a backup needs, and checks it.

use std::collections::BTreeSet;

use futures::stream::{self, StreamExt, TryStreamExt};
use meridian_wire::records::Records;
use serde::Serialize;

use crate::chunk::Chunk;
use crate::error::Result;
use crate::job::compute;
use crate::manifest::{Folder, Part, Table};
use crate::object::Object;
use crate::{BackupError, Job, Repository};

/// The check ends after this many damaged files.
const MAX_DAMAGED: usize = 100;

/// How much of a chunk is checked.
#[derive(Clone, Copy)]
pub(crate) enum Depth {
    /// The hashes of its files, which show any change since they were written.
    Files,
    /// Also that they unpack to the saved records. A restore checks that when it writes them.
    Records,
}

/// The result of checking one backup.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Verified {
    /// The backup's id.
    pub id: String,
    /// One message for each missing or damaged file. The backup can be restored if there is none.
    pub damaged: BTreeSet<String>,
}

/// Checks the backups with these ids, or else every complete one, oldest first.
///
/// # Errors
/// The repository cannot be read, or it has no complete backup.
pub async fn verify(repository: &Repository, ids: &[String], job: &Job) -> Result<Vec<Verified>> {
    let mut ids = ids.to_vec();
    if ids.is_empty() {
        ids.extend(repository.ids(Folder::Complete).await?.into_iter().rev());
    }
    if ids.is_empty() {
        return Err(repository.no_backup(""));
    }
    let mut all = Vec::new();
    for id in ids {
        let mut damaged = BTreeSet::new();
        let manifest = repository.read_manifest(Folder::Complete, &id).await;
        if let Some(manifest) = note_damage(manifest, &mut damaged)? {
            let tables: Vec<_> = manifest.tables.iter().collect();
            let check = async |part: &Part| check_part(repository, part, Depth::Records, job).await;
            let check = (check, job.concurrency());
            damaged = job
                .unless_stopped(find_damage(
                    repository,
                    manifest.schema_objects(),
                    &tables,
                    job,
                    check,
                ))
                .await?;
            let names = repository.points(&manifest).await?;
            let mut points = Box::pin(repository.read_points(&id, &names));
            while damaged.len() < MAX_DAMAGED
                && let Some((_, read)) =
                    job.unless_stopped(async { Ok(points.next().await) }).await?
            {
                note_damage(read, &mut damaged)?;
            }
        }
        all.push(Verified { id, damaged });
    }
    Ok(all)
}

/// Checks some schema objects and tables of a backup.
pub(crate) async fn find_damage(
    repository: &Repository,
    schema: impl Iterator<Item = Object>,
    tables: &[&Table],
    job: &Job,
    (check, concurrency): (impl AsyncFn(&Part) -> Result<BTreeSet<String>>, usize),
) -> Result<BTreeSet<String>> {
    let parts = || tables.iter().flat_map(|table| table.saved_parts());
    job.begin("verifying", parts().map(Part::bytes).sum());
    let mut damaged = BTreeSet::new();
    for object in schema {
        note_damage(repository.read_objects(&[object]).await, &mut damaged)?;
    }
    let checks = stream::iter(parts().filter(|part| part.bytes() > 0)).map(|part| check(part));
    let mut checks = checks.buffer_unordered(concurrency);
    while damaged.len() < MAX_DAMAGED
        && let Some(found) = checks.try_next().await?
    {
        damaged.extend(found);
    }
    Ok(damaged)
}

pub(crate) async fn check_part(
    repository: &Repository,
    part: &Part,
    depth: Depth,
    job: &Job,
) -> Result<BTreeSet<String>> {
    let mut damaged = BTreeSet::new();
    let mut chunks = Vec::new();
    for layer in part.layers() {
        chunks.extend(note_damage(repository.read_index(layer).await, &mut damaged)?);
    }
    for chunk in chunks.iter().flatten() {
        let checked = match depth {
            Depth::Files => repository.check_objects(&chunk.objects).await,
            Depth::Records => check_chunk(repository, chunk).await,
        };
        note_damage(checked, &mut damaged)?;
        job.advance(chunk.length(), chunk.length());
        if damaged.len() == MAX_DAMAGED {
            break;
        }
    }
    Ok(damaged)
}

async fn check_chunk(repository: &Repository, chunk: &Chunk) -> Result<()> {
    let records = repository.read_chunk(chunk).await?;
    match compute(move || Records::new(&records).all(|record| record.is_ok())).await? {
        true => Ok(()),
        false => Err(repository.damaged_chunk(chunk, "holds an invalid record")),
    }
}

fn note_damage<T>(result: Result<T>, damaged: &mut BTreeSet<String>) -> Result<Option<T>> {
    match result {
        Err(damage @ BackupError::Damaged { .. }) => {
            damaged.insert(damage.to_string());
            Ok(None)
        }
        other => other.map(Some),
    }
}
