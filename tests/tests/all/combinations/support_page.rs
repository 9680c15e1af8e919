//! Generates `docs/reference/support.md` from the scenarios and the refusal rules.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::ConsistencyLevel as Level;

use super::operation::Collection::{Bounded, List, Stream};
use super::operation::{If, Op, Ttl};
use super::refusals::{RULES, refusal};
use super::scenarios;
use super::setting::{Policy, Protocol, Setting, is_quorum, is_serial};

const UPDATE: &str = "UPDATE_DOCS=1 cargo test -p meridian-tests --test all support_page";

const INTRODUCTION: &str = "\
Every operation works at the [levels](../consistency.md#choose-a-level) `LOCAL_QUORUM`, `QUORUM`, `EACH_QUORUM` and `ALL`. The table shows
on which [policies](../tables.md#choose-a-policy), and at which other levels. Support is the same on every protocol that has the
operation, and with or without a [session](../consistency.md#sessions). Numbers refer to the [refusals](#refusals).

| Operation | Protocols | Can set a TTL in | Policies | `ONE` to `THREE`, `LOCAL_ONE` | `ANY` | `SERIAL`, `LOCAL_SERIAL` |
|---|---|---|:-:|:-:|:-:|:-:|
";

const REFUSALS: &str = "
## Refusals

A refused request changes nothing. If several rules apply, the first gives the [error](errors.md).

| Rule | Error | Reason |
|--:|---|---|
";

const OTHER_LIMITS: &str = "
A key's contents can also cause an error: `wrong_type`, which precedes the last rule, or `siblings` if the operation needs a single value or TTL.
A put that keeps the TTL of an item with siblings takes the longest, and a touch changes all of them.
At the serial levels a collection can be replaced or deleted, also by a past deadline, but another touch or a `WATCH` of it gives `wrong_type`. In the Redis protocol, every batch is atomic.
Tables with a write-behind [L2 cache](../l2-cache.md) have further rules.
";

/// The position and title of an operation's row.
fn row(op: Op) -> (u8, &'static str) {
    use Op::*;
    match op {
        Get | GetVersion | GetContext | MultiGet => (0, "Get, multi-get"),
        Watch => (1, "`WATCH`"),
        Scan => (2, "Scan"),
        Put(_, _, If::Always | If::Context) => (3, "Put"),
        Put(..) => (4, "Put if absent, present or unchanged"),
        Delete(If::Absent | If::Present) => (6, "Delete if absent or present"),
        Delete(_) => (5, "Delete, delete if unchanged"),
        Touch(_) => (7, "Touch, `EXPIRE`, `PERSIST`"),
        Batch(..) => (8, "Batch"),
        AtomicBatch(..) | Commit(..) => (9, "Atomic batch, `MSET`, `MULTI` of `SET` and `DEL`"),
        Increment(_) => (10, "Increment a counter"),
        Elements(Stream) | Count(Stream) => (17, "Read a [stream](../redis-streams.md)"),
        Add(Stream, ..) | Remove(Stream, _) | CreateGroup | ReadGroup | Acknowledge(_) => {
            (18, "Update a stream, use a consumer group")
        }
        Elements(Bounded) => (19, "Read a [bounded counter](../bounded-counters.md)"),
        AddBounded(_) => (20, "Update a bounded counter"),
        Query(..) | Item(Query(..)) => (23, "Query an [index](../indexes.md) of keys or items"),
        Item(Commit(..)) => (24, "Atomic batch across tables, with items"),
        Order(..) => (25, "Atomic batch across tables, with a bounded counter"),
        Item(Get | GetVersion | GetContext | MultiGet) | GetItems | CountItems => {
            (21, "Read or count items by [sort key](../sort-keys.md)")
        }
        Item(_) | DeleteRange(_) => (22, "Write or touch items, delete a range"),
        Elements(List) | Count(List) => (11, "Read a list"),
        Elements(_) | Count(_) => (11, "Read a set, map or sorted set"),
        Add(..) | Remove(..) | Pop(_) | Move => (12, "Update a set, map, sorted set or list"),
        Rename => (13, "`RENAME`"),
        GetSet(_) => (14, "`GETSET`"),
        Multi(..) => (15, "Other `MULTI` blocks"),
        Script => (16, "Scripts with keys"),
    }
}

fn protocols<'a>(ops: impl Iterator<Item = &'a Op> + Clone) -> String {
    let named = Protocol::ALL.into_iter().zip(["RESP", "REST", "gRPC"]);
    let able = named.filter(|(protocol, _)| ops.clone().any(|op| op.exists_in(*protocol)));
    match Vec::from_iter(able.map(|it| it.1)) {
        names if names.len() == Protocol::ALL.len() => "all".to_owned(),
        names => names.join(", "),
    }
}

/// A row's last four columns.
fn cells(ops: &[Op], used: &mut BTreeSet<usize>) -> [String; 4] {
    // The number of the rule that refuses these levels, on typed tables and on the others.
    let mut rules = |levels: fn(Level) -> bool| {
        [true, false].map(|typed| {
            let mut found = BTreeSet::new();
            for Setting { policy, level, .. } in Setting::all() {
                if levels(level) && typed == (policy == Policy::Typed) {
                    found.extend(ops.iter().map(|&op| refusal(op, policy, level)));
                }
            }
            assert_eq!(found.len(), 1, "one cell cannot describe {ops:?}");
            used.extend(found.iter().flatten());
            found.pop_first().flatten().map(|index| index + 1)
        })
    };
    let by_policy = rules(is_quorum);
    assert!(by_policy.contains(&None), "the introduction is wrong for {ops:?}");
    let describe = |column: [Option<usize>; 2], unrefused: &str| match column {
        [Some(rule), Some(_)] => format!("no ({rule})"),
        [Some(rule), None] => format!("except `typed` ({rule})"),
        [None, Some(rule)] => format!("only `typed` ({rule})"),
        [None, None] => unrefused.to_owned(),
    };
    // A level's cell ignores the policies that never have the operation.
    let mut cell = |levels: fn(Level) -> bool| match (by_policy, rules(levels)) {
        ([Some(_), _], [_, rule]) | ([_, Some(_)], [rule, _]) => describe([rule; 2], "yes"),
        (_, column) => describe(column, "yes"),
    };
    [
        describe(by_policy, "all"),
        cell(|level| level != Level::Any && !is_quorum(level) && !is_serial(level)),
        cell(|level| level == Level::Any),
        cell(is_serial),
    ]
}

fn page() -> String {
    let mut rows = BTreeMap::<_, Vec<_>>::new();
    for step in scenarios::all().into_iter().flat_map(|it| it.steps) {
        rows.entry(row(step.op())).or_default().push(step.op());
    }
    let mut page =
        format!("# Supported combinations\n\n<!-- Generated: {UPDATE} -->\n\n{INTRODUCTION}");
    let mut used = BTreeSet::new();
    for ((_, title), ops) in rows {
        let with_ttl = protocols(ops.iter().filter(|op| op.ttl() != Ttl::Unset));
        let cells = cells(&ops, &mut used);
        page += &format!(
            "| {title} | {} | {with_ttl} | {} |\n",
            protocols(ops.iter()),
            cells.join(" | ")
        );
    }
    assert_eq!(used.len(), RULES.len(), "every rule refuses a step of some scenario");
    page += REFUSALS;
    for (index, rule) in RULES.iter().enumerate() {
        page += &format!("| {} | `{}` | {} |\n", index + 1, rule.code, rule.reason);
    }
    page + OTHER_LIMITS
}

#[test]
fn the_reference_page_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/support.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, page()).unwrap();
    }
    let written = std::fs::read_to_string(path).unwrap_or_default();
    assert!(written == page(), "docs/reference/support.md is out of date; run `{UPDATE}`");
}
