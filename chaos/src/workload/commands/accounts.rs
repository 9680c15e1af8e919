//! The bank and write-skew workloads, whose clients compute what they write from what they read.

use std::collections::BTreeMap;

use meridian_service::Effect;

use super::mix::Choice;
use crate::history::{Command, DataType, Failure, Op, Reply};
use crate::scenario::OpKind;
use crate::sim::Draw;

/// Large enough that different transfers rarely add up to the same balance.
const MAX_AMOUNT: u64 = 9_999;

pub(super) fn draw(kind: OpKind, choice: Choice, draw: &mut Draw) -> Vec<Command> {
    let keys: &[u8] = match kind {
        OpKind::Bank => &[0, 1],
        OpKind::WriteSkew => &[0, 2],
        _ => &[0, 1, 2, 4],
    };
    let from = draw.pick(keys).copied().unwrap_or_default();
    let others = Vec::from_iter(keys.iter().copied().filter(|key| *key != from));
    let to = draw.pick(&others).copied().unwrap_or_default();
    let amount = draw.between(1, MAX_AMOUNT).cast_signed();
    let on = |key, op| Command { key, data: DataType::Account, op };
    match (kind, choice.reads) {
        (OpKind::WriteSkew, true) => vec![on(from, Op::Read)],
        (OpKind::WriteSkew, false) => vec![on(to, Op::AssignFrom(from, amount))],
        (OpKind::CrossSlotBank, true) if draw.below(3) > 0 => {
            keys.iter().map(|key| on(*key, Op::Read)).collect()
        }
        (_, true) => vec![on(0, Op::Read), on(1, Op::Read)],
        (_, false) => {
            // Assignments and increments merge differently, so a merge of transfers changes the total.
            let credit =
                if draw.below(2) == 0 { Op::Add(0, amount) } else { Op::AssignFrom(to, amount) };
            let mut transfer = vec![on(from, Op::AssignFrom(from, -amount)), on(to, credit)];
            transfer.sort_by_key(|command| command.key);
            transfer
        }
    }
}

/// The balances that a client has read from the keys that it watches.
#[derive(Debug, Default)]
pub(crate) struct Balances(BTreeMap<u8, i64>);

impl Balances {
    /// The reads that precede a transaction. The client watches each key before it reads it.
    pub(crate) fn reads(commands: &[Command]) -> Vec<Command> {
        let read = |key| Command { key, data: DataType::Account, op: Op::Read };
        commands.iter().filter_map(Command::watched).map(read).collect()
    }

    pub(crate) fn record(&mut self, read: &Command, replies: &[Reply]) {
        self.0.insert(read.key, replies.iter().map(Reply::balance).sum());
    }

    /// The commands to send, with the values that follow from the balances.
    pub(crate) fn resolve(&self, commands: &[Command]) -> Vec<Command> {
        let resolve = |command: &Command| match self.assigned(command) {
            Some(value) => Command { data: DataType::String, op: Op::Assign(0, value), ..*command },
            None => *command,
        };
        commands.iter().map(resolve).collect()
    }

    /// The replies to `commands`, given those to the resolved commands.
    pub(crate) fn replies(&self, commands: &[Command], replies: Vec<Reply>) -> Vec<Reply> {
        let reply = |(command, reply)| match (self.assigned(command), reply) {
            (Some(value), Reply::Done) => Reply::Sum(value),
            (_, reply) => reply,
        };
        commands.iter().zip(replies).map(reply).collect()
    }

    fn assigned(&self, command: &Command) -> Option<i64> {
        let Op::AssignFrom(source, by) = command.op else { return None };
        Some(self.0.get(&source)?.saturating_add(by))
    }
}

/// A failure to watch or read a key. The client then sends no transaction.
pub(crate) fn unsent(failure: Failure) -> Failure {
    Failure { effect: Effect::NotApplied, ..failure }
}
