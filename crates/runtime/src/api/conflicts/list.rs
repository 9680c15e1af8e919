//! Fills a page of conflicts, from a scan or from the nodes' discarded writes.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use meridian_crdt::Row;
use meridian_crdt::discards::Discards;
use meridian_service::{CallContext, RequestError, Scan};
use meridian_types::{Millis, RingPosition, RowName};
use meridian_wire::operations::{Conflict, ListConflictsRequest, ListConflictsResponse};
use meridian_wire::records::to_base64;
use prost::Message;

use super::nodes::Wanted;
use super::{Call, Conflicts, MAX_ROW_NAME_BYTES, decode, decode_cursor};
use crate::env::invalid;
use crate::read::cursor_of;

const DEFAULT_LIMIT: usize = 100;
const PAGE_BYTES: usize = 1 << 20;

/// The number of rows that the scan asks for at once.
const SCAN_ROWS: usize = 1_000;

/// The number of rows that are examined at once. Each can take a round trip between datacenters.
const ROWS_AT_ONCE: usize = 32;

struct Page {
    conflicts: Vec<Conflict>,
    limit: usize,
    bytes: usize,
    pause_at: Millis,
}

impl Page {
    fn must_end(&self, now: Millis) -> bool {
        self.conflicts.len() >= self.limit || self.bytes >= PAGE_BYTES || now > self.pause_at
    }
}

impl Conflicts {
    pub(crate) async fn list(
        self: Arc<Self>,
        context: CallContext,
        request: ListConflictsRequest,
    ) -> Result<ListConflictsResponse, RequestError> {
        let mut call = self.admit(&context, &request.table, &request.consistency)?;
        call.rolled_back = self.rolled_back(&call, &request.unrestored_modules)?;
        let most = self.env.options().limits.page_rows;
        let limit = match request.limit as usize {
            0 => DEFAULT_LIMIT,
            limit if limit <= most => limit,
            _ => {
                return Err(invalid(
                    "limit",
                    format!("the page size is too large; use 1 to {most}"),
                ));
            }
        };
        let after = request.cursor.map(|it| decode_cursor(&it));
        let after = after.transpose()?.unwrap_or_default();
        let mut prefix = decode("prefix_base64", &request.prefix_base64)?;
        // No row matches either length, and every page request repeats the prefix.
        prefix.truncate(MAX_ROW_NAME_BYTES + 1);
        if call.table.is_typed() {
            // The escaped key without its terminator.
            prefix = RowName::join(&prefix, b"");
            prefix.truncate(prefix.len() - 2);
        }
        let pause_at = call.budget.half(self.env.now()).deadline();
        let mut page = Page { conflicts: Vec::new(), limit, bytes: 0, pause_at };
        let keeps = call.is_lww && call.table.settings.keep_discarded().is_some();
        let wanted = if keeps { Wanted::After(&after) } else { Wanted::Counts };
        let gathered = self.gather(&call, wanted).await?;
        let next = if call.is_lww {
            let mut rows = gathered.rows;
            rows.retain(|(at, kept)| at.key.starts_with(&prefix) && kept.unresolved().count() > 0);
            let rows = rows.into_iter().map(|(at, kept)| (at, None, kept)).collect();
            self.fill(&call, &mut page, rows).await?.or(gathered.next)
        } else {
            self.scan(&call, &mut page, prefix, after).await?
        };
        let mut response = gathered.summary;
        response.next = next.map(|at| to_base64(&cursor_of(&at)));
        (response.conflicts, response.counts_only) = (page.conflicts, call.is_lww && !keeps);
        if let Some(period) = call.rolled_back.map(|it| it.active) {
            response.active_since_ms = Some(period.start().0);
            response.active_until_ms = Some(period.end().0).filter(|&end| end != u64::MAX);
        }
        Ok(response)
    }

    async fn scan(
        &self,
        call: &Call,
        page: &mut Page,
        prefix: Bytes,
        mut after: RingPosition,
    ) -> Result<Option<RingPosition>, RequestError> {
        let (table, consistency) = (call.table.def.name.clone(), call.level);
        let scan =
            Scan { table, cursor: None, limit: SCAN_ROWS, prefix, with_values: true, consistency };
        loop {
            let (rows, next) =
                self.scans.unmerged_rows(&call.budget, (&call.table, &scan), after).await?;
            // A key that was written back has one value.
            let is_candidate = |row: &Row| call.rolled_back.is_some() || row.entries().len() > 1;
            let rows = rows.into_iter().filter(|(_, row)| row.as_ref().is_none_or(is_candidate));
            let rows = rows.map(|(at, row)| (at, row, Discards::default())).collect();
            match self.fill(call, page, rows).await?.or(next) {
                Some(next) if !page.must_end(self.env.now()) => after = next,
                next => return Ok(next),
            }
        }
    }

    /// Adds the conflicts of these rows. Returns the last one examined if the page ends among them.
    async fn fill(
        &self,
        call: &Call,
        page: &mut Page,
        rows: Vec<(RingPosition, Option<Row>, Discards)>,
    ) -> Result<Option<RingPosition>, RequestError> {
        let reads =
            rows.iter().map(|(at, row, kept)| self.conflict(call, &at.key, row.as_ref(), kept));
        let mut conflicts = stream::iter(Vec::from_iter(reads)).buffered(ROWS_AT_ONCE);
        let mut last: Option<&RingPosition> = None;
        for (at, ..) in &rows {
            if last.is_some() && page.must_end(self.env.now()) {
                return Ok(last.cloned());
            }
            if let Some(conflict) = conflicts.next().await.transpose()?.flatten() {
                page.bytes += conflict.encoded_len();
                page.conflicts.push(conflict);
            }
            last = Some(at);
        }
        Ok(None)
    }

    /// The conflict of a row, which is read if the caller does not have it.
    async fn conflict(
        &self,
        call: &Call,
        name: &Bytes,
        row: Option<&Row>,
        discarded: &Discards,
    ) -> Result<Option<Conflict>, RequestError> {
        let (left, read);
        let row = if let Some(row) = row {
            row
        } else {
            left = call.budget.left(self.env.now());
            read = self.scans.read_unmerged((&left, call.level), &call.table, name).await?;
            &read.0
        };
        if let Some(version) = &call.rolled_back {
            return self.unrestored(call, version, (name, row)).await;
        }
        let found = self.examine(call, (name, row), discarded).await?;
        Ok(found.map(|found| self.describe(call, found, discarded)))
    }
}
