//! Collects the tombstones and expired entries that every replica durably has.
//!
//! A pass reads a snapshot, and locks the vnode for each row with garbage. It then rereads the row and
//! checks that the reports are still valid. A crash may undo part of a pass, which is harmless.
//! Compaction cannot collect, because the engine knows no clocks.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::{Horizon, goes_with_row};
use meridian_crdt::{
    Actor, ConflictPolicy, Dot, DotSet, Entry, Evidence, Promise, Row, VnodeClock,
};
use meridian_lsm::Snapshot;
use meridian_types::{Hlc, KeyspaceId, Millis, Mutation, NodeId, VnodeId, broken};

use super::peer_reports::PeerReports;
use super::stability::Reporter;
use super::typed::{Reclaimed, Reclaiming, TypedPass};
use crate::cache::CollectionCaches;
use crate::engine::Engine;
use crate::engine::counters::Counters;
use crate::error::StoreError;
use crate::format::key::PagePosition;
use crate::mint::Minter;
use crate::tables::Tables;
use crate::tables::masks::Cleared;
use crate::tables::table::Table;
use crate::vnode::gc_state::is_garbage;
use crate::vnode::locks::{Vnode, Vnodes};
use crate::watch::history::CollectedKeys;
use crate::watch::traces::is_label;
use crate::write::Writer;

/// A part of a walk.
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
    /// Where the part before ended; `None` begins a walk.
    pub after: Option<PagePosition>,
    /// Most rows to look at.
    pub rows: usize,
    /// By how much wall clocks of the cluster may differ, in milliseconds.
    pub max_skew_ms: u64,
    /// The wall clock.
    pub now: Millis,
}

/// What a part of a walk did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Collected {
    /// Entries that were forgotten.
    pub entries: u64,
    /// Rows that are gone with them, or that had nothing but a context which the clock now has.
    pub rows: u64,
    /// Rows that have something to forget later.
    pub left: u64,
    /// Where to go on; `None` at the end, also where the walk had to stop: evidence is missing, or
    /// the vnode is fresh or rebuilding.
    pub next: Option<PagePosition>,
}

/// Whether an entry of a row may be collected.
type IsDead<'a> = dyn Fn(&Row, &Entry) -> bool + 'a;

/// The table that a pass is in, the part that was asked for, and what may be collected.
type Pass<'a> = (&'a Table, &'a Collecting<'a>, &'a Judged);

/// What became of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It still has entries.
    Stays,
    /// It has none.
    Gone,
    /// The reports no longer hold, so the pass must stop.
    Void,
}

/// What may be forgotten now.
pub(super) struct Judged {
    /// This replica's own is the first.
    told: Vec<Arc<Evidence>>,
    /// What all of them have.
    agreed: VnodeClock,
    /// Whether this replica has every write in the reports.
    has_reported_writes: bool,
    stable: Hlc,
    /// A deadline up to this time is final: it has passed on every clock, and this replica has
    /// every renewal that was made before.
    pub(super) closed: Millis,
    now: Millis,
    max_skew_ms: u64,
    /// Whether the pass also frees the space of typed keys.
    reclaims: bool,
    /// See [`Reclaiming::rewrites`].
    pub(super) rewrites: bool,
    /// Empty while writes are missing here.
    pub(super) horizon: Horizon,
    /// Whether this replica has retired an incarnation that the horizon still counts.
    pub(super) awaits_retirement: bool,
}

impl Judged {
    fn is_known(&self, dot: Dot) -> bool {
        Evidence::is_known(self.told.iter().map(|told| &**told), dot)
    }

    /// Whether a row must keep its garbage, because that may supersede or renew a folded value. A
    /// replica that folded before it received a tombstone has the fold in the same report.
    fn awaits_fold(&self, table: &Table, row: &Row) -> bool {
        table.def.options.merge.is_some() && !self.has_reported_writes
            || row.has_split_fold(&DotSet::default(), self.closed)
            || row.superseded_folds().into_iter().any(|dot| {
                let is_awaited = |entry| self.awaits_renewal(row, entry);
                !self.is_known(dot) || row.entry(dot).is_some_and(is_awaited)
            })
    }

    fn awaits_renewal(&self, row: &Row, entry: &Entry) -> bool {
        row.entries().iter().any(|it| row.is_renewed_by(entry, it) && !self.is_known(it.dot))
    }

    fn is_dead(&self, policy: ConflictPolicy, row: &Row, entry: &Entry) -> bool {
        if let Some(renewal) = entry.renewal() {
            // A renewal leaves with the last of its versions, and waits for those that are late.
            let mut named =
                row.entries().iter().filter(|it| row.is_renewed_by(it, entry) && !it.is_renewal());
            return self.is_known(entry.dot)
                && renewal.dots().all(|dot| self.is_known(dot))
                && named.all(|version| self.is_dead(policy, row, version));
        }
        // A fold record leaves with its value.
        if let Some(value) = entry.describes_fold().and_then(|dot| row.entry(dot))
            && !(self.is_over(row, value) && self.is_known(value.dot))
        {
            return false;
        }
        if !self.is_over(row, entry) {
            return false;
        }
        let by_dot = || self.is_known(entry.dot);
        match policy {
            ConflictPolicy::Siblings | ConflictPolicy::Typed => {
                by_dot() || broken(Mutation::CollectAtOnce)
            }
            ConflictPolicy::Lww if broken(Mutation::CollectByDot) => by_dot(),
            ConflictPolicy::Lww => {
                // A life that begins on an empty disk does not know what was promised. Its stamps
                // are above these all the same, unless its clock is further off than clocks are.
                let settled = entry.stamp.millis().plus(2 * self.max_skew_ms) <= self.now;
                entry.stamp <= self.stable && settled
            }
        }
    }

    /// Whether the entry shows nothing to a reader by any clock of the cluster.
    fn is_over(&self, row: &Row, entry: &Entry) -> bool {
        entry.value.is_none()
            || row.expiry_of(entry).is_some_and(|at| at <= self.closed)
                && !self.awaits_renewal(row, entry)
    }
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
}

impl Collector<'_> {
    pub(crate) fn collect(
        &self,
        part: &Collecting<'_>,
        reclaiming: Option<Reclaiming<'_>>,
    ) -> Result<Reclaimed, StoreError> {
        let vnodes = self.tables.vnodes_with(part.keyspace, &[part.vnode])?;
        let mut done = Reclaimed::default();
        let Some(judged) = self.judge_evidence(&vnodes, part, reclaiming)? else {
            return Ok(done);
        };
        match part.after {
            None => vnodes.lock(part.vnode).gc.begin_pass(judged.horizon.stable()),
            Some(_) => vnodes.lock(part.vnode).gc.continue_pass(judged.horizon.stable()),
        }
        let walked = self.walk(part, &judged, &mut done).and_then(|holds| {
            if holds && judged.reclaims && done.collected.next.is_none() {
                let is_stable = |dot| judged.horizon.stable().contains(dot);
                let trimmed = self.writer.trim_counter_history(&vnodes, part.vnode, is_stable)?;
                done.collected.entries += trimmed.removed;
                done.collected.left += trimmed.kept;
            }
            Ok(holds)
        });
        let mut vnode = vnodes.lock(part.vnode);
        if walked.is_err() || done.collected.left > 0 {
            vnode.gc.set_garbage(true);
        }
        if walked? && done.collected.next.is_none() {
            let seqno = vnode.commit().seqno();
            vnode.gc.end_pass(seqno);
        }
        Ok(done)
    }

    fn judge_evidence(
        &self,
        vnodes: &Vnodes,
        part: &Collecting<'_>,
        reclaiming: Option<Reclaiming<'_>>,
    ) -> Result<Option<Judged>, StoreError> {
        let Some(heard) = self.reports.heard((part.keyspace, part.vnode), part.others, part.layout)
        else {
            return Ok(None);
        };
        let promised = self.minter.promise(part.now)?;
        let Some(own) = self.reporter.say(vnodes, part.vnode, promised) else { return Ok(None) };
        // Who holds the vnode no more does not know what was closed since.
        let closed = own.clock.clone();
        let parted = part.parted.iter().filter(|(life, _)| !closed.dots().is_closed(*life));
        let told: Vec<_> = [Arc::new(own)].into_iter().chain(heard).collect();
        let stable = Evidence::stable_stamp(told.iter().map(|told| &**told), parted.copied());
        let stable = reclaiming.map_or(stable, |it| stable.min(Hlc::new(it.pending_since, 0)));
        let mut clocks = told.iter().map(|told| told.clock.dots());
        let first = clocks.next().cloned().unwrap_or_default();
        let agreed: VnodeClock = clocks.fold(first, |all, clock| all.intersection(clock)).into();
        let clock = vnodes.clock(part.vnode);
        let reported = Evidence::closed_until(told.iter().map(|told| &**told), &clock);
        let (now, max_skew_ms) = (part.now, part.max_skew_ms);
        // The margin on the reports covers a renewal that waited between its read and its write.
        let closed =
            reported.0.saturating_sub(max_skew_ms).min(now.0.saturating_sub(3 * max_skew_ms));
        let horizon = reclaiming.and_then(|it| {
            let told: Vec<&Evidence> = told.iter().map(|told| &**told).collect();
            self.reporter.horizon(
                &vnodes.lock(part.vnode),
                (&told, &agreed),
                part.parted,
                it.reports,
            )
        });
        let horizon = horizon.unwrap_or_default();
        Ok(Some(Judged {
            awaits_retirement: clock.dots().closings().ne(horizon.stable().closings()),
            has_reported_writes: told.iter().all(|told| told.clock.is_covered_by(&clock)),
            reclaims: reclaiming.is_some(),
            rewrites: reclaiming.is_some_and(|it| it.rewrites),
            horizon,
            told,
            agreed,
            stable,
            closed: Millis(closed),
            now,
            max_skew_ms,
        }))
    }

    /// Runs a part of a pass, and returns whether the reports held throughout.
    fn walk(
        &self,
        part: &Collecting<'_>,
        judged: &Judged,
        done: &mut Reclaimed,
    ) -> Result<bool, StoreError> {
        let (snapshot, mut rows_left) = (self.engine.snapshot(), part.rows);
        for table in &self.tables.of_keyspace(part.keyspace, part.after.as_ref()) {
            if !self.walk_table((table, part, judged), &snapshot, &mut rows_left, done)? {
                return Ok(false);
            }
            if done.collected.next.is_some() {
                break;
            }
        }
        Ok(true)
    }

    fn walk_table(
        &self,
        pass @ (table, part, judged): Pass<'_>,
        snapshot: &Snapshot,
        rows_left: &mut usize,
        done: &mut Reclaimed,
    ) -> Result<bool, StoreError> {
        let (first, end) = self.tables.stored_range(part.vnode);
        let start = match &part.after {
            Some((last, key)) if *last == table.def.id => Bound::Excluded(key.clone()),
            _ => first,
        };
        let mut cleared = Cleared::new(|dot| judged.is_known(dot));
        let mut typed = (judged.reclaims && table.is_typed())
            .then(|| TypedPass::new((self, table), (part, judged), snapshot));
        let (mut rows, mut last) = (table.tree.scan((start, end), snapshot), Bytes::new());
        for stored in rows.by_ref() {
            let (key, value) = stored.map_err(|cause| table.failed(&last, cause))?;
            let row = table.decode(&key, Some(value))?;
            cleared.go_to(table, &key, snapshot)?;
            let outcome = match &mut typed {
                Some(typed) => typed.visit((&key, &row), &cleared, done)?,
                None => self.collect_entries(pass, (&key, &row), &cleared, &mut done.collected)?,
            };
            if outcome == Outcome::Void {
                return Ok(false);
            }
            (last, *rows_left) = (key, rows_left.saturating_sub(1));
            if *rows_left == 0 {
                done.collected.next = Some((table.def.id, last.clone()));
                break;
            }
        }
        if let Some(typed) = &mut typed {
            let next = done.collected.next.as_ref().and_then(|_| rows.next()).transpose();
            let next = next.map_err(|cause| table.failed(&last, cause))?;
            typed.pause(next.as_ref().map(|(key, _)| key), done)?;
        }
        Ok(true)
    }

    /// Collects a row's tombstones, and its expired and cleared entries.
    pub(super) fn collect_entries(
        &self,
        pass @ (table, _, judged): Pass<'_>,
        (key, row): (&Bytes, &Row),
        cleared: &Cleared<impl Fn(Dot) -> bool>,
        done: &mut Collected,
    ) -> Result<Outcome, StoreError> {
        // Revisit a row whose clear some replica lacks.
        let waits = |entry: &Entry| cleared.hides(entry) && !cleared.removes(entry);
        done.left += u64::from(cleared.waits() || row.entries().iter().any(waits));
        if !is_garbage(row) && !row.entries().iter().any(|entry| cleared.hides(entry)) {
            return Ok(Outcome::Stays);
        }
        let subkey = table.subkey(key)?;
        let is_dead = |row: &Row, entry: &Entry| match &subkey {
            // Watchers need time to read it.
            Some(_)
                if is_label(key) && judged.now.since(entry.stamp.millis()) < judged.max_skew_ms =>
            {
                false
            }
            // Whether a typed value has expired depends on its head row and its siblings.
            Some(subkey) if entry.value.is_some() => {
                cleared.removes(entry) && !goes_with_row(subkey, entry)
            }
            // The folded item that this tombstone supersedes must go first.
            Some(_) if row.superseded_folds().contains(&entry.dot) => false,
            _ => judged.is_dead(table.policy(), row, entry) || cleared.removes(entry),
        };
        self.forget(pass, key, &is_dead, done)
    }

    /// Removes the dead entries of one row.
    pub(super) fn forget(
        &self,
        (table, part, judged): Pass<'_>,
        key: &Bytes,
        is_dead: &IsDead<'_>,
        done: &mut Collected,
    ) -> Result<Outcome, StoreError> {
        let mut vnode = self.writer.lock(&table.vnodes, part.vnode)?;
        if !self.still_holds(&vnode, part, judged) {
            vnode.gc.set_garbage(true);
            return Ok(Outcome::Void);
        }
        let policy = table.policy();
        let before = table.row_now(key)?;
        let waits = judged.awaits_fold(table, &before);
        let (dead, kept): (Vec<Entry>, Vec<Entry>) =
            before.entries().iter().cloned().partition(|entry| !waits && is_dead(&before, entry));
        let mut after = Row::new(kept, before.context().clone());
        if policy == ConflictPolicy::Siblings || table.def.options.merge.is_some() {
            after.copy_write_contexts(&before);
        }
        if policy == ConflictPolicy::Siblings {
            // What goes stays covered until the base covers it.
            after.remember(&dead.iter().map(|entry| entry.dot).collect());
        }
        after.strip(vnode.clock());
        done.left += u64::from(is_garbage(&after));
        let outcome = if after.entries().is_empty() { Outcome::Gone } else { Outcome::Stays };
        if after == before {
            return Ok(outcome);
        }
        let dots = dead.iter().map(|entry| entry.dot).collect();
        CollectedKeys(self.engine.records()).note(&vnode, (table.def.id, key), &dots, part.now)?;
        vnode.replace_row((table, key), &after, (!dead.is_empty()).then_some(&judged.agreed))?;
        done.entries += dead.len() as u64;
        done.rows += u64::from(after.is_empty());
        self.counters.forgotten_entries.add_many(dead.len() as u64);
        self.counters.forgotten_rows.add_many(u64::from(after.is_empty()));
        Ok(outcome)
    }

    /// Whether the reports of a pass are still valid. Call it under the vnode lock, which a full
    /// sync takes after it has discarded them.
    pub(super) fn still_holds(
        &self,
        vnode: &Vnode,
        part: &Collecting<'_>,
        judged: &Judged,
    ) -> bool {
        let heard = self.reports.heard((part.keyspace, part.vnode), part.others, part.layout);
        let is_same = heard.is_some_and(|heard| {
            let used = judged.told.iter().skip(1);
            heard.len() == part.others.len()
                && heard.iter().zip(used).all(|(a, b)| Arc::ptr_eq(a, b))
        });
        is_same && vnode.is_proven()
    }
}
