//! Reads a typed key row by row, each row at the read's level and with read repair.
//!
//! The rows are read at different times, so the result can show part of a command. Reads use this
//! only to vote on a lost row, or to repair a lagging replica.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{try_join, try_join_all};
use meridian_coordinator::message::PageRequest;
use meridian_coordinator::page::PageItem;
use meridian_crdt::typed::{Kind, Part, Subkey};
use meridian_crdt::{DecodeError, Row};
use meridian_service::{Effect, KeyElement, KeyOutcome, KeyPart, Mistyped, RequestError};
use meridian_types::{ConsistencyLevel, RingPosition, RowName};

use super::TypedReads;
use super::shown::Shown;
use crate::cluster::TableRef;
use crate::command::{MAX_ANSWER_BYTES, read_in_order};
use crate::coordinate::MaybeSession;
use crate::env::invalid;
use crate::load::Budget;
use crate::read::scan::{MAX_EXAMINED, page_request};

/// The minimum number of rows per page request, so that a few tombstones need no second request.
const FEW: usize = 4;

/// Reads one key, or one field of a map as if it were a key.
pub(super) struct KeyReader<'a> {
    pub(super) reads: &'a TypedReads,
    pub(super) table: Arc<TableRef>,
    pub(super) key: Bytes,
    pub(super) field: Option<Bytes>,
    pub(super) level: ConsistencyLevel,
    pub(super) session: MaybeSession<'a>,
    pub(super) budget: Budget,
}

impl KeyReader<'_> {
    /// Runs a checked read.
    pub(super) async fn read(self, part: &KeyPart) -> Result<KeyOutcome, RequestError> {
        let found = match part.clone() {
            KeyPart::Kind => self.kind().await,
            KeyPart::Members(kind, names) => self.members(kind, names).await,
            KeyPart::Count => self.count_rows().await,
            KeyPart::Selected(kind, selection) => self.selected(kind, selection).await,
            KeyPart::Page { after, limit } => self.page(after, limit).await,
        }?;
        if self.field.is_some() && found.kind.is_none() {
            // The field may be missing because the key is not a map.
            let key = KeyReader { field: None, ..self }.kind().await?.kind;
            if key.is_some_and(|kind| kind != Kind::Map) {
                return Err(Mistyped::OtherKind.into());
            }
        }
        Ok(found)
    }

    /// The key's type and expiry.
    async fn kind(&self) -> Result<KeyOutcome, RequestError> {
        let mut page = self.page(None, 1).await?;
        while let (None, Some(next)) = (page.kind, page.next.take()) {
            page = self.page(Some(next), 1).await?;
        }
        Ok(KeyOutcome { kind: page.kind, expires: page.expires, ..KeyOutcome::default() })
    }

    /// Counts the elements by reading all rows.
    pub(super) async fn count_rows(&self) -> Result<KeyOutcome, RequestError> {
        let most = self.reads.env.options().limits.page_rows;
        let (mut page, mut count, mut last) = (self.page(None, most).await?, 0, None);
        loop {
            for element in std::mem::take(&mut page.elements) {
                // A field counts once, whatever it holds.
                count += u64::from(element.field.is_none() || element.field != last);
                last = element.field;
            }
            let Some(next) = page.next.take() else { break };
            page = self.page(Some(next), most).await?;
        }
        let KeyOutcome { kind, expires, .. } = page;
        Ok(KeyOutcome { kind, expires, count, ..KeyOutcome::default() })
    }

    /// Reads elements by name. A field that holds a collection is read whole.
    async fn members(&self, kind: Kind, names: Vec<Bytes>) -> Result<KeyOutcome, RequestError> {
        let fields = if kind == Kind::Map { names.clone() } else { Vec::new() };
        let subkeys: Vec<Subkey> = match kind {
            Kind::Map => names
                .into_iter()
                .map(|field| Subkey {
                    field: Some(field),
                    part: Part::Row(Kind::Value, Bytes::new()),
                })
                .collect(),
            Kind::Set | Kind::GSet | Kind::SortedSet => {
                let member = |name| Subkey { field: None, part: Part::Row(kind, name) };
                names.into_iter().map(member).collect()
            }
            _ => vec![Subkey { field: None, part: Part::Row(kind, Bytes::new()) }],
        };
        let names: Vec<Bytes> = subkeys.iter().map(|subkey| self.name_of(subkey)).collect();
        let rows = names.into_iter().map(|name| async move { self.row(name).await });
        let size = |row: &Result<Row, _>| row.as_ref().map_or(0, bytes_of);
        let rows = async { Ok(read_in_order(rows, MAX_ANSWER_BYTES, size).await) };
        let (shown, rows) = try_join(self.heads(), rows).await?;
        if rows.len() < subkeys.len() {
            return Err(RequestError::AnswerFull { limit: MAX_ANSWER_BYTES });
        }
        let Some(mut shown) = shown else { return Ok(KeyOutcome::default()) };
        for (subkey, row) in subkeys.into_iter().zip(rows) {
            shown.take(&subkey, &row?).map_err(|cause| self.unreadable(&cause))?;
        }
        let found: BTreeSet<&Bytes> =
            shown.outcome.elements.iter().filter_map(|element| element.field.as_ref()).collect();
        let missing = fields.into_iter().filter(|field| !found.contains(field)).collect();
        let is_there = shown.outcome.kind.is_some();
        // The elements may be missing because the key has another type.
        let key = async { if is_there { Ok(None) } else { self.kind().await.map(Some) } };
        let (others, key) = try_join(self.no_values(missing), key).await?;
        for field in others {
            self.all_of_field(field, &mut shown).await?;
        }
        match key {
            Some(key) if key.kind.is_some_and(|other| other != kind) => {
                Err(Mistyped::OtherKind.into())
            }
            Some(key) if shown.outcome.elements.is_empty() => Ok(key),
            _ => Ok(shown.outcome),
        }
    }

    /// The fields that have a head row, and so may hold a collection.
    async fn no_values(&self, fields: Vec<Bytes>) -> Result<Vec<Bytes>, RequestError> {
        let heads = fields.into_iter().map(|field| async {
            let head = self.row(self.name_of(&Subkey::head(Some(field.clone())))).await?;
            Ok::<_, RequestError>((!head.entries().is_empty()).then_some(field))
        });
        Ok(try_join_all(heads).await?.into_iter().flatten().collect())
    }

    async fn all_of_field(&self, field: Bytes, shown: &mut Shown) -> Result<(), RequestError> {
        let (reader, most) =
            (self.of_field(field.clone()), self.reads.env.options().limits.page_rows);
        let mut after = None;
        loop {
            let page = Box::pin(reader.page(after, most)).await?;
            for element in page.elements {
                shown.outcome.kind = Some(Kind::Map);
                shown.push(KeyElement { field: Some(field.clone()), ..element });
            }
            if shown.bytes > MAX_ANSWER_BYTES {
                return Err(RequestError::AnswerFull { limit: MAX_ANSWER_BYTES });
            }
            match page.next {
                None => return Ok(()),
                next => after = next,
            }
        }
    }

    fn of_field(&self, field: Bytes) -> KeyReader<'_> {
        KeyReader {
            table: Arc::clone(&self.table),
            key: self.key.clone(),
            field: Some(field),
            ..*self
        }
    }

    /// The elements after a cursor, which holds the key's type and the last subkey.
    pub(super) async fn page(
        &self,
        after: Option<Bytes>,
        limit: usize,
    ) -> Result<KeyOutcome, RequestError> {
        let prefix = self.name_of(&Subkey::head(None));
        let token = self.reads.cluster.topology().partitioner().token(&self.key).high();
        let (mut after_key, mut shown) = (Bytes::new(), None);
        let goes_on = after.as_ref().map(|cursor| self.cursor(cursor)).transpose()?;
        if goes_on.is_some() || self.field.is_some() {
            let Some(mut under) = self.heads().await? else { return Ok(KeyOutcome::default()) };
            after_key = prefix.clone();
            if let Some((kind, subkey)) = goes_on {
                after_key = [&prefix[..], subkey].concat().into();
                under.goes_on_as(kind);
                self.go_on_in_field(subkey, &mut under).await?;
            }
            shown = Some(under);
        }
        let mut after = RingPosition { token, key: after_key };
        let mut examined = 0;
        loop {
            let found = shown.as_ref().map_or(0, |shown: &Shown| shown.outcome.elements.len());
            // One for the head row, and one more shows whether there is another page.
            let wanted = (limit - found).max(FEW) + 2;
            let (items, next) = self.items(&after, &prefix, wanted).await?;
            examined += items.len();
            let is_last = next
                .as_ref()
                .is_none_or(|next| !next.key.starts_with(&prefix) && next.key > prefix);
            for (subkey, row) in items {
                if subkey == Subkey::head(None) {
                    shown = self.under([&row])?;
                    if shown.is_none() {
                        return Ok(KeyOutcome::default());
                    }
                    continue;
                }
                let shown = shown.get_or_insert_with(|| Shown::new(self.reads.env.wall()));
                if shown.is_behind(&subkey) {
                    return Ok(std::mem::take(&mut shown.outcome));
                }
                if shown.outcome.elements.len() == limit || shown.bytes >= MAX_ANSWER_BYTES {
                    return Ok(shown.up_to(&after, &prefix));
                }
                after.key = self.name_of(&subkey);
                shown.take(&subkey, &row).map_err(|cause| self.unreadable(&cause))?;
            }
            let Some(next) = next.filter(|_| !is_last) else {
                return Ok(shown.map(|shown| shown.outcome).unwrap_or_default());
            };
            after = next;
            if examined >= MAX_EXAMINED && after.key.starts_with(&prefix) {
                return Ok(shown
                    .get_or_insert_with(|| Shown::new(self.reads.env.wall()))
                    .up_to(&after, &prefix));
            }
        }
    }

    /// The key's joined rows after a position, and the position that the page reached.
    async fn items(
        &self,
        after: &RingPosition,
        prefix: &Bytes,
        limit: usize,
    ) -> Result<(Vec<(Subkey, Row)>, Option<RingPosition>), RequestError> {
        let token = after.token;
        let segment = self.table.keyspace.segments().at(token).ok_or_else(|| {
            let why = format!("no vnode has the token {token}");
            RequestError::Storage { why, effect: Effect::NotApplied }
        })?;
        let (rest, level) =
            page_request(&self.table, segment, self.level, after.clone(), self.session);
        let request = PageRequest { until: token, limit, prefix: prefix.clone(), ..rest };
        let left = self.budget.left(self.reads.env.now());
        let page = self
            .reads
            .read_coordinator
            .page_of(&left, &self.table, segment, request, level)
            .await?;
        let rows = page.items.into_iter().map(|item| async move {
            let name = item.position().key.clone();
            let (_, subkey) = RowName::split(&name).unwrap_or_default();
            let mut subkey =
                Subkey::from_bytes(&subkey).map_err(|cause| self.unreadable(&cause))?;
            if self.field.is_some() {
                subkey.field = None;
            }
            let row = match item {
                PageItem::Agreed(_, row) => {
                    self.note(&row);
                    row
                }
                PageItem::Differs(_) => self.row(name).await?,
            };
            Ok((subkey, row))
        });
        let size =
            |row: &Result<(Subkey, Row), _>| row.as_ref().map_or(0, |(_, row)| bytes_of(row));
        // The replicas have already bounded the page's size.
        let rows = read_in_order(rows, usize::MAX, size).await;
        Ok((rows.into_iter().collect::<Result<_, RequestError>>()?, page.next))
    }

    /// The name of a row of the key or field.
    pub(super) fn name_of(&self, subkey: &Subkey) -> Bytes {
        let subkey = match &self.field {
            None => subkey.to_bytes(),
            field => Subkey { field: field.clone(), part: subkey.part.clone() }.to_bytes(),
        };
        RowName::join(&self.key, &subkey)
    }

    /// Reads the head rows. Returns `None` if the key has expired.
    async fn heads(&self) -> Result<Option<Shown>, RequestError> {
        let own = self.row(self.name_of(&Subkey::head(None)));
        if self.field.is_none() {
            return self.under([&own.await?]);
        }
        let key = self.row(RowName::join(&self.key, b""));
        let (key, own) = try_join(key, own).await?;
        self.under([&key, &own])
    }

    /// A page of a map may begin in the middle of a field.
    async fn go_on_in_field(&self, subkey: &[u8], shown: &mut Shown) -> Result<(), RequestError> {
        let subkey = Subkey::from_bytes(&Bytes::copy_from_slice(subkey));
        let Ok(Subkey { field: Some(field), part: Part::Row(..) }) = subkey else { return Ok(()) };
        let head = self.row(self.name_of(&Subkey::head(Some(field.clone())))).await?;
        if head.entries().is_empty() {
            return Ok(());
        }
        let Some(holds) = Box::pin(self.of_field(field.clone()).kind()).await?.kind else {
            return Ok(());
        };
        shown.goes_on_in(field, &head, holds).map_err(|cause| self.unreadable(&cause))
    }

    async fn row(&self, name: Bytes) -> Result<Row, RequestError> {
        let left = self.budget.left(self.reads.env.now());
        let rows = &self.reads.row_reader;
        Ok(rows.read(&left, &self.table, name, self.level, false, self.session).await?.row)
    }

    fn note(&self, row: &Row) {
        if let Some(session) = self.session {
            let vnode = self.reads.store.vnode_of(&self.key);
            let dots = row.entries().iter().map(|entry| entry.dot);
            session.note(self.table.keyspace.def.id, vnode, dots, None, self.level);
        }
    }

    fn under<'r>(
        &self,
        heads: impl IntoIterator<Item = &'r Row>,
    ) -> Result<Option<Shown>, RequestError> {
        Shown::under(heads, self.reads.env.wall()).map_err(|cause| self.unreadable(&cause))
    }

    fn cursor<'c>(&self, cursor: &'c Bytes) -> Result<(Option<Kind>, &'c [u8]), RequestError> {
        let kind = |number: u8| Kind::ALL.into_iter().find(|kind| *kind as u8 == number);
        match cursor.split_first() {
            Some((0, subkey)) => Ok((None, subkey)),
            Some((number, subkey)) if kind(*number).is_some() => Ok((kind(*number), subkey)),
            _ => Err(invalid(
                "after",
                "not a valid cursor; use the cursor returned with the previous page",
            )),
        }
    }

    fn unreadable(&self, cause: &DecodeError) -> RequestError {
        let (table, key) = (&self.table.def.name, &self.key);
        let why = format!("cannot decode a row of {key:?} in {table}: {cause}");
        RequestError::Storage { why, effect: Effect::NotApplied }
    }
}

fn bytes_of(row: &Row) -> usize {
    row.entries().iter().map(|entry| entry.value.as_ref().map_or(0, Bytes::len)).sum()
}
