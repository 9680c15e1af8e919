//! What a peer that pulls a vnode lacks (rule 7).

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{Closing, ConflictPolicy, DotSet, Row, VnodeClock};
use meridian_lsm::{KeyRange, Snapshot};
use meridian_types::{Epoch, KeyspaceId, TableId, VnodeId};

use super::incremental::{Incremental, Written, has_contexts};
use super::span_digests::HeldSpan;
use crate::due::DueIndex;
use crate::engine::Engine;
use crate::engine::counters::Counters;
use crate::error::StoreError;
use crate::format::key::head_len;
use crate::replica_state::{PeerStanding, VnodeKind};
use crate::tables::Tables;
use crate::tables::outlines::{Found, Outlines};
use crate::tables::table::{Table, proven};
use crate::vnode::recent_dots::{RecentDots, StoredRow};
use crate::vnode::retired::{RetiredActors, missing_dots};

/// Rows that one page of a pull looks at, at most: where the puller has nearly everything, a page
/// ends with few rows or none, so that a pull never holds a thread for long.
pub const PULL_ROWS_EXAMINED: usize = 10_000;

/// Dots whose rows are looked up however few others the vnode has. Where there are more, and the puller lacks most of
/// them, a scan that passes all rows costs less.
const ALWAYS_LOOKED_UP: u64 = 16;

/// Entries that a search only passes; as many cost what one row does that is looked at.
const PASSED_AS_ONE: usize = 10;

/// A page goes on to the end of a typed key for so many more bytes and rows. A command's rows then
/// arrive together, even if the pull is interrupted.
const KEY_BYTES: usize = 4 << 20;
const KEY_ROWS: usize = 100 * PULL_ROWS_EXAMINED;

/// The approximate size of an addition besides its value.
const ADDITION_BYTES: usize = 24;

/// A page of a pull.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VnodePage {
    /// The clock, of the same moment as the rows: what covers them. That of the first page is what
    /// the puller joins after the last.
    pub clock: Arc<VnodeClock>,
    /// What this replica can prove of the vnode at that moment.
    pub standing: PeerStanding,
    /// What it has promised by then ([`crate::Store::promise`]).
    pub fence: Epoch,
    /// Tables, keys and rows that the puller needs, without the context that the clock's base
    /// covers. Of siblings tables without what the clock does not prove (rule 10).
    pub rows: Vec<(TableId, Bytes, Row)>,
    /// Closed lives that the puller's clock does not name.
    pub closings: Vec<Closing>,
    /// Where the next page starts; `None` after the last. Opaque: give it back as `after`.
    pub next: Option<(TableId, Bytes)>,
    /// Bytes of the rows, as far as they count against what was asked for.
    pub bytes: usize,
    /// Rows that were looked at. Ten that were only passed count as one.
    pub rows_examined: usize,
    /// How many of the puller's spans are the same here. The rows begin behind them; if it is all of them, the next page
    /// does.
    pub same: usize,
}

impl VnodePage {
    fn empty(clock: Arc<VnodeClock>, standing: PeerStanding, fence: Epoch) -> Self {
        let (rows, closings) = Default::default();
        let (bytes, rows_examined, same) = (0, 0, 0);
        Self { clock, standing, fence, rows, closings, next: None, bytes, rows_examined, same }
    }
}

/// A vnode at one moment, as the source of a page. All pages of a stream have the same one.
#[derive(Debug)]
pub struct PullSource {
    place: (KeyspaceId, VnodeId),
    full: bool,
    sends_additions: bool,
    /// A page without rows.
    header: VnodePage,
    collected: VnodeClock,
    rows: Rows,
    snapshot: Snapshot,
}

impl PullSource {
    /// What every replica had when tombstones were collected, if the puller lacks some of it. Such
    /// a puller may have deleted values, even if it is new, so only a full pull gets rows.
    #[must_use]
    pub const fn collected(&self) -> &VnodeClock {
        &self.collected
    }

    /// Lets the pages have only the [additions](Row::additions_for) of a merged row that the puller
    /// lacks. A full pull and a replica that is rebuilding still send rows.
    #[doc(hidden)]
    pub fn send_additions(&mut self) {
        self.sends_additions = !self.full && self.header.standing.kind != VnodeKind::Rebuilding;
    }
}

/// Serves the pages of pulls.
pub(crate) struct PullServer<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) tables: &'a Tables,
    pub(crate) due: &'a DueIndex,
    pub(crate) recent: &'a RecentDots,
    pub(crate) retired: &'a RetiredActors,
    pub(crate) counters: &'a Counters,
}

impl PullServer<'_> {
    pub(crate) fn source(
        &self,
        place @ (keyspace, vnode): (KeyspaceId, VnodeId),
        puller: &VnodeClock,
        search: Search,
    ) -> Result<PullSource, StoreError> {
        let (vnodes, full) = (self.tables.vnodes_with(keyspace, &[vnode])?, search == Search::Full);
        let tables = self.tables.of_keyspace(keyspace, None);
        let indexed = tables.iter().filter(|table| {
            search == Search::Known
                && (!has_contexts(table) || self.due.is_complete(table.def.id, vnode))
        });
        let tables = indexed.map(|table| table.def.id).collect();

        let locked = vnodes.lock(vnode);
        let (clock, snapshot) = (locked.clock().clone(), self.engine.snapshot());
        let closings = self.retired.closings_for(place, &clock, puller)?;
        let missing = missing_dots(&clock, puller, &closings);
        let standing = vnodes.peer_standing(&locked);
        let collected = Some(locked.gc.agreed()).filter(|it| !it.is_covered_by(puller)).cloned();
        let fence = vnodes.gate(vnode).map_or(Epoch(0), |gate| gate.fence);
        let is_known = search == Search::Known && standing.kind != VnodeKind::Rebuilding;
        let is_searched = is_known && !missing.is_empty() && !is_most_of(&missing, &clock);
        let recent = is_searched.then(|| self.recent.rows_of(place, &missing)).flatten();
        let past = (is_searched && recent.is_none()).then(|| locked.proven_past()).flatten();
        drop(locked);

        let rows = if collected.is_some() && !full || is_known && missing.is_empty() {
            Rows::None
        } else if let Some(rows) = recent {
            Rows::Some(Incremental { written: Written::To(rows), tables })
        } else if let Some(past) = past
            && let Some(since) = past.written_after(&missing, self.engine.records(), &snapshot)?
        {
            Rows::Some(Incremental { written: Written::After(since), tables })
        } else {
            Rows::All
        };
        let header = VnodePage { closings, ..VnodePage::empty(clock, standing, fence) };
        let (collected, snapshot) = (collected.unwrap_or_default(), snapshot.uncached());
        Ok(PullSource { place, full, sends_additions: false, header, collected, rows, snapshot })
    }

    pub(crate) fn page(
        &self,
        source: &PullSource,
        puller: &VnodeClock,
        (after, held): (Option<StoredRow>, &[HeldSpan]),
        max_bytes: usize,
    ) -> Result<VnodePage, StoreError> {
        let PullSource { place: place @ (keyspace, vnode), full, ref snapshot, .. } = *source;
        let mut page = Pulling {
            page: source.header.clone(),
            puller,
            full,
            sends_additions: source.sends_additions,
            bytes_left: max_bytes,
            rows_left: PULL_ROWS_EXAMINED,
            entries_left: PULL_ROWS_EXAMINED * PASSED_AS_ONE,
            last: after,
            open_key: None,
            key_bytes_left: KEY_BYTES,
            key_rows_left: KEY_ROWS,
        };
        if page.begin_behind(self.tables, place, snapshot, held)? {
            return Ok(page.page);
        }
        for table in &self.tables.of_keyspace(keyspace, page.last.as_ref()) {
            let range = page.range(table.def.id, self.tables, vnode);
            let has_ended = match &source.rows {
                Rows::None => break,
                Rows::Some(rows) if rows.tables.contains(&table.def.id) => {
                    rows.search(&mut page, self.due, table, range, snapshot)?
                }
                Rows::Some(_) | Rows::All => page.scan(table, range, snapshot)?,
            };
            if has_ended {
                page.page.next = page.last.take();
                break;
            }
        }
        let passed = (PULL_ROWS_EXAMINED * PASSED_AS_ONE - page.entries_left) / PASSED_AS_ONE;
        page.page.rows_examined +=
            PULL_ROWS_EXAMINED - page.rows_left + KEY_ROWS - page.key_rows_left + passed;
        self.counters.pull_rows_examined.add_many(page.page.rows_examined as u64);
        Ok(page.page)
    }
}

/// Whether a puller lacks so many of a vnode's writes that a scan costs less than looking them up.
/// A clock does not count the writes of retired incarnations, which may be nearly all.
fn is_most_of(missing: &DotSet, clock: &VnodeClock) -> bool {
    clock.dots().closings().next().is_none()
        && missing.len() > (clock.dots().len() / 2).max(ALWAYS_LOOKED_UP)
}

/// How a page's rows are found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Search {
    /// By what is known of the dots that the puller lacks.
    Known,
    /// By looking at all rows.
    Scan,
    /// All rows are sent.
    Full,
}

/// What is to be looked at.
#[derive(Debug)]
enum Rows {
    None,
    Some(Incremental),
    All,
}

pub(crate) struct Pulling<'a> {
    pub(super) page: VnodePage,
    puller: &'a VnodeClock,
    full: bool,
    sends_additions: bool,
    bytes_left: usize,
    pub(super) rows_left: usize,
    /// How many more entries a search may pass.
    pub(super) entries_left: usize,
    /// The last row looked at.
    pub(crate) last: Option<StoredRow>,
    /// The head of the typed key that has the last row of the page.
    open_key: Option<StoredRow>,
    key_bytes_left: usize,
    key_rows_left: usize,
}

impl Pulling<'_> {
    /// Lets a search that has run out of entries at a stored key go on, if that is within the open key.
    pub(super) fn passes_on(&mut self, table: &Table, key: &[u8]) -> bool {
        let goes_on = self.is_in_open_key(table, key) && self.key_rows_left >= PULL_ROWS_EXAMINED;
        if goes_on {
            self.key_rows_left -= PULL_ROWS_EXAMINED;
            self.entries_left = PULL_ROWS_EXAMINED * PASSED_AS_ONE;
        }
        goes_on
    }

    fn is_in_open_key(&self, table: &Table, key: &[u8]) -> bool {
        self.open_key
            .as_ref()
            .is_some_and(|(id, head)| *id == table.def.id && key.starts_with(head))
    }

    /// Looks at a row, which may be missing; whether the page ended before it. An outline does not
    /// tell whether its row has a context, so the caller must.
    pub(super) fn look_for(
        &mut self,
        table: &Table,
        (key, has_context): (&Bytes, bool),
        at: &Snapshot,
    ) -> Result<bool, StoreError> {
        let lists_news = |_: &[u8], it: &Row| it.lists_all_unseen(self.puller.dots());
        let suffices = (self.sends_additions && !has_context).then_some(&lists_news as _);
        let found = Outlines { table, at, suffices }.get(key)?;
        self.look_at(table, key.clone(), found)
    }

    /// Looks at all rows of a table in a range; whether the page ended in it.
    fn scan(
        &mut self,
        table: &Table,
        range: KeyRange,
        snapshot: &Snapshot,
    ) -> Result<bool, StoreError> {
        for stored in table.tree.scan(range, snapshot) {
            let (key, value) = stored.map_err(|cause| {
                let seen = self.last.as_ref().map_or(&b""[..], |(_, key)| key);
                table.failed(seen, cause)
            })?;
            if self.look_at(table, key, Found::Encoded(Some(value)))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Looks at a row; whether the page ended before it.
    fn look_at(&mut self, table: &Table, key: Bytes, found: Found) -> Result<bool, StoreError> {
        let continues_key = self.is_in_open_key(table, &key);
        if self.rows_left > 0 {
            self.rows_left -= 1;
        } else if continues_key && self.key_rows_left > 0 {
            self.key_rows_left -= 1;
        } else {
            return Ok(true);
        }
        let id = table.def.id;
        let mut size = key.len() + found.size();
        let mut row = self.told(table, found.decode(table, &key)?);
        if self.sends_additions
            && (table.def.options.merge.is_some() || row.summary().is_some())
            && let Some(additions) = row.additions_for(self.puller)
        {
            size =
                key.len() + additions.extent().bytes + ADDITION_BYTES * additions.entries().len();
            row = additions;
        }
        if !row.is_empty() && (self.full || row.is_news_to(self.puller)) {
            if size > self.bytes_left && !self.page.rows.is_empty() {
                if !continues_key || size > self.key_bytes_left {
                    return Ok(true);
                }
                self.key_bytes_left -= size;
            }
            // A full pull sends every row of every key, so its pages would all grow.
            if table.is_typed() && !continues_key && !self.full {
                self.open_key = head_len(&key).map(|len| (id, key.slice(..len)));
            }
            self.bytes_left = self.bytes_left.saturating_sub(size);
            self.page.bytes += size;
            let position = table.position(&key).map_err(table.undecodable(&key))?;
            self.page.rows.push((id, position.key, row));
        }
        self.last = Some((id, key));
        Ok(false)
    }

    /// A row as a puller is told of it.
    pub(crate) fn told(&self, table: &Table, mut row: Row) -> Row {
        // An LWW row has no context that could be missing.
        let is_siblings = table.policy() == ConflictPolicy::Siblings;
        if is_siblings && self.page.standing.kind == VnodeKind::Rebuilding {
            row = proven(row, &self.page.clock);
        }
        row.strip(&self.page.clock);
        row
    }

    /// The stored keys of the vnode, behind where the page before ended.
    pub(crate) fn range(
        &self,
        table: TableId,
        tables: &Tables,
        vnode: VnodeId,
    ) -> (Bound<Bytes>, Bound<Bytes>) {
        let (first, end) = tables.stored_range(vnode);
        // What a peer gives back as a position may be anything; it never leads out of the vnode.
        let start = match (&self.last, &first) {
            (Some((last, key)), Bound::Included(first)) if *last == table && *key >= first => {
                Bound::Excluded(key.clone())
            }
            _ => first,
        };
        (start, end)
    }
}
