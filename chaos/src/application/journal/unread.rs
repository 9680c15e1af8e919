//! Finds the requests that could not be interpreted, and that may have met another datacenter's.

use std::collections::BTreeMap;

use super::{Effect, Entry, Journal, Timeline};
use crate::application::{ADVICE, shown};
use crate::history::{FindingKind, Gap};

/// One side of a pair of requests.
type Role = fn(&Entry) -> bool;

/// The pairs that can hide each kind of finding.
const HIDING: [(FindingKind, Role, Role); 3] = [
    (
        FindingKind::DoubleGrants,
        |it| matches!(it.effect, Effect::Decide | Effect::Unknown),
        |it| matches!(it.effect, Effect::Decide | Effect::Unknown | Effect::Grant),
    ),
    (
        FindingKind::DiscardedWrites,
        |it| matches!(it.effect, Effect::Unknown),
        |it| it.replaces() || it.adds(),
    ),
    (
        FindingKind::UndoneDeletes,
        |it| matches!(it.effect, Effect::Unknown),
        |it| it.replaces() || it.adds() || it.effect.removes_some(),
    ),
];

/// See [`Journal::unread`].
pub(super) fn gaps(journal: &Journal, timeline: &Timeline<'_>) -> Vec<Gap> {
    let rows = Vec::from_iter(journal.rows());
    let mut tables: BTreeMap<&str, (u64, Gap)> = BTreeMap::new();
    for rows in rows.chunk_by(|(a, _), (b, _)| (&a.table, &a.key) == (&b.table, &b.key)) {
        let (row, entries) = (rows[0].0, rows.iter().flat_map(|(_, entries)| *entries));
        let Some((hides, pair)) = hidden(journal, entries.collect(), |_| true, timeline) else {
            continue;
        };
        let text = format!("such as `{}` {pair}", shown(&row.key));
        let (keys, gap) = tables.entry(&row.table).or_insert((0, Gap { hides: vec![], text }));
        *keys += 1;
        gap.hides.extend(hides);
        gap.hides.sort_unstable();
        gap.hides.dedup();
    }
    let of_table = |(table, (keys, Gap { hides, text })): (&str, (u64, Gap))| {
        let (table, plural) = (shown(table.as_bytes()), if keys == 1 { "" } else { "s" });
        let text = format!(
            "the run cannot check scripts, pops and similar requests that met another \
                 datacenter's on {keys} key{plural} of table {table}, {text}; use each key in one \
                 datacenter, or {ADVICE}"
        );
        Gap { hides, text }
    };
    tables.into_iter().map(of_table).chain(anywhere(journal, timeline)).collect()
}

fn anywhere(journal: &Journal, timeline: &Timeline<'_>) -> Option<Gap> {
    journal.anywhere.first()?;
    let all = journal.rows().flat_map(|it| it.1).chain(&journal.anywhere).collect();
    let range = journal.anywhere.as_ptr_range();
    let is_anywhere = |it: &Entry| range.contains(&std::ptr::from_ref(it));
    let (hides, pair) = hidden(journal, all, is_anywhere, timeline)?;
    let text = format!(
        "the run cannot tell the keys of a script, or of a large or unknown request, that ran beside another \
             datacenter's writes, {pair}; let scripts write only `KEYS[n]`, or {ADVICE}"
    );
    Some(Gap { hides, text })
}

/// The kinds that requests which `counts` selects may hide, and where and when two of them ran.
fn hidden(
    journal: &Journal,
    mut entries: Vec<&Entry>,
    counts: impl Fn(&Entry) -> bool,
    timeline: &Timeline<'_>,
) -> Option<(Vec<FindingKind>, String)> {
    entries.sort_by_key(|it| it.attempt.began);
    let pairs = HIDING.iter().filter_map(|(kind, unread, other)| {
        let unread = |it: &Entry| unread(it) && counts(it);
        let pair = unordered(journal, &entries, &unread, other, timeline);
        Some((*kind, pair.or_else(|| unordered(journal, &entries, other, &unread, timeline))?))
    });
    let (hides, pairs): (Vec<_>, Vec<_>) = pairs.unzip();
    Some((hides, timeline.both(*pairs.first()?)))
}

/// The first request in the role `later` that may not have seen one in the role `earlier`.
fn unordered<'a>(
    journal: &Journal,
    entries: &[&'a Entry],
    earlier: &dyn Fn(&Entry) -> bool,
    later: &dyn Fn(&Entry) -> bool,
    timeline: &Timeline<'_>,
) -> Option<[&'a Entry; 2]> {
    let mut latest: BTreeMap<_, &Entry> = BTreeMap::new();
    for &entry in entries {
        if later(entry)
            && let Some(&other) = latest.values().find(|it| !journal.has_seen(entry, it, timeline))
        {
            return Some([other, entry]);
        }
        if earlier(entry) {
            let last = latest.entry(timeline.dc(entry)).or_insert(entry);
            if last.attempt.ended < entry.attempt.ended {
                *last = entry;
            }
        }
    }
    None
}
