//! A collection pass: it visits the rows that the due index names for one vnode.
//!
//! Rows are judged in a snapshot and removed in batches, under the vnode lock and only while the
//! reports are valid. A crash may undo a batch, which is harmless, because its entries in the index
//! return with it. Compaction cannot collect, because the engine knows no clocks.

use std::ops::{Bound, Range};

use bytes::Bytes;
use meridian_crdt::{Actor, Dot, DotSet, Promise, Row};
use meridian_types::{KeyspaceId, Millis, NodeId, VnodeId};

use super::judgement::Judged;
use super::peer_reports::PeerReports;
use super::position::{Position, Walked};
use super::refile::{BATCH_ENTRIES, Moment, Refiler, RowsOf};
use super::removal::{Removal, Rule, Verdict};
use super::stability::Reporter;
use super::typed::{Reclaimed, Reclaiming, TypedPass};
use crate::cache::CollectionCaches;
use crate::due::read::Span;
use crate::engine::Engine;
use crate::engine::counters::Counters;
use crate::error::StoreError;
use crate::format::due::{Due, Section};
use crate::format::key::{PagePosition, successor};
use crate::mint::Minter;
use crate::tables::Tables;
use crate::tables::masks::Cleared;
use crate::tables::table::Table;
use crate::vnode::locks::Vnodes;
use crate::write::Writer;

/// A part of a pass.
#[derive(Clone, Debug)]
pub struct Collecting<'a> {
    /// The vnode's keyspace.
    pub keyspace: KeyspaceId,
    /// The vnode.
    pub vnode: VnodeId,
    /// All other replicas of the vnode.
    pub others: &'a [NodeId],
    /// The layout that says so.
    pub layout: u64,
    /// What nodes promise that hold the vnode no more and have written to it
    /// ([`crate::Store::parting_evidence`]).
    pub parted: &'a [(Actor, Promise)],
    /// Where the part before ended; `None` begins a pass.
    pub after: Option<PagePosition>,
    /// Most rows to look at.
    pub rows: usize,
    /// By how much wall clocks of the cluster may differ, in milliseconds.
    pub max_skew_ms: u64,
    /// The wall clock.
    pub now: Millis,
}

impl Collecting<'_> {
    /// The time up to which deadlines can be final, at best: they have passed on every clock.
    #[must_use]
    pub const fn expired(now: Millis, max_skew_ms: u64) -> Millis {
        Millis(now.0.saturating_sub(max_skew_ms.saturating_mul(3)))
    }
}

/// What a part of a pass did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Collected {
    /// Entries that were forgotten.
    pub entries: u64,
    /// Rows that are gone with them, or that had nothing but a context which the clock now has.
    pub rows: u64,
    /// Rows that have something to forget later.
    pub left: u64,
    /// Where to go on; `None` at the end, also where the pass had to stop: evidence is missing, or
    /// the vnode is fresh or rebuilding.
    pub next: Option<PagePosition>,
}

/// Runs collection passes.
pub(crate) struct Collector<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) tables: &'a Tables,
    pub(crate) minter: &'a Minter,
    pub(crate) caches: &'a CollectionCaches,
    pub(crate) writer: &'a Writer,
    pub(crate) counters: &'a Counters,
    pub(crate) reports: &'a PeerReports,
    pub(crate) reporter: Reporter<'a>,
    pub(crate) refiler: Refiler<'a>,
}

/// A part of a pass within one table.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) collector: &'a Collector<'a>,
    pub(super) table: &'a Table,
    pub(super) part: &'a Collecting<'a>,
    pub(super) judged: &'a Judged,
}

/// Why a part ends before its pass.
enum Stop {
    Paused(Position),
    /// The reports no longer hold.
    Void,
}

impl Collector<'_> {
    pub(crate) fn collect(
        &self,
        part: &Collecting<'_>,
        reclaiming: Option<Reclaiming<'_>>,
    ) -> Result<Reclaimed, StoreError> {
        let vnodes = self.tables.vnodes_with(part.keyspace, &[part.vnode])?;
        let mut done = Reclaimed::default();
        let Some(judged) = Judged::of(self, &vnodes, part, reclaiming)? else { return Ok(done) };
        self.note_part(&vnodes, part, &judged);
        for table in &self.tables.of_keyspace(part.keyspace, part.after.as_ref()) {
            let after = part.after.as_ref().filter(|(id, _)| *id == table.def.id);
            let from = after.and_then(|(_, bytes)| Position::from_bytes(bytes)).unwrap_or_default();
            let scope = Scope { collector: self, table, part, judged: &judged };
            match scope.collect(from, &mut done)? {
                None => continue,
                Some(Stop::Paused(at)) => done.collected.next = Some((table.def.id, at.to_bytes())),
                Some(Stop::Void) => {}
            }
            return Ok(done);
        }
        self.end_pass((&vnodes, part), &judged, &mut done.collected)?;
        Ok(done)
    }

    /// A pass proves that it has purged what stable clears mask only if it can find all of them.
    fn note_part(&self, vnodes: &Vnodes, part: &Collecting<'_>, judged: &Judged) {
        let tables = self.tables.of_keyspace(part.keyspace, None);
        let mut typed = tables.iter().filter(|table| table.is_typed());
        let is_complete = typed.all(|it| self.writer.due().is_complete(it.def.id, part.vnode));
        let none = DotSet::default();
        let stable = if is_complete { judged.horizon.stable() } else { &none };
        let mut vnode = vnodes.lock(part.vnode);
        match part.after {
            None => vnode.begin_pass(stable),
            Some(_) => vnode.gc.continue_pass(stable),
        }
    }

    fn end_pass(
        &self,
        (vnodes, part): (&Vnodes, &Collecting<'_>),
        judged: &Judged,
        done: &mut Collected,
    ) -> Result<(), StoreError> {
        if judged.reclaims {
            let is_stable = |dot| judged.horizon.stable().contains(dot);
            let trimmed = self.writer.trim_counter_history(vnodes, part.vnode, is_stable)?;
            done.entries += trimmed.removed;
            done.left += trimmed.kept;
        }
        self.refiler.find_first((vnodes, part.vnode), Section::Near, part.now)?;
        let mut vnode = vnodes.lock(part.vnode);
        if done.left > 0 {
            vnode.ask_for_pass();
        }
        vnode.end_pass(part.now);
        Ok(())
    }
}

impl Scope<'_> {
    /// Visits the table's due entries from a position on.
    fn collect(self, mut from: Position, done: &mut Reclaimed) -> Result<Option<Stop>, StoreError> {
        let Collector { engine, writer, refiler, .. } = self.collector;
        let place = (self.table, self.part.vnode);
        for span in self.spans() {
            loop {
                let span = span.clone().starting_at(&from.entry);
                if span.is_empty() {
                    break;
                }
                let moment = Moment::of(engine, &self.table.vnodes, self.part.vnode);
                let most = self.rows_left(done).clamp(1, BATCH_ENTRIES);
                let entries = writer.due().scan(&span, &moment.snapshot).take(most);
                let entries: Vec<Due> = entries.collect::<Result<_, _>>()?;
                let Some(last) = entries.last() else { break };
                if span.section == Section::Far {
                    refiler.refile(place, &entries, &moment)?;
                    done.visited += entries.len() as u64;
                } else if self.judged.holds_all_of(self.table) {
                    self.leave(entries.len() as u64, done);
                    break;
                } else if let Some(stop) = self.visit(&entries, &from, &moment, done)? {
                    return Ok(Some(stop));
                }
                from = Position::after(last);
                if self.rows_left(done) == 0 {
                    return Ok(Some(Stop::Paused(from)));
                }
                if entries.len() < most {
                    break;
                }
            }
        }
        Ok(None)
    }

    /// Leaves rows unread, for a pass that is due soon.
    fn leave(self, rows: u64, done: &mut Reclaimed) {
        done.collected.left += rows;
        done.is_retiring = true;
        self.table.vnodes.lock(self.part.vnode).leave_unread(self.part.now);
    }

    /// Leaves a row that is set aside. A clear may mask it, so the pass no longer proves that such
    /// rows are purged.
    fn skip(self, done: &mut Reclaimed) {
        done.collected.left += 1;
        if self.table.is_typed() {
            self.table.vnodes.lock(self.part.vnode).gc.continue_pass(&DotSet::default());
        }
    }

    fn rows_left(self, done: &Reclaimed) -> usize {
        self.part.rows.saturating_sub(usize::try_from(done.visited).unwrap_or(usize::MAX))
    }

    /// What is due, in the order of the index.
    fn spans(self) -> Vec<Span> {
        let (due, place) = (self.collector.writer.due(), (self.table.def.id, self.part.vnode));
        let vnode = self.table.vnodes.lock(self.part.vnode);
        let schedule = vnode.schedule();
        let (far, near) = (schedule.far.floor(u64::MAX), schedule.near.floor(u64::MAX));
        // An opened window adds seconds, which all come after its own time.
        let mut spans = vec![
            due.timed(Section::Far, place, far..=self.judged.closed),
            due.timed(Section::Near, place, near.min(far)..=self.judged.closed),
        ];
        if self.table.is_typed() {
            let retired = vnode.clock().dots().closings();
            spans.extend(
                retired.map(|(node, incarnation)| due.retired(place, Actor { node, incarnation })),
            );
        }
        spans.extend(Section::BY_ROW.map(|section| due.span(section, place.0, place.1)));
        spans
    }

    /// Judges the rows of some entries and settles them.
    fn visit(
        self,
        entries: &[Due],
        from: &Position,
        moment: &Moment,
        done: &mut Reclaimed,
    ) -> Result<Option<Stop>, StoreError> {
        let mut visit = Visit {
            scope: self,
            moment,
            cleared: Cleared::new(|dot| self.judged.is_known(dot)),
            typed: TypedPass::new(self, &moment.snapshot),
            removal: Removal::new(self, moment),
        };
        let (mut rows, mut paused) = (RowsOf::new(self.table, entries, &moment.snapshot), None);
        for due in entries {
            let walked = from.walked.as_ref().filter(|_| from.entry == due.key);
            let row = rows.take(due)?;
            let work = || row.map(|row| visit.entry((due, row), walked, done)).transpose();
            match self.table.set_aside.or_skip(&due.stored, work)?.flatten() {
                Some(position) => paused = position,
                None => self.skip(done),
            }
            if paused.is_some() || visit.removal.is_void() {
                break;
            }
        }
        visit.removal.flush(done)?;
        Ok(if visit.removal.is_void() { Some(Stop::Void) } else { paused.map(Stop::Paused) })
    }
}

/// The visit of some rows at one moment.
struct Visit<'a, K> {
    scope: Scope<'a>,
    moment: &'a Moment,
    cleared: Cleared<K>,
    typed: TypedPass<'a>,
    removal: Removal<'a>,
}

impl<K: Fn(Dot) -> bool> Visit<'_, K> {
    /// Visits the rows that an entry's row masks, and then that row. Returns where it has paused.
    fn entry(
        &mut self,
        (due, row): (&Due, Row),
        walked: Option<&Walked>,
        done: &mut Reclaimed,
    ) -> Result<Option<Position>, StoreError> {
        let sweep = self.typed.sweep_of(due, &row)?;
        // Only a sweep that had one stable head throughout needs no repetition.
        let dots = row.entries().iter().map(|entry| entry.dot);
        let head = (sweep.is_last && !sweep.ranges.is_empty()).then(|| DotSet::from_iter(dots));
        let head = head.filter(|head| walked.is_none_or(|it| it.head.as_ref() == Some(head)));
        let is_last = sweep.is_last && (head.is_some() || sweep.ranges.is_empty());
        let mut next = walked.map(|it| it.next.clone()).unwrap_or_default();
        for range in sweep.ranges {
            if !self.walk(range, (&mut next, is_last), done)? {
                let walked = Some(Walked { next, head });
                return Ok(Some(Position { entry: due.key.clone(), walked }));
            }
        }
        let verdict = self.judge(due.stored.clone(), row, done)?;
        let verdict = Verdict { due: Some(due.clone()), is_unswept: !is_last, ..verdict };
        self.removal.stage(verdict, done).map(|()| None)
    }

    /// Visits the rows of a range from `next` on, and returns whether it has reached the end.
    fn walk(
        &mut self,
        range: Range<Bytes>,
        (next, is_last): (&mut Bytes, bool),
        done: &mut Reclaimed,
    ) -> Result<bool, StoreError> {
        let (table, start) = (self.scope.table, range.start.max(next.clone()));
        if start >= range.end {
            return Ok(true);
        }
        let range = (Bound::Included(start), Bound::Excluded(range.end));
        for found in table.tree.scan(range, &self.moment.snapshot) {
            let (stored, value) = found.map_err(|cause| table.failed(next, cause))?;
            *next = successor(&stored);
            let judge = || self.judge(stored.clone(), table.decode(&stored, Some(value))?, done);
            // The head that masks a row which is set aside must be swept again.
            let verdict = table.set_aside.or_skip(&stored, judge)?;
            let verdict = verdict.ok_or_else(|| table.set_aside.error())?;
            self.removal.stage(Verdict { is_unswept: !is_last, ..verdict }, done)?;
            if self.scope.rows_left(done) == 0 || self.removal.is_void() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn judge(
        &mut self,
        stored: Bytes,
        row: Row,
        done: &mut Reclaimed,
    ) -> Result<Verdict, StoreError> {
        done.visited += 1;
        let Scope { table, judged, .. } = self.scope;
        if !table.is_typed() || row.entries().is_empty() {
            return Ok(Verdict::new(stored, row, Rule::Entries));
        }
        let cleared = &mut self.cleared;
        cleared.go_to(table, &stored, &self.moment.snapshot)?;
        let (rule, mut waits) = match judged.reclaims {
            true => self.typed.visit((&stored, &row), cleared, done)?,
            false => (Rule::Entries, true),
        };
        let entries = || row.entries().iter();
        waits |= entries().any(|entry| cleared.hides(entry) && !judged.is_known(entry.dot));
        let masked = entries().filter(|it| cleared.removes(it)).map(|it| it.dot).collect();
        Ok(Verdict { masked, waits, ..Verdict::new(stored, row, rule) })
    }
}
