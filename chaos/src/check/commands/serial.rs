//! A key that is only written at SERIAL, or at LOCAL_SERIAL in one datacenter, is linearizable.
//!
//! Reads at that level and final reads take part. A write with an unknown outcome takes effect at
//! any later time, or never. The search and its excuse are those of [`crate::check::Registers`].

use std::collections::BTreeMap;

use meridian_types::ConsistencyLevel;

use super::{Anomaly, Report, Treatment, acknowledged};
use crate::check::registers;
use crate::history::{
    Call, Command, DataType, OnlyIf, Op, RegisterAnswer, RegisterChange, Reply, WriteName,
};

/// Stands for a reply that no register gives, such as siblings.
const IMPOSSIBLE: RegisterAnswer = RegisterAnswer::Has(Some(WriteName(u64::MAX)));

pub(super) fn check<'a>(calls: &[&'a Call], report: &mut Report) -> Result<(), Anomaly<'a>> {
    let Some(first) = calls.iter().find(|call| !call.only_reads()).filter(|it| it.is_serial())
    else {
        report.coverage.count(Treatment::Exempt, acknowledged(calls));
        return Ok(());
    };
    let mut history = BTreeMap::new();
    for call in calls {
        let is_serial = call.level == first.level
            && (call.level == ConsistencyLevel::Serial || call.dc == first.dc);
        match as_register_call(call).filter(|_| is_serial || call.is_final) {
            Some(converted) => drop(history.insert(call.id, converted)),
            None if call.only_reads() => {}
            None => {
                report.coverage.count(Treatment::Exempt, acknowledged(calls));
                return Ok(());
            }
        }
    }
    let other_reads = calls.iter().filter(|it| it.result.is_ok() && !history.contains_key(&it.id));
    report.coverage.count(Treatment::Exempt, other_reads.count());
    let unexplained = registers::unexplained(&history, report);
    match calls.iter().find(|call| Some(call.id) == unexplained) {
        Some(call) => Err(Anomaly { property: "the history is linearizable", call, cause: None }),
        None => Ok(()),
    }
}

/// `None` unless the call is one register operation on the object's first key.
fn as_register_call(call: &Call) -> Option<registers::Call> {
    let [Command { key: 0, data: DataType::String, op }] = *call.commands.as_slice() else {
        return None;
    };
    let reply = call.result.as_ref().ok().and_then(|replies| replies.first());
    let name = |value: i64| WriteName(value.cast_unsigned());
    let put = |value, only| Some(RegisterChange { write: name(value), only, deletes: false });
    let delete = |only| Some(RegisterChange { write: name(0), only, deletes: true });
    let change = match (op, reply) {
        (Op::Read, _) => None,
        (Op::Assign(_, value), _) => put(value, OnlyIf::Always),
        (Op::AssignIfAbsent(value), _) => put(value, OnlyIf::Absent),
        (Op::CompareAndSet(old, value), _) => put(value, OnlyIf::Is(name(old))),
        (Op::Delete, Some(Reply::Existed(_))) => delete(OnlyIf::Present),
        (Op::Delete, _) => delete(OnlyIf::Always),
        _ => return None,
    };
    let answer = reply.map(|reply| match (op, reply) {
        (Op::Read, Reply::Elements(all)) => match all.as_slice() {
            [] => RegisterAnswer::Has(None),
            [(0, value)] => RegisterAnswer::Has(Some(name(*value))),
            _ => IMPOSSIBLE,
        },
        (Op::AssignIfAbsent(_), Reply::Existed(existed)) => RegisterAnswer::Changed(!existed),
        (Op::CompareAndSet(..), Reply::Applied(done)) | (Op::Delete, Reply::Existed(done)) => {
            RegisterAnswer::Changed(*done)
        }
        (Op::Assign(..) | Op::Delete, Reply::Done | Reply::Existed(_)) => {
            RegisterAnswer::Changed(true)
        }
        _ => IMPOSSIBLE,
    });
    Some(registers::Call::once(change, (call.began, call.ended), answer))
}
