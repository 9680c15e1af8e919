//! Saves one part of a table, as a layer above the previous backup's.

use std::time::SystemTime;

use futures::stream::{self, StreamExt, TryStreamExt};
use meridian_types::{Millis, TableDef};
use meridian_wire::operations::{ExportDiscardedRequest, ExportRowsRequest};
use meridian_wire::records::from_base64;

use crate::chunk::{LayerWriter, undamaged};
use crate::error::Result;
use crate::export::{Export, ReadResult};
use crate::job::retry;
use crate::layers::Merge;
use crate::manifest::{Layer, Part, unix_millis};
use crate::marks::Marks;
use crate::restart::with_restarts;
use crate::{CallError, Connection, Job, Repository};

/// The most layers of changes that a restore must merge.
const MAX_CHANGES: usize = 8;

/// Expired records stay for this long, in case this machine's clock is ahead.
const EXPIRED_MARGIN_MS: u64 = 86_400_000;

/// The number of files that are looked up at once.
const AT_ONCE: usize = 16;

/// Builds on `earlier` unless its files turn out to be missing or damaged.
pub(crate) async fn save_part(
    cluster: &impl Connection,
    repository: &Repository,
    job: &Job,
    range: &ExportRowsRequest,
    earlier: Option<&Part>,
) -> Result<Part> {
    let save = |base: Part| {
        with_restarts(
            move || Box::pin(extend(cluster, repository, job, range, base.clone())),
            |cause| job.note_once(format!("reading a part of {} again: {cause}", range.table)),
        )
    };
    if let Some(earlier) = earlier.filter(|earlier| earlier.marks.is_some())
        && is_intact(repository, earlier).await?
        && let Some(part) = undamaged(save(earlier.clone()).await)?
    {
        return Ok(part);
    }
    save(Part::default()).await
}

/// Saves all unresolved discarded writes of a table. Also returns the nodes that did not
/// answer. All datacenters are asked, because that of the winner may never have met the loser.
pub(crate) async fn save_discarded(
    cluster: &impl Connection,
    repository: &Repository,
    job: &Job,
    table: &TableDef,
) -> Result<(Part, Vec<String>)> {
    let mut request = ExportDiscardedRequest::default();
    (request.table, request.table_id) = (table.name.to_string(), table.id.0);
    let (mut writer, mut part) = (LayerWriter::new(repository, true), Part::default());
    loop {
        let read = || retry(|| cluster.admin(&request));
        let mut page = read().await?;
        if !page.unreachable.is_empty() {
            // One lost reply must not exclude a node from all further pages.
            page = read().await?;
        }
        let records = from_base64(&page.records).ok_or_else(CallError::unexpected)?;
        job.advance(0, records.len() as u64);
        job.throttle(records.len()).await;
        writer.write(&records).await?;
        request.skipped.extend(page.unreachable);
        if page.cursor.is_empty() {
            part.base = writer.finish(&mut part.added_bytes).await?;
            return Ok((part, request.skipped));
        }
        request.cursor = page.cursor;
    }
}

pub(crate) async fn is_intact(repository: &Repository, part: &Part) -> Result<bool> {
    for layer in part.layers() {
        let Some(chunks) = undamaged(repository.read_index(layer).await)? else { return Ok(false) };
        let checks = stream::iter(&chunks).map(|it| repository.has_objects(&it.objects));
        if !checks.buffer_unordered(AT_ONCE).try_all(async |is_there| is_there).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn extend(
    cluster: &impl Connection,
    repository: &Repository,
    job: &Job,
    range: &ExportRowsRequest,
    mut part: Part,
) -> ReadResult<Part> {
    let (since, mut added) = (Marks::of(repository, &part).await?, 0);
    let mut export = Export::new((cluster, job), range.clone(), &since, true);
    let mut writer = LayerWriter::new(repository, since.ranges.is_empty());
    while let Some(records) = Box::pin(export.next()).await? {
        writer.write(&records).await?;
    }
    let (layer, mut covered) = (writer.finish(&mut added).await?, export.covered);
    if !covered.is_partial {
        part = Part::default();
    }
    part.partitioner = covered.partitioner.unwrap_or_default();
    if since.ranges.is_empty() {
        part.base = layer;
    } else if layer.records > 0 {
        part.changes.push(layer);
        compact(repository, (&mut part, &mut covered.marks), &mut added).await?;
    }
    // Reading an empty range costs less than a file.
    if part.bytes() == 0 || covered.marks.ranges.is_empty() {
        part.marks = None;
    } else if covered.marks != since || part.marks.is_none() {
        let marks = repository.write_object(covered.marks.to_json()?.into()).await?;
        (part.marks, added) = (Some(marks), added + marks.size);
    }
    Ok(Part { read_bytes: Some(layer.bytes), added_bytes: added, ..part })
}

/// Merges all layers once the changes reach half of the base. Otherwise it limits their number, by
/// merging the newest ones that have similar sizes.
async fn compact(
    repository: &Repository,
    (part, marks): (&mut Part, &mut Marks),
    added: &mut u64,
) -> Result<()> {
    let is_half = |size: fn(&Layer) -> u64| {
        2 * part.changes.iter().map(size).sum::<u64>() >= size(&part.base)
    };
    let mut merge = Merge::new(repository, part.partitioner);
    if is_half(|it| it.bytes) || is_half(|it| it.records) {
        for layer in part.layers() {
            merge.add_layer(layer).await?;
        }
        let expired = Millis(unix_millis(SystemTime::now()).saturating_sub(EXPIRED_MARGIN_MS));
        (part.base, part.changes) = (merge.store(Some(expired), added).await?, Vec::new());
        marks.drop_heads_expired_by(expired);
    } else if part.changes.len() > MAX_CHANGES {
        let above = |at: usize| part.changes[at + 1..].iter().map(|it| it.bytes).sum::<u64>();
        let first = (0..MAX_CHANGES).find(|at| part.changes[*at].bytes <= 2 * above(*at));
        for layer in part.changes.split_off(first.unwrap_or(MAX_CHANGES - 1)) {
            merge.add_layer(&layer).await?;
        }
        part.changes.push(merge.store(None, added).await?);
    }
    Ok(())
}
