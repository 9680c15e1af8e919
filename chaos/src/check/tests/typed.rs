//! Of typed tables, and of tables with a merge function.

use bytes::Bytes;
use meridian_crdt::Dot;
use meridian_types::Millis;

use super::*;
use crate::history::testing::{MERGED, TYPED};
use crate::history::{KeyRow, Shown};

const fn row(number: u32, row: KeyRow) -> Key {
    Key { table: TYPED, number, row }
}

const NUMBER: Key = row(0, KeyRow::Element(0));
const MEMBER: Key = row(1, KeyRow::Element(0));

/// What the invariants of this name say when all nodes show these rows of a key.
fn shows(
    name: &str,
    history: &History,
    known: &[Dot],
    rows: &[(Key, &str)],
) -> Result<Report, &'static str> {
    let mut history = history.clone();
    let rows = rows.iter().map(|(row, text)| (*row, Bytes::copy_from_slice(text.as_bytes())));
    let shown = Shown { rows: rows.collect(), count: 1 };
    for node in (1..=3).map(NodeId) {
        let (key, shown) = (history.key.head(), Some(shown.clone()));
        history.tell(What::Shown { node, key, shown });
    }
    let end = Final { wall: Millis(1_000), ..history.end(known, &[]) };
    judge(name, &history, &end)
}

#[test]
fn what_was_added_counts_once() {
    let mut history = History::of(NUMBER);
    history.wrote(1, WriteKind::Add(5), dot(1, 1), &[]);
    history.wrote(2, WriteKind::Add(-2), dot(2, 1), &[dot(1, 1)]);
    let (known, wrong) = ([dot(1, 1), dot(2, 1)], Err("each increment counts once"));
    let is = |history: &History, known: &[Dot], number| {
        shows("numbers", history, known, &[(NUMBER, number)]).map(|report| report.excused.len())
    };
    assert_eq!(is(&history, &known, "3"), Ok(0));
    assert_eq!(is(&history, &known, "5"), wrong);
    assert_eq!(is(&history, &known, "8"), wrong);
    // Who added to it repeats what was there.
    assert_eq!(is(&history, &known[1..], "3"), Ok(0));

    let mut open = history.clone();
    open.write(3, L::Quorum, WriteKind::Add(100), None);
    assert_eq!(is(&open, &known, "3"), Ok(0));
    assert_eq!(is(&open, &known, "103"), Ok(0));
    assert_eq!(is(&open, &known, "203"), wrong);

    // Node 3 had not heard of it, and node 2 had.
    let mut again = history.clone();
    again.minted(1, dot(3, 1), 1, &[]);
    let twice = [dot(1, 1), dot(2, 1), dot(3, 1)];
    assert_eq!(is(&again, &twice, "8"), Ok(1));
    assert_eq!(is(&again, &twice, "3"), wrong);
    let tries = |history: &mut History| history.write(1, L::Quorum, WriteKind::Add(5), None);
    tries(&mut history);
    history.minted(1, dot(2, 2), 1, &[]);
    let twice = [dot(1, 1), dot(2, 1), dot(2, 2)];
    assert_eq!(is(&history, &twice, "8"), Err("a replica deduplicates a retried increment"));
}

#[test]
fn a_delete_resets_exactly_the_increments_that_it_saw() {
    const FIELD: Key = row(2, KeyRow::Element(2));
    let all = [dot(1, 1), dot(2, 1), dot(1, 2)];
    for deletes in [FIELD.head(), FIELD] {
        for knows in [&all[..1], &all[..2]] {
            let mut history = History::of(FIELD);
            history.wrote(1, WriteKind::Add(5), all[0], &[]);
            history.key = deletes;
            history.wrote(2, DELETE, all[1], &all[..1]);
            history.key = FIELD;
            history.wrote(3, WriteKind::Add(2), all[2], knows);
            for number in ["7", "2"] {
                let is = shows("numbers", &history, &all, &[(FIELD, number)]);
                assert_eq!(is.is_ok(), number == "2", "{number} after {deletes}, {knows:?}");
            }
        }
    }
}

#[test]
fn a_key_is_gone_after_its_end_and_begins_anew() {
    const FIRST: Key = row(10, KeyRow::Element(0));
    const SECOND: Key = row(10, KeyRow::Element(1));
    let known = [dot(1, 1), dot(2, 1), dot(2, 2)];
    let is = |history: &History, rows: &[Key]| {
        let rows: Vec<_> = rows.iter().map(|row| (*row, "")).collect();
        shows("ends", history, &known, &rows).map(|report| report.checked)
    };
    let expiring = |deadline: u64| {
        let mut history = History::of(FIRST);
        history.wrote(1, PUT, known[0], &[]);
        history.key = FIRST.head();
        history.wrote(2, WriteKind::End(Millis(deadline)), known[1], &[]);
        history
    };
    let lost = Err("a write is visible until it is replaced, deleted or expired");
    assert_eq!(is(&expiring(2_000), &[FIRST]), Ok(3));
    assert_eq!(is(&expiring(2_000), &[]), lost);
    let mut history = expiring(900);
    assert_eq!(is(&history, &[]), Ok(3));
    assert_eq!(is(&history, &[FIRST]), Err("an expired value stays expired"));
    // Let more than the clock skew pass.
    (0..5).for_each(|_| history.tell(What::Healed));
    history.key = SECOND;
    history.wrote(3, PUT, known[2], &[]);
    assert_eq!(is(&history, &[SECOND]), Ok(3));
    assert_eq!(is(&history, &[]), lost);
}

#[test]
fn a_stale_leader_does_not_excuse_a_removal() {
    let mut history = History::of(MEMBER);
    history.wrote(1, PUT, dot(1, 1), &[]);
    let attempt = history.write(2, L::Quorum, DELETE, None);
    let nothing = WriteAnswer::Done { applied: false, stamp: Hlc::ZERO, context: None };
    history.tell(What::Returned { attempt, answer: Answer::Written(vec![nothing]) });
    let shown = shows("members", &history, &[dot(1, 1)], &[(MEMBER, "")]);
    assert_eq!(shown, Err("a deleted value stays deleted"));
}

#[test]
fn an_addition_wins_over_what_has_not_seen_it() {
    let there = |history: &History, known: &[Dot]| {
        [vec![(MEMBER, "")], Vec::new()]
            .map(|rows| shows("members", history, known, &rows).map(|report| report.checked))
    };
    let mut history = History::of(MEMBER);
    let all = [dot(1, 1), dot(1, 2), dot(2, 1)];
    history.wrote(1, PUT, all[0], &[]);
    let stays = "an element added after all its removals is present";
    assert_eq!(there(&history, &all[..1]), [Ok(3), Err(stays)]);

    for removes in [MEMBER, MEMBER.head()] {
        let mut history = history.clone();
        let again = |history: &mut History, level| {
            let attempt = history.write(5, level, PUT, None);
            history.done(attempt, 5);
        };
        history.key = removes;
        history.wrote(2, DELETE, all[1], &all[..1]);
        history.key = MEMBER;
        let goes = "an element is absent once a removal has observed all its additions";
        assert_eq!(there(&history, &all[..2]), [Err(goes), Ok(3)]);
        // Somebody has acknowledged another one, and written nothing.
        let [mut silent, mut alone] = [history.clone(), history.clone()];
        again(&mut silent, L::Quorum);
        assert_eq!(there(&silent, &all[..2]), [Ok(3), Err(stays)]);
        again(&mut alone, L::One);
        assert_eq!(there(&alone, &all[..2]), [Ok(0), Ok(0)]);
        history.wrote(3, PUT, all[2], &[]);
        assert_eq!(there(&history, &all), [Ok(3), Err(stays)]);
        // Whoever asks for this may have seen all of it, or nothing.
        history.write(4, L::Quorum, DELETE, None);
        assert_eq!(there(&history, &all), [Ok(0), Ok(0)]);
    }
}

#[test]
fn a_node_counts_what_it_shows() {
    let history = History::of(MEMBER);
    let counts = |rows: &[(Key, &str)]| shows("counts", &history, &[], rows).map(|it| it.checked);
    assert_eq!(counts(&[(MEMBER, "")]), Ok(3));
    assert_eq!(counts(&[]), Err("a collection's cardinality matches its elements"));
}

#[test]
fn readers_are_shown_one_value_of_all_writes() {
    let mut history = History::of(MERGED);
    history.wrote(1, PUT, dot(1, 1), &[]);
    history.wrote(2, PUT, dot(2, 1), &[]);
    history.write(3, L::Quorum, PUT, None);
    let known = [dot(1, 1), dot(2, 1)];
    let is = |list| shows("merges", &history, &known, &[(MERGED, list)]).map(|it| it.checked);
    assert_eq!(is("[1,2]"), Ok(3));
    assert_eq!(is("[1,2,3]"), Ok(3));
    assert_eq!(is("[1]"), Err("the merged value includes every acknowledged write"));
    assert_eq!(is("[1,2,4]"), Err("the merged value contains only written values"));
    assert_eq!(is("1"), Err("reads return one merged value"));
    let mut apart = history.clone();
    let shown = Shown { rows: BTreeMap::from([(MERGED, Bytes::from("[1,2,3]"))]), count: 1 };
    apart.tell(What::Shown { node: NodeId(4), key: MERGED, shown: Some(shown) });
    let apart = shows("merges", &apart, &known, &[(MERGED, "[1,2]")]).map(|it| it.checked);
    assert_eq!(apart, Err("all nodes return the same merged value"));
}

#[test]
fn a_merged_value_omits_replaced_and_expired_writes() {
    let mut history = History::of(MERGED);
    history.wrote(1, PUT, dot(1, 1), &[]);
    history.wrote(2, PUT, dot(2, 1), &[dot(1, 1)]);
    history.wrote(3, WriteKind::Put { expires: Some(Millis(5)) }, dot(2, 2), &[]);
    let known = [dot(1, 1), dot(2, 1), dot(2, 2)];
    let is =
        |history: &History, list| shows("merges", history, &known, &[(MERGED, list)]).map(drop);
    assert_eq!(is(&history, "[2]"), Ok(()));
    assert_eq!(is(&history, "[1,2]"), Err("the merged value omits replaced writes"));
    let mut both = history.clone();
    both.read(L::One, &[1, 2], None);
    assert_eq!(is(&both, "[2]"), Err("the merged value omits replaced writes"));
    history.read(L::One, &[2, 3], None);
    assert_eq!(is(&history, "[2]"), Err("the merged value omits expired writes"));
}

#[test]
fn a_read_must_show_a_write_that_was_folded() {
    let mut history = History::of(MERGED);
    history.wrote(1, PUT, dot(1, 1), &[]);
    history.tell(What::Folded { key: MERGED, dots: [dot(2, 1), dot(2, 2)] });
    history.minted(9, dot(2, 2), 1, &[dot(1, 1)]);
    history.read(L::Quorum, &[], None);
    let missed = judge("regular", &history, &Final::default());
    assert_eq!(missed, Err("a read sees earlier acknowledged writes"));
}
