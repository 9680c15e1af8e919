//! Finds the damage to one key of which the nodes keep no record.
//!
//! A write is discarded by the rule of `keep_discarded`: the last write of a side is lost if a later
//! one with another value had not seen it. Equal updates, late writes and undone deletes leave no
//! record on any table.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_types::DcId;
use tokio::time::Instant;

use super::clients::Reader;
use super::failover::Failovers;
use super::{
    Adds, Damage, Effect, Entry, Journal, Key, Loss, Removal, Row, Sight, Suspect, Timeline,
};
use crate::history::{Cause, FindingKind};

/// What the first of two concurrent writes does to the second, if it wins.
type Harm<'a> = &'a dyn Fn(&Entry, &Entry) -> Loss;

const LOST_UPDATE: &str = "both clients read the key and then wrote the same value, so one of \
    the two updates was lost";
const LATE_WRITE: &str = "a write that its client had already retried arrived late, and replaced \
    that client's newer write";
const MISSED_WRITE: &str = "the delete had not seen an earlier write, which brought the key back";
const BUILT_ON_DELETED: &str = "a later write built on the value that had already been deleted";

/// A table, as far as the nodes have no record of its lost writes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unrecorded<'a> {
    pub(crate) table: &'a str,
    /// A typed table has no records. Otherwise a record lasts only as long as its value.
    pub(crate) is_typed: bool,
    /// A table with siblings keeps all concurrent values, but equal ones count as one.
    pub(crate) has_siblings: bool,
    /// Whether its merge function says that two equal values mean the same as one.
    pub(crate) has_lattice: bool,
    pub(crate) default_ttl: Option<Duration>,
    /// When the records last began, if that was during the run.
    pub(crate) kept_since: Option<Instant>,
    /// When the records were listed.
    pub(crate) listed: Instant,
    /// The keys that have a record.
    pub(crate) recorded: &'a BTreeSet<Key>,
}

/// The writes of one key, item or field, in the order in which they began.
pub(super) struct Slot<'a> {
    journal: &'a Journal,
    timeline: &'a Timeline<'a>,
    table: Unrecorded<'a>,
    row: &'a Row,
    /// The writes of the key that an item or field is part of.
    whole: &'a [Entry],
    entries: Vec<&'a Entry>,
    /// The positions of each datacenter's acknowledged writes that replace the value.
    sides: BTreeMap<DcId, Vec<usize>>,
    /// The removals that may or may not have taken any one write.
    unsure: Vec<&'a Entry>,
    /// Whether the table discarded a write of the key. `None` if its records may lack one.
    has_discarded: Option<bool>,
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
    pub(super) fn deadline(&self, write: &Entry) -> Option<Instant> {
        let ttl = match write.effect {
            Effect::Assign { ttl, .. } => ttl.or(self.default_ttl),
            Effect::Expire(ttl) => ttl,
            _ => None,
        };
        write.attempt.began.checked_add(ttl?)
    }

    /// Whether the nodes have no record of the conflicts of these writes.
    fn lacks_records(&self, entries: &[&Entry]) -> bool {
        let has_passed = |it: &&Entry| self.deadline(it).is_some_and(|end| end <= self.listed);
        self.is_typed || entries.iter().any(has_passed)
    }

    /// Whether a write is from before the records began.
    fn is_early(&self, write: &Entry) -> bool {
        self.kept_since.is_some_and(|at| write.attempt.began < at)
    }
}

impl<'a> Slot<'a> {
    /// `None` if one datacenter alone wrote the key, and none of its writes can have landed late.
    pub(super) fn new(
        journal: &'a Journal,
        row: &'a Row,
        own: &'a [Entry],
        mut table: Unrecorded<'a>,
        timeline: &'a Timeline<'a>,
    ) -> Option<Self> {
        let whole = row.sort_key.as_ref().map(|_| journal.entries(&Row::new(&row.table, &row.key)));
        let whole = whole.unwrap_or_default();
        // A field goes with its key.
        let ends_fields = |it: &&Entry| !it.effect.is_update() && !it.adds();
        let (all, first) = (own.iter().chain(whole.iter().filter(ends_fields)), own.first()?);
        let may_conflict = |it: &Entry| {
            timeline.dc(it) != timeline.dc(first)
                || it.may_replace() && timeline.lands_by(it).is_some()
        };
        all.clone().any(may_conflict).then_some(())?;
        let mut entries = Vec::from_iter(all);
        entries.sort_by_key(|it| it.order());
        // A table's default TTL does not apply to fields.
        table.default_ttl = table.default_ttl.filter(|_| !table.is_typed || row.sort_key.is_none());
        let is_recorded = !table.lacks_records(&entries) && !table.is_early(entries[0]);
        let has_discarded =
            is_recorded.then(|| table.recorded.contains(&(row.key.clone(), row.sort_key.clone())));
        let sides = sides(&entries, timeline);
        let is_unsure = |it: &&Entry| {
            it.effect.removes_some()
                || matches!(it.effect, Effect::Remove(_)) && !it.is_acknowledged()
        };
        let unsure = entries.iter().copied().filter(is_unsure).collect();
        Some(Self { journal, timeline, table, row, whole, entries, sides, unsure, has_discarded })
    }

    /// The most serious lost write, and the most serious undone delete.
    pub(super) fn damage(self) -> impl Iterator<Item = Damage> {
        let timeline = self.timeline;
        let lost = self.lost_write().map(|((loss, mut lost, mut winner), reason, cause)| {
            if timeline.ran_after(lost, winner) {
                (lost, winner) = (winner, lost);
            }
            let writes = [winner.found("won", timeline), lost.found("discarded", timeline)];
            let loss = loss.min(self.journal.unless_blind([lost, winner], timeline));
            Damage::new(self.row, FindingKind::DiscardedWrites, loss, reason, writes)
                .caused_by(cause)
        });
        let undone = self.undone_delete().map(|((loss, delete, write), reason)| {
            let writes = [write.found("survived", timeline), delete.found("undone", timeline)];
            let loss = loss.min(self.journal.unless_blind([delete, write], timeline));
            Damage::new(self.row, FindingKind::UndoneDeletes, loss, reason, writes)
        });
        lost.into_iter().chain(undone)
    }

    /// The most that can be said about a write that a pop or the like may have removed by then.
    fn unless_removed(&self, write: &Entry, by: Instant) -> Loss {
        let earlier = &self.unsure[..self.unsure.partition_point(|it| it.attempt.began < by)];
        match earlier.iter().rev().any(|it| self.timeline.may_follow(it, write)) {
            true => Loss::UnknownChange,
            false => Loss::Certain,
        }
    }

    fn lost_write(&self) -> Option<(Suspect<'a>, &'static str, Option<Cause>)> {
        let (late, other) = match self.table.has_siblings {
            _ if self.table.has_lattice => return None,
            true => (None, None),
            false => (self.late_write(), self.unrecorded().and_then(|it| it.discarded())),
        };
        let equal = self.worst(&|winner, lost| self.lost_update(winner, lost));
        let all = [
            (equal, LOST_UPDATE, None),
            (other, "", None),
            (late, LATE_WRITE, Some(Cause::LateWrite)),
        ];
        all.into_iter()
            .filter_map(|(it, reason, cause)| Some((it?, reason, cause)))
            .max_by_key(|it| it.0.0)
    }

    /// Whether a write removes the earlier ones that it has not seen. `None` if that is not known.
    fn wins_by_time(&self, write: &Entry) -> Option<bool> {
        let is_of_whole = self.whole.as_ptr_range().contains(&std::ptr::from_ref(write));
        match write.effect {
            _ if self.table.is_typed || self.table.has_siblings || is_of_whole => Some(false),
            Effect::Assign { .. } | Effect::Remove(Removal::Written) => Some(true),
            Effect::Remove(Removal::IfFound) => self.has_discarded,
            _ => Some(false),
        }
    }

    /// What a later write that has not seen an assignment does to its value.
    fn harm(&self, winner: &Entry, lost: &Entry) -> Loss {
        let destroys = match (&winner.effect, &lost.effect) {
            (Effect::Assign { hash: new, .. }, Effect::Assign { hash: old, .. }) => {
                Some(new.is_none() || new != old)
            }
            (Effect::Remove(_), Effect::Assign { .. }) => self.wins_by_time(winner),
            _ => Some(false),
        };
        destroys.map_or(Loss::UnknownDelete, |it| if it { Loss::Certain } else { Loss::Harmless })
    }

    /// The writes whose conflicts the nodes have no record of, if there are any.
    fn unrecorded(&self) -> Option<Self> {
        let (Self { journal, timeline, table, .. }, mut entries) = (self, self.entries.clone());
        if !table.lacks_records(&entries) {
            let last = entries.iter().rfind(|it| table.is_early(it)).copied()?;
            // The records cover the writes that follow the early ones and their rivals.
            entries.retain(|it| table.is_early(it) || !journal.has_seen(it, last, timeline));
        }
        Some(Self {
            sides: sides(&entries, timeline),
            entries,
            unsure: self.unsure.clone(),
            ..*self
        })
    }

    /// The most serious loss of a write to one with another value.
    fn discarded(&self) -> Option<Suspect<'a>> {
        self.worst(&|winner, lost| self.harm(winner, lost)).or_else(|| self.open_write())
    }

    fn worst(&self, harm: Harm<'_>) -> Option<Suspect<'a>> {
        let failovers = Failovers { journal: self.journal, timeline: self.timeline };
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
                    let meet = self.timeline.meet([self.entries[at], winner]);
                    let loss = loss
                        .min(self.unless_removed(self.entries[at], meet))
                        .min(self.unless_removed(winner, meet))
                        .min(failovers.judge_loss(self.row, &self.entries, at));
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
                && !journal.truncations.is_between(table.table, [write, entries[*it]], timeline)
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
                let is_unsure = journal.truncations.may_be_between(table.table, [write, winner]);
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
        let Self { journal, timeline, entries, sides, .. } = self;
        let mut open = entries.iter().filter(|it| it.replaces() && !it.is_acknowledged());
        open.find_map(|&late| {
            let mut candidates = sides.values().flat_map(|side| {
                let before =
                    side.partition_point(|it| entries[*it].attempt.began < late.attempt.began);
                let cut_off = side[before..].iter().rfind(|it| {
                    timeline.opens(entries[**it], timeline.dc(late)) > entries[**it].attempt.began
                });
                side[..before].last().into_iter().chain(cut_off).map(|it| entries[*it])
            });
            let is_lost = |it: &&Entry| {
                self.harm(late, it) > Loss::Harmless && !journal.has_seen(late, it, timeline)
            };
            Some((Loss::UnknownOrder, candidates.find(is_lost)?, late))
        })
    }

    /// What is lost if two concurrent writes are equal. Blind ones lose nothing, and neither do
    /// two fills of a missing key or two attempts at one write.
    fn lost_update(&self, second: &Entry, first: &Entry) -> Loss {
        let most = match (&first.effect, &second.effect) {
            (Effect::Assign { hash: a, .. }, Effect::Assign { hash: b, .. }) => match a.zip(*b) {
                _ if second.has_id_of(first) => return Loss::Harmless,
                Some((a, b)) if a != b => return Loss::Harmless,
                Some(_) if !self.timeline.is_overtaken(first, second) => Loss::Certain,
                _ => Loss::UnknownRead,
            },
            _ => return Loss::Harmless,
        };
        let basis = |write, counts: &dyn Fn(Reader, Instant) -> bool| {
            self.follows_read(write, counts).max(self.starts_count(write, counts))
        };
        let any = |write| basis(write, &|_, _| true);
        if !second.has_process_of(first) {
            return most.min(any(first)).min(any(second));
        }
        // One process makes two updates only with a read for each.
        let is_near = |it: Reader| self.timeline.dc_of(it.node) == Some(self.timeline.dc(second));
        let again = basis(second, &|it, at| is_near(it) && at > first.attempt.ended);
        let near = basis(second, &|it, _| is_near(it));
        let far = basis(first, &|it, _| !is_near(it));
        most.min(again.min(any(first)).max(near.min(far)))
    }

    /// A number that is written to a missing key fills a cache, or is a counter's first increment.
    /// So does one inside a document.
    fn starts_count(&self, write: &Entry, counts: impl Fn(Reader, Instant) -> bool) -> Loss {
        let may_count = matches!(write.effect, Effect::Assign { may_hold_count: true, .. });
        let clients = &self.journal.clients;
        let found_nothing = clients.reads_before(self.row, write).any(|(reader, at)| {
            matches!(reader.sight, Sight::Absent | Sight::Empty)
                && counts(reader, at)
                && clients.may_be_from(write, reader.process, at)
        });
        if may_count && found_nothing { Loss::UnknownCount } else { Loss::Harmless }
    }

    /// Whether the client of a write had read a value of its key, in a read that `counts`.
    fn follows_read(&self, write: &Entry, counts: impl Fn(Reader, Instant) -> bool) -> Loss {
        let side = &self.sides[&self.timeline.dc(write)];
        let before =
            side.partition_point(|it| self.entries[*it].attempt.began <= write.attempt.began);
        // A read from before the client's previous write may have served only that one.
        let earlier = if write.process().is_some() { &side[..before] } else { &[] };
        let previous = earlier.iter().map(|it| self.entries[*it]).rfind(|it| {
            !std::ptr::eq(*it, write)
                && it.has_process_of(write)
                && it.attempt.ended <= write.attempt.began
        });
        let clients = &self.journal.clients;
        let reads = clients.reads_before(self.row, write);
        let reads = Vec::from_iter(reads.filter(|&(reader, at)| {
            counts(reader, at) && clients.may_be_from(write, reader.process, at)
        }));
        let is_own = |it: Reader| it.process.is_some() && it.process == write.process();
        let last = |sight| {
            reads.iter().filter(|(it, _)| it.sight == sight && is_own(*it)).map(|it| it.1).max()
        };
        let (absent, empty) = (last(Sight::Absent), last(Sight::Empty));
        let judge = |&(reader, at): &(Reader, Instant)| {
            let is_fresh = previous.is_none_or(|it| it.attempt.ended <= at) && empty < Some(at);
            match reader.sight {
                Sight::Absent | Sight::Empty => Loss::Harmless,
                _ if absent >= Some(at) => Loss::Harmless,
                Sight::Value if is_own(reader) && is_fresh => Loss::Certain,
                _ => Loss::UnknownRead,
            }
        };
        reads.iter().map(judge).max().unwrap_or(Loss::Harmless)
    }

    /// The most serious case of a write that landed after one that was sent later.
    fn late_write(&self) -> Option<Suspect<'a>> {
        (0..self.entries.len()).filter_map(|at| self.undone_by(at)).max_by_key(|it| it.0)
    }

    fn undone_by(&self, at: usize) -> Option<Suspect<'a>> {
        let (Self { journal, timeline, entries, table, .. }, late) = (self, self.entries[at]);
        let until = late.may_replace().then(|| timeline.lands_by(late))??;
        let later = &entries[at + 1..];
        let meanwhile = later[..later.partition_point(|it| it.attempt.began < until)].iter();
        let meanwhile = meanwhile.copied().filter(|it| {
            // The replies of one node do not tell which request it ran first.
            let has_overtaken =
                it.attempt.node != late.attempt.node && it.attempt.ended < late.attempt.ended;
            it.is_acknowledged() && it.may_replace() && (has_overtaken || !late.is_acknowledged())
        });
        let lost = meanwhile.clone().next_back().filter(|it| differ(late, it))?;
        if meanwhile.clone().any(|it| it.is_known_as(late, timeline)) {
            return None;
        }
        let is_retried = meanwhile.clone().any(|it| it.has_process_of(late) && !differ(late, it));
        let is_certain = is_retried
            && late.is_acknowledged()
            && lost.has_process_of(late)
            && timeline.ran_after(late, lost)
            && self.harm(late, lost) == Loss::Certain
            && !journal.truncations.may_be_between(table.table, [late, late]);
        // A client that waits for its reply makes an ordinary overwrite.
        let may_have_given_up = !late.is_acknowledged()
            || late.attempt.sender.closed.is_some()
            || is_retried
            || journal.clients.may_be_from(lost, late.process(), late.attempt.began);
        let loss = if is_certain { Loss::Certain } else { Loss::LateWrite };
        may_have_given_up.then_some((loss, lost, late))
    }

    /// The most serious case of a key that was back after an acknowledged delete.
    fn undone_delete(&self) -> Option<(Suspect<'a>, &'static str)> {
        let Self { timeline, entries, sides, .. } = self;
        // By datacenter and by whether they were acknowledged, the additions so far.
        let mut added: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        // By datacenter, the updates that need a value. `sides` has the assignments.
        let mut extending: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for (at, entry) in entries.iter().enumerate().filter(|(_, it)| it.is_acknowledged()) {
            if matches!(entry.effect, Effect::Update { adds: Adds::Maybe | Adds::ToValue, .. }) {
                extending.entry(timeline.dc(entry)).or_default().push(at);
            }
        }
        let mut worst: Option<(Suspect<'a>, _)> = None;
        for (at, &entry) in entries.iter().enumerate() {
            let dc = timeline.dc(entry);
            match entry.effect {
                _ if entry.adds() => {
                    added.entry((dc, entry.is_acknowledged())).or_default().push(at);
                    continue;
                }
                Effect::Remove(Removal::Popped) => continue,
                // One doubt is enough.
                Effect::Remove(Removal::Partial) if worst.is_some() => continue,
                Effect::Remove(_) if entry.is_acknowledged() => {}
                _ => continue,
            }
            // Writes that overlap the delete may be taken in either order.
            let earlier = added.iter().filter(|(it, _)| it.0 != dc).filter_map(|(_, all)| {
                let write =
                    *all.iter().rfind(|it| entries[**it].attempt.ended <= entry.attempt.began)?;
                Some((self.outlives(write, at), write, MISSED_WRITE))
            });
            let later = sides.iter().chain(&extending).filter(|(it, _)| **it != dc);
            let later = later.filter_map(|(_, side)| {
                let next =
                    side.partition_point(|it| entries[*it].attempt.began < entry.attempt.ended);
                let write = *side.get(next).filter(|it| entries[**it].adds())?;
                Some((self.restores(write, at), write, BUILT_ON_DELETED))
            });
            for (loss, write, reason) in earlier.chain(later) {
                let most = entry.certainty().min(entries[write].certainty());
                let found = ((loss.min(most), entry, entries[write]), reason);
                if found.0.0 == Loss::Certain {
                    return Some(found);
                } else if found.0.0 > worst.map_or(Loss::Harmless, |it| it.0.0) {
                    worst = Some(found);
                }
            }
        }
        worst
    }

    /// Whether the write at one position outlived a later delete that had not seen it.
    fn outlives(&self, write_at: usize, delete_at: usize) -> Loss {
        let [write, delete] = [write_at, delete_at].map(|it| self.entries[it]);
        let most = match self.wins_by_time(delete) {
            Some(true) => return Loss::Harmless,
            _ if self.journal.has_seen(delete, write, self.timeline) => return Loss::Harmless,
            None => Loss::UnknownDelete,
            _ if write.is_acknowledged() && self.timeline.has_missed(delete, write) => {
                Loss::Certain
            }
            _ => Loss::UnknownOrder,
        };
        most.min(self.lasts(write_at, delete_at, false))
    }

    /// Whether the write at one position applied, or was computed, only because its datacenter
    /// lacked an earlier delete. Any other write would have created the key anyway.
    fn restores(&self, write_at: usize, delete_at: usize) -> Loss {
        let [write, delete] = [write_at, delete_at].map(|it| self.entries[it]);
        let Self { journal, timeline, .. } = self;
        let is_stale = |it: Reader, at| {
            at >= delete.attempt.ended && timeline.dc_of(it.node) != Some(timeline.dc(delete))
        };
        let basis = match write.effect {
            _ if journal.has_seen(write, delete, timeline) => return Loss::Harmless,
            Effect::Assign { needs_value: true, .. } | Effect::Update { .. } => Loss::Certain,
            // An `APPEND` writes the old value again, if there was one.
            Effect::Assign { hash: None, .. } => {
                self.follows_read(write, is_stale).max(Loss::UnknownRead)
            }
            _ => self.follows_read(write, is_stale),
        };
        let most = if timeline.has_missed(write, delete) { basis } else { Loss::UnknownOrder };
        if basis == Loss::Harmless {
            basis
        } else {
            most.min(self.lasts(write_at, delete_at, true))
        }
    }

    /// Whether a write's value was still there when it met a delete. If `is_renewed`, its own side's
    /// further assignments count as the same value.
    fn lasts(&self, write_at: usize, delete_at: usize, is_renewed: bool) -> Loss {
        let Self { journal, timeline, entries, table, sides, .. } = self;
        let pair @ [write, delete] = [write_at, delete_at].map(|it| entries[it]);
        let (meet, side) = (timeline.meet(pair), sides.get(&timeline.dc(delete)));
        // A further write of the deleting side is judged in its place, if it can replace this one.
        let is_rival = matches!(write.effect, Effect::Assign { .. }) && !table.has_lattice;
        let next = side.and_then(|side| side.get(side.partition_point(|it| *it <= delete_at)));
        if next
            .map(|it| entries[*it])
            .is_some_and(|it| it.attempt.began < meet && (is_rival || !it.adds()))
        {
            return Loss::Harmless;
        }
        let (mut loss, mut deadline) = (Loss::Certain, table.deadline(write));
        let later = entries[write_at + 1..].iter().take_while(|it| it.attempt.began < meet);
        for &it in later.filter(|it| it.is_acknowledged() && !std::ptr::eq(**it, delete)) {
            let is_own = timeline.dc(it) == timeline.dc(write);
            match it.effect {
                Effect::Expire(_) if is_own => deadline = table.deadline(it),
                Effect::Assign { .. } if is_own && is_renewed => deadline = table.deadline(it),
                _ if !it.replaces() => {}
                _ if journal.has_seen(it, write, timeline) => return Loss::Harmless,
                _ if self.wins_by_time(it) == Some(true) => return Loss::Harmless,
                _ if !timeline.has_missed(it, write) => loss = Loss::UnknownOrder,
                _ => {}
            }
        }
        let ordered = if write_at < delete_at { pair } else { [delete, write] };
        if deadline.is_some_and(|end| end <= meet)
            || journal.truncations.is_between(table.table, ordered, timeline)
        {
            return Loss::Harmless;
        }
        let loss = loss.min(self.unless_removed(write, meet));
        match journal.truncations.may_be_within(table.table, ordered[0].attempt.began, meet) {
            true => loss.min(Loss::UnknownTruncation),
            false => loss,
        }
    }
}

/// Whether two writes that assign or remove may leave different values.
fn differ(a: &Entry, b: &Entry) -> bool {
    match (&a.effect, &b.effect) {
        (Effect::Assign { hash: a, .. }, Effect::Assign { hash: b, .. }) => a.is_none() || a != b,
        (Effect::Assign { .. }, Effect::Remove(_)) => true,
        (Effect::Remove(_), Effect::Assign { .. }) => true,
        (Effect::Assign { .. } | Effect::Remove(_), Effect::Unknown) => true,
        _ => false,
    }
}
