use meridian_types::{Incarnation, NodeId};

use super::*;
use crate::typed::{Kind, Part};
use crate::{Actor, Context, Delta, Renewal, VnodeClock};

const CUT: Millis = Millis(100);

fn rules() -> Liveness {
    Liveness::of(ConflictPolicy::Siblings, b"key", CUT)
}

fn dot(counter: u64) -> Dot {
    Dot::new(Actor { node: NodeId(1), incarnation: Incarnation(7) }, counter)
}

fn entry(counter: u64, value: &'static str) -> Entry {
    let value = Some(Bytes::from_static(value.as_bytes()));
    Entry { dot: dot(counter), stamp: Hlc(counter), expires: None, value }
}

fn version(entries: &[Entry], context: &[u64], seen: &[u64]) -> RowVersion {
    let mut clock = VnodeClock::default();
    seen.iter().for_each(|counter| _ = clock.insert(dot(*counter)));
    let context: Context = context.iter().copied().map(dot).collect();
    RowVersion { row: Row::new(entries.iter().cloned(), context), clock: Arc::new(clock) }
}

#[test]
fn a_row_that_is_gone_is_seen_from_the_other_side() {
    let (whole, lost) = (version(&[entry(1, "a")], &[], &[1]), version(&[], &[], &[1]));
    assert_eq!(rules().contradictions(&whole, &lost), Some(vec![dot(1)]));
    assert_eq!(rules().contradictions(&lost, &whole), Some(vec![]));
    assert_eq!(rules().contradictions(&whole, &whole), Some(vec![]));
}

#[test]
fn what_is_under_way_is_no_contradiction() {
    let whole = version(&[entry(1, "a")], &[], &[1]);
    let not_there_yet = version(&[], &[], &[]);
    assert_eq!(rules().contradictions(&whole, &not_there_yet), Some(vec![]));
    let overwritten = version(&[entry(2, "b")], &[], &[1, 2]);
    assert_eq!(rules().contradictions(&whole, &overwritten), None, "2 may have replaced 1");
    assert_eq!(rules().contradictions(&overwritten, &whole), Some(vec![]));
    let by_a_pull = version(&[], &[2], &[1]);
    assert_eq!(rules().contradictions(&whole, &by_a_pull), None, "only its context names 2");
}

#[test]
fn what_was_read_before_a_life_was_closed_is_read_again() {
    let closed = |mut version: RowVersion| {
        Arc::make_mut(&mut version.clock).close(NodeId(1), Incarnation(7));
        version
    };
    let whole = closed(version(&[entry(1, "a")], &[], &[1]));
    let overwritten = version(&[entry(2, "b")], &[], &[1, 2]);
    assert_eq!(
        rules().contradictions(&whole, &overwritten),
        None,
        "2 may have been lost, and void"
    );
    let by_a_pull = version(&[], &[1, 2], &[]);
    assert_eq!(rules().contradictions(&whole, &by_a_pull), None);
    assert_eq!(rules().contradictions(&whole, &closed(overwritten)), Some(vec![dot(1)]));
}

#[test]
fn a_dot_names_one_write_whatever_the_clocks_say() {
    let (one, other) =
        (version(&[entry(1, "a")], &[], &[1]), version(&[entry(1, "b")], &[], &[1, 2]));
    assert_eq!(rules().contradictions(&one, &other), Some(vec![dot(1)]));
    assert_eq!(rules().contradictions(&other, &one), Some(vec![dot(1)]));
}

#[test]
fn what_shows_nothing_at_the_cut_does_not_count() {
    let expiring = |at| Entry { expires: Some(Millis(at)), ..entry(1, "a") };
    let gone = version(&[], &[], &[1]);
    let marker = version(&[Entry { value: None, ..entry(1, "") }], &[], &[1]);
    assert_eq!(rules().contradictions(&marker, &gone), Some(vec![]));
    assert_eq!(rules().digest(&marker.row), None);
    let expired = version(&[expiring(100)], &[], &[1]);
    assert_eq!(rules().contradictions(&expired, &gone), Some(vec![]));
    let live = version(&[expiring(101)], &[], &[1]);
    assert_eq!(rules().contradictions(&live, &gone), Some(vec![dot(1)]));
    assert_eq!(rules().digest(&live.row), Some(live.row.digest()));
}

/// The write number `counter`, which gives the values of a row another deadline.
fn touch(counter: u64, values: &[Entry], until: u64) -> Entry {
    let row = Row::new(values.iter().cloned(), Context::default());
    let (renewal, _) = Renewal::of(&row, Millis(0), Some(Millis(until))).unwrap();
    Entry { value: Some(renewal.to_bytes()), expires: Some(Renewal::EXPIRES), ..entry(counter, "") }
}

/// The counter and ruling of each dispute.
fn rulings(liveness: &Liveness, versions: &[&RowVersion]) -> Vec<(u64, Ruling)> {
    let disputes = liveness.disputes(versions, |_| versions.len());
    disputes.into_iter().map(|it| (it.entry.dot.counter, it.ruling)).collect()
}

/// The rules of a key and of both kinds of item.
fn rules_with_renewals() -> [Liveness; 3] {
    let item = |policy| {
        Liveness::of(ConflictPolicy::Typed, &items::row_name(policy, b"partition", b"item"), CUT)
    };
    [rules(), item(ConflictPolicy::Siblings), item(ConflictPolicy::Lww)]
}

#[test]
fn a_value_that_a_touch_has_ended_is_collectable() {
    let value = entry(1, "a");
    let ended = version(&[value.clone(), touch(2, &[value], 50)], &[], &[1, 2]);
    let collected = version(&[], &[], &[1, 2]);
    for liveness in rules_with_renewals() {
        assert_eq!(rulings(&liveness, &[&ended, &ended, &collected]), []);
        assert_eq!(liveness.digest(&ended.row), None);
    }
}

#[test]
fn a_value_returns_with_a_touch_that_only_one_replica_has() {
    let value = [entry(1, "a")];
    let touched = version(&[value[0].clone(), touch(2, &value, 500)], &[], &[1, 2]);
    let (untouched, empty) = (version(&value, &[], &[1, 2]), version(&[], &[], &[1, 2]));
    for liveness in rules_with_renewals() {
        let both = [(1, Ruling::Lost), (2, Ruling::Lost)];
        assert_eq!(rulings(&liveness, &[&untouched, &empty, &touched]), both);
        assert_eq!(rulings(&liveness, &[&untouched, &untouched, &touched]), [(2, Ruling::Lost)]);
        let neither = [(1, Ruling::Outvoted), (2, Ruling::Outvoted)];
        assert_eq!(rulings(&liveness, &[&touched, &empty, &empty]), neither);
        assert_ne!(liveness.digest(&touched.row), liveness.digest(&untouched.row));
    }
}

#[test]
fn an_lww_item_needs_the_delete_that_hides_its_value() {
    let delete = Entry { expires: Some(TOMBSTONE_EXPIRY), ..entry(2, "") };
    let whole = version(&[entry(1, "a"), delete], &[], &[1, 2]);
    let revived = version(&[entry(1, "a")], &[], &[1, 2]);
    let liveness = Liveness::of_item(ConflictPolicy::Lww, CUT);
    assert_eq!(liveness.contradictions(&whole, &revived), Some(vec![dot(2)]));
}

#[test]
fn a_majority_does_not_revive_a_value_against_the_delete_that_replaced_it() {
    let (old, mut deleted) = (version(&[entry(1, "a")], &[], &[1, 2]), version(&[], &[], &[1, 2]));
    let delete = Entry { value: None, ..entry(2, "") };
    let delta = Delta { entry: delete, context: Context::from_iter([dot(1)]) };
    deleted.row.apply_keeping_context(ConflictPolicy::Siblings, delta);
    deleted.row.strip(&deleted.clock);
    for policy in [ConflictPolicy::Siblings, ConflictPolicy::Lww] {
        let found = rulings(&Liveness::of(policy, b"key", CUT), &[&old, &old, &deleted]);
        assert_eq!(found, [(1, Ruling::Outvoted), (2, Ruling::Lost)], "{policy:?}");
    }
}

#[test]
fn only_the_head_row_tells_that_a_typed_value_has_ended() {
    let expired = Entry { expires: Some(Millis(50)), ..entry(1, "a") };
    let (holder, collected) = (version(&[expired], &[], &[1]), version(&[], &[], &[1]));
    let subkey = Subkey { field: None, part: Part::Row(Kind::Value, Bytes::new()) };
    let alone = Liveness::of_subkey(&subkey.to_bytes(), CUT);
    assert!(alone.needs_heads(&holder.row));
    assert_eq!(alone.contradictions(&holder, &collected), Some(vec![dot(1)]));
    let heads = Heads { subkey, mask: Mask::default(), expiry: Expiry::without_head(CUT) };
    assert_eq!(Liveness::under(heads).contradictions(&holder, &collected), Some(vec![]));
}

#[test]
fn a_range_digest_depends_on_every_part_and_is_fixed() {
    let digest = |rows: &[(u32, &str, u128)]| {
        let mut digest = RangeDigest::default();
        rows.iter().for_each(|(table, key, row)| digest.add(*table, key.as_bytes(), *row));
        digest.get()
    };
    let all = digest(&[(1, "a", 5), (2, "b", 6)]);
    for other in [
        digest(&[(1, "a", 5)]),
        digest(&[(2, "a", 5), (2, "b", 6)]),
        digest(&[(1, "c", 5), (2, "b", 6)]),
        digest(&[(1, "a", 7), (2, "b", 6)]),
        digest(&[(2, "b", 6), (1, "a", 5)]),
    ] {
        assert_ne!(all, other);
    }
    assert_eq!(digest(&[]), 0);
    assert_eq!(all, GOLDEN);
}

const GOLDEN: u128 = 0xc52b_f613_0d90_61af_a8f9_8881_ceb9_1612;
