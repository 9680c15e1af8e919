//! Index queries: collects candidates from the replicas' indexes, and validates each with a read.
//!
//! A key's position is the lowest entry of its matching values after the cursor. A page holds the keys
//! whose positions lie between two cursors, whichever entry led to them.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use meridian_service::RequestError;
use meridian_store::IndexRange;
use meridian_types::{ConsistencyLevel, Hlc, TableName};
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
    /// The timestamp of the value at the position.
    stamp: Hlc,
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
        let (mut hits, mut keys) = (Vec::<Hit>::new(), BTreeSet::new());
        let (mut last, mut room) = (query.cursor.after.clone(), MAX_ANSWER_BYTES);
        for round in 0..MAX_ROUNDS {
            let mut range = query.range.entries();
            if let Some(last) = &last {
                range.start = [&last[..], &[0]].concat().into();
            }
            let limit = if round == 0 { query.limit } else { query.limit.max(REFILL) };
            let (reads, wanted) = (&self.read_coordinator, (range.clone(), limit));
            let mut candidates =
                reads.index_candidates(budget, index, wanted, query.level, session).await?;
            let diverged = std::mem::take(&mut candidates.diverged);
            let mut positions = self.positions(budget, index, query, diverged, session).await?;
            positions.retain(|entry| range.contains(entry));
            candidates.add(positions, None, limit);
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
            let has_enough = hits.iter().filter(|it| it.position <= *last).count() >= query.limit;
            if has_enough || is_full || room < MAX_ANSWER_BYTES / 2 || self.env.now() > pause_at {
                break;
            }
        }
        Ok(page_of(query, hits, last))
    }

    /// Reads keys that may have no entry, and returns the positions of those that match.
    async fn positions(
        &self,
        budget: &Budget,
        index: (&TableRef, &str),
        query: &IndexQuery,
        keys: BTreeSet<Bytes>,
        session: MaybeSession<'_>,
    ) -> Result<Vec<Bytes>, RequestError> {
        let reads = keys.into_iter().map(|key| async move {
            let hit = self.validate(budget, index, query, key, session).await;
            hit.map(|hit| hit.map(|hit| hit.position))
        });
        let results = sent_together(read_in_order(reads, MAX_ANSWER_BYTES, |_| 0)).await;
        results.into_iter().filter_map(Result::transpose).collect()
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
        let mut entries = BTreeSet::new();
        for value in &values {
            let Some(entry) = query.range.matching_entry(field, &key, &value.value) else {
                continue;
            };
            if Some(&entry) > query.cursor.after.as_ref() {
                entries.insert((entry, value.stamp));
            } else if query.cursor.has_returned(&entry, value.stamp) {
                return Ok(None);
            }
        }
        let Some(((position, stamp), (highest, _))) =
            entries.first().cloned().zip(entries.pop_last())
        else {
            return Ok(None);
        };
        let seen = done.reader.filter(|_| with_context);
        let seen = seen.map(|seen| confirmed_context(table, level, &done.row, seen));
        let mut found = IndexMatch::default();
        found.context = seen.map(|seen| self.resolver.seal(table, &key, &seen));
        (found.key, found.values) = (key, values.into_iter().map(Into::into).collect());
        Ok(Some(Hit { position, stamp, highest, found }))
    }
}

/// Cuts the hits, which are complete up to `last`, to one page.
fn page_of(query: &IndexQuery, mut hits: Vec<Hit>, mut last: Option<Bytes>) -> QueryIndexResponse {
    hits.sort_unstable_by(|a, b| a.position.cmp(&b.position));
    if let Some([cut, _, ..]) = hits.get(query.limit - 1..) {
        last = last.into_iter().chain([cut.position.clone()]).min();
    }
    let mut page = QueryIndexResponse::default();
    if let Some(last) = last {
        hits.retain(|hit| hit.position <= last);
        let recurring = hits.iter().filter(|hit| hit.highest > last);
        page.next = Some(query.cursor.next(&last, recurring.map(|hit| (&hit.position, hit.stamp))));
    }
    page.matches = hits.into_iter().map(|hit| hit.found).collect();
    page
}

fn size(result: &Validated) -> usize {
    if let Ok(Some(hit)) = result { hit.found.encoded_len() } else { 0 }
}
