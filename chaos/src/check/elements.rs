//! Applies [`Contract::Visibility`] to the typed workload, which has all data types and retries.
//!
//! Each key is treated as a set of rows, and what nodes show in the end as final reads of it.

use meridian_service::Effect;
use meridian_types::{ConsistencyLevel, Millis};

use super::{Contract, Report, TableFacts, Violation};
use crate::history::{
    Call, Command, DataType, Failure, Final, Key, KeyRow, Object, Op, OpId, Oracle, Reply, Told,
    Try, Write, WriteKind,
};
use crate::sim::Micros;

const UNKNOWN: Failure = Failure { effect: Effect::Unknown, code: "no reply" };

/// Checks which rows exist in the end, of the keys that `is_wanted` selects.
pub(super) fn check(
    invariant: &'static str,
    (oracle, end): (&Oracle, &Final),
    is_wanted: impl Fn(Key) -> bool,
) -> Result<Report, Violation> {
    let mut report = Report::default();
    let heads = oracle.setting().keys.keys().filter(|key| key.row == KeyRow::Head);
    for &key in heads.filter(|key| is_wanted(**key)) {
        let writes = || key.rows().flat_map(|row| oracle.writes_of(row));
        // `acknowledged` decides whether the faults excuse the loss of a write.
        let is_lost = |write: &Write| write.dots.iter().any(|dot| !oracle.is_alive(key, *dot));
        let mut calls = Vec::new();
        for write in writes() {
            calls.extend(calls_of(oracle, end, write, is_lost(write)));
        }
        calls.extend(final_reads(oracle, end, key));
        calls.iter_mut().zip(0..).for_each(|(call, id)| call.id = OpId(id));
        if let Some(table) = TableFacts::of(oracle.setting(), object(key)) {
            let result = Contract::Visibility.check_labelled(
                &calls,
                &table,
                oracle.labels(),
                Some(key),
                &mut report,
            );
            result.map_err(|violation| Violation { invariant, ..violation })?;
        }
    }
    Ok(report)
}

fn object(key: Key) -> Object {
    Object { table: key.table, number: key.number }
}

/// One call for each attempt that may have run.
fn calls_of(oracle: &Oracle, end: &Final, write: &Write, is_lost: bool) -> Vec<Call> {
    let op = match (write.key.row, write.kind) {
        (KeyRow::Element(element), WriteKind::Delete) => Op::Remove(element),
        (KeyRow::Element(element), _) => Op::Assign(element, 0),
        (_, WriteKind::End(at)) => Op::Expire(true_time(at, end)),
        _ => Op::Delete,
    };
    let call = |attempt: &Try| {
        let (ended, told) = attempt.told.unwrap_or((attempt.deadline, Told::Unknown));
        // A delete that found nothing has still promised that the element is gone.
        let is_done = matches!(told, Told::Done { .. })
            || write.is_delete() && oracle.changed_nothing(attempt.attempt);
        let result = match told {
            _ if is_done && !is_lost => Ok(vec![Reply::Done]),
            Told::NotApplied if !is_done => return None,
            _ => Err(UNKNOWN),
        };
        let Try { node, dc, level, .. } = *attempt;
        // A retry may only acknowledge what an earlier attempt did.
        let (id, object, began) = (attempt.attempt.op, object(write.key), write.invoked());
        let commands = vec![Command { key: 0, data: DataType::Set, op }];
        Some(Call { ended, result, ..Call::new(id, object, (node, dc), level, began, commands) })
    };
    write.tries.iter().filter_map(call).collect()
}

fn final_reads<'a>(oracle: &'a Oracle, end: &'a Final, key: Key) -> impl Iterator<Item = Call> {
    oracle.shown().filter(move |(it, ..)| *it == key).filter_map(move |(_, node, shown)| {
        let rows = shown.rows.keys().filter_map(|row| match row.row {
            KeyRow::Element(element) => Some((element, 0)),
            KeyRow::Only | KeyRow::Head => None,
        });
        Some(Call {
            id: OpId(0),
            object: object(key),
            node,
            dc: *oracle.setting().nodes.get(&node)?,
            level: ConsistencyLevel::One,
            session: None,
            is_final: true,
            began: end.at,
            ended: end.at,
            commands: vec![Command { key: 0, data: DataType::Set, op: Op::Read }],
            result: Ok(vec![Reply::Elements(rows.collect())]),
        })
    })
}

fn true_time(wall: Millis, end: &Final) -> Micros {
    end.at + Micros::from_millis(wall.since(end.wall)) - Micros::from_millis(end.wall.since(wall))
}
