use meridian_service::Effect;
use meridian_types::{ConsistencyLevel as L, NodeId, TableId};

use super::*;
use crate::history::{Command, DataType, Failure, Op, OpId, Reply};

use Contract::{Atomicity, Order, Visibility};
use Reply::{Done, Existed, Sum};

const A: i64 = Op::value(0);
const B: i64 = Op::value(1);
const EU: DcId = DcId(1);
const US: DcId = DcId(2);

const DELETED: &str = "a deleted value stays deleted";
const OVERWRITTEN: &str = "an overwritten value stays overwritten";
const EXPIRED: &str = "an expired value stays expired";
const LOST: &str = "a write is visible until it is replaced, deleted or expired";
const UNWRITTEN: &str = "a reply shows only what was written, once";
const UNORDERED: &str = "the commands of one datacenter have one order";
const TORN: &str = "a command or transaction is all or nothing";

/// A history in which call `n` lasts from second `n` to half a second later.
#[derive(Clone)]
struct History {
    policy: ConflictPolicy,
    data: DataType,
    /// The datacenter and level of the following calls; `ONE` marks a final read.
    place: (DcId, L),
    calls: Vec<Call>,
}

fn typed(data: DataType) -> History {
    History { policy: ConflictPolicy::Typed, data, place: (EU, L::LocalQuorum), calls: Vec::new() }
}

fn strings() -> [History; 3] {
    [ConflictPolicy::Typed, ConflictPolicy::Siblings, ConflictPolicy::Lww]
        .map(|policy| History { policy, ..typed(DataType::String) })
}

fn elements(all: &[(u8, i64)]) -> Reply {
    Reply::Elements(all.to_vec())
}

fn failed(effect: Effect) -> Result<Vec<Reply>, Failure> {
    Err(Failure { effect, code: "timeout" })
}

fn second(second: u64) -> Micros {
    Micros::from_secs(second)
}

impl History {
    fn at(&self, dc: DcId, level: L) -> Self {
        Self { place: (dc, level), ..self.clone() }
    }

    fn converged(&self) -> Self {
        self.at(US, L::One)
    }

    fn call(&self, ops: &[(u8, Op)], result: Result<Vec<Reply>, Failure>) -> Self {
        let (mut next, number, (dc, level)) = (self.clone(), self.calls.len() as u64, self.place);
        next.calls.push(Call {
            id: OpId(number),
            object: Object { table: TableId(1), number: 0 },
            node: NodeId(1),
            dc,
            level,
            session: None,
            is_final: level == L::One,
            began: second(number),
            ended: second(number) + Micros::from_millis(500),
            commands: ops.iter().map(|&(key, op)| Command { key, data: self.data, op }).collect(),
            result,
        });
        next
    }

    fn then(&self, op: Op, reply: Reply) -> Self {
        self.call(&[(0, op)], Ok(vec![reply]))
    }

    fn unknown(&self, op: Op) -> Self {
        self.call(&[(0, op)], failed(Effect::Unknown))
    }

    fn gets(&self, values: &[i64]) -> Self {
        self.then(Op::Read, Reply::Elements(values.iter().map(|value| (0, *value)).collect()))
    }

    /// Makes the last two calls concurrent.
    fn overlapping(&self) -> Self {
        let mut next = self.clone();
        let [.., one, other] = next.calls.as_mut_slice() else { panic!("too few calls") };
        (one.ended, other.began) = (other.ended, one.began);
        next
    }

    fn check(&self, contract: Contract) -> Result<Report, Violation> {
        let replicas = BTreeMap::from([(EU, 3), (US, 3)]);
        let table = TableFacts::new(self.policy, replicas, Micros::from_millis(100));
        let mut report = Report::default();
        contract.check(&self.calls, &table, &mut report).map(|()| report)
    }

    #[track_caller]
    fn passes(&self) {
        let reports = [Visibility, Order, Atomicity].map(|contract| self.check(contract).unwrap());
        assert!(reports.iter().any(|report| report.checked > 0));
        assert!(reports.iter().all(|report| report.excused.is_empty()));
    }

    #[track_caller]
    fn fails(&self, contract: Contract, property: &str) {
        assert_eq!(self.check(contract).unwrap_err().property, property);
    }
}

#[test]
fn a_delete_removes_what_a_read_at_its_level_would_see() {
    for history in strings() {
        for (dc, level) in [(EU, L::LocalQuorum), (US, L::Quorum)] {
            let put = history.at(EU, level).then(Op::Assign(0, A), Done).at(dc, level);
            put.then(Op::Delete, Existed(false)).fails(Visibility, LOST);
            let deleted = put.then(Op::Delete, Done);
            deleted.gets(&[]).passes();
            deleted.gets(&[A]).fails(Visibility, DELETED);
            deleted.converged().gets(&[A]).fails(Visibility, DELETED);
            deleted.overlapping().gets(&[A]).passes();
        }
        let remote = history.then(Op::Assign(0, A), Done).at(US, L::LocalQuorum);
        remote.then(Op::Delete, Existed(false)).converged().gets(&[A]).passes();
    }
}

#[test]
fn a_command_sees_an_unknown_write_once_a_read_has() {
    let unknown = typed(DataType::String).at(EU, L::Quorum).unknown(Op::Assign(0, A));
    unknown.then(Op::Delete, Existed(false)).gets(&[A]).passes();
    unknown.gets(&[A]).then(Op::Delete, Existed(false)).fails(Visibility, LOST);
}

#[test]
fn a_refused_write_is_never_seen() {
    let refused =
        typed(DataType::String).call(&[(0, Op::Assign(0, A))], failed(Effect::NotApplied));
    refused.gets(&[]).passes();
    refused.gets(&[A]).fails(Visibility, UNWRITTEN);
}

#[test]
fn an_increment_never_returns_a_number_twice() {
    let first = typed(DataType::String).then(Op::Add(0, 1), Sum(1));
    first.then(Op::Add(0, 2), Sum(3)).overlapping().passes();
    let both_from_zero = first.then(Op::Add(0, 2), Sum(2)).overlapping();
    both_from_zero.fails(Order, UNORDERED);
    let remote = first.at(US, L::LocalQuorum).then(Op::Add(0, 2), Sum(2)).converged();
    remote.gets(&[3]).passes();
    remote.gets(&[2]).fails(Visibility, LOST);
    remote.gets(&[4]).fails(Visibility, UNWRITTEN);
}

#[test]
fn a_reset_removes_the_increments_that_it_saw() {
    let reset = typed(DataType::String).then(Op::Add(0, 1), Sum(1)).then(Op::Assign(0, A), Done);
    reset.gets(&[A]).passes();
    reset.gets(&[A + 1]).fails(Visibility, OVERWRITTEN);
    reset.gets(&[A + 1]).fails(Order, UNORDERED);
}

#[test]
fn one_conditional_write_wins() {
    for history in strings() {
        let first = history.then(Op::AssignIfAbsent(A), Existed(false));
        let second = |existed| first.then(Op::AssignIfAbsent(B), Existed(existed)).overlapping();
        second(true).gets(&[A]).passes();
        second(true).gets(&[B]).fails(Order, UNORDERED);
        second(false).fails(Order, UNORDERED);
    }
}

#[test]
fn a_member_is_popped_once() {
    let popped = typed(DataType::Set)
        .then(Op::Assign(1, 0), Existed(false))
        .then(Op::Pop, elements(&[(1, 0)]));
    popped.then(Op::Pop, elements(&[])).overlapping().passes();
    popped.then(Op::Pop, elements(&[(1, 0)])).overlapping().fails(Order, UNORDERED);
    popped.at(US, L::LocalQuorum).then(Op::Pop, elements(&[(1, 0)])).passes();
}

#[test]
fn an_unknown_command_runs_whole_at_any_later_time_or_never() {
    let added = typed(DataType::String).unknown(Op::Add(0, 1)).then(Op::Add(0, 2), Sum(2));
    added.gets(&[2]).gets(&[3]).passes();
    added.gets(&[3]).gets(&[2]).fails(Order, UNORDERED);

    let set = typed(DataType::String).then(Op::Assign(0, A), Done);
    let deleted = set.unknown(Op::Delete).then(Op::Add(0, 2), Sum(A + 2));
    deleted.gets(&[A + 2]).gets(&[]).passes();
    deleted.gets(&[A]).fails(Order, UNORDERED);
    // Only a delete of another datacenter can remove the assignment and miss the increment.
    deleted.gets(&[2]).fails(Order, UNORDERED);
    let remote = set.at(US, L::LocalQuorum).unknown(Op::Delete).at(EU, L::LocalQuorum);
    remote.then(Op::Add(0, 2), Sum(A + 2)).gets(&[2]).passes();

    for history in strings() {
        let won =
            history.unknown(Op::AssignIfAbsent(A)).then(Op::AssignIfAbsent(B), Existed(false));
        won.gets(&[B]).passes();
        won.gets(&[A, B]).fails(Order, UNORDERED);
        won.gets(&[A]).fails(Order, UNORDERED);
    }

    let members = typed(DataType::Set).then(Op::Assign(1, 0), Done).then(Op::Assign(2, 0), Done);
    let left = |all| members.unknown(Op::Pop).then(Op::Read, elements(all));
    left(&[(1, 0)]).passes();
    left(&[(2, 0)]).passes();
    left(&[]).fails(Order, UNORDERED);
}

#[test]
fn only_another_datacenter_can_move_a_job_again() {
    for to in [1, 2] {
        let open = typed(DataType::List).then(Op::Assign(0, A), Done).unknown(Op::Move(to));
        let ends = |dc, copies| {
            let moved = open.at(dc, L::LocalQuorum).then(Op::Move(to), elements(&[(0, A)]));
            let lists = vec![elements(&[]), Reply::Elements(vec![(0, A); copies])];
            moved.converged().call(&[(0, Op::Read), (to, Op::Read)], Ok(lists))
        };
        ends(EU, 1).passes();
        ends(US, 2).passes();
        ends(EU, 2).fails(Order, UNORDERED);
        ends(EU, 2).fails(Atomicity, "a move removes its element from the source");
    }
}

#[test]
fn a_reader_never_sees_half_a_command() {
    let hset = |value| [(0, Op::Assign(0, value)), (0, Op::Assign(1, value))];
    let old = typed(DataType::Hash).call(&hset(A), Ok(vec![Existed(false); 2]));
    let crashed = old.call(&hset(B), failed(Effect::Unknown));
    for history in [crashed.clone(), crashed.converged()] {
        let reads = |a, b| history.then(Op::Read, elements(&[(0, a), (1, b)]));
        reads(A, A).passes();
        reads(B, B).passes();
        reads(B, A).fails(Atomicity, TORN);
        reads(B, A).fails(Order, UNORDERED);
    }
    crashed.then(Op::Remove(1), Existed(true)).then(Op::Read, elements(&[(0, B)])).passes();
}

#[test]
fn a_batch_across_slots_ends_up_whole_or_absent() {
    let writes = [0, 1, 2].map(|key| (key, Op::Assign(0, A)));
    let batch = typed(DataType::String).call(&writes, failed(Effect::Unknown));
    let reads = |history: &History, present: &[bool]| {
        let ops: Vec<_> = (0..).zip(present).map(|(key, _)| (key, Op::Read)).collect();
        let reply = |present: &bool| elements(if *present { &[(0, A)] } else { &[] });
        history.call(&ops, Ok(present.iter().map(reply).collect()))
    };
    reads(&batch.converged(), &[true; 3]).passes();
    reads(&batch.converged(), &[false; 3]).passes();
    reads(&batch.converged(), &[true, true, false]).fails(Atomicity, TORN);
    reads(&batch, &[true, true, false]).fails(Order, UNORDERED);
    reads(&batch, &[true, false]).fails(Atomicity, TORN);
}

#[test]
fn a_ttl_belongs_to_the_write_that_set_it() {
    for history in strings() {
        let old = history.then(Op::AssignUntil(A, second(2)), Done);
        let both = old.at(US, L::LocalQuorum).then(Op::Assign(0, B), Done).gets(&[B]).converged();
        both.gets(&[B]).passes();
        both.gets(&[]).fails(Visibility, LOST);
        both.gets(&[A]).fails(Visibility, EXPIRED);
    }
}

#[test]
fn expire_changes_only_the_lifetime() {
    for history in strings() {
        let set = history.then(Op::AssignUntil(A, second(2)), Done);
        let renewed = set.then(Op::Expire(second(4)), Existed(true));
        renewed.gets(&[]).fails(Visibility, LOST);
        renewed.gets(&[A]).gets(&[A]).gets(&[A]).gets(&[]).passes();
        renewed.gets(&[A]).gets(&[A]).gets(&[A]).gets(&[A]).fails(Visibility, EXPIRED);

        let deleted = history.then(Op::Assign(0, A), Done).then(Op::Delete, Done);
        let raced = deleted.then(Op::Expire(second(9)), Existed(true)).overlapping();
        raced.gets(&[]).passes();
        raced.gets(&[A]).fails(Visibility, DELETED);
    }
}

#[test]
fn serial_and_other_levels_see_each_other() {
    for history in strings() {
        let serial = history.at(EU, L::Serial).then(Op::Assign(0, A), Done).at(US, L::Quorum);
        serial.gets(&[A]).passes();
        serial.gets(&[]).fails(Visibility, LOST);
        serial.then(Op::Delete, Done).at(EU, L::Serial).gets(&[A]).fails(Visibility, DELETED);
        let plain = history.then(Op::Assign(0, A), Done).at(EU, L::LocalSerial);
        plain.then(Op::AssignIfAbsent(B), Existed(false)).fails(Visibility, LOST);
    }
}

#[test]
fn a_violation_marks_the_calls_that_prove_it() {
    let history = typed(DataType::String).then(Op::Add(0, 4), Sum(4)).then(Op::Assign(0, B), Done);
    let what = history.gets(&[B + 4]).check(Visibility).unwrap_err().what;
    let marked: Vec<_> = what.lines().filter(|line| line.starts_with('>')).collect();
    let [reset, read] = marked[..] else { panic!("{what}") };
    assert!(
        reset.ends_with("SET {c0.0}0 v1 -> ok") && read.ends_with("GET {c0.0}0 -> v1+i2"),
        "{what}"
    );
}

#[test]
fn a_queue_loses_repeats_and_reorders_nothing() {
    let (a, none) = (|| elements(&[(0, A)]), || elements(&[]));
    let queue = typed(DataType::List).then(Op::Assign(0, A), Done).then(Op::Assign(0, B), Done);
    queue.gets(&[A, B]).then(Op::Pop, a()).gets(&[B]).passes();
    queue.gets(&[B]).fails(Visibility, "an element stays in its list until it is popped");
    queue.unknown(Op::Pop).gets(&[B]).passes();
    queue.gets(&[B, A]).fails(Order, "elements keep the order of their pushes");
    queue
        .then(Op::Pop, elements(&[(0, B)]))
        .fails(Order, "elements keep the order of their pushes");

    let popped = queue.then(Op::Pop, a());
    popped.gets(&[A, B]).fails(Visibility, "a popped element stays popped");
    popped.then(Op::Pop, a()).overlapping().fails(Order, "a datacenter pops an element once");
    popped.at(US, L::LocalQuorum).then(Op::Pop, a()).passes();

    let moved = typed(DataType::List).then(Op::Assign(0, A), Done).unknown(Op::Move(2)).converged();
    let ends = |from, to| moved.call(&[(0, Op::Read), (2, Op::Read)], Ok(vec![from, to]));
    ends(a(), none()).passes();
    ends(none(), a()).passes();
    ends(none(), none()).fails(Atomicity, "a move does not lose its element");
    ends(a(), a()).fails(Atomicity, "a move removes its element from the source");
}

fn transfer(from: u8, to: u8, amount: i64) -> [(u8, Op); 2] {
    [(from, Op::AssignFrom(from, -amount)), (to, Op::Add(0, amount))]
}

impl History {
    fn balances(&self, all: &[(u8, i64)]) -> Self {
        let reads = Vec::from_iter(all.iter().map(|it| (it.0, Op::Read)));
        self.call(&reads, Ok(all.iter().map(|it| elements(&[(0, it.1)])).collect()))
    }
}

#[test]
fn transfers_keep_the_total() {
    for to in [1, 2] {
        let first = typed(DataType::Account).call(&transfer(0, to, 5), failed(Effect::Unknown));
        let second =
            |history: &History| history.call(&transfer(0, to, 7), Ok(vec![Sum(-7), Sum(7)]));
        let ends = |a, b| second(&first).converged().balances(&[(0, a), (to, b)]);
        ends(-7, 7).passes();
        ends(-12, 12).passes();
        ends(-7, 12).fails(Atomicity, "transfers keep the total");
        ends(-5, 5).fails(Order, UNORDERED);

        let half = [(0, -7), (to, 12)];
        second(&first).balances(&half).fails(Atomicity, "transfers keep the total");
        for merging in [first.at(US, L::LocalQuorum), first.at(EU, L::LocalOne)] {
            assert_eq!(
                second(&merging).converged().balances(&half).check(Atomicity).unwrap().checked,
                0
            );
        }
    }
}

#[test]
fn transactions_that_watch_each_others_key_do_not_both_commit() {
    let first = typed(DataType::Account).then(Op::AssignFrom(2, 5), Sum(5));
    let second = |result| first.call(&[(2, Op::AssignFrom(0, 7))], result).overlapping();
    second(Ok(vec![Sum(12)])).passes();
    second(Err(Failure::ABORTED)).passes();
    second(Err(Failure::ABORTED)).balances(&[(2, 12)]).fails(Order, UNORDERED);
    let skewed = second(Ok(vec![Sum(7)])).check(Order).unwrap_err().what;
    assert!(skewed.contains("SET {c0.0}0 (watched {c0.1}2)+5 -> 5"), "{skewed}");
    assert!(skewed.contains("SET {c0.1}2 (watched {c0.0}0)+7 -> 7"), "{skewed}");
}

#[test]
fn only_a_read_may_lag_behind_an_open_transaction_across_slots() {
    let start = typed(DataType::Account).call(&transfer(0, 2, 1), Ok(vec![Sum(-1), Sum(1)]));
    let debited = |result| start.call(&transfer(0, 2, 5), result).balances(&[(0, -6)]);
    debited(failed(Effect::Unknown)).balances(&[(2, 1)]).passes();
    debited(Ok(vec![Sum(-6), Sum(6)])).balances(&[(2, 1)]).fails(Order, UNORDERED);
    let credited = debited(failed(Effect::Unknown)).call(&[(2, Op::Add(0, 2))], Ok(vec![Sum(3)]));
    credited.fails(Order, UNORDERED);
}

#[test]
fn a_stream_keeps_and_delivers_every_entry() {
    let added = typed(DataType::Stream).then(Op::Assign(0, A), Done).at(US, L::LocalQuorum);
    let added = added.then(Op::Assign(0, B), Done).then(Op::Pop, elements(&[(0, B)])).converged();
    added.gets(&[B]).fails(Visibility, "an element stays in its list until it is popped");
    added.gets(&[A, B]).gets(&[B, A]).fails(Order, "a list has the same order everywhere");
    let read = added.gets(&[A, B]).at(US, L::All);
    let pending = |all: &[(u8, i64)]| read.call(&[(1, Op::Read)], Ok(vec![elements(all)]));
    pending(&[(0, B)]).fails(Visibility, "a group delivers every entry at least once");
    pending(&[(0, A), (0, B)]).passes();
    read.then(Op::Pop, elements(&[(0, 1)]))
        .fails(Visibility, "a group delivers only what was added");
}

const UNMATCHED: &str = "a page holds only what matches";
const UNSORTED: &str = "pages are in order and repeat nothing";

fn untyped(data: DataType) -> [History; 2] {
    [ConflictPolicy::Siblings, ConflictPolicy::Lww].map(|policy| History { policy, ..typed(data) })
}

impl History {
    fn shows(&self, all: &[(u8, i64)]) -> Self {
        self.then(Op::Read, elements(all))
    }
}

#[test]
fn a_delete_of_items_removes_exactly_those_that_it_saw() {
    for history in untyped(DataType::Partition) {
        let put = history.then(Op::Assign(20, A), Done);
        put.shows(&[]).fails(Visibility, LOST);
        put.then(Op::Remove(20), Done).shows(&[(20, A)]).fails(Visibility, DELETED);
        put.then(Op::RemoveRange(0, 20), elements(&[])).fails(Visibility, LOST);
        put.unknown(Op::RemoveRange(0, 19)).shows(&[]).fails(Visibility, LOST);
        put.unknown(Op::RemoveRange(0, 20)).shows(&[]).passes();
        let both = put.at(US, L::LocalQuorum).then(Op::Assign(1, B), Done).at(EU, L::LocalQuorum);
        let deleted = both.then(Op::RemoveRange(0, 20), elements(&[(20, 0)])).converged();
        deleted.shows(&[(1, B)]).passes();
        deleted.shows(&[]).fails(Visibility, LOST);
        deleted.shows(&[(1, B), (20, A)]).fails(Visibility, DELETED);
    }
}

#[test]
fn only_a_later_remote_put_removes_an_item_ahead_of_its_range_delete() {
    let history = History { policy: ConflictPolicy::Siblings, ..typed(DataType::Partition) };
    let batch = history.call(&[(0, Op::Assign(1, A)), (0, Op::Assign(2, A))], Ok(vec![Done; 2]));
    let delete =
        |history: &History, dc| history.at(dc, L::LocalQuorum).unknown(Op::RemoveRange(1, 2));
    let put = |history: &History, dc| history.at(dc, L::LocalQuorum).then(Op::Assign(1, B), Done);
    let read = |history: &History| history.at(EU, L::LocalQuorum).shows(&[(1, B), (2, A)]);
    let overtaken = put(&delete(&batch, US), US);
    read(&overtaken).passes();
    overtaken.converged().shows(&[(1, B), (2, A)]).fails(Atomicity, TORN);
    overtaken.at(EU, L::LocalQuorum).shows(&[(1, A), (1, B)]).fails(Atomicity, TORN);
    read(&put(&delete(&batch, EU), US)).fails(Atomicity, TORN);
    read(&put(&delete(&batch, US), EU)).fails(Atomicity, TORN);
    read(&delete(&put(&batch, US), US)).fails(Atomicity, TORN);
}

#[test]
fn a_batch_of_items_is_read_whole_and_in_order() {
    for history in untyped(DataType::Partition) {
        let batch = [(0, Op::Assign(1, A)), (0, Op::Assign(2, A))];
        let put = history.call(&batch, failed(Effect::Unknown));
        put.shows(&[(1, A)]).fails(Atomicity, TORN);
        let down = |all: &[(u8, i64)]| put.then(Op::ReadRange(2, 1), elements(all));
        down(&[(2, A), (1, A)]).passes();
        down(&[(1, A), (2, A)]).fails(Order, UNSORTED);
        down(&[(2, A), (2, A), (1, A)]).fails(Order, UNSORTED);
        put.then(Op::ReadRange(2, 3), elements(&[(1, A), (2, A)])).fails(Order, UNMATCHED);
        let differing = put.converged().shows(&[]).shows(&[(1, A), (2, A)]);
        differing.fails(Contract::Agreement, "all nodes return the same after convergence");
    }
}

#[test]
fn an_index_has_no_missing_and_no_stale_match() {
    let finds = |history: &History, all: &[(u8, i64)]| history.then(Op::Query(A, A), elements(all));
    let [siblings, lww] = untyped(DataType::Indexed).map(|history| {
        let put = history.then(Op::Assign(1, A), Done);
        finds(&put, &[(1, A)]).passes();
        finds(&put, &[]).fails(Visibility, LOST);
        finds(&put.then(Op::Remove(1), Done), &[(1, A)]).fails(Visibility, DELETED);
        put.then(Op::Assign(1, B), Done)
    });
    finds(&siblings, &[(1, A), (1, B)]).passes();
    finds(&siblings, &[]).fails(Visibility, LOST);
    finds(&lww, &[]).passes();
    finds(&lww, &[(1, A)]).fails(Visibility, OVERWRITTEN);
    finds(&lww, &[(1, B)]).fails(Order, UNMATCHED);
}

#[test]
fn a_bounded_counter_sells_all_that_it_has_and_no_more() {
    let take = |amount: i64| Op::Add(0, -amount);
    let sold = typed(DataType::Bounded).then(Op::Add(0, 10), Sum(10)).then(take(6), Sum(4));
    let elsewhere = sold.at(US, L::LocalQuorum);
    elsewhere.then(take(5), Sum(5)).fails(Visibility, "a bounded counter is never oversold");
    elsewhere.gets(&[-6]).fails(Visibility, "a bounded counter never shows less than its bound");
    sold.then(take(4), Reply::NoneLeftHere).then(take(5), Reply::SoldOut).passes();
    sold.then(take(4), Reply::SoldOut)
        .fails(Visibility, "a counter is sold out only if too little is left");
    let end = |value| sold.unknown(take(2)).converged().gets(&[value]).at(US, L::LocalQuorum);
    end(2).then(take(2), Sum(0)).then(take(1), Reply::SoldOut).passes();
    end(3).fails(Visibility, "a bounded counter ends at the sum of its changes");
    end(4)
        .then(take(4), Reply::NoneLeftHere)
        .fails(Visibility, "all that is left can be taken after healing");
}
