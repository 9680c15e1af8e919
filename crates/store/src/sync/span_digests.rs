//! What two replicas have alike: a full pull need not bring it again (rules 7 and 10).
//!
//! The puller digests its rows span by span, and its peer compares. Rows with equal entries are where neither side
//! has a row: there is nothing to join, and what comes to them before the pull ends is refused
//! ([`crate::FullPull::pass`]).
//!
//! A new replica that has copied an intact one offers the digest of its clock instead. Intact replicas
//! with equal clocks have equal rows, and the verification after every full pull checks that.

use std::ops::Bound;
use std::sync::Arc;

use meridian_crdt::{RangeDigest, Row, VnodeClock};
use meridian_lsm::Snapshot;
use meridian_types::{KeyspaceId, VnodeId, VnodeKind};

use super::full_sync::Span;
use super::pull::{PULL_ROWS_EXAMINED, Pulling};
use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::key::PagePosition;
use crate::tables::Tables;
use crate::tables::table::has_orphans;

/// Rows of a span, at most.
const SPAN_ROWS: usize = 1_000;

/// Some rows of a vnode, from where the span before it ends: up to which one (`None`: to the vnode's end), and the digest
/// of their entries.
pub type HeldSpan = (Option<PagePosition>, u128);

/// Digests the puller's rows.
pub(crate) struct SpanDigests<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) tables: &'a Tables,
}

impl SpanDigests<'_> {
    pub(crate) fn held(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        after: Option<&PagePosition>,
        (most, span_bytes): (usize, usize),
        with_orphans: bool,
    ) -> Result<(Arc<VnodeClock>, Vec<HeldSpan>), StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, &[vnode])?;
        let (clock, snapshot) = {
            let locked = vnodes.lock(vnode);
            let state = locked.state();
            let is_copy = state.found_sound || locked.passing.has_streamed;
            if after.is_none() && state.kind == VnodeKind::Fresh && is_copy {
                return Ok((locked.clock().clone(), vec![(None, locked.clock().digest())]));
            }
            (locked.clock().clone(), self.engine.snapshot().uncached())
        };
        let (Bound::Included(first), end) = self.tables.stored_range(vnode) else {
            return Ok((clock, Vec::new()));
        };
        let mut holding = Holding::new((!with_orphans).then_some(&*clock), most, span_bytes);
        let span = Span { after, until: None };
        for table in self.tables.of_keyspace(keyspace, None) {
            let Some(range) = span.of(table.def.id, (first.clone(), end.clone())) else { continue };
            for stored in table.tree.scan(range, &snapshot) {
                let (key, value) = stored.map_err(|cause| table.failed(b"", cause))?;
                let size = key.len() + value.len();
                let row = table.set_aside.contain(&key, || table.decode(&key, Some(value)))?;
                if !holding.add((table.def.id, key), &row, size) {
                    let held = holding.spans;
                    return Ok((clock, held));
                }
            }
        }
        if holding.rows > 0 {
            holding.end(None);
        }
        let held = holding.spans;
        Ok((clock, held))
    }
}

/// Spans in the making.
struct Holding<'a> {
    /// If given, the spans end before the first entry that it lacks.
    clock: Option<&'a VnodeClock>,
    most: usize,
    span_bytes: usize,
    spans: Vec<HeldSpan>,
    digest: RangeDigest,
    rows: usize,
    bytes: usize,
    last: Option<PagePosition>,
}

impl<'a> Holding<'a> {
    fn new(clock: Option<&'a VnodeClock>, most: usize, span_bytes: usize) -> Self {
        let (spans, digest, last) = (Vec::new(), RangeDigest::default(), None);
        Self { clock, most, span_bytes, spans, digest, rows: 0, bytes: 0, last }
    }

    /// Takes the next row; whether another one may follow.
    fn add(&mut self, at: PagePosition, row: &Row, size: usize) -> bool {
        if self.clock.is_some_and(|clock| has_orphans(row, clock)) {
            if let Some(last) = self.last.take() {
                self.end(Some(last));
            }
            return false;
        }
        add(&mut self.digest, &at, row);
        self.rows += 1;
        self.bytes += size;
        self.last = Some(at);
        if self.rows >= SPAN_ROWS || self.bytes >= self.span_bytes {
            let last = self.last.take();
            self.end(last);
        }
        self.spans.len() < self.most
    }

    fn end(&mut self, until: Option<PagePosition>) {
        self.spans.push((until, std::mem::take(&mut self.digest).get()));
        (self.rows, self.bytes) = (0, 0);
    }
}

/// Rows that have nothing but a context are as good as none.
fn add(digest: &mut RangeDigest, (table, key): &PagePosition, row: &Row) {
    if !row.entries().is_empty() {
        digest.add(table.0, key, row.digest());
    }
}

impl Pulling<'_> {
    /// Goes by the spans that the puller has alike, as far as they are the first ones; whether that is the whole page.
    pub(crate) fn begin_behind(
        &mut self,
        tables: &Tables,
        place: (KeyspaceId, VnodeId),
        snapshot: &Snapshot,
        held: &[HeldSpan],
    ) -> Result<bool, StoreError> {
        let same = self.count_same(tables, place, snapshot, held)?;
        let Some((until, _)) = same.checked_sub(1).and_then(|last| held.get(last)) else {
            return Ok(false);
        };
        self.page.same = same;
        if same == held.len() {
            self.page.next.clone_from(until);
            return Ok(true);
        }
        self.last.clone_from(until);
        Ok(false)
    }

    fn count_same(
        &mut self,
        tables: &Tables,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        snapshot: &Snapshot,
        held: &[HeldSpan],
    ) -> Result<usize, StoreError> {
        if held.is_empty() {
            return Ok(0);
        }
        if let [(None, digest)] = held
            && *digest == self.page.clock.digest()
            && !self.page.standing.kind.is_unproven()
        {
            return Ok(1);
        }
        let mut comparing = Comparing { held, same: 0, digest: RangeDigest::default() };
        // There may be more of them here than the puller has.
        let mut rows_left = PULL_ROWS_EXAMINED.min(held.len() * SPAN_ROWS) + SPAN_ROWS;
        for table in &tables.of_keyspace(keyspace, self.last.as_ref()) {
            for stored in table.tree.scan(self.range(table.def.id, tables, vnode), snapshot) {
                let (key, value) = stored.map_err(|cause| table.failed(b"", cause))?;
                self.page.rows_examined += 1;
                rows_left -= 1;
                let row = self.told(table, table.decode(&key, Some(value))?);
                let goes_on = comparing.come_to(&(table.def.id, key), &row);
                if !goes_on || rows_left == 0 {
                    return Ok(comparing.same);
                }
            }
        }
        while comparing.end_span() {}
        Ok(comparing.same)
    }
}

struct Comparing<'a> {
    held: &'a [HeldSpan],
    /// How many of them are the same here.
    same: usize,
    /// Over the rows of the next one.
    digest: RangeDigest,
}

impl Comparing<'_> {
    /// Takes the next row; whether more may be the same.
    fn come_to(&mut self, at: &PagePosition, row: &Row) -> bool {
        while let Some((Some(until), _)) = self.held.get(self.same)
            && at > until
        {
            if !self.end_span() {
                return false;
            }
        }
        add(&mut self.digest, at, row);
        // What no clock says yet must be told.
        self.same < self.held.len() && row.context().is_empty()
    }

    /// Whether the span is the same, and another one follows.
    fn end_span(&mut self) -> bool {
        let digest = std::mem::take(&mut self.digest).get();
        let is_same = self.held.get(self.same).is_some_and(|(_, theirs)| *theirs == digest);
        self.same += usize::from(is_same);
        is_same
    }
}
