//! Reads a range of the ring page by page, joins the replicas' rows and encodes them as records.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use meridian_coordinator::message::{PageRequest, ReadKind};
use meridian_coordinator::page::{PageDone, PageItem};
use meridian_crdt::typed::Subkey;
use meridian_crdt::typed::items::Position;
use meridian_crdt::{DecodeError, Entry, Row};
use meridian_evaluator::distinct_values;
use meridian_service::{Effect, ReadValue, RequestError};
use meridian_types::{Epoch, Millis, ReadClass, RingPosition, RowName};
use meridian_wire::records::Record;

use super::cursor::Cursor;
use super::export::Exporter;
use super::export_typed::KeyExport;
use super::invalid;
use super::sources::Sources;
use crate::cluster::TableRef;
use crate::load::Budget;

/// The number of rows in a page. A typed key with fewer rows is read in one piece.
const PAGE_ROWS: usize = 2_048;

/// The number of differing rows, and of typed keys, that are read at once.
pub(super) const AT_ONCE: usize = 16;

/// How often a typed key whose replicas differed is reread to get one state of it.
const REREADS: usize = 3;

/// The joined rows of a page, by name.
type Rows = Vec<(Bytes, Row)>;

/// The reads of one `ExportRows` request.
#[derive(Clone)]
pub(super) struct RangeReader<'a> {
    pub(super) exporter: &'a Exporter,
    pub(super) table: Arc<TableRef>,
    pub(super) sources: &'a Sources,
    pub(super) last_token: u64,
    /// The start of the names of all rows.
    pub(super) prefix: Bytes,
    pub(super) budget: Budget,
}

impl RangeReader<'_> {
    /// Appends the records of one page to `out`. Returns `None` at the end of the range.
    pub(super) async fn export_page(
        &self,
        cursor: Cursor,
        out: &mut Vec<u8>,
    ) -> Result<Option<Cursor>, RequestError> {
        let partition = match self.table.item_policy.and_then(|_| RowName::split(&cursor.after.key))
        {
            Some((key, _)) => Some(Box::pin(self.open_partition(key)).await?),
            None => None,
        };
        let page = self.page(cursor.after.clone(), self.last_token, self.prefix.clone()).await?;
        if self.table.is_typed() {
            let resumed =
                if partition.is_some() { partition } else { self.resume(&cursor).await? };
            return self.export_typed(resumed, page, out).await;
        }
        let now = self.exporter.env.wall();
        for (key, row) in self.join(page.items).await? {
            encode_siblings(key, &row, now, out);
        }
        Ok(page.next.map(Cursor::at))
    }

    /// The records of one page of a key, and the position of its next page. With sort keys, `key`
    /// is the row name of an item or a partition.
    pub(super) async fn export_key(
        &self,
        mut key: Bytes,
        cursor: Option<Cursor>,
    ) -> Result<(Vec<u8>, Option<Cursor>), RequestError> {
        let mut records = Vec::new();
        let (name, mut item) = (key.clone(), Bytes::new());
        if self.table.item_policy.is_some() {
            (key, item) = RowName::split(&name)
                .filter(|(_, item)| item.is_empty() || Position::of_encoded(item).is_some())
                .ok_or_else(|| invalid("keys", "not the row name of an item or a partition"))?;
        }
        meridian_types::Limits::DEFAULT.check_key(&key)?;
        if !item.is_empty() {
            let mut export = Box::pin(self.open_partition(key.clone())).await?;
            let row = self.row(name).await?;
            export.take(item, &row, &mut records).map_err(|cause| self.unreadable(&key, cause))?;
            return Ok((records, None));
        }
        if !self.table.is_typed() {
            let row = self.row(key.clone()).await?;
            encode_siblings(key, &row, self.exporter.env.wall(), &mut records);
            return Ok((records, None));
        }
        let token = self.exporter.cluster.topology().partitioner().token(&key).high();
        let reader = Self { last_token: token, prefix: RowName::join(&key, b""), ..self.clone() };
        let cursor = cursor.filter(|cursor| cursor.after.token == token);
        let cursor = cursor.unwrap_or_else(|| Cursor::at(before(&RingPosition { token, key })));
        let next = Box::pin(reader.export_page(cursor, &mut records)).await?;
        Ok((records, next))
    }

    async fn export_typed(
        &self,
        mut current: Option<KeyExport>,
        PageDone { items, mut next }: PageDone,
        out: &mut Vec<u8>,
    ) -> Result<Option<Cursor>, RequestError> {
        let mut keys: Vec<(RingPosition, Vec<PageItem>)> = Vec::new();
        for item in items {
            let RingPosition { token, key: name } = item.position().clone();
            let (key, _) = RowName::split(&name).unwrap_or_default();
            match keys.last_mut() {
                Some((last, rows)) if last.key == key => rows.push(item),
                _ => keys.push((RingPosition { token, key }, vec![item])),
            }
        }
        // A key that the page cuts is left to the next page, which may hold all of it.
        let mut cut = next.as_ref().and_then(|next| RowName::split(&next.key));
        let is_cut = |key: &Bytes| cut.as_ref().is_some_and(|(cut, _)| cut == key);
        if keys.len() > 1
            && let Some((key, _)) = keys.pop_if(|(last, _)| is_cut(&last.key))
        {
            (next, cut) = (Some(before(&key)), None);
        }
        let mut reads = Vec::new();
        for (key, items) in keys {
            let is_whole = current.as_ref().is_none_or(|resumed| *resumed.key() != key.key)
                && cut.as_ref().is_none_or(|(cut, _)| *cut != key.key);
            reads.push(self.rows_of_key(key, items, is_whole));
        }
        let keys: Vec<_> = stream::iter(reads).buffered(AT_ONCE).try_collect().await?;
        let now = self.exporter.env.wall();
        for (key, rows) in keys {
            current.take_if(|export| *export.key() != key);
            let export = current.get_or_insert_with(|| KeyExport::new(key.clone(), now));
            for (name, row) in rows {
                let (_, subkey) = RowName::split(&name).unwrap_or_default();
                export.take(subkey, &row, out).map_err(|cause| self.unreadable(&key, cause))?;
            }
        }
        let open = cut.zip(current).and_then(|((key, subkey), export)| {
            export.open_at(&Subkey::from_bytes(&subkey).ok()?).filter(|_| *export.key() == key)
        });
        Ok(next.map(|after| Cursor { after, open }))
    }

    /// Reads the range tombstones. Items must be read later: a newer tombstone would hide an item
    /// that its own batch has put back.
    async fn open_partition(&self, key: Bytes) -> Result<KeyExport, RequestError> {
        let subkey = Position::Deleted.encoded();
        let row = self.row(RowName::join(&key, &subkey)).await?;
        let mut export = KeyExport::new(key.clone(), self.exporter.env.wall());
        export.take(subkey, &row, &mut Vec::new()).map_err(|cause| self.unreadable(&key, cause))?;
        Ok(export)
    }

    /// Rereads the head rows of the key in whose middle the cursor stands.
    async fn resume(&self, cursor: &Cursor) -> Result<Option<KeyExport>, RequestError> {
        let Some((key, subkey)) = RowName::split(&cursor.after.key) else { return Ok(None) };
        let subkey = Subkey::from_bytes(&subkey).map_err(|cause| self.unreadable(&key, cause))?;
        let head = self.row(RowName::join(&key, b"")).await?;
        let mut field = None;
        if let Some(name) = subkey.field {
            let row = RowName::join(&key, &Subkey::head(Some(name.clone())).to_bytes());
            field = Some((name, self.row(row).await?));
        }
        let now = self.exporter.env.wall();
        let export = KeyExport::resume(key.clone(), now, &head, field, cursor.open);
        export.map(Some).map_err(|cause| self.unreadable(&key, cause))
    }

    /// Rows that differ are joined one by one, at different times, which could show a part of a
    /// concurrent command. That join repairs the replicas, so a second page usually agrees.
    async fn rows_of_key(
        &self,
        key: RingPosition,
        items: Vec<PageItem>,
        is_whole: bool,
    ) -> Result<(Bytes, Rows), RequestError> {
        let rereads = if is_whole && items.len() > 1 && differ(&items) { REREADS } else { 0 };
        let rows = self.join(items).await?;
        for _ in 0..rereads {
            let page = self.page(before(&key), key.token, RowName::join(&key.key, b""));
            let PageDone { items, next } = Box::pin(page).await?;
            if next.is_none() && !differ(&items) {
                return Ok((key.key, self.join(items).await?));
            }
        }
        Ok((key.key, rows))
    }

    /// The rows after a position. `next` is `None` only when no row up to `last_token` is left.
    async fn page(
        &self,
        after: RingPosition,
        last_token: u64,
        prefix: Bytes,
    ) -> Result<PageDone, RequestError> {
        let (Exporter { env, read_coordinator, .. }, table) = (self.exporter, &self.table);
        let segment = table.keyspace.segments().at(after.token).ok_or_else(|| {
            let why = format!("no vnode has the token {}", after.token);
            RequestError::Storage { why, effect: Effect::NotApplied }
        })?;
        let plan = self.exporter.plan(table, segment.vnode, self.sources)?;
        let until = segment.last.min(last_token);
        let request = PageRequest {
            keyspace: table.keyspace.def.id,
            table: table.def.id,
            after: Some(after),
            until,
            limit: PAGE_ROWS,
            prefix,
            kind: ReadKind::Data,
            in_session: false,
            seen: Vec::new(),
            class: ReadClass::of(plan.level),
            epoch: Epoch(0),
        };
        let left = self.budget.left(env.now());
        let mut page = read_coordinator.page_by_plan(&left, segment, request, plan).await?;
        if page.next.is_none() && until < last_token {
            page.next = Some(RingPosition { token: until + 1, key: Bytes::new() });
        }
        Ok(page)
    }

    async fn join(&self, items: Vec<PageItem>) -> Result<Rows, RequestError> {
        let (mut rows, mut reads) = (Vec::with_capacity(items.len()), Vec::new());
        for item in items {
            rows.push(match item {
                PageItem::Agreed(position, row) => (position.key, row),
                PageItem::Differs(position) => {
                    let (at, name) = (rows.len(), position.key.clone());
                    reads.push(async move { self.row(name).await.map(|row| (at, row)) });
                    (position.key, Row::default())
                }
            });
        }
        let mut reads = stream::iter(reads).buffer_unordered(AT_ONCE);
        while let Some((at, row)) = reads.try_next().await? {
            rows[at].1 = row;
        }
        Ok(rows)
    }

    async fn row(&self, name: Bytes) -> Result<Row, RequestError> {
        let (Exporter { env, store, read_coordinator, .. }, table) = (self.exporter, &self.table);
        let row = store.row_key(&table.def, name);
        let plan = self.exporter.plan(table, row.vnode, self.sources)?;
        let left = self.budget.left(env.now());
        let read = read_coordinator.get_by_plan(&left, table, row, &plan, false, None)?;
        Ok(read.answer().await?.row)
    }

    fn unreadable(&self, key: &Bytes, cause: DecodeError) -> RequestError {
        let why = format!("cannot decode a row of {key:?} in {}: {cause}", self.table.def.name);
        RequestError::Storage { why, effect: Effect::NotApplied }
    }
}

fn differ(items: &[PageItem]) -> bool {
    items.iter().any(|item| matches!(item, PageItem::Differs(_)))
}

/// The position just before the head row of a typed key. It is not the name of a row.
fn before(RingPosition { token, key }: &RingPosition) -> RingPosition {
    let head = RowName::join(key, b"");
    RingPosition { token: *token, key: head.slice(..head.len() - 1) }
}

fn encode_siblings(key: Bytes, row: &Row, now: Millis, out: &mut Vec<u8>) {
    encode_values(Record { key, ..Record::default() }, row.renewed().live(now), out);
}

/// Encodes the siblings of a key or item, oldest first.
pub(super) fn encode_values<'r>(
    mut record: Record,
    live: impl Iterator<Item = &'r Entry>,
    out: &mut Vec<u8>,
) {
    let mut values = distinct_values(live);
    values.sort_by_key(|value| value.stamp);
    for ReadValue { value, expires, .. } in values {
        (record.value, record.expires) = (value, expires);
        record.encode(out);
    }
}
