//! Groups a row's values by deadline, and builds the deltas that fold each group.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_types::{Hlc, Millis, ModuleId, Mutation, broken};

use super::Records;
use super::record::{Lifetime, Marks, Record};
use crate::renewal::Renewals;
use crate::write_contexts::{ranges, without_gaps};
use crate::{Context, CounterSet, Delta, Dot, DotSet, Entry, Row, RowVersion};

/// Folding postpones the expiry of a write by at most its TTL divided by this.
const TTL_DIVISOR: u64 = 16;

/// The most ranges in a record's `replaced`. Dropping dots there can only keep data visible.
const MAX_REPLACED_RANGES: usize = 256;

/// A planned replacement of several values of a row by their merged value.
#[derive(Clone, Debug)]
pub struct Fold {
    inputs: Vec<Entry>,
    expires: Option<Millis>,
    lifetime: Lifetime,
    context: Context,
    sources: DotSet,
    replaced: DotSet,
    renewals: DotSet,
    /// The records of the folded values that this one removes.
    earlier: Vec<Record>,
    /// Covers the parts of those that are left out.
    omitted: DotSet,
    module: Option<ModuleId>,
}

impl RowVersion {
    /// Plans final folds of the live values that `chosen` covers. No write will expire earlier, or later
    /// by more than `max_delay_ms` or a sixteenth of its TTL.
    #[must_use]
    pub fn plan_folds(&self, chosen: &Context, max_delay_ms: u64, now: Millis) -> Vec<Fold> {
        let (records, renewals) = (Records::of(&self.row), Renewals::of(&self.row));
        let values = self.row.live(now).filter(|entry| chosen.contains(entry.dot));
        let mut values = Vec::from_iter(values.map(|entry| (renewals.expiry_of(entry), entry)));
        values.sort_by_key(|(expires, _)| *expires);
        let mut folds: Vec<Fold> = Vec::new();
        for (expires, entry) in values {
            let since = |start: Millis| {
                let first_deadline = expires.unwrap_or_default();
                Lifetime {
                    first_deadline,
                    shortest_ttl_ms: first_deadline.0.saturating_sub(start.0),
                }
            };
            let lifetime = match records.get(entry.dot) {
                _ if expires != entry.expires => since(now),
                Some(record) => record.lifetime,
                None => since(entry.stamp.millis()),
            };
            let alone = Fold::of(entry, expires, lifetime);
            if !folds.last_mut().is_some_and(|last| last.try_extend(&alone, max_delay_ms)) {
                folds.push(alone);
            }
        }
        let has_parts = |it: &Entry| records.get(it.dot).is_some_and(Record::is_provisional);
        folds.retain(|fold| fold.inputs.len() > 1 || fold.inputs.iter().any(has_parts));
        for fold in &mut folds {
            fold.inputs.sort_by_key(|entry| entry.dot);
            fold.collect_sources(&self.row, &records);
            let removed = fold.removed(&self.row, &records);
            fold.context = self.context_replacing(&removed, &records);
            let earlier = records.all.iter().filter(|(dot, _)| removed.contains(*dot));
            fold.earlier = earlier.map(|(_, record)| record.clone()).collect();
            fold.omitted.clone_from(&records.replaced);
        }
        folds
    }

    /// A compact context that covers these entries, what they replaced, and no other entry.
    fn context_replacing(&self, removed: &DotSet, records: &Records) -> Context {
        let (mut lineage, mut staying, mut is_complete) =
            (removed.clone(), DotSet::default(), true);
        for entry in self.row.entries() {
            let written_with = self.row.write_contexts.get(entry.dot).map(Context::dots);
            let is_removed = removed.contains(entry.dot);
            is_complete &= !is_removed || written_with.is_some();
            let dots = if is_removed { &mut lineage } else { &mut staying };
            dots.insert(entry.dot);
            let sources = records.get(entry.dot).map(|record| &record.sources);
            written_with.into_iter().chain(sources).for_each(|more| dots.union_with(more));
        }
        // Writes to other keys leave gaps between the dots. A gap stays open where another entry
        // has replaced a value, or a replica that lacks that entry would be left with neither.
        let mut filler = self.row.reader_context(&self.clock).seen.counted();
        if is_complete {
            filler = filler.intersection(&without_gaps(&lineage));
        }
        lineage.union_with(&filler.difference(&staying));
        lineage.into()
    }
}

impl Fold {
    fn of(entry: &Entry, expires: Option<Millis>, lifetime: Lifetime) -> Self {
        let (context, sources, replaced, renewals, earlier, omitted) = Default::default();
        Self {
            inputs: vec![entry.clone()],
            expires,
            lifetime,
            context,
            sources,
            replaced,
            renewals,
            earlier,
            omitted,
            module: None,
        }
    }

    /// Also leaves out the parts that range tombstones hide.
    #[must_use]
    pub fn hiding(mut self, hidden: &DotSet) -> Self {
        self.omitted.union_with(hidden);
        self
    }

    /// Records the module that merges the values, for [rollbacks](crate::rollback); `None` for a
    /// function without modules.
    #[must_use]
    pub fn made_by(self, module: Option<ModuleId>) -> Self {
        Self { module, ..self }
    }

    fn marks(&self) -> Marks {
        let entries = self.merged_entries();
        // Equal values are folded without a call of the function.
        let is_merged = entries.windows(2).any(|pair| pair[0].value != pair[1].value);
        let is_input = |it: &&Record| entries.binary_search_by_key(&it.value, |it| it.dot).is_ok();
        let inputs = Vec::from_iter(self.earlier.iter().filter(is_input));
        Marks::new(self.module.filter(|_| is_merged), &inputs)
    }

    fn record_of(&self, input: &Entry) -> Option<&Record> {
        self.earlier.iter().find(|record| record.value == input.dot)
    }

    /// The parts of the earlier folds that `dots` covers.
    fn parts_in(&self, dots: &DotSet) -> DotSet {
        let folds = self.earlier.iter().filter(|fold| fold.overlaps(dots));
        let parts = folds.filter_map(Record::parts).flatten();
        parts.map(|part| part.dot).filter(|dot| dots.contains(*dot)).collect()
    }

    /// The inputs in dot order, with its remaining parts in place of a fold that has lost some.
    fn merged_entries(&self) -> Vec<Entry> {
        let open = |it: &Entry| {
            let remainder = self.record_of(it).and_then(|fold| fold.remainder(&self.omitted));
            remainder.unwrap_or_else(|| vec![it.clone()])
        };
        let mut entries = Vec::from_iter(self.inputs.iter().flat_map(open));
        entries.sort_by_key(|entry| entry.dot);
        entries.dedup_by_key(|entry| entry.dot);
        entries
    }

    /// Adds values that expire no earlier, unless that postpones a deadline too far.
    fn try_extend(&mut self, later: &Self, max_delay_ms: u64) -> bool {
        let first_deadline = self.lifetime.first_deadline.min(later.lifetime.first_deadline);
        let shortest_ttl_ms = self.lifetime.shortest_ttl_ms.min(later.lifetime.shortest_ttl_ms);
        let limit = first_deadline.plus(max_delay_ms.min(shortest_ttl_ms / TTL_DIVISOR));
        let fits = self.expires == later.expires
            || self.expires.is_some() && later.expires <= Some(limit)
            || broken(Mutation::FoldAcrossDeadlines);
        if fits {
            self.inputs.extend_from_slice(&later.inputs);
            self.expires = later.expires;
            self.lifetime = Lifetime { first_deadline, shortest_ttl_ms };
        }
        fits
    }

    fn collect_sources(&mut self, row: &Row, records: &Records) {
        let unknown = DotSet::default();
        for entry in &self.inputs {
            let written_with = row.write_contexts.get(entry.dot).map_or(&unknown, Context::dots);
            if let Some(earlier) = records.get(entry.dot) {
                // Readers of the earlier fold cover its context, so gaps within that may close.
                self.sources.union_with(&without_gaps(&earlier.sources).intersection(written_with));
                self.sources.union_with(&earlier.sources);
                self.replaced.union_with(&earlier.replaced);
                self.renewals.union_with(&earlier.renewals);
            } else {
                self.sources.insert(entry.dot);
                self.replaced.union_with(written_with);
            }
        }
        for Entry { dot, .. } in row.entries().iter().filter(|entry| entry.is_renewal()) {
            self.renewals.insert_counters(dot.actor, &CounterSet::up_to(dot.counter));
        }
    }

    /// The inputs, the superseded values, and the records of both. A final fold stays unless one input
    /// supersedes it, so that watchers notice its end.
    fn removed(&self, row: &Row, records: &Records) -> DotSet {
        let (inputs, mut removed) = (self.input_dots(), self.input_dots());
        let is_input =
            |dot| inputs.contains(row.entry(dot).and_then(Entry::describes_fold).unwrap_or(dot));
        for (dot, record) in &records.all {
            let is_superseded = match record.is_provisional() {
                true => records.has_no_part_left(record),
                false => records.replacing(row, record).any(is_input),
            };
            if row.entry(record.value).is_some()
                && (removed.contains(record.value) || is_superseded)
            {
                removed.insert(record.value);
                removed.insert(*dot);
            }
        }
        removed
    }

    fn input_dots(&self) -> DotSet {
        self.inputs.iter().map(|entry| entry.dot).collect()
    }

    /// A fold keeps the timestamp that readers saw on the merged value.
    fn stamp(&self) -> Hlc {
        self.merged_entries().iter().map(|entry| entry.stamp).max().unwrap_or_default()
    }

    /// The values to merge, as readers pass them: in dot order, and equal ones once.
    #[must_use]
    pub fn values(&self) -> Vec<Bytes> {
        let mut seen = BTreeSet::new();
        let values = self.merged_entries().into_iter().filter_map(|entry| entry.value);
        let values = values.skip(broken(Mutation::FoldDropsInput).into());
        values.filter(|value| seen.insert(value.clone())).collect()
    }

    /// The context of the folded value.
    #[must_use]
    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Whether every input and part is still live in `row`. Otherwise the fold must not be stored.
    #[must_use]
    pub fn applies_to(&self, row: &Row, now: Millis) -> bool {
        self.input_dots().is_subset(&row.live(now).map(|entry| entry.dot).collect())
            && self.parts_in(&Records::of(row).replaced).is_subset(&self.omitted)
    }

    /// The record of the folded value with the dot `value`. Replicas must apply both deltas
    /// atomically, the record first.
    #[must_use]
    pub fn record_delta(&self, dot: Dot, value: Dot) -> Delta {
        let mut replaced = self.replaced.clone();
        let (mut inputs, omitted) = (self.input_dots(), self.parts_in(&self.omitted));
        if !omitted.is_empty() {
            inputs.insert(value);
            replaced.union_with(&self.omitted);
        }
        let is_long = ranges(&replaced) > MAX_REPLACED_RANGES;
        let sources = self.sources.difference(&omitted);
        let record = Record {
            value,
            inputs,
            // Final folds may hold nothing but writes that another one has as parts.
            sources: if sources.is_empty() { self.sources.clone() } else { sources },
            parts: Bytes::new(),
            replaced: if is_long { replaced.base() } else { replaced },
            renewals: self.renewals.clone(),
            lifetime: self.lifetime,
            marks: self.marks(),
        };
        let (expires, value) = (Some(Record::EXPIRES), Some(record.to_bytes()));
        let entry = Entry { dot, stamp: self.stamp(), expires, value };
        Delta { entry, context: Context::default() }
    }

    /// The write of the merged [values](Self::values). Without a record it is an ordinary sibling.
    #[must_use]
    pub fn value_delta(&self, dot: Dot, merged: Bytes) -> Delta {
        let entry = Entry { dot, stamp: self.stamp(), expires: self.expires, value: Some(merged) };
        Delta { entry, context: self.context.clone() }
    }
}
