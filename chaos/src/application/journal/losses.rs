//! Finds the lost writes of which the nodes keep no record, by the rule of `keep_discarded`: the
//! last write of a side is lost if a later one with another value had not seen it.
//! Equal values are left to `updates`, and writes that a fault held back to `late`.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_types::DcId;
use tokio::time::Instant;

use super::{Effect, Entry, Journal, Row, Timeline};
use crate::history::{Finding, FoundWrite};

/// A key and its sort key.
type Key<'a> = (&'a [u8], Option<&'a [u8]>);

/// A loss, the lost write and the winner.
pub(super) type Suspect<'a> = (Loss, &'a Entry, &'a Entry);

/// What the first of two concurrent writes does to the second, if it wins.
type Harm<'a> = &'a dyn Fn(&Entry, &Entry) -> Loss;

const LOST_UPDATE: &str = "both clients read the key and then wrote the same value, so one of \
    the two updates was lost";
const LATE_WRITE: &str = "a write that its client had already retried arrived late, and replaced \
    that client's newer write";

/// What is known about the loss of a write, from the least to the most serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Loss {
    /// It was an ordinary overwrite, or its own client replaced it.
    Harmless,
    /// The next write may or may not have seen it.
    UnknownOrder,
    /// A truncation may have removed it before the next write.
    UnknownTruncation,
    /// It may or may not be one of two updates that had the same result.
    UnknownRead,
    /// Its own process replaced it, which may or may not have failed over.
    UnknownFailover,
    /// Its own process replaced it, perhaps with the result of an older read.
    UnknownBasis,
    /// The client that replaced it may or may not be its own.
    UnknownClient,
    /// Likewise, because its request was not seen.
    UnseenClient,
    /// An earlier write, which its client had given up, may have landed after it.
    LateWrite,
    Certain,
}

/// A table, as far as the nodes have no record of its lost writes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unrecorded<'a> {
    pub(crate) table: &'a str,
    /// A typed table has no records. Otherwise a record lasts only as long as its value.
    pub(crate) is_typed: bool,
    /// A table with siblings keeps all concurrent values, but equal ones count as one.
    pub(crate) has_siblings: bool,
    pub(crate) default_ttl: Option<Duration>,
    /// When the records last began, if that was during the run.
    pub(crate) kept_since: Option<Instant>,
    /// When the records were listed.
    pub(crate) listed: Instant,
}

/// The writes of one key, item or field, in the order in which they began.
pub(super) struct Slot<'a> {
    pub(super) journal: &'a Journal,
    pub(super) timeline: &'a Timeline<'a>,
    pub(super) table: Unrecorded<'a>,
    pub(super) row: &'a Row,
    pub(super) entries: Vec<&'a Entry>,
    /// The positions of each datacenter's acknowledged writes that replace the value.
    pub(super) sides: BTreeMap<DcId, Vec<usize>>,
}

impl Journal {
    /// The most serious loss of each key, and its finding, to which the caller adds the key.
    pub(crate) fn losses<'a>(
        &'a self,
        table: Unrecorded<'a>,
        timeline: &'a Timeline<'a>,
    ) -> impl Iterator<Item = (Key<'a>, Loss, Finding)> {
        self.rows_of(table.table).filter_map(move |(row, entries)| {
            let slot = self.slot(row, entries, table, timeline);
            let equal = slot.worst(&|winner, lost| slot.lost_update(winner, lost));
            let (late, other) = match table.has_siblings {
                true => (None, None),
                false => (slot.late_write(), slot.unrecorded().and_then(|it| it.discarded())),
            };
            let all = [(equal, LOST_UPDATE), (other, ""), (late, LATE_WRITE)].into_iter();
            let all = all.filter_map(|(suspect, reason)| Some((suspect?, reason)));
            let ((loss, mut lost, mut winner), reason) = all.max_by_key(|it| it.0.0)?;
            if timeline.ran_after(lost, winner) {
                (lost, winner) = (winner, lost);
            }
            let key = (&row.key[..], row.sort_key.as_deref());
            let writes = vec![found(winner, "won", timeline), found(lost, "discarded", timeline)];
            Some((key, loss, Finding { key: String::new(), reason: reason.to_owned(), writes }))
        })
    }

    fn slot<'a>(
        &'a self,
        row: &'a Row,
        entries: &'a [Entry],
        mut table: Unrecorded<'a>,
        timeline: &'a Timeline<'a>,
    ) -> Slot<'a> {
        let mut entries = Vec::from_iter(entries);
        if row.sort_key.is_some() {
            // A field goes with its key, to which a table's default TTL does not apply.
            let whole = self.rows.get(&Row::new(&row.table, &row.key)).into_iter().flatten();
            entries.extend(whole.filter(|it| !matches!(it.effect, Effect::Assign { .. })));
            entries.sort_by_key(|it| it.attempt.began);
            table.default_ttl = table.default_ttl.filter(|_| !table.is_typed);
        }
        let sides = sides(&entries, timeline);
        Slot { journal: self, timeline, table, row, entries, sides }
    }
}

fn sides(entries: &[&Entry], timeline: &Timeline<'_>) -> BTreeMap<DcId, Vec<usize>> {
    let mut sides: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (at, entry) in entries.iter().enumerate() {
        if entry.replaces() && entry.is_acknowledged() {
            sides.entry(timeline.dc(entry)).or_default().push(at);
        }
    }
    sides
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
    pub(super) fn destroys(&self, winner: &Entry, lost: &Entry) -> bool {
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
    /// The writes whose conflicts the nodes have no record of, if there are any.
    fn unrecorded(&self) -> Option<Self> {
        let (Self { journal, timeline, table, .. }, mut entries) = (self, self.entries.clone());
        let has_passed = |it: &&Entry| table.deadline(it).is_some_and(|end| end <= table.listed);
        if !table.is_typed && !entries.iter().any(has_passed) {
            let is_early = |it: &Entry| table.kept_since.is_some_and(|at| it.attempt.began < at);
            let last = entries.iter().rfind(|it| is_early(it)).copied()?;
            // The records cover the writes that follow the early ones and their rivals.
            entries.retain(|it| is_early(it) || !journal.has_seen(it, last, timeline));
        }
        Some(Self { sides: sides(&entries, timeline), entries, ..*self })
    }

    /// The most serious loss of a write to one with another value.
    fn discarded(&self) -> Option<Suspect<'a>> {
        let harm = |winner: &Entry, lost: &Entry| match self.table.destroys(winner, lost) {
            true => Loss::Certain,
            false => Loss::Harmless,
        };
        self.worst(&harm).or_else(|| self.open_write())
    }

    fn worst(&self, harm: Harm<'_>) -> Option<Suspect<'a>> {
        let mut worst: Option<Suspect<'a>> = None;
        for (dc, side) in &self.sides {
            for (position, &at) in side.iter().enumerate() {
                let next = side.get(position + 1).copied();
                for other in self.sides.keys().filter(|other| *other != dc) {
                    let Some((loss, winner)) = self.against(at, next, *other, harm) else {
                        continue;
                    };
                    if loss <= worst.map_or(Loss::Harmless, |it| it.0) {
                        continue;
                    }
                    let loss = loss.min(self.journal.judge_loss(
                        self.row,
                        &self.entries,
                        at,
                        self.timeline,
                    ));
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
    fn against(
        &self,
        at: usize,
        next: Option<usize>,
        other: DcId,
        harm: Harm<'_>,
    ) -> Option<(Loss, &'a Entry)> {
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
            let loss = if is_replaced { Loss::Harmless } else { harm(rival, write) };
            (loss > Loss::Harmless).then_some((loss, rival))
        };
        match loses_to(unaware.last()) {
            Some((loss, winner)) if timeline.has_missed(write, winner) => {
                let is_unsure = journal.may_be_truncated_between(table.table, [write, winner]);
                Some((if is_unsure { Loss::UnknownTruncation } else { loss }, winner))
            }
            winner => {
                let winner = winner.or_else(|| loses_to(unknown.first()));
                Some((Loss::UnknownOrder, winner.or_else(|| loses_to(unknown.last()))?.1))
            }
        }
    }

    /// A write without a reply may have run later, while its side was cut off, and then have won.
    fn open_write(&self) -> Option<Suspect<'a>> {
        let Self { journal, timeline, entries, table, sides, .. } = self;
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
