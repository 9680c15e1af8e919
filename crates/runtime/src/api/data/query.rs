//! Index queries: collects candidates from the replicas' indexes, and validates each with a read.
//!
//! A key's position is the lowest entry of its matching values after the cursor. A page holds the keys
//! whose positions lie between two cursors, whichever entry led to them.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use meridian_service::RequestError;
use meridian_store::IndexRange;
use meridian_types::{ConsistencyLevel, TableName};
use meridian_wire::v1::{IndexMatch, QueryIndexResponse};
use prost::Message;

use super::many::{MAX_ANSWER_BYTES, read_in_order, sent_together};
use super::query_cursor::QueryCursor;
use super::resolve::confirmed_context;
use super::scan::Scans;
use crate::cluster::TableRef;
use crate::coordinate::MaybeSession;
use crate::load::Budget;

/// How often a page asks for candidates before it ends short.
const MAX_ROUNDS: usize = 8;

/// The minimum number of candidates of a round after the first.
const REFILL: usize = 128;

/// Reads one page of the keys whose indexed field is in a range.
#[derive(Debug)]
pub(crate) struct IndexQuery {
    pub(crate) table: TableName,
    pub(crate) index: String,
    pub(crate) range: IndexRange,
    pub(crate) cursor: QueryCursor,
    pub(crate) limit: usize,
    pub(crate) level: ConsistencyLevel,
    pub(crate) with_context: bool,
}

/// A matching key, with the lowest and the highest entry of its values.
struct Hit {
    position: Bytes,
    highest: Bytes,
    found: IndexMatch,
}

type Validated = Result<Option<Hit>, RequestError>;

impl Scans {
    pub(super) async fn query(
        &self,
        budget: &Budget,
        table: &Arc<TableRef>,
        query: &IndexQuery,
        session: MaybeSession<'_>,
    ) -> Result<QueryIndexResponse, RequestError> {
        let index = (&**table, table.indexed_field(&query.index)?);
        let pause_at = budget.half(self.env.now()).deadline();
        let (mut hits, mut keys) = (Vec::new(), BTreeSet::new());
        let (mut last, mut room) = (query.cursor.after.clone(), MAX_ANSWER_BYTES);
        for round in 0..MAX_ROUNDS {
            let mut range = query.range.entries();
            if let Some(last) = &last {
                range.start = [&last[..], &[0]].concat().into();
            }
            let wanted = (range, if round == 0 { query.limit } else { query.limit.max(REFILL) });
            let reads = &self.read_coordinator;
            let candidates =
                reads.index_candidates(budget, index, wanted, query.level, session).await?;
            let (mut entries, mut new_keys) = (Vec::new(), Vec::new());
            for entry in candidates.entries {
                if let Some(key) = IndexRange::key_of(&entry).filter(|it| keys.insert(it.clone())) {
                    entries.push(entry);
                    new_keys.push(key);
                }
            }
            let reads =
                new_keys.into_iter().map(|key| self.validate(budget, index, query, key, session));
            let results = sent_together(read_in_order(reads, room, size)).await;
            let is_full = results.len() < entries.len();
            last = if is_full { entries[..results.len()].last().cloned() } else { candidates.last };
            for result in results {
                room = room.saturating_sub(size(&result));
                hits.extend(result?);
            }
            let Some(last) = &last else { break };
            let is_new =
                |it: &&Hit| it.position <= *last && !query.cursor.has_returned(&it.found.key);
            let has_enough = hits.iter().filter(is_new).count() >= query.limit;
            if has_enough || is_full || room < MAX_ANSWER_BYTES / 2 || self.env.now() > pause_at {
                break;
            }
        }
        Ok(page_of(query, hits, last))
    }

    /// Reads a candidate as a get does, but never from the L2 cache.
    async fn validate(
        &self,
        budget: &Budget,
        (table, field): (&TableRef, &str),
        query: &IndexQuery,
        key: Bytes,
        session: MaybeSession<'_>,
    ) -> Validated {
        let (call, &IndexQuery { level, with_context, .. }) = (budget.left(self.env.now()), query);
        let done =
            self.row_reader.read(&call, table, key.clone(), level, with_context, session).await?;
        let values = match self.row_reader.shown_values(table, &key, &done.row).await {
            // As in a scan, one key must not block all later pages.
            Err(RequestError::NotMerged { .. }) => self.resolver.visible_values(&done.row),
            shown => shown?,
        };
        let entries =
            values.iter().filter_map(|it| query.range.matching_entry(field, &key, &it.value));
        let entries =
            BTreeSet::from_iter(entries.filter(|it| Some(it) > query.cursor.after.as_ref()));
        let Some((position, highest)) = entries.first().cloned().zip(entries.last().cloned())
        else {
            return Ok(None);
        };
        let seen = done.reader.filter(|_| with_context);
        let seen = seen.map(|seen| confirmed_context(table, level, &done.row, seen));
        let mut found = IndexMatch::default();
        found.context = seen.map(|seen| self.resolver.seal(table, &key, &seen));
        (found.key, found.values) = (key, values.into_iter().map(Into::into).collect());
        Ok(Some(Hit { position, highest, found }))
    }
}

/// Cuts the hits, which are complete up to `last`, to one page.
fn page_of(query: &IndexQuery, mut hits: Vec<Hit>, mut last: Option<Bytes>) -> QueryIndexResponse {
    hits.sort_unstable_by(|a, b| a.position.cmp(&b.position));
    let is_new = |hit: &Hit| !query.cursor.has_returned(&hit.found.key);
    let mut rest = hits.iter().filter(|hit| is_new(hit)).skip(query.limit - 1);
    if let (Some(cut), Some(_)) = (rest.next(), rest.next()) {
        last = last.into_iter().chain([cut.position.clone()]).min();
    }
    let mut page = QueryIndexResponse::default();
    if let Some(last) = last {
        hits.retain(|hit| hit.position <= last);
        let keys = hits.iter().map(|hit| (&hit.found.key[..], hit.highest > last));
        page.next = Some(query.cursor.next(&last, keys));
    }
    page.matches = hits.into_iter().filter(is_new).map(|hit| hit.found).collect();
    page
}

fn size(result: &Validated) -> usize {
    if let Ok(Some(hit)) = result { hit.found.encoded_len() } else { 0 }
}
