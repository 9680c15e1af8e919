//! Sends the records of a backup to the cluster.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join;
use futures::stream::{self, StreamExt, TryStreamExt};
use meridian_types::{ConflictPolicy, ConsistencyLevel, TableDef};
use meridian_wire::operations::{ImportDiscardedRequest, ImportRowsRequest};
use meridian_wire::records::{MAX_IMPORTED, Records, to_base64};
use serde::{Deserialize, Serialize};

use super::Restore;
use super::checkpoint::Checkpoint;
use super::select::{Plan, Target};
use crate::error::{BackupError, Result};
use crate::job::{compute, retry};
use crate::layers::Pages;
use crate::manifest::Part;
use crate::task::{Runner, Task};
use crate::type_conflicts::{LiveTable, SavedType, SavedTypes, Verdict, may_be_hidden};
use crate::{CallError, Connection, Job, Repository};

/// A request stays within both limits, unless it is a single record.
const REQUEST_RECORDS: u64 = MAX_IMPORTED as u64;
const REQUEST_BYTES: usize = 1 << 20;

/// The limit on typed tables, where some records need a transaction of their own.
const TYPED_RECORDS: u64 = 1_000;

const SAVE_EVERY: Duration = Duration::from_secs(2);

/// Numbers of records.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Counts {
    pub(super) sent: u64,
    pub(super) expired: u64,
    /// These are not part of `sent`.
    pub(super) conflicts: u64,
}

/// The pages of a part that need not be written again.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Written {
    pages: usize,
    counts: Counts,
}

/// The restore of one part.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct RestorePart {
    pub(crate) part: Part,
    table: TableDef,
    consistency: ConsistencyLevel,
    is_repeat: bool,
    /// Whether clients may write to the table.
    is_live: bool,
    /// Whether the records are discarded writes instead of values.
    #[serde(default)]
    is_discarded: bool,
    pub(crate) written: Written,
}

/// The records of one request.
struct Batch {
    records: u64,
    encoded: Bytes,
    was_sent: AtomicBool,
}

pub(crate) fn random_id() -> Result<String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)
        .map_err(|why| BackupError::Refused(format!("no random numbers: {why}")))?;
    Ok(to_base64(&bytes))
}

/// Splits records into requests.
fn batches(content: &Bytes, max_records: u64) -> Result<Vec<Batch>> {
    let (mut batches, mut start, mut end, mut records) = (Vec::new(), 0, 0, 0);
    let mut cut = |bytes: &[u8], records| {
        batches.push(Batch {
            records,
            encoded: content.slice_ref(bytes),
            was_sent: AtomicBool::new(false),
        });
    };
    let invalid = |why| BackupError::Refused(format!("the backup holds an invalid record: {why}"));
    for record in Records::new(content) {
        let (_, encoded) = record.map_err(invalid)?;
        if records == max_records || records > 0 && end - start + encoded.len() > REQUEST_BYTES {
            cut(&content[start..end], records);
            (start, records) = (end, 0);
        }
        (end, records) = (end + encoded.len(), records + 1);
    }
    cut(&content[start..], records);
    Ok(batches)
}

async fn read_page(source: &mut Pages<'_>, max_records: u64) -> Result<Option<Vec<Batch>>> {
    let Some(content) = source.next().await? else { return Ok(None) };
    compute(move || batches(&content, max_records)).await?.map(Some)
}

impl<C: Connection> Restore<'_, C> {
    /// Writes the chunks that the checkpoint does not list, and keeps saving it.
    pub(super) async fn copy_rows(
        &self,
        plan: &Plan<'_>,
        runner: &Runner<'_, C>,
        tables: &[TableDef],
        checkpoint: &Checkpoint,
        is_repeat: bool,
    ) -> Result<Counts> {
        let parts = || {
            let tables = plan.tables.iter().zip(tables);
            tables.flat_map(|(Target { source, .. }, def)| {
                let parts = source.saved_parts().enumerate();
                parts.map(move |(at, part)| (def, at == source.parts.len(), part))
            })
        };
        self.job.begin("restoring", parts().map(|(.., part)| part.bytes()).sum());
        let filled = parts().enumerate().filter(|(_, (.., part))| part.bytes() > 0);
        let copies = stream::iter(filled).map(|(number, (def, is_discarded, part))| async move {
            let task = Task::Restore(RestorePart {
                part: part.clone(),
                table: def.clone(),
                consistency: self.options.consistency,
                is_repeat,
                is_live: self.options.allow_non_empty,
                is_discarded,
                written: Written { pages: checkpoint.written(number), counts: Counts::default() },
            });
            runner.run(task, &|written| checkpoint.set_written(number, written.pages)).await
        });
        let add = async |all: Counts, part: Counts| {
            Ok(Counts {
                sent: all.sent + part.sent,
                expired: all.expired + part.expired,
                conflicts: all.conflicts + part.conflicts,
            })
        };
        let copy = copies.buffer_unordered(runner.concurrency).try_fold(Counts::default(), add);
        let keep_saving = async {
            let mut has_failed = false;
            loop {
                tokio::time::sleep(SAVE_EVERY).await;
                // An outdated checkpoint only costs repeated writes.
                if let Err(error) = self.save(checkpoint).await
                    && !std::mem::replace(&mut has_failed, true)
                {
                    self.job.note(format!("{error}; continuing without recording the progress"));
                }
            }
        };
        tokio::select! {
            counts = copy => counts,
            never = keep_saving => never,
        }
    }
}

impl RestorePart {
    /// Prepares another attempt, unless that could undo what clients have written since the first.
    pub(crate) const fn repeat(&mut self) -> bool {
        self.is_repeat = true;
        !self.is_live
    }

    /// Sends the records in order, because siblings are listed oldest first.
    pub(crate) async fn run(
        &self,
        cluster: &impl Connection,
        repository: &Repository,
        job: &Job,
        on_written: &dyn Fn(Written),
    ) -> Result<Counts> {
        let (def, Written { mut pages, mut counts }) = (&self.table, self.written);
        let (is_typed, mut types) = (
            def.options.policy == ConflictPolicy::Typed && !self.is_discarded,
            SavedTypes::default(),
        );
        let max_records = if is_typed { TYPED_RECORDS } else { REQUEST_RECORDS };
        let mut source = Pages::of(repository, &self.part).await?;
        for _ in 0..pages {
            let Some(bytes) = source.skip().await? else { break };
            job.advance(bytes, 0);
        }
        let mut next = read_page(&mut source, max_records).await;
        while let Some(page) = next? {
            let write = async {
                for batch in page {
                    let bytes = batch.encoded.len();
                    job.throttle(bytes).await;
                    let typed = Records::new(&batch.encoded).flatten().take_while(|_| is_typed);
                    let saved = Vec::from_iter(typed.map(|(record, _)| types.of(&record)));
                    let (mut is_repeat, batch_id) = (self.is_repeat, random_id()?);
                    let attempt = || {
                        let is_repeat = std::mem::replace(&mut is_repeat, true);
                        let request = ImportRowsRequest {
                            is_repeat,
                            batch_id: batch_id.clone(),
                            table: def.name.to_string(),
                            table_id: def.id.0,
                            consistency: self.consistency.to_string(),
                            ..ImportRowsRequest::default()
                        };
                        Box::pin(self.send(cluster, request, &batch, &saved))
                    };
                    let (expired, verdicts) = retry(attempt).await?;
                    counts.expired += expired;
                    counts.sent += batch.records;
                    self.report_skipped(job, verdicts, &mut counts);
                    job.advance(bytes as u64, bytes as u64);
                }
                // A resumed restore must find and report the conflicts again.
                if counts.conflicts == 0 {
                    pages += 1;
                    on_written(Written { pages, counts });
                }
                Ok::<_, BackupError>(())
            };
            // A failed read must not abandon a write.
            let read_ahead = async { Ok(read_page(&mut source, max_records).await) };
            (next, ()) = Box::pin(try_join(read_ahead, write)).await?;
        }
        if self.is_discarded && counts.expired > 0 {
            job.note(format!(
                "{}: skipped the discarded values of {} keys, which are past their TTL or not \
                 covered by the table's keep_discarded",
                def.name, counts.expired
            ));
        }
        Ok(counts)
    }

    /// Makes one attempt to write a batch. Returns the number of sent records that had expired, and
    /// the verdicts if the table is typed.
    async fn send(
        &self,
        cluster: &impl Connection,
        mut request: ImportRowsRequest,
        batch: &Batch,
        saved: &[SavedType],
    ) -> std::result::Result<(u64, Vec<Verdict>), CallError> {
        if self.is_discarded {
            let mut import = ImportDiscardedRequest::default();
            (import.table, import.table_id) = (request.table, request.table_id);
            (import.consistency, import.records) = (request.consistency, to_base64(&batch.encoded));
            return Ok((cluster.admin(&import).await?.expired, Vec::new()));
        }
        let call = |request| cluster.call(request);
        let table = LiveTable { name: &self.table.name, level: self.consistency, call };
        let mut verdicts = Vec::from_iter(saved.iter().map(|_| Verdict::Write));
        if request.is_repeat && !saved.is_empty() {
            verdicts = table.check(saved).await?;
            let (records, mut left) = (Records::new(&batch.encoded).flatten(), Vec::new());
            for ((_, encoded), _) in records.zip(&verdicts).filter(|it| *it.1 == Verdict::Write) {
                left.extend_from_slice(encoded);
            }
            request.records = to_base64(&left);
        } else {
            request.records = to_base64(&batch.encoded);
        }
        if request.records.is_empty() {
            return Ok((0, verdicts));
        }
        request.at_most_once = batch.was_sent.swap(true, Ordering::Relaxed) && self.is_live;
        let expired = cluster.admin(&request).await?.expired;
        // Even a table that was empty may have got a key that hides records.
        let records = verdicts.iter_mut().zip(saved).zip(Records::new(&batch.encoded).flatten());
        let (doubtful, types): (Vec<_>, Vec<_>) = records
            .filter(|((verdict, _), (record, _))| {
                **verdict == Verdict::Write && may_be_hidden(record)
            })
            .map(|((verdict, saved), _)| (verdict, saved.clone()))
            .unzip();
        if !types.is_empty() {
            for (verdict, later) in doubtful.into_iter().zip(table.check(&types).await?) {
                if matches!(later, Verdict::Conflict(_)) {
                    *verdict = later;
                }
            }
        }
        Ok((expired, verdicts))
    }

    fn report_skipped(&self, job: &Job, verdicts: Vec<Verdict>, counts: &mut Counts) {
        for verdict in verdicts {
            match verdict {
                Verdict::Write => {}
                Verdict::Expired => counts.expired += 1,
                Verdict::Conflict(why) => {
                    counts.conflicts += 1;
                    counts.sent -= 1;
                    job.note_once(format!("{}: {why}", self.table.name));
                }
            }
        }
    }
}
