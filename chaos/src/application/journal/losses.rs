//! Finds the lost writes of which the nodes keep no record, by the rule of `keep_discarded`: the
//! last write of a side is lost if a later one with another value had not seen it.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_types::DcId;
use tokio::time::Instant;

use super::{Effect, Entry, Journal, Row, Timeline};
use crate::history::FoundWrite;

/// A key and its sort key.
type Key<'a> = (&'a [u8], Option<&'a [u8]>);

/// What is known about the loss of a write, from the least to the most serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Loss {
    /// It was an ordinary overwrite, or its own client replaced it.
    Harmless,
    /// The next write may or may not have seen it.
    UnknownOrder,
    /// The client that replaced it may or may not be its own.
    UnknownClient,
    /// Likewise, because its request was not seen.
    UnseenClient,
    Certain,
}

/// A table, as far as the nodes have no record of its lost writes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unrecorded<'a> {
    pub(crate) table: &'a str,
    /// A typed table has no records. Otherwise a record lasts only as long as its value.
    pub(crate) is_typed: bool,
    pub(crate) default_ttl: Option<Duration>,
    /// When the records last began, if that was during the run.
    pub(crate) kept_since: Option<Instant>,
    /// When the records were listed.
    pub(crate) listed: Instant,
}

/// The writes of one key, item or field, in the order in which they began.
struct Slot<'a> {
    journal: &'a Journal,
    timeline: &'a Timeline<'a>,
    table: Unrecorded<'a>,
    entries: Vec<&'a Entry>,
    /// The positions of each datacenter's acknowledged writes that replace the value.
    sides: BTreeMap<DcId, Vec<usize>>,
}

impl Journal {
    /// The most serious loss of each key, with the winning and the lost write.
    pub(crate) fn losses<'a>(
        &'a self,
        table: Unrecorded<'a>,
        timeline: &'a Timeline<'a>,
    ) -> impl Iterator<Item = (Key<'a>, Loss, Vec<FoundWrite>)> {
        self.rows_of(table.table).filter_map(move |(row, entries)| {
            let slot = self.slot(row, entries, table, timeline)?;
            let (loss, lost, winner) = slot.worst()?;
            let key = (&row.key[..], row.sort_key.as_deref());
            let writes = vec![found(winner, "won", timeline), found(lost, "discarded", timeline)];
            Some((key, loss, writes))
        })
    }

    /// `None` if nothing can have been lost without a record.
    fn slot<'a>(
        &'a self,
        row: &Row,
        entries: &'a [Entry],
        mut table: Unrecorded<'a>,
        timeline: &'a Timeline<'a>,
    ) -> Option<Slot<'a>> {
        let first = timeline.dc(entries.first()?);
        entries.iter().find(|it| timeline.dc(it) != first)?;
        let mut entries = Vec::from_iter(entries);
        if row.sort_key.is_some() {
            // A field goes with its key, to which a table's default TTL does not apply.
            let whole = self.rows.get(&Row::new(&row.table, &row.key)).into_iter().flatten();
            entries.extend(whole.filter(|it| !matches!(it.effect, Effect::Assign { .. })));
            entries.sort_by_key(|it| it.attempt.began);
            table.default_ttl = table.default_ttl.filter(|_| !table.is_typed);
        }
        let has_passed = |it: &&Entry| table.deadline(it).is_some_and(|end| end <= table.listed);
        if !table.is_typed && !entries.iter().any(has_passed) {
            let is_early = |it: &Entry| table.kept_since.is_some_and(|at| it.attempt.began < at);
            let last = entries.iter().rfind(|it| is_early(it)).copied()?;
            // The records cover the writes that follow the early ones and their rivals.
            entries.retain(|it| is_early(it) || !self.has_seen(it, last, timeline));
        }
        let mut sides: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (at, entry) in entries.iter().enumerate() {
            if entry.replaces() && entry.is_acknowledged() {
                sides.entry(timeline.dc(entry)).or_default().push(at);
            }
        }
        Some(Slot { journal: self, timeline, table, entries, sides })
    }
}

impl Unrecorded<'_> {
    /// The deadline that a write gives its key.
    fn deadline(&self, write: &Entry) -> Option<Instant> {
        let ttl = match write.effect {
            Effect::Assign { ttl, .. } => ttl.or(self.default_ttl),
            Effect::Expire(ttl) => ttl,
            _ => None,
        };
        write.attempt.began.checked_add(ttl?)
    }

    /// Whether a later write that has not seen an assignment destroys its value.
    fn destroys(&self, winner: &Entry, lost: &Entry) -> bool {
        match (&winner.effect, &lost.effect) {
            (Effect::Assign { hash: new, .. }, Effect::Assign { hash: old, .. }) => {
                new.is_none() || new != old
            }
            // On a typed table, a delete removes only what it has seen.
            (Effect::Remove, Effect::Assign { .. }) => !self.is_typed,
            _ => false,
        }
    }
}

impl<'a> Slot<'a> {
    /// The most serious loss, the lost write and the winner.
    fn worst(&self) -> Option<(Loss, &'a Entry, &'a Entry)> {
        let mut worst = self.late_write();
        for (dc, side) in &self.sides {
            for (position, &at) in side.iter().enumerate() {
                let next = side.get(position + 1).copied();
                for other in self.sides.keys().filter(|other| *other != dc) {
                    let Some((loss, winner)) = self.against(at, next, *other) else { continue };
                    if loss <= worst.map_or(Loss::Harmless, |it| it.0) {
                        continue;
                    }
                    let loss = loss.min(self.journal.judge_loss(&self.entries, at, self.timeline));
                    if loss == Loss::Certain {
                        return Some((loss, self.entries[at], winner));
                    } else if loss > worst.map_or(Loss::Harmless, |it| it.0) {
                        worst = Some((loss, self.entries[at], winner));
                    }
                }
            }
        }
        worst
    }

    /// What another datacenter's later writes did to a write, whose own side replaced it at `next`.
    fn against(&self, at: usize, next: Option<usize>, other: DcId) -> Option<(Loss, &'a Entry)> {
        let (Self { journal, timeline, entries, table, .. }, write) = (self, self.entries[at]);
        let own = entries[at + 1..next.unwrap_or(entries.len())].iter().rfind(|it| {
            matches!(it.effect, Effect::Expire(_)) && timeline.dc(it) == timeline.dc(write)
        });
        let deadline = table.deadline(own.unwrap_or(&write));
        let side = &self.sides[&other];
        let later = &side[side.partition_point(|it| *it < at)..];
        let is_rival = |it: &usize| {
            deadline.is_none_or(|end| entries[*it].attempt.began < end)
                && !journal.has_seen(entries[*it], write, timeline)
                && !journal.is_truncated_between(table.table, [write, entries[*it]], timeline)
        };
        let rivals = &later[..later.partition_point(is_rival)];
        let (unaware, unknown) =
            rivals.split_at(rivals.partition_point(|it| timeline.has_missed(entries[*it], write)));
        let loses_to = |rival: Option<&usize>| {
            let rival = entries[*rival?];
            let is_replaced = next.is_some_and(|next| timeline.has_missed(entries[next], rival));
            (table.destroys(rival, write) && !is_replaced).then_some(rival)
        };
        let is_certain = |winner| {
            timeline.has_missed(write, winner)
                && !journal.may_be_truncated_between(table.table, [write, winner])
        };
        match loses_to(unaware.last()) {
            Some(winner) if is_certain(winner) => Some((Loss::Certain, winner)),
            winner => {
                let winner = winner.or_else(|| loses_to(unknown.first()));
                Some((Loss::UnknownOrder, winner.or_else(|| loses_to(unknown.last()))?))
            }
        }
    }

    /// A write without a reply may have run later, while its side was cut off, and then have won.
    fn late_write(&self) -> Option<(Loss, &'a Entry, &'a Entry)> {
        let Self { journal, timeline, entries, table, sides } = self;
        let mut open = entries.iter().filter(|it| !it.is_acknowledged());
        open.find_map(|&late| {
            let mut candidates = sides.values().flat_map(|side| {
                let before =
                    side.partition_point(|it| entries[*it].attempt.began < late.attempt.began);
                let cut_off = side[before..].iter().rfind(|it| {
                    timeline.opens(entries[**it], timeline.dc(late)) > entries[**it].attempt.began
                });
                side[..before].last().into_iter().chain(cut_off).map(|it| entries[*it])
            });
            let is_lost =
                |it: &&Entry| table.destroys(late, it) && !journal.has_seen(late, it, timeline);
            Some((Loss::UnknownOrder, candidates.find(is_lost)?, late))
        })
    }
}

fn found(write: &Entry, fate: &str, timeline: &Timeline<'_>) -> FoundWrite {
    FoundWrite {
        fate: fate.to_owned(),
        datacenter: timeline.dc_name(write).to_owned(),
        at_us: Some(timeline.start.at(write.attempt.ended).0),
        value: if let Effect::Assign { text, .. } = &write.effect {
            Some(text.clone())
        } else {
            None
        },
        difference: String::new(),
    }
}
