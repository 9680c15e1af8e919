//! The reference implementation of commands.
//!
//! An acknowledged call runs on the current state. A call with an unknown outcome may have run on a
//! replica that was losing its leadership. Its writes then arrive at any later time and merge as
//! those of another datacenter do: they replace only what that replica had seen.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::ConflictPolicy;

use crate::history::{Call, Command, DataType, Op, OpId, Reply};

/// Of this many late calls, another one may have seen any subset. It has seen all further ones.
const MAX_LATE: usize = 8;

/// An assignment or increment that nothing has replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Write {
    call: OpId,
    key: u8,
    element: u8,
    value: i64,
    is_increment: bool,
    /// Whether its call had an unknown outcome.
    is_late: bool,
    /// Whether the call that is running has not seen it. False between calls.
    is_hidden: bool,
}

/// The keys of an object. Of concurrent assignments the last in the list wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct State(Vec<Write>);

/// The call that is running.
#[derive(Clone, Copy, Debug)]
struct Running {
    call: OpId,
    is_late: bool,
    /// A hidden call whose timestamp, like those of all after it in the list, is higher.
    loses_to: Option<OpId>,
}

impl State {
    /// The state after an acknowledged call; `None` if it would have had other replies.
    pub(super) fn after(
        &self,
        call: &Call,
        replies: &[Reply],
        policy: ConflictPolicy,
    ) -> Option<Self> {
        let mut state = self.clone();
        for (command, reply) in call.commands.iter().zip(replies) {
            let popped = match reply {
                Reply::Elements(elements) => elements.first().map(|(element, _)| *element),
                _ => None,
            };
            if *reply != Reply::Done && *reply != state.reply(*command, popped, policy) {
                return None;
            }
            state.run(*command, popped, Running { call: call.id, is_late: false, loses_to: None });
        }
        Some(state)
    }

    /// All states that the arrival of a call with an unknown outcome can lead to.
    pub(super) fn after_late(&self, call: &Call) -> BTreeSet<Self> {
        let mut results = BTreeSet::new();
        let has_values = call.commands.iter().any(|it| it.data != DataType::Set);
        for view in self.views() {
            let rivals = view.calls(|it| has_values && it.is_hidden && !it.is_increment);
            for loses_to in rivals.into_iter().map(Some).chain([None]) {
                let running = Running { call: call.id, is_late: true, loses_to };
                let run = |states: Vec<Self>, command: &Command| {
                    states.iter().flat_map(|state| state.run_late(*command, running)).collect()
                };
                for mut state in call.commands.iter().fold(vec![view.clone()], run) {
                    state.0.iter_mut().for_each(|write| write.is_hidden = false);
                    results.insert(state);
                }
            }
        }
        results
    }

    /// The calls of the matching writes, in order.
    fn calls(&self, matches: impl Fn(&Write) -> bool) -> Vec<OpId> {
        let mut calls: Vec<_> = self.0.iter().filter(|it| matches(it)).map(|it| it.call).collect();
        calls.dedup();
        calls
    }

    /// What a deposed leader may have seen: a prefix of the acknowledged calls, and any late ones.
    fn views(&self) -> Vec<Self> {
        let (acknowledged, late) = (self.calls(|it| !it.is_late), self.calls(|it| it.is_late));
        let mut views = Vec::new();
        for prefix in 0..=acknowledged.len() {
            for subset in 0..1_u32 << late.len().min(MAX_LATE) {
                let mut hidden = acknowledged[prefix..].to_vec();
                let late = late.iter().zip(0..MAX_LATE).filter(|(_, bit)| subset >> bit & 1 == 1);
                hidden.extend(late.map(|(call, _)| call));
                let hide = |it: &Write| Write { is_hidden: hidden.contains(&it.call), ..*it };
                views.push(Self(self.0.iter().map(hide).collect()));
            }
        }
        views
    }

    fn run_late(&self, command: Command, running: Running) -> Vec<Self> {
        let mut choices = vec![None];
        if command.op == Op::Pop {
            choices.extend(self.visible(command.key).map(|write| Some(write.element)));
        }
        let run = |popped| {
            let mut state = self.clone();
            state.run(command, popped, running);
            state
        };
        choices.into_iter().map(run).collect()
    }

    fn visible(&self, key: u8) -> impl Iterator<Item = &Write> {
        self.0.iter().filter(move |write| write.key == key && !write.is_hidden)
    }

    fn elements(&self, key: u8, policy: ConflictPolicy) -> Vec<(u8, i64)> {
        if policy == ConflictPolicy::Siblings {
            let all: BTreeSet<_> = self.visible(key).map(|it| (it.element, it.value)).collect();
            return all.into_iter().collect();
        }
        let mut parts: BTreeMap<u8, (i64, i64)> = BTreeMap::new();
        for write in self.visible(key) {
            let (assigned, added) = parts.entry(write.element).or_default();
            match write.is_increment {
                true => *added += write.value,
                false => *assigned = write.value,
            }
        }
        parts.into_iter().map(|(element, (assigned, added))| (element, assigned + added)).collect()
    }

    fn balance(&self, key: u8) -> i64 {
        self.elements(key, ConflictPolicy::Typed).first().map_or(0, |it| it.1)
    }

    fn reply(&self, command: Command, popped: Option<u8>, policy: ConflictPolicy) -> Reply {
        let all = self.elements(command.key, policy);
        let find = |element| all.iter().copied().find(|(it, _)| *it == element);
        match command.op {
            Op::Read | Op::Swap(_) => Reply::Elements(all),
            Op::Assign(element, _) | Op::Remove(element) => Reply::Existed(find(element).is_some()),
            Op::Add(element, by) => Reply::Sum(find(element).map_or(0, |(_, value)| value) + by),
            Op::AssignFrom(source, by) => Reply::Sum(self.balance(source) + by),
            Op::Update(_) | Op::Move(_) => Reply::Done,
            Op::CompareAndSet(old, _) => Reply::Applied(all == [(0, old)]),
            Op::Pop => {
                let any = popped.and_then(find).or(all.first().copied());
                Reply::Elements(any.into_iter().collect())
            }
            Op::AssignUntil(..) | Op::AssignIfAbsent(_) | Op::Delete | Op::Expire(_) => {
                Reply::Existed(!all.is_empty())
            }
        }
    }

    fn run(&mut self, Command { key, op, .. }: Command, popped: Option<u8>, running: Running) {
        let (element, value, is_increment) = match op {
            Op::Read | Op::Expire(_) | Op::Move(_) => return,
            Op::AssignIfAbsent(_) if self.visible(key).next().is_some() => return,
            Op::Delete => return self.remove(key, |_| true),
            Op::Remove(element) => return self.remove(key, |it| it == element),
            Op::Pop => return self.remove(key, |it| Some(it) == popped),
            Op::CompareAndSet(old, _) if !self.visible(key).map(|it| it.value).eq([old]) => return,
            Op::CompareAndSet(_, value) => (0, value, false),
            Op::AssignFrom(source, by) => (0, self.balance(source) + by, false),
            Op::Update(bit) => (0, bit, true),
            Op::Add(element, by) => (element, by, true),
            Op::Assign(element, value) => (element, value, false),
            Op::AssignUntil(value, _) | Op::AssignIfAbsent(value) | Op::Swap(value) => {
                (0, value, false)
            }
        };
        if !is_increment {
            self.remove(key, |it| it == element);
        }
        let Running { call, is_late, loses_to } = running;
        let position =
            self.0.iter().position(|it| Some(it.call) == loses_to).unwrap_or(self.0.len());
        let write = Write { call, key, element, value, is_increment, is_late, is_hidden: false };
        self.0.insert(position, write);
    }

    fn remove(&mut self, key: u8, matches: impl Fn(u8) -> bool) {
        self.0.retain(|write| write.is_hidden || write.key != key || !matches(write.element));
    }
}
