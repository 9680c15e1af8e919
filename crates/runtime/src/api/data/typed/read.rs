//! Reads keys at a level: each row as the level's replicas say together, and all rows as one thing.
//!
//! A key's head row says what of the others is hidden. A page has it from the same moment as its rows, as
//! far as replicas agree; where rows are read one by one it is read beside them, so a reader who comes
//! while a key is deleted and written again may see some of both.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{try_join, try_join_all};
use meridian_coordinator::message::{PageRequest, ReadKind};
use meridian_coordinator::page::PageItem;
use meridian_crdt::typed::{Kind, Part, Selection, Subkey};
use meridian_crdt::{DecodeError, Row};
use meridian_service::{
    CallContext, Effect, KeyElement, KeyOutcome, KeyPart, Mistyped, ReadKey, RequestError,
};
use meridian_types::{ConsistencyLevel, Epoch, ReadClass, RingPosition, RowName};

use super::shown::Shown;
use crate::api::data::many::{MAX_ANSWER_BYTES, read_in_order, sent_together};
use crate::api::data::read::Reads;
use crate::api::data::scan::{MAX_EXAMINED, seen_of};
use crate::cluster::TableRef;
use crate::coordinate::MaybeSession;
use crate::load::Budget;

/// Rows of one page that looks for the first one that shows something.
const FEW: usize = 4;

/// One key that is read, or one field of a map as if it were a key.
pub(super) struct KeyReader<'a> {
    pub(super) reads: &'a Arc<Reads>,
    pub(super) table: Arc<TableRef>,
    pub(super) key: Bytes,
    pub(super) field: Option<Bytes>,
    pub(super) level: ConsistencyLevel,
    pub(super) session: MaybeSession<'a>,
    pub(super) budget: Budget,
}

impl Reads {
    pub(crate) async fn read_key(
        self: &Arc<Self>,
        context: &CallContext,
        read: ReadKey,
        session: MaybeSession<'_>,
    ) -> Result<KeyOutcome, RequestError> {
        if !self.cluster.table(&read.table)?.is_typed()
            && read.field.is_none()
            && matches!(read.part, KeyPart::Kind | KeyPart::Members(Kind::Value, _))
        {
            return self.read_plain(context, read, session).await;
        }
        let ReadKey { table, key, field, part, consistency: level } = read;
        self.env.options().limits.check_key(&key)?;
        let table = self.resolver.typed_table(&table, level)?;
        let budget = Budget::new(context, self.env.now());
        let reader = KeyReader { reads: self, table, key, field, level, session, budget };
        let found = reader.part(part).await?;
        if reader.field.is_some() && found.kind.is_none() {
            // What is not there may be so because the key is no map.
            let key = KeyReader { field: None, ..reader }.kind().await?.kind;
            if key.is_some_and(|kind| kind != Kind::Map) {
                return Err(Mistyped::OtherKind.into());
            }
        }
        Ok(found)
    }
}

impl KeyReader<'_> {
    async fn part(&self, part: KeyPart) -> Result<KeyOutcome, RequestError> {
        let limits = &self.reads.env.options().limits;
        match part {
            KeyPart::Kind => self.kind().await,
            KeyPart::Members(Kind::Map, _) if self.field.is_some() => {
                let why = "a map field cannot hold another map".to_owned();
                Err(RequestError::InvalidArgument { what: "members", why })
            }
            KeyPart::Members(kind, names) => {
                self.reads.resolver.check_count(names.len())?;
                self.members(kind, names).await
            }
            KeyPart::Count => self.count().await,
            KeyPart::Selected(kind, selection) => {
                check_selection(kind, &selection, self.field.is_some())?;
                self.selected(kind, selection).await
            }
            KeyPart::Page { after, limit } => {
                let most = limits.page_rows;
                if limit == 0 || limit > most {
                    let why = format!("invalid page size {limit}; use 1 to {most} elements");
                    return Err(RequestError::InvalidArgument { what: "limit", why });
                }
                self.page(after, limit).await
            }
        }
    }
}

fn check_selection(kind: Kind, selection: &Selection, in_field: bool) -> Result<(), RequestError> {
    let refused = |why| Err(RequestError::InvalidArgument { what: "selected", why });
    if in_field {
        return refused("members of a map field can only be read by page or by name".to_owned());
    }
    if !matches!(kind, Kind::Set | Kind::SortedSet) {
        return refused(format!(
            "cannot select from {kind:?}; only sets and sorted sets support selection"
        ));
    }
    let (count, most) = (selection.count, Selection::MAX_COUNT);
    if count > most {
        return refused(format!("{count} members; at most {most} are allowed"));
    }
    Ok(())
}

impl KeyReader<'_> {
    /// What the key is, and when it ends.
    async fn kind(&self) -> Result<KeyOutcome, RequestError> {
        let mut page = self.page(None, 1).await?;
        while let (None, Some(next)) = (page.kind, page.next.take()) {
            page = self.page(Some(next), 1).await?;
        }
        Ok(KeyOutcome { kind: page.kind, expires: page.expires, ..KeyOutcome::default() })
    }

    /// Counts by reading all of it.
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

    /// Some elements, each a row that is read like that of any other table; and of fields that hold no value,
    /// all that they hold.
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
        let (shown, rows) = sent_together(try_join(self.heads(), rows)).await?;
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
        // What is not there may be so because the key is something else.
        let key = async { if is_there { Ok(None) } else { self.kind().await.map(Some) } };
        let (others, key) = sent_together(try_join(self.no_values(missing), key)).await?;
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

    /// Those of some fields that may hold something else than a value.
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
        let now = self.reads.env.now();
        KeyReader {
            reads: self.reads,
            table: Arc::clone(&self.table),
            key: self.key.clone(),
            field: Some(field),
            level: self.level,
            session: self.session,
            budget: Budget::new(&self.budget.left(now), now),
        }
    }

    /// Elements behind a cursor: what the key was known to be by then, and a subkey.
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

    /// Rows of the key behind a position, as the level's replicas have them together, and how far the
    /// page came.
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
        let (seen, level) = seen_of(&self.table, segment, self.level, after, self.session);
        let request = PageRequest {
            keyspace: self.table.keyspace.def.id,
            table: self.table.def.id,
            after: Some(after.clone()),
            until: token,
            limit,
            prefix: prefix.clone(),
            kind: ReadKind::Data,
            in_session: self.session.is_some(),
            seen,
            class: ReadClass::of(level),
            epoch: Epoch(0),
        };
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
        // A page is bounded in bytes by those who answered; what differs is little more.
        let rows = sent_together(read_in_order(rows, usize::MAX, size)).await;
        Ok((rows.into_iter().collect::<Result<_, RequestError>>()?, page.next))
    }

    /// The name of a row of what is read.
    pub(super) fn name_of(&self, subkey: &Subkey) -> Bytes {
        let subkey = match &self.field {
            None => subkey.to_bytes(),
            field => Subkey { field: field.clone(), part: subkey.part.clone() }.to_bytes(),
        };
        RowName::join(&self.key, &subkey)
    }

    /// Reads what all other rows lie behind; `None` where the key's life is over.
    async fn heads(&self) -> Result<Option<Shown>, RequestError> {
        let own = self.row(self.name_of(&Subkey::head(None)));
        if self.field.is_none() {
            return self.under([&own.await?]);
        }
        let key = self.row(RowName::join(&self.key, b""));
        let (key, own) = sent_together(try_join(key, own)).await?;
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
        let (reads, table, level) = (self.reads, &self.table, self.level);
        let done = match self.session {
            None => {
                reads
                    .read_coordinator
                    .get_row(&left, table, name, level, false, None)?
                    .answer()
                    .await
            }
            Some(session) => {
                Box::pin(reads.row_reader.read_in_session(&left, table, name, level, session)).await
            }
        };
        Ok(done?.row)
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
            _ => Err(RequestError::InvalidArgument {
                what: "after",
                why: "not a valid cursor; use the cursor returned with the previous page"
                    .to_owned(),
            }),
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
