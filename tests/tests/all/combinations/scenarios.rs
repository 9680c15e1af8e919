//! Short sequences of operations, each on two new keys. They hold no expected results.

use super::operation::Collection::*;
use super::operation::If::*;
use super::operation::Op::{self, *};
use super::operation::Ttl::*;
use super::operation::{EXPRESSION, INDEX};
use super::setting::{Policy, Protocol, Setting, is_serial};
use Step::*;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Step {
    /// The client under test runs the operation.
    Run(Op),
    /// It does so with a write id. A later equal step is a retry.
    WithId(Op),
    /// Another client runs the operation at `ALL`.
    Other(Op),
}

impl Step {
    pub(super) fn op(self) -> Op {
        let (Run(op) | WithId(op) | Other(op)) = self;
        op
    }
}

/// The kinds of tables.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Table {
    Plain,
    DefaultTtl,
    Scanned,
    Sorted,
    SortedDefaultTtl,
    Indexed,
    SortedIndexed,
}

impl Table {
    pub(super) const ALL: [Self; 7] = [
        Self::Plain,
        Self::DefaultTtl,
        Self::Scanned,
        Self::Sorted,
        Self::SortedDefaultTtl,
        Self::Indexed,
        Self::SortedIndexed,
    ];

    pub(super) fn is_indexed(self) -> bool {
        matches!(self, Self::Indexed | Self::SortedIndexed)
    }

    pub(super) fn has_default_ttl(self) -> bool {
        matches!(self, Self::DefaultTtl | Self::SortedDefaultTtl)
    }

    pub(super) fn is_sorted(self) -> bool {
        matches!(self, Self::Sorted | Self::SortedDefaultTtl | Self::SortedIndexed)
    }
}

pub(super) struct Scenario {
    pub(super) name: &'static str,
    pub(super) table: Table,
    pub(super) steps: Vec<Step>,
    /// Where the scenario has a meaning.
    pub(super) fits: fn(Setting) -> bool,
}

impl Scenario {
    fn only(self, fits: fn(Setting) -> bool) -> Self {
        Self { fits, ..self }
    }

    fn on(self, table: Table) -> Self {
        Self { table, ..self }
    }
}

fn steps(name: &'static str, steps: &[Step]) -> Scenario {
    Scenario { name, table: Table::Plain, steps: steps.to_vec(), fits: |_| true }
}

fn ops(name: &'static str, ops: &[Op]) -> Scenario {
    steps(name, &Vec::from_iter(ops.iter().copied().map(Run)))
}

fn put(value: u64) -> Op {
    Put(value, Unset, Always)
}

fn is_resp(setting: Setting) -> bool {
    setting.protocol == Protocol::Resp
}

fn is_typed(setting: Setting) -> bool {
    setting.policy == Policy::Typed
}

pub(super) fn all() -> Vec<Scenario> {
    [
        values(),
        versions(),
        data_types(),
        default_ttls(),
        retries(),
        items(),
        indexes(),
        bounded_counters(),
        streams(),
        commits(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn values() -> Vec<Scenario> {
    let two = [Other(Put(2, Hours(1), Always)), Other(Put(1, Hours(2), Always))];
    let on_siblings = |name, ops: &[Op]| {
        let all = Vec::from_iter(two.into_iter().chain(ops.iter().copied().map(Run)));
        steps(name, &all).only(|it| matches!(it.policy, Policy::Siblings | Policy::Merge))
    };
    vec![
        ops(
            "absent key",
            &[Get, Put(1, Hours(1), Present), Delete(Present), Touch(Hours(1)), Delete(Always)],
        ),
        ops(
            "overwrite",
            &[Put(2, Hours(1), Always), Get, put(1), Get, Put(3, Past, Always), Delete(Always)],
        ),
        ops(
            "conditions",
            &[
                Put(1, Hours(1), Absent),
                Put(2, Unset, Absent),
                Delete(Absent),
                Put(3, Unset, Present),
                Delete(Present),
            ],
        ),
        ops("touch", &[Put(1, Unset, Absent), Touch(Hours(1)), Touch(Unset), Touch(Past), Get]),
        steps("kept TTL", &[two[0], Run(Put(3, Keep, Always))]),
        ops(
            "batch",
            &[
                Batch([Some(1), Some(2)], Hours(1)),
                MultiGet,
                Batch([None, Some(3)], Hours(2)),
                Batch([None, None], Unset),
            ],
        ),
        ops(
            "atomic batch",
            &[AtomicBatch([Some(1), Some(2)], Hours(1)), AtomicBatch([None, Some(3)], Unset)],
        ),
        ops(
            "merged deadlines",
            &[
                Put(2, Hours(1), Always),
                Put(1, Hours(2), Always),
                GetContext,
                Put(0, Unset, Context),
            ],
        )
        .only(|it| it.policy == Policy::Merge),
        ops("scan", &[Scan]).on(Table::Scanned),
        steps("rename", &[Other(Batch([Some(1), Some(2)], Hours(1))), Run(Rename)]).only(is_resp),
        on_siblings("TTL of siblings", &[Touch(Hours(3)), Put(3, Keep, Present)]),
        on_siblings("kept TTL of siblings", &[Put(3, Keep, Always)]),
        on_siblings("version of siblings", &[GetVersion, Put(0, Unset, Version)]),
    ]
}

fn versions() -> Vec<Scenario> {
    let (first, read, write) = (Other(put(1)), Run(GetVersion), Run(Put(3, Hours(1), Version)));
    let (delete, context) = (Delete(Always), Run(GetContext));
    vec![
        steps("unchanged", &[first, read, write, read, Run(Delete(Version))]),
        steps("changed and changed back", &[first, read, Run(delete), Run(put(1)), write]),
        steps("changed by another client", &[first, read, Other(put(2)), Run(Delete(Version))]),
        steps("TTL changed", &[first, read, Run(Touch(Hours(2))), write]),
        // An absent key has no ETag.
        steps("still absent", &[read, write]).only(is_resp),
        steps("created and deleted", &[read, Run(put(1)), Run(delete), write]).only(is_resp),
        steps("created and deleted by another client", &[read, first, Other(delete), write])
            .only(is_resp),
        steps(
            "context",
            &[
                first,
                context,
                Run(Put(0, Hours(1), Context)),
                Run(Put(2, Unset, Context)),
                context,
                Run(Delete(Context)),
            ],
        ),
        steps(
            "context of an absent key",
            &[context, Run(put(1)), Run(delete), Run(Put(2, Unset, Context))],
        )
        .only(|it| is_serial(it.level)),
    ]
}

fn data_types() -> Vec<Scenario> {
    let collection = |name, kind| {
        let last = if kind == Map { Remove(kind, 1) } else { Pop(kind) };
        ops(
            name,
            &[
                Add(kind, 2, Hours(1)),
                Add(kind, 1, Unset),
                Elements(kind),
                Count(kind),
                Remove(kind, 2),
                last,
            ],
        )
    };
    let (set, watch) = (Other(Add(Set, 1, Unset)), Run(Watch));
    vec![
        ops("counter", &[Increment(Hours(1)), Increment(Unset)]),
        collection("set", Set),
        collection("map", Map),
        collection("sorted set", SortedSet),
        collection("list", List),
        steps("move", &[Other(Add(List, 1, Unset)), Run(Move)]),
        steps(
            "value over a set",
            &[
                set,
                Run(Get),
                Run(Increment(Unset)),
                Run(Put(2, Unset, Absent)),
                Run(put(3)),
                Run(Add(Set, 1, Unset)),
            ],
        )
        .only(is_typed),
        steps("whole set", &[set, watch, Run(Touch(Hours(1))), Run(Delete(Always))]).only(is_typed),
        steps("watched set", &[set, watch, Other(Add(Set, 2, Unset)), Run(Delete(Version))])
            .only(|it| is_typed(it) && is_resp(it) && !is_serial(it.level)),
        ops("commands", &[GetSet(1), Script, Multi(0, Always), Multi(1, Always), GetSet(9)])
            .only(is_resp),
        steps(
            "watched block",
            &[watch, Run(Multi(1, Version)), watch, Other(put(5)), Run(Multi(1, Version))],
        )
        .only(is_resp),
    ]
}

fn default_ttls() -> Vec<Scenario> {
    let both = [Some(1), Some(2)];
    let writes = [put(1), Put(1, Unset, Absent), Batch(both, Unset), AtomicBatch(both, Unset)];
    let typed = [Increment(Unset), Add(Set, 1, Unset), Add(List, 1, Unset)];
    let one = |op| ops("default TTL", &[op]).on(Table::DefaultTtl);
    writes.map(one).into_iter().chain(typed.map(|op| one(op).only(is_typed))).collect()
}

/// A write between the attempts shows whether the retry applied again. RESP has no write ids.
fn retries() -> Vec<Scenario> {
    let retry = |before: &[Step], op, between| {
        steps("retry", &[before, &[WithId(op), Run(between), WithId(op)]].concat())
            .only(|it| !is_resp(it))
    };
    let typed =
        |before, op, between| retry(before, op, between).only(|it| !is_resp(it) && is_typed(it));
    let (both, delete) = ([Some(1), Some(2)], Delete(Always));
    let [list, set] = [List, Set].map(|kind| [Other(Add(kind, 1, Unset))]);
    vec![
        retry(&[], put(1), delete),
        retry(&[], Put(1, Hours(1), Absent), put(2)),
        retry(&[Other(put(1)), Run(GetVersion)], Put(2, Unset, Version), delete),
        retry(&[Other(put(1))], delete, put(2)),
        retry(&[], Batch(both, Unset), delete),
        retry(&[], AtomicBatch(both, Unset), delete),
        typed(&[], Increment(Unset), Increment(Unset)),
        typed(&[], Add(List, 1, Unset), Add(List, 2, Unset)),
        typed(&list, Pop(List), Add(List, 2, Unset)),
        typed(&set, Pop(Set), Add(Set, 2, Unset)),
    ]
}

fn items() -> Vec<Scenario> {
    let on_items = |it: Scenario| it.on(Table::Sorted).only(|it| !is_resp(it) && !is_typed(it));
    let (put, delete) = (Item(&Put(1, Unset, Always)), Item(&Delete(Always)));
    let (both, range) = (Item(&AtomicBatch([Some(2), Some(3)], Hours(1))), Item(&MultiGet));
    let (create, replace) = (Item(&Put(2, Hours(1), Absent)), Item(&Put(3, Unset, Version)));
    let (version, context) = (Item(&GetVersion), Item(&GetContext));
    let mut all = Vec::from(
        [
            ops(
                "item TTLs",
                &[
                    Item(&Put(2, Hours(1), Always)),
                    Item(&Put(1, Hours(2), Always)),
                    Item(&Put(3, Keep, Always)),
                    Item(&Get),
                    Item(&Touch(Hours(3))),
                    Item(&Touch(Unset)),
                    Item(&Put(4, Past, Always)),
                    Item(&Touch(Past)),
                ],
            ),
            ops(
                "item conditions",
                &[
                    Item(&Put(1, Unset, Present)),
                    create,
                    create,
                    Item(&Delete(Absent)),
                    Item(&Delete(Present)),
                ],
            ),
            steps(
                "item versions",
                &[Other(both), Other(put), Run(version), Run(replace), Run(Item(&Delete(Version)))],
            ),
            steps(
                "item contexts",
                &[
                    Other(put),
                    Run(context),
                    Other(both),
                    Run(Item(&Put(0, Hours(2), Context))),
                    Run(context),
                    Run(Item(&Delete(Context))),
                ],
            ),
            steps("item retry", &[WithId(create), Run(delete), WithId(create)]),
            steps(
                "item range retry",
                &[Other(both), WithId(DeleteRange(0)), Run(put), WithId(DeleteRange(0))],
            ),
        ]
        .map(on_items),
    );
    let mixed = Item(&AtomicBatch([None, Some(1)], Unset));
    all.push(
        ops("item ranges", &[both, range, GetItems, DeleteRange(1), CountItems, mixed, range])
            .on(Table::SortedDefaultTtl)
            .only(|it| !is_resp(it)),
    );
    all
}

/// RESP has no queries, but its writes must reach the index. The two keys never hold equal values.
fn indexes() -> Vec<Scenario> {
    let (both, all) = ([Some(4), Some(2)], Query(INDEX, 0, 9));
    let scenarios = [
        ops("index", &[Batch(both, Unset), all, Put(1, Hours(1), Always), Query(EXPRESSION, 1, 3)]),
        ops(
            "index of removed values",
            &[AtomicBatch(both, Hours(1)), Touch(Past), all, Batch([None, None], Unset), all],
        )
        .only(|it| !is_typed(it)),
        steps("index retry", &[WithId(put(1)), Run(Delete(Always)), WithId(put(1)), Run(all)])
            .only(|it| !is_resp(it) && !is_typed(it)),
    ];
    let of_items = ops(
        "index of items",
        &[
            Item(&AtomicBatch([Some(4), Some(2)], Unset)),
            Item(&Query(INDEX, 0, 9)),
            Item(&Put(1, Hours(1), Always)),
            DeleteRange(1),
            Item(&Query(EXPRESSION, 1, 3)),
        ],
    );
    let of_items = of_items.on(Table::SortedIndexed).only(|it| !is_resp(it));
    scenarios.into_iter().map(|it| it.on(Table::Indexed)).chain([of_items]).collect()
}

fn commits() -> Vec<Scenario> {
    let keys = Commit([Some(1), Some(2)], Hours(1), Always);
    let items = Item(&Commit([Some(1), Some(2)], Hours(1), Absent));
    let (fill, order) = (Other(AddBounded(20)), WithId(Order(-1, 1)));
    let scenarios = [
        steps(
            "commit of keys",
            &[WithId(keys), Run(Commit([None, Some(3)], Unset, Always)), WithId(keys)],
        )
        .on(Table::DefaultTtl),
        steps(
            "commit of items",
            &[WithId(items), Run(Item(&Commit([Some(3), None], Unset, Absent))), WithId(items)],
        )
        .on(Table::Sorted),
        steps("commit of an order", &[fill, order, Run(Order(-20, 2)), order]),
    ];
    scenarios.map(|it| it.only(|it| !is_resp(it))).into()
}

fn bounded_counters() -> Vec<Scenario> {
    let (fill, take, get) = (AddBounded(20), AddBounded(-1), Elements(Bounded));
    vec![
        ops("bounded counter", &[get, take, fill, take, AddBounded(-20), get]),
        ops("bounded counter TTL", &[fill, Touch(Hours(1)), take, Touch(Past), take, fill])
            .on(Table::DefaultTtl)
            .only(is_typed),
        ops(
            "bounded counter replaced",
            &[fill, Get, Increment(Unset), put(1), take, get, Delete(Always), fill],
        )
        .only(is_typed),
        steps("bounded counter retry", &[Other(fill), WithId(take), Run(take), WithId(take)])
            .only(|it| !is_resp(it) && is_typed(it)),
    ]
}

fn streams() -> Vec<Scenario> {
    let (add, read) = (|id| Add(Stream, id, Unset), Elements(Stream));
    vec![
        ops("stream", &[read, add(1), add(2), add(3), Remove(Stream, 2), read, Count(Stream)]),
        ops("stream TTL", &[add(1), Touch(Hours(1)), add(2), Touch(Past), read, add(3)])
            .on(Table::DefaultTtl)
            .only(is_typed),
        ops("stream replaced", &[add(2), Get, put(1), add(3), read, Delete(Always), add(1)])
            .only(is_typed),
        ops(
            "stream group",
            &[add(1), CreateGroup, ReadGroup, ReadGroup, Acknowledge(1), Acknowledge(1)],
        )
        .only(is_resp),
    ]
}
