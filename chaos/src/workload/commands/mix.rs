//! The commands of each workload.

use meridian_types::ConflictPolicy;

use crate::history::{Command, DataType, Op};
use crate::scenario::OpKind;
use crate::sim::{Draw, Micros};

/// Members of a set, and fields of a hash that expires. Few, so that clients conflict.
const ELEMENTS: [u8; 3] = [0, 1, 2];

/// What is already decided about a call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Choice {
    pub(super) policy: ConflictPolicy,
    pub(super) reads: bool,
    /// Whether only one datacenter uses the object.
    pub(super) is_local: bool,
    pub(super) is_serial: bool,
    /// The number of earlier calls on the object.
    pub(super) nth: u32,
    /// The deadline, should the call set one.
    pub(super) deadline: Micros,
    /// The value of the latest revision that any client was told.
    pub(super) revision: Option<i64>,
}

impl Choice {
    /// Whether the order of an object is checked, and a plain put would have no place in it.
    fn needs_conditions(self) -> bool {
        self.is_local && self.policy != ConflictPolicy::Lww
    }

    pub(super) fn draw(self, kind: OpKind, draw: &mut Draw) -> Vec<Command> {
        let (value, by) = (Op::value(self.nth), Op::increment(self.nth));
        let element = draw.pick(&ELEMENTS).copied().unwrap_or_default();
        let is_typed = self.policy == ConflictPolicy::Typed;
        let on_hash = is_typed && draw.below(2) == 0;
        let mut any =
            |ops: &[Op]| draw.pick(ops).copied().filter(|_| !self.reads).unwrap_or(Op::Read);
        let on = |key, data, op| Command { key, data, op };
        let string = |op| vec![on(0, DataType::String, op)];
        let (set, set_nx) = (Op::Assign(0, value), Op::AssignIfAbsent(value));
        match kind {
            OpKind::SetCommands => {
                let add = Op::Assign(element, 0);
                let op =
                    any(&[add, add, add, add, Op::Remove(element), Op::Pop, Op::Pop, Op::Delete]);
                vec![on(0, DataType::Set, op)]
            }
            OpKind::ListCommands => {
                let (near, far) = (Op::Move(1), Op::Move(2));
                let op = any(&[set, set, set, set, set, near, far, far, Op::Pop, Op::Pop]);
                let key = if matches!(op, Op::Read | Op::Pop) { element } else { 0 };
                vec![on(key, DataType::List, op)]
            }
            OpKind::StreamCommands => vec![on(0, DataType::Stream, any(&[set, Op::Pop]))],
            OpKind::HashCommands => {
                let add = Op::Add(2, by);
                on_fields(any(&[set, set, set, add, add, Op::Remove(0), Op::Remove(2), Op::Delete]))
            }
            OpKind::Transaction => {
                let op = any(&[set, set, Op::Add(0, by), Op::Add(0, by), Op::Delete]);
                let mut all = vec![on(0, DataType::String, op), on(1, DataType::Hash, op)];
                if op == set {
                    all.insert(0, on(1, DataType::Hash, Op::Read));
                    all.push(on(0, DataType::String, Op::Read));
                }
                all
            }
            OpKind::CrossSlot => {
                // Only the first call assigns, because an assignment would hide a missing part.
                let op = any(&[if self.nth == 0 { set } else { Op::Add(0, by) }]);
                let keys: &[u8] = if self.reads { &[0, 1] } else { &[0, 1, 2, 4] };
                keys.iter().map(|key| on(*key, DataType::String, op)).collect()
            }
            OpKind::ExpiryCommands if on_hash => {
                let (set, expire) = (Op::Assign(element, value), Op::Expire(self.deadline));
                vec![on(1, DataType::Hash, any(&[set, set, set, expire, expire, Op::Delete]))]
            }
            OpKind::ExpiryCommands => {
                let (set_ex, expire) =
                    (Op::AssignUntil(value, self.deadline), Op::Expire(self.deadline));
                string(any(&[set, set, set_ex, set_ex, expire, expire, Op::Delete]))
            }
            OpKind::BatchCommands if self.reads => string(Op::Read),
            OpKind::BatchCommands => [0, 1, 2, 4].map(|key| on(key, DataType::String, set)).into(),
            OpKind::ReadModifyWrite | OpKind::LwwReadModifyWrite | OpKind::MergeCommands => {
                string(any(&[Op::Update(by)]))
            }
            OpKind::CompareAndSet => {
                let swap = self.revision.map_or(set_nx, |old| Op::CompareAndSet(old, value));
                string(any(&[swap, swap, swap, swap, swap, set, set_nx, Op::Delete]))
            }
            OpKind::SerialMixed if self.is_serial => {
                string(any(&[set, set_nx, set_nx, Op::Delete]))
            }
            OpKind::SerialMixed | OpKind::SessionCommands => string(any(&[set, set, Op::Delete])),
            _ if is_typed => {
                let (add, swap, delete) = (Op::Add(0, by), Op::Swap(value), Op::Delete);
                string(any(&[add, add, add, add, set, swap, set_nx, set_nx, delete, delete]))
            }
            _ if self.needs_conditions() => string(any(&[set_nx, set_nx, Op::Delete])),
            _ => string(any(&[set, set_nx, Op::Delete])),
        }
    }
}

/// The commands for `first` on a hash, whose fields 0 and 1 are always written together.
fn on_fields(first: Op) -> Vec<Command> {
    let second = match first {
        Op::Assign(_, value) => Some(Op::Assign(1, value)),
        Op::Remove(0) => Some(Op::Remove(1)),
        _ => None,
    };
    let on_hash = |op| Command { key: 0, data: DataType::Hash, op };
    [first].into_iter().chain(second).map(on_hash).collect()
}
