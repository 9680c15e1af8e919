//! Reads what has changed in a range of a table, as one layer. Without marks, everything has.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_types::{Partitioner, RowName};
use meridian_wire::operations::{
    AdminOperation, ChangedRange, ExportRowsRequest, ListChangesRequest, PrepareExportRequest,
};
use meridian_wire::records::{HEAD_DIGEST, MAX_EXPORTED_KEYS, Records, SINCE, from_base64};

use crate::error::Result;
use crate::job::{RETRY_FOR, compute, retry_for};
use crate::layers::{key_removal, range_removal};
use crate::marks::Marks;
use crate::restart::ReadError;
use crate::{BackupError, CallError, Connection, Job};

/// How long a request is retried before the backup goes on without the replicas that have failed.
const WAIT_FOR_REPLICA: Duration = Duration::from_secs(10);

/// The most marks in one request.
const MAX_WINDOW: usize = 256;

/// A vnode whose changed keys exceed this size is read whole.
const MAX_KEY_BYTES: usize = 4 << 20;

pub(crate) type ReadResult<T> = std::result::Result<T, ReadError<BackupError>>;

/// What is left to read of the listed vnodes.
enum Read {
    Range(u64, u64),
    /// Each key with its name in a request.
    Keys(Vec<(Bytes, String)>),
    /// The same, but the node adds the removals.
    Partitions(Vec<(Bytes, String)>),
}

/// What an export has covered.
#[derive(Default)]
pub(crate) struct Covered {
    pub(crate) marks: Marks,
    /// `None` if the cluster cannot list changes.
    pub(crate) partitioner: Option<Partitioner>,
    /// Whether any of the older layers still counts.
    pub(crate) is_partial: bool,
}

/// The export of one range.
pub(crate) struct Export<'a, C> {
    cluster: &'a C,
    job: &'a Job,
    range: ExportRowsRequest,
    since: &'a Marks,
    /// Whether a failed request is repeated or worked around.
    is_patient: bool,
    /// The first token that has not been listed, and the number of marks to list next.
    unlisted: Option<u64>,
    window: usize,
    reads: VecDeque<Read>,
    /// The position in the first read, and how many of its keys have appeared.
    cursor: (String, usize),
    /// The key of the last head digest.
    digested: Bytes,
    pub(crate) covered: Covered,
}

impl<'a, C: Connection> Export<'a, C> {
    pub(crate) fn new(
        (cluster, job): (&'a C, &'a Job),
        range: ExportRowsRequest,
        since: &'a Marks,
        is_patient: bool,
    ) -> Self {
        let (unlisted, (reads, cursor, digested)) = (Some(range.first_token), Default::default());
        let covered = Covered { marks: since.without_ranges(), ..Covered::default() };
        Self {
            cluster,
            job,
            range,
            since,
            is_patient,
            unlisted,
            window: MAX_WINDOW,
            reads,
            cursor,
            digested,
            covered,
        }
    }

    /// The next records of the layer.
    pub(crate) async fn next(&mut self) -> ReadResult<Option<Bytes>> {
        loop {
            if let Some(read) = self.reads.pop_front() {
                let cursor = self.cursor.0.clone();
                let records = self.read(&read).await.map_err(|error| {
                    let is_retryable =
                        matches!(&error, BackupError::Cluster(it) if it.is_retryable);
                    ReadError::at(&cursor, is_retryable, error)
                })?;
                if !self.cursor.0.is_empty() {
                    self.reads.push_front(read);
                }
                return Ok(Some(records));
            }
            let Some(first) = self.unlisted else { return Ok(None) };
            self.list(first).await.map_err(BackupError::from)?;
        }
    }

    /// Lists at least one vnode.
    async fn list(&mut self, first_token: u64) -> std::result::Result<(), CallError> {
        let since = &self.since.ranges;
        let since = &since[since.partition_point(|it| it.last_token < first_token)..];
        let since = &since[..since.len().min(self.window)];
        let last_token =
            since.last().map_or(u64::MAX, |it| it.last_token).min(self.range.last_token);
        let ask = |first_token, last_token, cursor: String| {
            self.call(move |range| ListChangesRequest {
                range: Some(ExportRowsRequest {
                    first_token,
                    last_token,
                    cursor: cursor.clone(),
                    ..range
                }),
                since: since.to_vec(),
            })
        };
        let mut listed = ask(first_token, last_token, String::new()).await?;
        listed.ranges.iter_mut().for_each(|it| it.whole &= !it.by_item);
        let last = listed.ranges.last_mut().ok_or_else(CallError::unexpected)?;
        let (tokens, mut cursor) = (tokens_of(last)?, listed.cursor);
        while !cursor.is_empty() && !last.whole {
            let mut more = ask(tokens.0, tokens.1, cursor).await?;
            let page = more.ranges.pop().ok_or_else(CallError::unexpected)?;
            // A split changes the tokens.
            last.whole = page.whole && !page.by_item || tokens_of(&page)? != tokens;
            last.keys_base64.extend(page.keys_base64);
            last.whole |= last.keys_base64.iter().map(String::len).sum::<usize>() > MAX_KEY_BYTES;
            cursor = more.cursor;
        }
        let partitioner = listed.partitioner.parse().map_err(|_unknown| CallError::unexpected())?;
        // The replicas search all vnodes of a request, also those that the response has no room for.
        self.window = MAX_WINDOW.min(2 * listed.ranges.len());
        self.unlisted = (tokens.1 < self.range.last_token).then(|| tokens.1 + 1);
        self.covered.partitioner = Some(partitioner);
        listed.ranges.into_iter().try_for_each(|changed| self.plan(changed, partitioner))
    }

    fn plan(
        &mut self,
        changed: ChangedRange,
        partitioner: Partitioner,
    ) -> std::result::Result<(), CallError> {
        let (first, last) = tokens_of(&changed)?;
        self.covered.marks.ranges.extend(changed.now);
        if changed.whole {
            self.covered.marks.drop_heads_in(first, last);
            match self.reads.back_mut() {
                Some(Read::Range(_, end)) if end.wrapping_add(1) == first => *end = last,
                _ => self.reads.push_back(Read::Range(first, last)),
            }
            return Ok(());
        }
        self.covered.is_partial = true;
        let amends = !changed.since.is_empty();
        let suffix = if amends { format!("{SINCE}{}", changed.since) } else { String::new() };
        let locate = |text: &String| {
            let name = from_base64(text)?;
            let key = if changed.by_item { RowName::split(&name)?.0 } else { name };
            Some(((partitioner.token(&key).high(), key), format!("{text}{suffix}")))
        };
        let names: Option<BTreeMap<_, _>> = changed.keys_base64.iter().map(locate).collect();
        for ((token, key), mut name) in names.ok_or_else(CallError::unexpected)? {
            if !(first..=last).contains(&token) {
                continue;
            }
            if let Some(head) = self.covered.marks.take_head(&key).filter(|_| amends) {
                name = format!("{name}{SINCE}{head}");
            }
            let name = (key, name);
            match self.reads.back_mut() {
                Some(Read::Keys(names) | Read::Partitions(names))
                    if names.len() < MAX_EXPORTED_KEYS =>
                {
                    names.push(name)
                }
                _ if changed.by_item => self.reads.push_back(Read::Partitions(vec![name])),
                _ => self.reads.push_back(Read::Keys(vec![name])),
            }
        }
        Ok(())
    }

    /// Reads a page, and adds the removals.
    async fn read(&mut self, read: &Read) -> Result<Bytes> {
        let (cursor, mut appeared) = std::mem::take(&mut self.cursor);
        let request = |range| {
            let mut request = ExportRowsRequest { cursor: cursor.clone(), ..range };
            match read {
                Read::Range(first, last) => {
                    (request.first_token, request.last_token) = (*first, *last)
                }
                Read::Keys(names) | Read::Partitions(names) => {
                    request.keys_base64 = names.iter().map(|(_, name)| name.clone()).collect()
                }
            }
            request
        };
        let page = self.call(request).await?;
        let records =
            compute(move || from_base64(&page.records)).await?.ok_or_else(CallError::unexpected)?;
        self.job.advance(0, records.len() as u64);
        self.job.throttle(records.len()).await;
        self.cursor.0 = page.cursor;
        let mut out = Vec::new();
        match read {
            Read::Partitions(_) => return Ok(records),
            Read::Range(..) if !cursor.is_empty() => return Ok(records),
            Read::Range(first, last) => {
                range_removal(*first, *last).encode(&mut out);
                out.extend_from_slice(&records);
            }
            Read::Keys(keys) => {
                for record in Records::new(&records) {
                    let (record, encoded) = record.map_err(|_invalid| CallError::unexpected())?;
                    if record.subkey == HEAD_DIGEST {
                        let partitioner = self.covered.partitioner.unwrap_or_default();
                        let token = partitioner.token(&record.key).high();
                        self.covered.marks.note_head(token, &record, record.key != self.digested);
                        self.digested = record.key;
                        continue;
                    }
                    while keys[..appeared].last().map(|(key, _)| key) != Some(&record.key) {
                        let (key, _) = keys.get(appeared).ok_or_else(CallError::unexpected)?;
                        if *key != record.key {
                            key_removal(key.clone()).encode(&mut out);
                        }
                        appeared += 1;
                    }
                    out.extend_from_slice(encoded);
                }
                match self.cursor.0.is_empty() {
                    true => keys[appeared..]
                        .iter()
                        .for_each(|(key, _)| key_removal(key.clone()).encode(&mut out)),
                    false => self.cursor.1 = appeared,
                }
            }
        }
        Ok(out.into())
    }

    /// Sends a request. If it keeps failing, the nodes that are down or refuse reads are skipped.
    async fn call<O: AdminOperation>(
        &self,
        request: impl Fn(ExportRowsRequest) -> O,
    ) -> std::result::Result<O::Response, CallError> {
        let until = Instant::now() + RETRY_FOR;
        loop {
            let request =
                request(ExportRowsRequest { skipped: self.job.skipped(), ..self.range.clone() });
            if !self.is_patient {
                return self.cluster.admin(&request).await;
            }
            match retry_for(WAIT_FOR_REPLICA, || self.cluster.admin(&request)).await {
                Err(error) if error.is_retryable && Instant::now() < until => {}
                result => return result,
            }
            let keyspace = self.range.table.split('.').next().unwrap_or_default().to_owned();
            let prepare = PrepareExportRequest {
                keyspace,
                replicas: self.range.replicas.clone(),
                only_pending: false,
            };
            // If this fails too, the next attempt reports why.
            if let Ok(found) = self.cluster.admin(&prepare).await {
                self.job.skip(found.down.into_iter().chain(found.refusing));
            }
        }
    }
}

fn tokens_of(changed: &ChangedRange) -> std::result::Result<(u64, u64), CallError> {
    changed
        .now
        .as_ref()
        .map(|now| (now.first_token, now.last_token))
        .ok_or_else(CallError::unexpected)
}
