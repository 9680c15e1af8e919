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
use meridian_crdt::{Context, Row};
use meridian_service::{CallContext, RequestError, Scan, ScanOutcome, ScanRow};
use meridian_store::Store;
use meridian_types::{ConsistencyLevel, Epoch, Millis, ReadClass, RingPosition, RowName, VnodeId};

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
pub(crate) struct Progress<'a> {
    pub(crate) session: MaybeSession<'a>,
    pub(crate) rows: Vec<ScanRow>,
    /// The size of the rows so far.
    pub(crate) bytes: usize,
    pub(super) examined: usize,
    pub(crate) at: At,
    /// A page visits one segment after another, which can take longer than any timeout in a large
    /// ring. It starts no segment after this time.
    pause_at: Millis,
    has_advanced: bool,
}

impl Progress<'_> {
    /// Whether the page must end here, with a cursor.
    pub(super) fn must_pause(&self, limit: usize, now: Millis) -> bool {
        self.rows.len() >= limit
            || self.bytes >= MAX_ANSWER_BYTES
            || self.examined >= MAX_EXAMINED
            || now > self.pause_at
    }
}

/// The position of a scan.
pub(crate) enum At {
    /// Rows after this position are next.
    After(RingPosition),
    End,
}

impl Progress<'_> {
    /// Skips the remaining rows of a typed key.
    pub(super) fn go_behind(&mut self, token: u64, key: &[u8]) {
        let mut end = RowName::join(key, b"").to_vec();
        // The terminator ends in 0x01, and no row of the key sorts after that.
        end.pop();
        end.push(0x02);
        let end = RingPosition { token, key: end.into() };
        if matches!(&self.at, At::After(at) if *at < end) {
            self.at = At::After(end);
        }
    }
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
    pub(crate) fn begin<'a>(
        &self,
        budget: &Budget,
        start: RingPosition,
        session: MaybeSession<'a>,
    ) -> Progress<'a> {
        let context = budget.left(self.env.now());
        let (at, pause_at) = (At::After(start), self.env.now().plus(millis(context.timeout) / 2));
        Progress {
            session,
            rows: Vec::new(),
            bytes: 0,
            examined: 0,
            at,
            pause_at,
            has_advanced: false,
        }
    }

    pub(crate) async fn scan(
        self: &Arc<Self>,
        budget: &Budget,
        table: &Arc<TableRef>,
        scan: &Scan,
        session: MaybeSession<'_>,
    ) -> Result<ScanOutcome, RequestError> {
        let start = scan.cursor.as_ref().map_or(Ok(RingPosition::default()), position_of)?;
        let mut progress = self.begin(budget, start, session);
        if table.item_policy.is_some() {
            return Box::pin(self.scan_partitions(budget, table, scan, progress)).await;
        }
        if table.is_typed() {
            return Box::pin(self.scan_keys(budget, table, scan, progress)).await;
        }
        while let At::After(after) = &progress.at {
            if progress.must_pause(scan.limit, self.env.now()) {
                break;
            }
            let wanted = scan.limit - progress.rows.len();
            let after = after.clone();
            let left = budget.left(self.env.now());
            let items = self.next_items(&left, table, scan, after, wanted, &mut progress).await?;
            let left = budget.left(self.env.now());
            self.take_rows(&left, table, scan, items, &mut progress).await?;
        }
        let next = match progress.at {
            At::End => None,
            At::After(position) => Some(cursor_of(&position)),
        };
        Ok(ScanOutcome { rows: progress.rows, next })
    }

    /// One page of the segment after `after`, and the position that it reached.
    pub(super) async fn next_items(
        self: &Arc<Self>,
        context: &CallContext,
        table: &TableRef,
        scan: &Scan,
        after: RingPosition,
        wanted: usize,
        progress: &mut Progress<'_>,
    ) -> Result<Vec<PageItem>, RequestError> {
        let Some(segment) = table.keyspace.segments().at(after.token) else {
            progress.at = At::End;
            return Ok(Vec::new());
        };
        let (seen, level) = seen_of(table, segment, scan.consistency, &after, progress.session);
        let request = PageRequest {
            keyspace: table.keyspace.def.id,
            table: table.def.id,
            after: Some(after),
            until: segment.last,
            // One more than wanted shows where the next page starts.
            limit: wanted + 1,
            prefix: scan.prefix.clone(),
            kind: ReadKind::Data,
            in_session: progress.session.is_some(),
            seen,
            class: ReadClass::of(level),
            epoch: Epoch(0),
        };
        let page = self.read_coordinator.page_of(context, table, segment, request, level).await;
        // While many vnodes move, a retry from the start would always meet one of them.
        if progress.has_advanced && matches!(page, Err(RequestError::OwnersChanged { .. })) {
            progress.pause_at = Millis(0);
            return Ok(Vec::new());
        }
        let mut page = page?;
        progress.has_advanced = true;
        progress.examined += page.items.len();
        account::charge_examined(page.items.len().min(wanted) + page.skipped as usize);
        let surplus = page.items.split_off(page.items.len().min(wanted));
        let last = page.items.last().map(|item| item.position().clone());
        progress.at = match (surplus.first(), last, page.next) {
            (Some(next), last, _) => At::After(before(next.position(), last.as_ref())),
            (None, _, Some(next)) => At::After(next),
            (None, _, None) => match segment.last.checked_add(1) {
                Some(token) => At::After(RingPosition { token, key: Bytes::new() }),
                None => At::End,
            },
        };
        Ok(page.items)
    }

    /// Adds rows to the page; one that is full ends before the first that does not fit.
    async fn take_rows(
        self: &Arc<Self>,
        context: &CallContext,
        table: &TableRef,
        scan: &Scan,
        items: Vec<PageItem>,
        progress: &mut Progress<'_>,
    ) -> Result<(), RequestError> {
        let session = progress.session;
        let positions: Vec<_> = items.iter().map(|item| item.position().clone()).collect();
        let row = |item: PageItem| async move {
            let (key, row) = self.row_of(context, table, scan, item, session).await?;
            let mut values = self.resolver.visible_values(&row);
            let is_shown = !values.is_empty();
            if !scan.with_values {
                values.clear();
            } else if let Ok(merged) = self.row_reader.shown_values(table, &key, &row).await {
                // If the merge fails the siblings are returned, because an error would end the
                // scan.
                values = merged;
            }
            Ok::<_, RequestError>(is_shown.then_some(ScanRow { key, values }))
        };
        let size = |row: &Result<Option<ScanRow>, _>| match row {
            Ok(Some(row)) => row.bytes(),
            Ok(None) | Err(_) => 0,
        };
        let room = MAX_ANSWER_BYTES.saturating_sub(progress.bytes);
        let read = read_in_order(items.into_iter().map(row), room, size).await;
        if let Some(next) = positions.get(read.len()) {
            let last = read.len().checked_sub(1).and_then(|last| positions.get(last));
            progress.at = At::After(before(next, last));
        }
        for row in read {
            if let Some(row) = row? {
                progress.bytes += row.bytes();
                progress.rows.push(row);
            }
        }
        Ok(())
    }

    /// The name and the row of an item, which is read again if the replicas differ.
    pub(crate) async fn row_of(
        &self,
        context: &CallContext,
        table: &TableRef,
        scan: &Scan,
        item: PageItem,
        session: MaybeSession<'_>,
    ) -> Result<(Bytes, Row), RequestError> {
        let level = scan.consistency;
        match item {
            PageItem::Agreed(RingPosition { key, .. }, row) => {
                if let Some(session) = session {
                    let vnode = self.store.row_key(&table.def, key.clone()).vnode;
                    let dots = row.entries().iter().map(|entry| entry.dot);
                    session.note(table.keyspace.def.id, vnode, dots, None, level);
                }
                Ok((key, row))
            }
            PageItem::Differs(RingPosition { key, .. }) => {
                let read = self.row_reader.read(context, table, key.clone(), level, false, session);
                Ok((key, read.await?.row))
            }
        }
    }
}

/// What the session has seen of the vnodes that a page may show, and the level of the page: where
/// the session has folded vnodes, the level must find what it saw there.
pub(super) fn seen_of(
    table: &TableRef,
    segment: Segment,
    level: ConsistencyLevel,
    after: &RingPosition,
    session: MaybeSession<'_>,
) -> (Vec<(VnodeId, Context)>, ConsistencyLevel) {
    let Some(session) = session else { return (Vec::new(), level) };
    let count = table.keyspace.placement.vnode_count();
    let shown = |vnode| {
        let range = count.token_range(vnode);
        range.is_some_and(|r| r.end().high() >= after.token && r.start().high() <= segment.last)
    };
    match session.needs(table.keyspace.def.id, shown) {
        Some(seen) => (seen, level),
        None => (Vec::new(), session.level_for_folded(level)),
    }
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
