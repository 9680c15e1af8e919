//! Recovery points: the changes that follow a backup, in one file per point.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use meridian_types::{Partitioner, TableName};
use serde::{Deserialize, Serialize};

use crate::chunk::undamaged;
use crate::error::Result;
use crate::job::compute;
use crate::layers::Merge;
use crate::manifest::{Manifest, to_json};
use crate::object::{compress, decompress};
use crate::{BackupError, Repository};

pub(crate) const POINTS: &str = "points";

/// The most records in all points of one backup. A restore holds them in memory.
pub(crate) const MAX_BYTES: usize = 256 << 20;

/// The number of files that are read at once.
const AT_ONCE: usize = 8;

/// The name of a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PointName {
    /// From 1, without gaps.
    pub(crate) number: u64,
    /// The point holds no write that began later.
    pub(crate) finished_ms: u64,
}

impl PointName {
    pub(crate) fn file(self, backup: &str) -> String {
        format!("{POINTS}/{backup}/{:06}-{}", self.number, self.finished_ms)
    }

    fn parse(name: &str) -> Option<Self> {
        let (number, finished_ms) = name.split_once('-')?;
        Some(Self { number: number.parse().ok()?, finished_ms: finished_ms.parse().ok()? })
    }
}

/// The description of a point.
#[derive(Serialize, Deserialize)]
pub(crate) struct Point {
    /// Its own file, so that a renamed one is noticed.
    pub(crate) file: String,
    /// It holds the writes that had been acknowledged by then.
    pub(crate) started_ms: u64,
    pub(crate) unread_nodes: Vec<String>,
    pub(crate) layers: Vec<PointLayer>,
    /// The number of the last earlier point that changed each table. Format 2 lacks it.
    #[serde(default)]
    pub(crate) previous: Option<BTreeMap<TableName, u64>>,
    /// The directory of users, if it has changed since the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) users: Option<String>,
}

impl Point {
    /// Whether the points between that number and this one changed none of the wanted tables.
    fn continues(&self, number: u64, is_wanted: &dyn Fn(&TableName) -> bool) -> bool {
        let Some(previous) = &self.previous else { return false };
        previous.iter().all(|(table, last)| *last <= number || !is_wanted(table))
    }
}

/// The changes of one part.
#[derive(Serialize, Deserialize)]
pub(crate) struct PointLayer {
    pub(crate) table: TableName,
    pub(crate) part: usize,
    pub(crate) partitioner: Partitioner,
    pub(crate) bytes: usize,
}

pub(crate) fn show_time(millis: u64) -> String {
    const YEAR_9999_MS: u64 = 253_370_764_800_000;
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(millis.min(YEAR_9999_MS)))
        .to_string()
}

/// The first line and the rest.
fn split_line(bytes: &Bytes) -> (&str, Bytes) {
    let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else { return ("", Bytes::new()) };
    (str::from_utf8(&bytes[..end]).unwrap_or_default(), bytes.slice(end + 1..))
}

impl Repository {
    /// The points of a backup, oldest first.
    pub(crate) async fn points(&self, manifest: &Manifest) -> Result<Vec<PointName>> {
        if !manifest.followed {
            return Ok(Vec::new());
        }
        let files: Vec<_> = self.list(&format!("{POINTS}/{}", manifest.id)).try_collect().await?;
        let mut names =
            Vec::from_iter(files.iter().filter_map(|it| PointName::parse(it.location.filename()?)));
        names.sort_unstable();
        Ok(names)
    }

    /// The time up to which a backup and its points by `at` hold every write.
    pub(crate) async fn saved_until(&self, manifest: &Manifest, at: u64) -> Result<u64> {
        let last = self.points(manifest).await?.into_iter().rfind(|it| it.finished_ms <= at);
        let Some(last) = last else { return Ok(manifest.started_ms) };
        // A damaged point counts, so that a restore reports it instead of taking an older state.
        let point = undamaged(self.read_point(last.file(&manifest.id)).await)?;
        Ok(point.map_or(last.finished_ms, |(point, _)| point.started_ms))
    }

    /// The last point of a backup that is not damaged.
    pub(crate) async fn last_intact_point(&self, manifest: &Manifest) -> Result<Option<Point>> {
        for name in self.points(manifest).await?.into_iter().rev() {
            if let Some((point, _)) = undamaged(self.read_point(name.file(&manifest.id)).await)? {
                return Ok(Some(point));
            }
        }
        Ok(None)
    }

    /// `records` are those of all its layers.
    pub(crate) async fn write_point(&self, point: &Point, records: Bytes) -> Result<()> {
        let frame = compute(move || compress(&records)).await??;
        self.write_checked(&point.file, &[to_json(point)?.as_bytes(), b"\n", &frame].concat()).await
    }

    /// Reads and checks the points of a backup. A gap is an error of its own.
    pub(crate) fn read_points(
        &self,
        backup: &str,
        names: &[PointName],
    ) -> impl Stream<Item = (PointName, Result<(Point, Bytes)>)> {
        let before = std::iter::once(0).chain(names.iter().map(|name| name.number));
        let read = move |(before, &name): (u64, &PointName)| async move {
            let file = name.file(backup);
            let gap = (name.number.checked_sub(1) != Some(before))
                .then(|| Err(self.damaged(&file, "follows a recovery point that is missing")));
            let results = gap.into_iter().chain([self.read_point(file).await]);
            stream::iter(results.map(move |result| (name, result)))
        };
        stream::iter(before.zip(names)).map(read).buffered(AT_ONCE).flatten()
    }

    async fn read_point(&self, file: String) -> Result<(Point, Bytes)> {
        let body =
            self.read_checked(&file).await?.ok_or_else(|| self.damaged(&file, "is missing"))?;
        let (line, frame) = split_line(&body);
        let point = serde_json::from_str::<Point>(line).ok().filter(|point| point.file == file);
        let point = point.ok_or_else(|| self.damaged(&file, "is not this recovery point"))?;
        let length = point.layers.iter().map(|it| it.bytes).fold(0, usize::saturating_add);
        if length > MAX_BYTES {
            return Err(self.damaged(&file, "is too large"));
        }
        let records = compute(move || decompress(&frame, &[], length as u64)).await?;
        Ok((point, records.map_err(|why| self.damaged(&file, format!("is damaged: {why}")))?))
    }

    /// Advances the wanted tables of a backup to its last point by `at`, with one new layer per part.
    /// It skips damaged points if the next intact one shows that they changed only other tables.
    pub(crate) async fn apply_points(
        &self,
        manifest: &mut Manifest,
        at: u64,
        is_wanted: &dyn Fn(&TableName) -> bool,
    ) -> Result<()> {
        let (id, names) = (manifest.id.clone(), self.points(manifest).await?);
        let (mut merges, mut points) = (BTreeMap::new(), Box::pin(self.read_points(&id, &names)));
        let last = names.iter().take_while(|it| it.finished_ms <= at).last().map(|it| it.number);
        let (mut applied, mut damage) = (0, None);
        while Some(applied) < last
            && let Some((name, read)) = points.next().await
        {
            if let Err(error @ BackupError::Damaged { .. }) = read {
                damage.get_or_insert(error);
                continue;
            }
            let (point, mut records) = read?;
            damage.take_if(|_| point.continues(applied, is_wanted));
            if damage.is_some() || Some(name.number) > last {
                break;
            }
            applied = name.number;
            manifest.finished_ms = manifest.finished_ms.max(Some(name.finished_ms));
            (manifest.started_ms, manifest.unread_nodes) =
                (point.started_ms, point.unread_nodes.into_iter().collect());
            for PointLayer { table, part, partitioner, bytes } in point.layers {
                let records = records.split_to(bytes);
                if is_wanted(&table) {
                    let new = || (partitioner, Merge::new(self, partitioner));
                    merges.entry((table, part)).or_insert_with(new).1.add_records(records).await?;
                }
            }
        }
        if let Some(error) = damage {
            let time = show_time(manifest.finished_ms.unwrap_or(at));
            return Err(error.leaving(format!("--at {time} restores the last state before that")));
        }
        for table in &mut manifest.tables {
            for (number, part) in table.parts.iter_mut().flatten().enumerate() {
                if let Some((partitioner, merge)) = merges.remove(&(table.name.clone(), number)) {
                    part.partitioner = partitioner;
                    part.changes.push(merge.store(None, &mut part.added_bytes).await?);
                }
            }
        }
        Ok(())
    }
}
