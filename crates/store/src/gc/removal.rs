//! Removes the dead entries of judged rows, and settles their entries in the due index in the same
//! WAL batch.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_crdt::typed::{Subkey, goes_with_row};
use meridian_crdt::{ConflictPolicy, DotSet, Entry, Liveness, Renewals, Row, VnodeClock};
use meridian_lsm::WriteBatch;
use meridian_types::Millis;

use super::pass::Scope;
use super::refile::{BATCH_BYTES, BATCH_ENTRIES, Moment, value_bytes};
use super::typed::Reclaimed;
use crate::due::needs::{Slots, deadlines, is_annotated, written};
use crate::due::schedule;
use crate::error::StoreError;
use crate::format::due::{Due, Slot};
use crate::format::key::head_len;
use crate::watch::history::CollectedKeys;
use crate::watch::traces::is_label;
use crate::write::guard::VnodeGuard;

/// What may go of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    Nothing,
    /// Its tombstones, and its expired and masked entries.
    Entries,
    /// All of it, unless it has changed since it was judged.
    Whole,
}

/// A row as it was judged.
pub(super) struct Verdict {
    pub(super) stored: Bytes,
    pub(super) row: Row,
    pub(super) rule: Rule,
    /// The entries that clears allow to purge.
    pub(super) masked: DotSet,
    /// Whether what is left of a typed row needs a later pass.
    pub(super) waits: bool,
    /// The entry that led to it; `None` for a row that a sweep has found.
    pub(super) due: Option<Due>,
    /// Whether a later pass repeats the sweep of this row, or the one that found it.
    pub(super) is_unswept: bool,
}

impl Verdict {
    pub(super) fn new(stored: Bytes, row: Row, rule: Rule) -> Self {
        let masked = DotSet::default();
        Self { stored, row, rule, masked, waits: false, due: None, is_unswept: false }
    }

    /// Whether a sweep has found a row that is simply live.
    fn is_idle(&self) -> bool {
        self.due.is_none()
            && !self.waits
            && self.rule != Rule::Whole
            && self.masked.is_empty()
            && self.row.entries().iter().all(|entry| entry.value.is_some())
    }
}

/// What becomes of a row and its due entry.
struct Outcome {
    /// The row, if it changes.
    after: Option<Row>,
    dead: DotSet,
    keeps_entry: bool,
    loses_context: bool,
    /// The entries to add.
    slots: Slots,
    /// When the row was written, if it needs a later pass.
    waits_since: Option<Millis>,
}

/// Judged rows of one table that wait for their batch.
pub(super) struct Removal<'a> {
    scope: Scope<'a>,
    moment: &'a Moment,
    staged: BTreeMap<Bytes, Verdict>,
    bytes: usize,
    is_void: bool,
}

impl<'a> Removal<'a> {
    pub(super) const fn new(scope: Scope<'a>, moment: &'a Moment) -> Self {
        Self { scope, moment, staged: BTreeMap::new(), bytes: 0, is_void: false }
    }

    /// Whether the pass must stop: the reports have ceased to hold, or a row has been set aside.
    pub(super) const fn is_void(&self) -> bool {
        self.is_void
    }

    pub(super) fn stage(
        &mut self,
        verdict: Verdict,
        done: &mut Reclaimed,
    ) -> Result<(), StoreError> {
        if verdict.is_idle() {
            return Ok(());
        }
        let is_full = self.staged.len() >= BATCH_ENTRIES || self.bytes >= BATCH_BYTES;
        if is_full || self.staged.contains_key(&verdict.stored) {
            self.flush(done)?;
        }
        self.bytes += verdict.stored.len() + value_bytes(&verdict.row);
        self.staged.insert(verdict.stored.clone(), verdict);
        Ok(())
    }

    pub(super) fn flush(&mut self, done: &mut Reclaimed) -> Result<(), StoreError> {
        let Scope { collector, table, part, judged } = self.scope;
        let staged = std::mem::take(&mut self.staged);
        self.bytes = 0;
        if staged.is_empty() {
            return Ok(());
        }
        let mut vnode = collector.writer.lock(&table.vnodes, part.vnode)?;
        // The entries of a stream precede its rows.
        self.is_void |=
            !judged.still_holds(collector.reports, &vnode, part) || vnode.passing.stream.is_some();
        if self.is_void {
            return Ok(());
        }
        let mut settled = Vec::with_capacity(staged.len());
        for verdict in staged.values() {
            let outcome = table.set_aside.contain(&verdict.stored, || {
                let before = self.moment.latest((&vnode, table), &verdict.stored, &verdict.row)?;
                self.settle(verdict, &before, vnode.clock())
            });
            match outcome {
                // The next pass skips this row, and so stores the others.
                Err(StoreError::SetAside { .. }) => {
                    self.is_void = true;
                    return Ok(());
                }
                outcome => settled.push((verdict, outcome?)),
            }
        }
        let mut batch = self.index_batch(&mut vnode, &settled)?;
        let dead = settled.iter().map(|(verdict, it)| (&verdict.stored[..], &it.dead));
        let list = CollectedKeys(collector.engine.records());
        list.note_all((&mut batch, &*vnode), table.def.id, dead, part.now)?;
        let entries: u64 = settled.iter().map(|(_, it)| it.dead.len()).sum();
        if entries > 0 {
            vnode.note_agreed(&mut batch, &judged.agreed);
        }
        let changed =
            settled.iter().filter_map(|(it, to)| Some((&it.stored[..], to.after.as_ref()?)));
        let changed = Vec::from_iter(changed);
        if !changed.is_empty() {
            vnode.replace_rows(batch, table, &changed)?;
        } else if !batch.is_empty() {
            vnode.write_unseen(batch)?;
        }
        let rows = changed.iter().filter(|(_, row)| row.is_empty()).count() as u64;
        let waiting = settled.iter().filter(|(_, it)| it.waits_since.is_some()).count() as u64;
        done.collected.entries += entries;
        done.collected.rows += rows;
        done.collected.left += waiting;
        done.waiting += waiting;
        collector.counters.forgotten_entries.add_many(entries);
        collector.counters.forgotten_rows.add_many(rows);
        Ok(())
    }

    /// The changes of the due index. Additions come last, so that they win.
    fn index_batch(
        &self,
        vnode: &mut VnodeGuard<'_>,
        settled: &[(&Verdict, Outcome)],
    ) -> Result<WriteBatch, StoreError> {
        let (table, due) = (self.scope.table, self.scope.collector.writer.due());
        let (mut batch, mut heads) = (WriteBatch::new(), BTreeSet::new());
        for (verdict, outcome) in settled {
            if let Some(entry) = verdict.due.as_ref().filter(|_| !outcome.keeps_entry) {
                due.delete(&mut batch, entry);
            }
            if outcome.loses_context {
                due.delete_context(&mut batch, table.def.id, &verdict.stored);
            }
            if table.is_typed()
                && outcome.after.as_ref().unwrap_or(&verdict.row).entries().is_empty()
            {
                heads.extend(self.heads_of(&verdict.stored)?);
            }
        }
        for (verdict, Outcome { slots, waits_since, .. }) in settled {
            vnode.file_slots(&mut batch, (table, &verdict.stored), slots, *waits_since)?;
            if waits_since.is_some() {
                schedule(vnode, Slot::Waiting, *waits_since);
            }
        }
        for head in heads {
            // The rows were judged by these heads, so they are cached.
            if table.tree.get_latest(&head).map_err(|cause| table.failed(&head, cause))?.is_some() {
                vnode.file_slots(&mut batch, (table, &head), &[Slot::Waiting], None)?;
            }
        }
        Ok(batch)
    }

    /// The stored keys of the head rows that a typed row comes after.
    fn heads_of(&self, stored: &Bytes) -> Result<impl Iterator<Item = Bytes>, StoreError> {
        let key = head_len(stored).unwrap_or(stored.len());
        let field = self.scope.table.subkey(stored)?.and_then(|subkey| subkey.field);
        let field = field.map(|field| key + Subkey::head(Some(field)).to_bytes().len());
        let ends = std::iter::once(key).chain(field).filter(move |end| *end < stored.len());
        Ok(ends.map(move |end| stored.slice(..end)))
    }

    /// Decides on the present version of a row.
    fn settle(
        &self,
        verdict: &Verdict,
        before: &Row,
        clock: &VnodeClock,
    ) -> Result<Outcome, StoreError> {
        let Scope { collector, table, part, judged } = self.scope;
        let (stored, is_changed) = (&verdict.stored, before.entries() != verdict.row.entries());
        let (after, dead) = self.without_dead(verdict, before, clock)?;
        let slot = verdict.due.as_ref().map(|due| due.slot);
        let is_unswept = slot.is_some() && verdict.is_unswept;
        let waits = match table.is_typed() {
            true if is_changed || is_unswept => true,
            true => after.entries().iter().any(|entry| {
                verdict.waits
                    || entry.value.is_none()
                    || verdict.masked.contains(entry.dot) && judged.awaits_fold(table, before)
            }),
            false => {
                let renewals = Renewals::of(&after);
                after.entries().iter().any(|entry| judged.is_spent(&renewals, entry))
            }
        };
        let deadlines = deadlines(table, stored, &after);
        let keeps_entry = match slot {
            Some(slot @ Slot::Near(_)) => {
                let mut within = deadlines.iter().filter(|at| slot.window().contains(*at));
                within.any(|at| waits || *at > judged.closed)
            }
            Some(Slot::Counter(_)) => judged.awaits_retirement,
            Some(Slot::Sweep) => is_changed || is_unswept,
            Some(Slot::Context) => !after.context().is_empty(),
            Some(Slot::Waiting) => waits,
            Some(Slot::Far { .. } | Slot::History(_)) | None => false,
        };
        let is_revisited = match slot {
            Some(Slot::Context) => false,
            Some(_) => keeps_entry,
            None => verdict.is_unswept,
        };
        let mut slots = Slots::from_iter((waits && !is_revisited).then_some(Slot::Waiting));
        let (had_context, has_context) =
            (!before.context().is_empty(), !after.context().is_empty());
        slots.extend((has_context && !had_context).then_some(Slot::Context));
        // Blind writes do not know the deadlines that renewals and values give each other.
        if is_annotated(before) && (!dead.is_empty() || !waits && slot == Some(Slot::Waiting)) {
            let (due, since) = (collector.writer.due(), written(&after).unwrap_or_default());
            slots.extend(deadlines.iter().map(|at| match *at <= part.now {
                true => Slot::near(*at),
                false => due.slot_of(*at, since, stored),
            }));
        }
        // An entry that is added again may be written ahead of the batch, which must not delete it.
        let keeps_entry = keeps_entry || slot.is_some_and(|slot| slots.contains(&slot));
        let is_pending = waits
            || slots.contains(&Slot::Context)
            || keeps_entry && matches!(slot, Some(Slot::Counter(_) | Slot::Context));
        Ok(Outcome {
            waits_since: is_pending.then(|| self.waits_since(&after)),
            loses_context: had_context && !has_context,
            after: (after != *before).then_some(after),
            dead,
            keeps_entry,
            slots,
        })
    }

    /// When a row that waits became garbage: with its last write, or its last deadline so far.
    fn waits_since(&self, row: &Row) -> Millis {
        let now = self.scope.part.now;
        let passed = row.entries().iter().filter_map(|entry| entry.expires).filter(|at| *at <= now);
        passed.chain(written(row)).max().unwrap_or(now)
    }

    /// The row without its dead entries, and their dots.
    fn without_dead(
        &self,
        verdict: &Verdict,
        before: &Row,
        clock: &VnodeClock,
    ) -> Result<(Row, DotSet), StoreError> {
        let Scope { table, judged, .. } = self.scope;
        let (policy, subkey) = (table.policy(), table.subkey(&verdict.stored)?);
        let is_whole = verdict.rule == Rule::Whole && before.entries() == verdict.row.entries();
        let is_masked = |entry: &Entry| verdict.masked.contains(entry.dot);
        let renewals = Renewals::of(before);
        let is_dead = |entry: &Entry| match &subkey {
            _ if is_whole => true,
            // Watchers need time to read it.
            Some(_)
                if is_label(&verdict.stored)
                    && judged.now.since(entry.stamp.millis()) < judged.max_skew_ms =>
            {
                false
            }
            // Whether a typed value has expired depends on its head row and its siblings.
            Some(subkey) if entry.value.is_some() => {
                is_masked(entry) && !goes_with_row(subkey, entry)
            }
            // The folded item that this tombstone supersedes must go first.
            Some(_) if before.superseded_folds().contains(&entry.dot) => false,
            _ => judged.is_dead(policy, &renewals, entry) || is_masked(entry),
        };
        let stays = verdict.rule == Rule::Nothing || judged.awaits_fold(table, before);
        let (dead, kept): (Vec<&Entry>, Vec<&Entry>) =
            before.entries().iter().partition(|entry| !stays && is_dead(entry));
        let dead: DotSet = dead.iter().map(|entry| entry.dot).collect();
        if !table.is_typed() && !dead.is_empty() {
            let mut live = Liveness::of(policy, &verdict.stored, judged.closed).live(before);
            assert!(live.all(|it| !dead.contains(it.dot)), "the collector would drop a live value");
        }
        let mut after = Row::new(kept.into_iter().cloned(), before.context().clone());
        if policy == ConflictPolicy::Siblings || table.def.options.merge.is_some() {
            after.copy_write_contexts(before);
        }
        if policy == ConflictPolicy::Siblings {
            // What goes stays covered until the base covers it.
            after.remember(&dead.clone().into());
        }
        after.strip(clock);
        Ok((after, dead))
    }
}
