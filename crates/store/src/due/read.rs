//! Scans of the due index.

use std::ops::{Bound, RangeInclusive};

use bytes::Bytes;
use meridian_crdt::Actor;
use meridian_lsm::{KeyRange, Snapshot};
use meridian_types::{Incarnation, Millis, NodeId, TableId, VnodeId};

use super::DueIndex;
use crate::error::StoreError;
use crate::format::due::{self, Due, MIN_WINDOW_MS, NEAR_MS, Section, Slot};
use crate::format::key::{self, end_behind, successor};
use crate::tables::table::Table;

/// The entries of other rows that a search for the next deadline passes, at most.
const MAX_SKIPPED: usize = 256;

/// An estimate reads at most this many entries of a section.
const SAMPLED: usize = 2_000;

/// Consecutive entries of one table and section.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    pub(crate) section: Section,
    start: Bytes,
    end: Bytes,
    /// Only the entries of this vnode count. After a split, others lie between them.
    vnode: Option<VnodeId>,
}

impl Span {
    /// The part that starts at a key of the index.
    pub(crate) fn starting_at(mut self, first: &Bytes) -> Self {
        self.start = self.start.max(first.clone()).min(self.end.clone());
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.start >= self.end
    }

    /// All entries that start with `prefix`.
    fn of_prefix(section: Section, prefix: &[u8], vnode: Option<VnodeId>) -> Self {
        Self { section, start: Bytes::copy_from_slice(prefix), end: end_behind(prefix), vnode }
    }

    pub(crate) fn of_table(section: Section, table: TableId) -> Self {
        Self::of_prefix(section, &section.prefix(table), None)
    }

    /// The history entries of a table whose windows begin by `last`.
    pub(crate) fn of_history(table: TableId, last: Millis) -> Self {
        Self::of_table(Section::History, table).between(&[], &last.0.to_be_bytes())
    }

    /// The entries of the rows in a range, in a section that is ordered by row.
    fn of_rows(section: Section, table: TableId, (first, end): KeyRange) -> Self {
        let mut span = Self::of_table(section, table);
        let key = |stored: &[u8]| Bytes::from([&section.prefix(table)[..], stored].concat());
        match first {
            Bound::Included(first) => span.start = key(&first),
            Bound::Excluded(before) => span.start = successor(&key(&before)),
            Bound::Unbounded => {}
        }
        match end {
            Bound::Included(last) => span.end = successor(&key(&last)),
            Bound::Excluded(end) => span.end = key(&end),
            Bound::Unbounded => {}
        }
        span
    }

    /// The part of a group's span whose keys continue with `first` up to `last`.
    fn between(self, first: &[u8], last: &[u8]) -> Self {
        let end = end_behind(&[&self.start[..], last].concat());
        Self { start: [&self.start[..], first].concat().into(), end, ..self }
    }
}

/// A row that may have a deadline in the range that was asked for.
pub(crate) struct Expiring {
    pub(crate) stored: Bytes,
    /// Where a later call of [`DueIndex::expiring`] continues.
    pub(crate) position: Bytes,
}

impl Expiring {
    /// The position after the entries that its key's other rows have for the same time.
    pub(crate) fn after_key(&self) -> Bytes {
        let subkey = key::head_len(&self.stored).map_or(0, |head| self.stored.len() - head);
        end_behind(&self.position[..self.position.len() - subkey])
    }
}

impl DueIndex {
    /// All entries of a vnode in one section.
    pub(crate) fn span(&self, section: Section, table: TableId, vnode: VnodeId) -> Span {
        let rows = key::stored_range(self.count, vnode);
        if section.is_by_row() {
            return Span::of_rows(section, table, rows);
        }
        let group = match &rows.0 {
            Bound::Included(first) => self.group_of(first),
            _ => u32::MAX,
        };
        let prefix = [&section.prefix(table)[..], &group.to_be_bytes()].concat();
        Span::of_prefix(section, &prefix, Some(vnode))
    }

    /// The entries of a vnode whose [time](Slot::time) is in a range.
    pub(crate) fn timed(
        &self,
        section: Section,
        (table, vnode): (TableId, VnodeId),
        times: RangeInclusive<Millis>,
    ) -> Span {
        let (first, last) = (times.start().0.to_be_bytes(), times.end().0.to_be_bytes());
        self.span(section, table, vnode).between(&first, &last)
    }

    /// The counters of a vnode that wait for the retirement of `last` or an earlier incarnation.
    pub(crate) fn retired(&self, (table, vnode): (TableId, VnodeId), last: Actor) -> Span {
        let name = |node: NodeId, incarnation: Incarnation| {
            [&node.0.to_be_bytes()[..], &incarnation.0.to_be_bytes()].concat()
        };
        let (first, last) = (name(last.node, Incarnation(0)), name(last.node, last.incarnation));
        self.span(Section::Counter, table, vnode).between(&first, &last)
    }

    pub(crate) fn scan(
        &self,
        span: &Span,
        at: &Snapshot,
    ) -> impl Iterator<Item = Result<Due, StoreError>> + use<> {
        let range = (Bound::Included(span.start.clone()), Bound::Excluded(span.end.clone()));
        let found = (!span.is_empty()).then(|| self.tree(span.section).scan(range, at));
        let entries = found.into_iter().flatten().map(|found| -> Result<Due, StoreError> {
            Due::from_key(found?.0).map_err(|cause| StoreError::record("due index", &cause))
        });
        let (count, vnode) = (self.count, span.vnode);
        entries.filter(move |due| match (due, vnode) {
            (Ok(due), Some(vnode)) => {
                key::token_of(&due.stored).is_some_and(|token| count.vnode_of(token) == vnode)
            }
            _ => true,
        })
    }

    /// The time of the first entry from `from` on at which `stops` holds. That is also told whether
    /// the entry is the vnode's own: after a split, those of other vnodes lie in between.
    pub(crate) fn first_time(
        &self,
        section: Section,
        place: (TableId, VnodeId),
        from: Millis,
        mut stops: impl FnMut(&Due, bool) -> bool,
        at: &Snapshot,
    ) -> Result<Option<Millis>, StoreError> {
        let span = Span { vnode: None, ..self.timed(section, place, from..=Millis(u64::MAX)) };
        for due in self.scan(&span, at) {
            let due = due?;
            let vnode = key::token_of(&due.stored).map(|token| self.count.vnode_of(token));
            if stops(&due, vnode == Some(place.1)) {
                return Ok(due.slot.time());
            }
        }
        Ok(None)
    }

    /// About how many entries of a vnode are due. A sample stands for the rest of the vnode's
    /// tokens, and of the seconds up to `expired`. It takes the vnode's lock.
    pub(crate) fn estimate(
        &self,
        table: &Table,
        vnode: VnodeId,
        expired: Millis,
        at: &Snapshot,
    ) -> Result<u64, StoreError> {
        let (id, near) = (table.def.id, floors(table, vnode, at).1);
        let tokens = (1_u128 << 64) / u128::from(self.count.get());
        let mut spans = vec![self.timed(Section::Near, (id, vnode), near..=expired)];
        spans.extend(Section::BY_ROW.map(|section| self.span(section, id, vnode)));
        let mut total = 0;
        for span in &spans {
            let sample: Vec<Due> = self.scan(span, at).take(SAMPLED).collect::<Result<_, _>>()?;
            let (Some(first), Some(last)) = (sample.first(), sample.get(SAMPLED - 1)) else {
                total += sample.len() as u128;
                continue;
            };
            let seconds = |to: Millis| {
                first.slot.time().map_or(0, |from| u128::from(to.since(from) / NEAR_MS))
            };
            let token = u128::from(key::token_of(&last.stored).unwrap_or_default().high()) % tokens;
            let read = seconds(last.slot.time().unwrap_or_default()) * tokens + token + 1;
            // The rows of one key share a token, so a sample that ends early says little.
            let read = read.max(tokens / SAMPLED as u128);
            total += SAMPLED as u128
                * ((seconds(expired) + 1).saturating_mul(tokens) / (read / 16 + 1))
                / 16;
        }
        Ok(u64::try_from(total).unwrap_or(u64::MAX))
    }

    /// The first table from `from` on that has entries in a section.
    pub(crate) fn next_table(
        &self,
        section: Section,
        from: TableId,
        at: &Snapshot,
    ) -> Result<Option<TableId>, StoreError> {
        let all = Span::of_prefix(section, &[section as u8], None);
        let span = all.starting_at(&Bytes::copy_from_slice(&section.prefix(from)));
        Ok(self.scan(&span, at).next().transpose()?.and_then(|it| due::table_of(&it.key)))
    }

    /// The stored keys in a range whose rows may have a context, in ascending order.
    pub(crate) fn with_context(
        &self,
        table: TableId,
        range: KeyRange,
        at: &Snapshot,
    ) -> impl Iterator<Item = Result<Bytes, StoreError>> + use<> {
        let span = Span::of_rows(Section::Context, table, range);
        self.scan(&span, at).map(|due| due.map(|due| due.stored))
    }

    /// The rows of a vnode that may have a deadline in a range. A row can come more than once.
    /// Windows come first, so a caller that continues on a later snapshot misses no row that has
    /// moved from a window to its second. It takes the vnode's lock.
    pub(crate) fn expiring(
        &self,
        table: &Table,
        vnode: VnodeId,
        deadlines: RangeInclusive<Millis>,
        after: Option<&[u8]>,
        at: &Snapshot,
    ) -> impl Iterator<Item = Result<Expiring, StoreError>> + use<> {
        let (place, (since, until)) = ((table.def.id, vnode), deadlines.into_inner());
        let (far, near) = floors(table, vnode, at);
        let (near, from) = (near.max(Slot::near(since).window().start), after.map(successor));
        let [far, near] = [(Section::Far, far), (Section::Near, near)].map(|(section, first)| {
            let span = self.timed(section, place, first..=until);
            self.scan(&span.starting_at(&from.clone().unwrap_or_default()), at)
        });
        let overlaps = move |due: &Due| {
            let window = due.slot.window();
            window.start <= until && since < window.end
        };
        let found = far.chain(near).filter(move |due| due.as_ref().ok().is_none_or(overlaps));
        found.map(|due| due.map(|due| Expiring { stored: due.stored, position: due.key }))
    }

    /// A lower bound of the deadlines that some rows of a vnode have after the second of `after`;
    /// `None` if there are none. It takes the vnode's lock.
    pub(crate) fn next_deadline(
        &self,
        table: &Table,
        vnode: VnodeId,
        after: Millis,
        is_wanted: &dyn Fn(&Bytes) -> bool,
        at: &Snapshot,
    ) -> Result<Option<Millis>, StoreError> {
        let first = |section: Section, from: Millis| {
            let mut skips = 0..MAX_SKIPPED;
            let stops =
                |due: &Due, is_own| skips.next().is_none() || is_own && is_wanted(&due.stored);
            self.first_time(section, (table.def.id, vnode), from, stops, at)
        };
        let (far, near) = floors(table, vnode, at);
        let next = Millis(Slot::near(after).window().start.0.saturating_add(NEAR_MS));
        let (near, far) = (first(Section::Near, near.max(next))?, first(Section::Far, far)?);
        let far = far.map(|opens| Millis(opens.0.saturating_add(MIN_WINDOW_MS)).max(next));
        Ok(near.into_iter().chain(far).min())
    }
}

/// Where scans of a vnode's windows and seconds may start.
fn floors(table: &Table, vnode: VnodeId, at: &Snapshot) -> (Millis, Millis) {
    let vnode = table.vnodes.lock(vnode);
    (vnode.schedule().far.floor(at.seqno()), vnode.schedule().near.floor(at.seqno()))
}
