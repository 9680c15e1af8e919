//! Index queries: collects candidates from the replicas' indexes, and validates each with a read.
//!
//! A key's position is the lowest entry of its matching values after the cursor. A page holds the keys
//! whose positions lie between two cursors, whichever entry led to them.
//!
//! A merged value may have no entry while replicas differ. So candidates are complete only after a
//! sweep over the keys on which they differ, which can take several rounds and requests.

mod ties;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use meridian_command::{Program, Transaction, items};
use meridian_crdt::typed::items::split_name;
use meridian_service::{RequestError, Results, Transacting};
use meridian_store::IndexRange;
use meridian_types::{Millis, VnodeId};
use meridian_wire::client::DataOperation;
use meridian_wire::v1::index_cursor::Sweep;
use meridian_wire::v1::{IndexMatch, Item, QueryIndexResponse, ReadItemsRequest};
use prost::Message;

use super::query_cursor::QueryCursor;
use super::scan::Scans;
use crate::cluster::TableRef;
use crate::command::{
    IndexQuery, MAX_ANSWER_BYTES, Reply, confirmed_context, read_in_order, unexpected_reply,
};
use crate::coordinate::{DivergedKeys, MaybeSession};
use crate::env::{account, invalid};
use crate::load::Budget;

/// How often a page asks for candidates before it ends short.
const MAX_ROUNDS: usize = 8;

/// The minimum number of candidates of a round after the first.
const REFILL: usize = 128;

/// A sweep advances by this many keys even if its time is up.
const MIN_SWEPT: usize = 32;

/// Runs a read-only transaction on a vnode of the query's table, within its session.
type ReadItems<'a> = &'a (dyn Fn((VnodeId, Transaction)) -> Transacting<'a, Reply> + Sync);

/// An [`IndexQuery`] that fits the definition of its index.
struct Query<'a> {
    scans: &'a Scans,
    budget: &'a Budget,
    table: &'a TableRef,
    session: MaybeSession<'a>,
    read_items: ReadItems<'a>,
    request: &'a IndexQuery,
    range: IndexRange,
    /// The part of the range's entries that is read.
    entries: Range<Bytes>,
    limit: usize,
    cursor: QueryCursor,
}

/// The hits of one page, in order. They are complete up to `last`, or to the end of the entries.
struct Found {
    hits: Vec<Hit>,
    last: Option<Bytes>,
    sweep: Option<Sweep>,
}

/// A matching key, with the lowest and the highest entry of its values.
struct Hit {
    position: Bytes,
    highest: Bytes,
    found: IndexMatch,
}

type Validated = Result<Option<Hit>, RequestError>;

impl Scans {
    pub(crate) async fn query<'a>(
        &'a self,
        budget: &'a Budget,
        table: &'a TableRef,
        (request, read_items): (&'a IndexQuery, ReadItems<'a>),
        session: MaybeSession<'a>,
    ) -> Result<QueryIndexResponse, RequestError> {
        let field = table.indexed_field(&request.index)?;
        let (lower, upper) = &request.bounds;
        let range = IndexRange::new(field, lower, upper).map_err(|why| invalid("bounds", why))?;
        let cursor = match &request.cursor {
            None => QueryCursor::default(),
            Some(bytes) => QueryCursor::decode(bytes, &range).ok_or_else(|| {
                invalid("cursor", "use that of the previous page of the same query")
            })?,
        };
        let (scans, entries, limit) = (self, range.entries(), request.limit);
        let query = Query {
            scans,
            budget,
            table,
            session,
            read_items,
            request,
            range,
            entries,
            limit,
            cursor,
        };
        let page = query.page(field).await?;
        // The writes that made other keys stop matching are in no entry.
        if let Some(session) = session {
            session.note_keyspace(&table.keyspace, request.level);
        }
        Ok(page)
    }
}

impl Query<'_> {
    async fn page(&self, field: &str) -> Result<QueryIndexResponse, RequestError> {
        let mut ties =
            self.cursor.tie.as_ref().and_then(|_| self.range.ties_of(&self.cursor.after));
        loop {
            if let Some(ties) = &ties {
                return Box::pin(self.page_of_ties(field, ties)).await;
            }
            let mut found = self.matches(field).await?;
            ties = self.order_ties(&mut found);
            if ties.is_none() {
                let Found { hits, last, sweep } = found;
                let highest = hits.iter().map(|hit| &hit.highest);
                let next = last.map(|last| self.cursor.next(last, highest, sweep).to_bytes());
                return Ok(response(hits, next));
            }
        }
    }

    async fn matches(&self, field: &str) -> Result<Found, RequestError> {
        let Self { budget, table, session, .. } = *self;
        let (most, level) = (self.limit, self.request.level);
        let pause_at = budget.half(self.scans.env.now()).deadline();
        let (mut hits, mut keys) = (Vec::<Hit>::new(), BTreeSet::new());
        let (mut after, mut sweep) = (self.cursor.after.clone(), self.cursor.sweep.clone());
        let mut room = MAX_ANSWER_BYTES;
        for round in (0..MAX_ROUNDS).take_while(|it| *it == 0 || self.scans.env.now() <= pause_at) {
            let mut range = self.entries.clone();
            range.start = range.start.max([&after[..], &[0]].concat().into());
            let limit = if round == 0 { most } else { most.max(REFILL) };
            let swept = sweep.take().unwrap_or_default();
            let (reads, wanted) =
                (&self.scans.read_coordinator, (range.clone(), limit, swept.from));
            let mut candidates =
                reads.index_candidates(budget, (table, field), wanted, level, session).await?;
            let diverged = (std::mem::take(&mut candidates.diverged), pause_at);
            let (mut positions, next) = self.sweep(diverged).await?;
            positions.retain(|entry| range.contains(entry));
            positions.extend(swept.entries);
            candidates.add(positions, swept.last, limit);
            if let Some(from) = next {
                // The index entries are kept too, because other replicas may answer the next round.
                let entries = Vec::from_iter(candidates.entries);
                sweep = Some(Sweep { from, entries, last: candidates.last });
                continue;
            }
            let (mut entries, mut new_keys) = (Vec::new(), Vec::new());
            for entry in candidates.entries {
                if let Some(key) = IndexRange::key_of(&entry).filter(|it| keys.insert(it.clone())) {
                    entries.push(entry);
                    new_keys.push(key);
                }
            }
            let reads = new_keys.into_iter().map(|key| self.validate(key));
            let results = read_in_order(reads, room, size).await;
            let is_full = results.len() < entries.len();
            let last =
                if is_full { entries[..results.len()].last().cloned() } else { candidates.last };
            for result in results {
                room = room.saturating_sub(size(&result));
                hits.extend(result?);
            }
            let Some(last) = last else {
                return Ok(Found { hits, last: None, sweep: None }.cut(most));
            };
            after = last;
            let has_enough = hits.iter().filter(|it| it.position <= after).count() >= most;
            if has_enough || is_full || room < MAX_ANSWER_BYTES / 2 {
                break;
            }
        }
        Ok(Found { hits, last: Some(after), sweep }.cut(most))
    }

    /// Reads keys that may have no entry. Returns the positions of those that match, and where the
    /// sweep continues.
    async fn sweep(
        &self,
        (diverged, pause_at): (DivergedKeys, Millis),
    ) -> Result<(Vec<Bytes>, Option<Bytes>), RequestError> {
        let reads = diverged.keys().into_iter().enumerate().map_while(|(count, key)| {
            (count < MIN_SWEPT || self.scans.env.now() <= pause_at).then_some(async move {
                let hit = self.validate(key).await;
                hit.map(|hit| hit.map(|hit| hit.position))
            })
        });
        let results = read_in_order(reads, MAX_ANSWER_BYTES, |_| 0).await;
        let next = diverged.next_after(results.len());
        Ok((results.into_iter().filter_map(Result::transpose).collect::<Result<_, _>>()?, next))
    }

    /// Reads a candidate as a get does, but never from the L2 cache.
    async fn validate(&self, key: Bytes) -> Validated {
        if self.cursor.has_returned(&key) {
            return Ok(None);
        }
        let found = self.read(&key).await?;
        let entries =
            found.values.iter().filter_map(|it| self.range.matching_entry(&key, &it.value));
        let mut entries = BTreeSet::from_iter(entries.filter(|it| *it > self.cursor.after));
        let bounds = entries.first().cloned().zip(entries.pop_last());
        Ok(bounds.map(|(position, highest)| Hit { position, highest, found }))
    }

    async fn read(&self, key: &Bytes) -> Result<IndexMatch, RequestError> {
        account::charge_examined(1);
        match self.table.item_policy {
            Some(_) => Box::pin(self.read_item(key)).await,
            None => self.read_key(key.clone()).await,
        }
    }

    async fn read_item(&self, name: &Bytes) -> Result<IndexMatch, RequestError> {
        let (mut found, reader) = (IndexMatch::default(), &self.scans.row_reader);
        let Some((key, sort_key)) = split_name(name) else { return Ok(found) };
        let mut function = reader.outline_function(self.table);
        while let Some(mut item) = self.unmerged_item((&key, &sort_key), function).await? {
            match function.take() {
                None => {
                    let merged = reader.merge_item(self.table, (&key, &mut item), true);
                    reader.in_time(self.budget, self.table, merged).await??;
                }
                Some(id) => {
                    let merged = reader.merge_item_outline((self.table, id), (&key, &mut item));
                    if reader.in_time(self.budget, self.table, merged).await?.is_none() {
                        continue;
                    }
                }
            }
            (found.key, found.sort_key, found.version) = (key, Some(item.sort_key), item.version);
            (found.values, found.context) = (item.values, item.context);
            break;
        }
        Ok(found)
    }

    /// With the version of a `function`, one of the item's values may be its result.
    async fn unmerged_item(
        &self,
        (key, sort_key): (&Bytes, &Bytes),
        function: Option<u64>,
    ) -> Result<Option<Item>, RequestError> {
        let read = items::Read {
            with_context: self.request.with_context,
            function,
            ..items::Read::one(key.clone(), sort_key.clone())
        };
        let program = Program::ReadItems(Arc::new(read));
        let mut read = Transaction::new(
            self.table.def.name.clone(),
            vec![key.clone()],
            program,
            self.request.level,
        );
        read.read_only = true;
        let reply =
            (self.read_items)((self.scans.store.vnode_of(key), read)).await?.into_program()?;
        let Some(Results::Replies(page)) = reply.results else { return Err(unexpected_reply()) };
        Ok(ReadItemsRequest::decode_response(page)?.items.pop())
    }

    async fn read_key(&self, key: Bytes) -> Result<IndexMatch, RequestError> {
        let Self { scans: Scans { row_reader, resolver, .. }, budget, table, session, .. } = *self;
        let IndexQuery { level, with_context, .. } = *self.request;
        let (done, shown) =
            row_reader.read_shown(budget, (table, &key), (level, with_context), session).await?;
        let values = match shown {
            // As in a scan, one key must not block all later pages.
            Err(RequestError::NotMerged { .. }) => resolver.visible_values(&done.row),
            shown => shown?,
        };
        let seen = done.reader.filter(|_| with_context);
        let seen = seen.map(|seen| confirmed_context(table, level, &done.row, seen));
        let context = seen.map(|seen| resolver.seal_with_values(table, &key, &seen, &values));
        let values = values.into_iter().map(Into::into).collect();
        Ok(IndexMatch { key, values, context, ..Default::default() })
    }
}

impl Found {
    /// Sorts the hits and cuts them to one page. A sweep starts at `last`, and only if the hits up
    /// to there do not fill the page.
    fn cut(mut self, limit: usize) -> Self {
        self.hits.sort_unstable_by(|a, b| a.position.cmp(&b.position));
        if let Some([cut, _, ..]) = self.hits.get(limit - 1..) {
            self.last = self.last.into_iter().chain([cut.position.clone()]).min();
        }
        if let Some(last) = &self.last {
            self.hits.retain(|hit| hit.position <= last);
        }
        self
    }
}

fn response(hits: Vec<Hit>, next: Option<Bytes>) -> QueryIndexResponse {
    let matches = hits.into_iter().map(|hit| hit.found).collect();
    QueryIndexResponse { matches, next }
}

fn size(result: &Validated) -> usize {
    if let Ok(Some(hit)) = result { hit.found.encoded_len() } else { 0 }
}
