//! Scans: a table's rows in the order of the ring, page by page.
//!
//! A cursor is a place on the ring and no state of any node, so any node can go on where another
//! stopped. It is eight bytes, the top of the next row's token; where several rows share these 64
//! bits it is followed by the key to go on after.

use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::Segment;
use meridian_coordinator::message::{PageRequest, ReadKind};
use meridian_coordinator::page::PageItem;
use meridian_crdt::Row;
use meridian_service::{CallContext, RequestError, Scan, ScanOutcome, ScanRow};
use meridian_store::Store;
use meridian_types::{ConsistencyLevel, Epoch, Millis, ReadClass, RingPosition, RowName};

use super::rows::RowReader;
use super::typed::TypedReads;
use crate::cluster::TableRef;
use crate::command::{MAX_ANSWER_BYTES, Resolver, read_in_order};
use crate::coordinate::{MaybeSession, ReadCoordinator};
use crate::env::{Env, account, invalid, millis};
use crate::load::Budget;

/// The maximum number of rows that one page examines, including tombstones and expired rows. A page
/// of a mostly deleted table comes back short or empty, with a cursor.
pub(super) const MAX_EXAMINED: usize = 20_000;

/// A scan under way.
pub(super) struct Progress<'a> {
    pub(super) scans: &'a Scans,
    pub(super) budget: &'a Budget,
    pub(super) table: &'a Arc<TableRef>,
    pub(super) scan: &'a Scan,
    /// The prefix of the rows' names.
    pub(super) prefix: Bytes,
    pub(super) session: MaybeSession<'a>,
    pub(super) rows: Vec<ScanRow>,
    /// The size of the rows so far.
    pub(super) bytes: usize,
    examined: usize,
    /// Rows after this position are next; `None` at the end of the ring.
    pub(super) at: Option<RingPosition>,
    /// A page visits one segment after another, which can take longer than any timeout in a large
    /// ring. It starts no segment after this time.
    pause_at: Millis,
    has_advanced: bool,
    /// The version of the table's lattice, if rows with long histories are read one by one, as outlines.
    pub(super) function: Option<u64>,
}

/// Serves table scans.
pub(crate) struct Scans {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) read_coordinator: Arc<ReadCoordinator>,
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) row_reader: Arc<RowReader>,
    pub(crate) reads: Arc<TypedReads>,
}

impl Scans {
    pub(crate) async fn scan(
        &self,
        budget: &Budget,
        table: &Arc<TableRef>,
        scan: &Scan,
        session: MaybeSession<'_>,
    ) -> Result<ScanOutcome, RequestError> {
        let start = scan.cursor.as_ref().map_or(Ok(RingPosition::default()), position_of)?;
        let mut progress = Progress::new(self, budget, (table, scan), start, session);
        progress.function = self.row_reader.outline_function(table);
        if table.item_policy.is_some() {
            Box::pin(progress.scan_partitions()).await?;
        } else if table.is_typed() {
            Box::pin(progress.scan_keys()).await?;
        } else {
            while let Some(after) = progress.next_start() {
                let items = progress.next_items(after, scan.limit - progress.rows.len()).await?;
                progress.take_rows(items).await?;
            }
        }
        Ok(ScanOutcome { next: progress.at.as_ref().map(cursor_of), rows: progress.rows })
    }
}

impl<'a> Progress<'a> {
    pub(super) fn new(
        scans: &'a Scans,
        budget: &'a Budget,
        (table, scan): (&'a Arc<TableRef>, &'a Scan),
        start: RingPosition,
        session: MaybeSession<'a>,
    ) -> Self {
        let context = budget.left(scans.env.now());
        Self {
            scans,
            budget,
            table,
            scan,
            prefix: scan.prefix.clone(),
            session,
            rows: Vec::new(),
            bytes: 0,
            examined: 0,
            at: Some(start),
            pause_at: scans.env.now().plus(millis(context.timeout) / 2),
            has_advanced: false,
            function: None,
        }
    }

    /// Whether the page must end here, with a cursor.
    pub(super) fn must_pause(&self) -> bool {
        self.rows.len() >= self.scan.limit
            || self.bytes >= MAX_ANSWER_BYTES
            || self.examined >= MAX_EXAMINED
            || self.scans.env.now() > self.pause_at
    }

    /// Where the page continues, unless it has ended.
    pub(super) fn next_start(&self) -> Option<RingPosition> {
        self.at.as_ref().filter(|_| !self.must_pause()).cloned()
    }

    pub(super) fn left(&self) -> CallContext {
        self.budget.left(self.scans.env.now())
    }

    /// Skips the remaining rows of a typed key.
    pub(super) fn go_behind(&mut self, token: u64, key: &[u8]) {
        let mut end = RowName::join(key, b"").to_vec();
        // The terminator ends in 0x01, and no row of the key sorts after that.
        end.pop();
        end.push(0x02);
        let end = RingPosition { token, key: end.into() };
        if matches!(&self.at, Some(at) if *at < end) {
            self.at = Some(end);
        }
    }

    /// One page of the segment after `after`, and the position that it reached.
    pub(super) async fn next_items(
        &mut self,
        after: RingPosition,
        wanted: usize,
    ) -> Result<Vec<PageItem>, RequestError> {
        let (context, table) = (self.left(), self.table);
        let Some(segment) = table.keyspace.segments().at(after.token) else {
            self.at = None;
            return Ok(Vec::new());
        };
        let (rest, level) =
            page_request(table, segment, self.scan.consistency, after, self.session);
        // One more than wanted shows where the next page starts.
        let (prefix, omits_histories) = (self.prefix.clone(), self.function.is_some());
        let request = PageRequest { limit: wanted + 1, prefix, omits_histories, ..rest };
        let page =
            self.scans.read_coordinator.page_of(&context, table, segment, request, level).await;
        // While many vnodes move, a retry from the start would always meet one of them.
        if self.has_advanced && matches!(page, Err(RequestError::OwnersChanged { .. })) {
            self.pause_at = Millis(0);
            return Ok(Vec::new());
        }
        let mut page = page?;
        self.has_advanced = true;
        self.examined += page.items.len();
        account::charge_examined(page.items.len().min(wanted) + page.skipped as usize);
        let surplus = page.items.split_off(page.items.len().min(wanted));
        let last = page.items.last().map(|item| item.position().clone());
        self.at = match (surplus.first(), last, page.next) {
            (Some(next), last, _) => Some(before(next.position(), last.as_ref())),
            (None, _, Some(next)) => Some(next),
            (None, _, None) => {
                segment.last.checked_add(1).map(|token| RingPosition { token, key: Bytes::new() })
            }
        };
        Ok(page.items)
    }

    /// Adds rows to the page; one that is full ends before the first that does not fit.
    async fn take_rows(&mut self, items: Vec<PageItem>) -> Result<(), RequestError> {
        let (context, this) = (&self.left(), &*self);
        let positions: Vec<_> = items.iter().map(|item| item.position().clone()).collect();
        let row = |item: PageItem| this.shown_row(context, item);
        let size = |row: &Result<Option<ScanRow>, _>| match row {
            Ok(Some(row)) => row.bytes(),
            Ok(None) | Err(_) => 0,
        };
        let room = MAX_ANSWER_BYTES.saturating_sub(self.bytes);
        let mut read = read_in_order(items.into_iter().map(row), room, size).await;
        // A page keeps the rows that were merged in time, so that a scan advances with any timeout.
        let late =
            read.iter().position(|it| it.as_ref().is_err_and(RequestError::is_merge_timeout));
        if let Some(late) = late.filter(|late| *late > 0 || !self.rows.is_empty()) {
            read.truncate(late);
            self.pause_at = Millis(0);
        }
        if let Some(next) = positions.get(read.len()) {
            let last = read.len().checked_sub(1).and_then(|last| positions.get(last));
            self.at = Some(before(next, last));
        }
        for row in read {
            if let Some(row) = row? {
                self.bytes += row.bytes();
                self.rows.push(row);
            }
        }
        Ok(())
    }

    /// What the scan shows of an item; `None` if it has no value.
    async fn shown_row(
        &self,
        context: &CallContext,
        item: PageItem,
    ) -> Result<Option<ScanRow>, RequestError> {
        let (reader, with_values) = (&self.scans.row_reader, self.scan.with_values);
        let (key, row, merged) = match item {
            PageItem::Differs(RingPosition { key, .. }) if self.function.is_some() => {
                let how = (self.scan.consistency, false);
                let read = reader.read_shown(self.budget, (self.table, &key), how, self.session);
                let (done, merged) = Box::pin(read).await?;
                (key, done.row, Some(merged))
            }
            item => {
                let (key, row) = self.row_of(context, item).await?;
                let merged = match with_values {
                    true => Some(reader.shown_values(self.budget, (self.table, &key), &row).await),
                    false => None,
                };
                (key, row, merged)
            }
        };
        let values = match merged {
            // If the merge fails the siblings are returned, because an error would end the scan.
            None | Some(Err(RequestError::NotMerged { .. })) => {
                self.scans.resolver.visible_values(&row)
            }
            Some(merged) => merged?,
        };
        let is_shown = !values.is_empty();
        let values = if with_values { values } else { Vec::new() };
        Ok(is_shown.then_some(ScanRow { key, values }))
    }

    /// The name and the row of an item, which is read again if the replicas differ.
    pub(super) async fn row_of(
        &self,
        context: &CallContext,
        item: PageItem,
    ) -> Result<(Bytes, Row), RequestError> {
        let (table, level, session) = (self.table, self.scan.consistency, self.session);
        match item {
            PageItem::Agreed(RingPosition { key, .. }, row) => {
                if let Some(session) = session {
                    let vnode = self.scans.store.row_key(&table.def, key.clone()).vnode;
                    let dots = row.entries().iter().map(|entry| entry.dot);
                    session.note(table.keyspace.def.id, vnode, dots, None, level);
                }
                Ok((key, row))
            }
            PageItem::Differs(RingPosition { key, .. }) => {
                let read =
                    self.scans.row_reader.read(context, table, key.clone(), level, false, session);
                Ok((key, read.await?.row))
            }
        }
    }
}

/// The request for the rest of a segment, without its limit, and the level of the page. It has what
/// the session has seen of the vnodes that the page may show. Where the session has folded vnodes,
/// the level must find what it saw there.
pub(crate) fn page_request(
    table: &TableRef,
    segment: Segment,
    mut level: ConsistencyLevel,
    after: RingPosition,
    session: MaybeSession<'_>,
) -> (PageRequest, ConsistencyLevel) {
    let (keyspace, count) = (table.keyspace.def.id, table.keyspace.placement.vnode_count());
    let shown = |vnode| {
        let range = count.token_range(vnode);
        range.is_some_and(|r| r.end().high() >= after.token && r.start().high() <= segment.last)
    };
    let seen = session.and_then(|session| session.needs(keyspace, shown));
    if let (Some(session), None) = (session, &seen) {
        level = session.level_for_folded(level);
    }
    let request = PageRequest {
        keyspace,
        table: table.def.id,
        after: Some(after),
        until: segment.last,
        limit: 0,
        prefix: Bytes::new(),
        kind: ReadKind::Data,
        in_session: session.is_some(),
        seen: seen.unwrap_or_default(),
        class: ReadClass::of(level),
        epoch: Epoch(0),
        omits_histories: false,
    };
    (request, level)
}

/// A position with nothing between it and `next`, as short as it can be.
fn before(next: &RingPosition, last: Option<&RingPosition>) -> RingPosition {
    match last {
        Some(last) if last.token == next.token => last.clone(),
        _ => RingPosition { token: next.token, key: Bytes::new() },
    }
}

pub(crate) fn cursor_of(position: &RingPosition) -> Bytes {
    let mut cursor = position.token.to_be_bytes().to_vec();
    cursor.extend_from_slice(&position.key);
    cursor.into()
}

pub(crate) fn position_of(cursor: &Bytes) -> Result<RingPosition, RequestError> {
    match cursor.split_first_chunk::<8>() {
        Some((token, _)) => {
            Ok(RingPosition { token: u64::from_be_bytes(*token), key: cursor.slice(8..) })
        }
        None => Err(invalid(
            "cursor",
            "not a valid cursor for this table; use the cursor returned with the previous \
             page",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(token: u64, key: &'static str) -> RingPosition {
        RingPosition { token, key: Bytes::from_static(key.as_bytes()) }
    }

    #[test]
    fn cursors_are_short_unless_tokens_collide() {
        assert_eq!(before(&at(7, "b"), Some(&at(5, "a"))), at(7, ""));
        assert_eq!(before(&at(7, "b"), Some(&at(7, "a"))), at(7, "a"));
        assert_eq!(before(&at(7, "b"), None), at(7, ""));
        assert_eq!(cursor_of(&at(7, "")).len(), 8);
        for position in [at(7, ""), at(u64::MAX, "key")] {
            assert_eq!(position_of(&cursor_of(&position)), Ok(position));
        }
        assert!(position_of(&Bytes::from_static(b"short")).is_err());
    }
}
