//! The reference implementation of commands: each call runs whole on the current state.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Call, Command, DataType, Op, Reply};

/// The elements and values of each key of an object, in the order in which a read returns them.
/// Empty keys are left out, so that equal states compare equal.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct State(BTreeMap<u8, Vec<(u8, i64)>>);

impl State {
    /// The state after an acknowledged call; `None` if it would have had other replies.
    pub(super) fn after(&self, call: &Call, replies: &[Reply]) -> Option<Self> {
        let mut state = self.clone();
        for (command, reply) in call.commands.iter().zip(replies) {
            let popped = match reply {
                Reply::Elements(elements) => elements.first().map(|(element, _)| *element),
                _ => None,
            };
            if state.run(*command, popped) != *reply && *reply != Reply::Done {
                return None;
            }
        }
        Some(state)
    }

    /// The states after a call whose replies are unknown. Only `SPOP` can lead to several.
    pub(super) fn after_unknown(&self, call: &Call) -> BTreeSet<Self> {
        let mut states = BTreeSet::from([self.clone()]);
        for command in &call.commands {
            for state in std::mem::take(&mut states) {
                let is_random = command.op == Op::Pop && command.data != DataType::List;
                let members = state.0.get(&command.key).filter(|_| is_random).into_iter().flatten();
                for popped in members.map(|it| Some(it.0)).chain([None]) {
                    let mut next = state.clone();
                    next.run(*command, popped);
                    states.insert(next);
                }
            }
        }
        states
    }

    /// A pop takes the element `popped` if the key has it, and otherwise the first.
    fn run(&mut self, Command { key, data, op }: Command, popped: Option<u8>) -> Reply {
        let all = self.0.get(&key).cloned().unwrap_or_default();
        let existed = Reply::Existed(!all.is_empty());
        match op {
            Op::Read => Reply::Elements(all),
            Op::Expire(_) => existed,
            // Objects with ranges are not searched for an order.
            Op::ReadRange(..) | Op::RemoveRange(..) | Op::Query(..) => Reply::Done,
            Op::AssignIfAbsent(_) if !all.is_empty() => existed,
            Op::Assign(_, value) if data == DataType::List => {
                self.edit(key, |list| list.push((0, value)));
                Reply::Done
            }
            Op::Assign(element, value) => self.set(key, element, Some(value)),
            Op::AssignIfAbsent(value) | Op::AssignUntil(value, _) => self.set(key, 0, Some(value)),
            Op::Remove(element) => self.set(key, element, None),
            Op::Add(element, by) => self.add(key, (key, element), by),
            Op::Update(bit) => self.add(key, (key, 0), bit),
            Op::AssignFrom(source, by) => self.add(key, (source, 0), by),
            Op::Swap(value) => {
                self.set(key, 0, Some(value));
                Reply::Elements(all)
            }
            Op::CompareAndSet(old, _) if all != [(0, old)] => Reply::Applied(false),
            Op::CompareAndSet(_, value) => {
                self.set(key, 0, Some(value));
                Reply::Applied(true)
            }
            Op::Delete => {
                self.0.remove(&key);
                existed
            }
            Op::Pop | Op::Move(_) if all.is_empty() => Reply::Elements(all),
            Op::Pop | Op::Move(_) => {
                let at = all.iter().position(|it| Some(it.0) == popped).unwrap_or(0);
                let taken = self.edit(key, |all| all.remove(at));
                if let Op::Move(to) = op {
                    self.edit(to, |list| list.push(taken));
                }
                Reply::Elements(vec![taken])
            }
        }
    }

    /// Gives an element of `key` the value that it has in `source`, plus an amount.
    fn add(&mut self, key: u8, (source, element): (u8, u8), by: i64) -> Reply {
        let old = self.0.get(&source).into_iter().flatten().find(|it| it.0 == element);
        let sum = old.map_or(0, |it| it.1) + by;
        self.set(key, element, Some(sum));
        Reply::Sum(sum)
    }

    fn set(&mut self, key: u8, element: u8, value: Option<i64>) -> Reply {
        self.edit(key, |all| {
            let existed = all.iter().any(|it| it.0 == element);
            all.retain(|it| it.0 != element);
            all.extend(value.map(|value| (element, value)));
            all.sort_unstable();
            Reply::Existed(existed)
        })
    }

    fn edit<T>(&mut self, key: u8, edit: impl FnOnce(&mut Vec<(u8, i64)>) -> T) -> T {
        let result = edit(self.0.entry(key).or_default());
        self.0.retain(|_, all| !all.is_empty());
        result
    }
}
