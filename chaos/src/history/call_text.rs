//! Calls as messages show them, with the keys that clients sent and the user's own sample values.

use std::collections::BTreeSet;

use super::labels::{moment, printable};
use super::{Call, Command, DataType, Key, Labels, Object, Op, Reply};
use crate::scenario::Merge;

/// The most sample values that are listed for one reply.
const MAX_SAMPLES: usize = 8;

/// Describes the calls on one object.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallText<'a> {
    pub(crate) labels: &'a Labels,
    pub(crate) object: Object,
    /// The key that the object stands for, if the calls were derived from other requests.
    pub(crate) key: Option<Key>,
}

impl CallText<'_> {
    /// The table, and the keys that these calls use.
    pub(crate) fn title<'a>(&self, calls: impl Iterator<Item = &'a Call>) -> String {
        let mut keys = BTreeSet::new();
        for command in calls.flat_map(|call| &call.commands) {
            keys.extend(own_key(command));
            keys.extend(command.keys().skip(1));
        }
        let keys = Vec::from_iter(keys.into_iter().map(|key| self.key_name(key)));
        let table = self.labels.table(self.object.table);
        match keys.as_slice() {
            [] => table,
            [key] => format!("{table}, key {key}"),
            _ => format!("{table}, keys {}", keys.join(", ")),
        }
    }

    /// When and where a call ran, and its [summary](Self::summary).
    pub(crate) fn line(&self, call: &Call) -> String {
        let (began, ended, node) =
            (moment(call.began), moment(call.ended), self.labels.node(call.node));
        let session = call.session.map(|it| format!(" session {}", it.0)).unwrap_or_default();
        let last = if call.is_final { " final" } else { "" };
        format!("{began} .. {ended} {node} {}{session}{last}: {}", call.level, self.summary(call))
    }

    /// A last line that helps to read these calls, with its line break. It may be empty.
    pub(crate) fn note<'a>(&self, calls: impl Iterator<Item = &'a Call>) -> &'static str {
        let mut types = calls.flat_map(|call| &call.commands).map(|command| command.data);
        if self.merge().is_some() {
            "\nThe merge function must be a lattice; check it with `meridian merge test`."
        } else if types
            .all(|it| matches!(it, DataType::Account | DataType::Bounded | DataType::Set))
        {
            ""
        } else {
            "\nvN is the value that call N on these keys assigned, and iN is what call N added."
        }
    }

    /// The commands and their result.
    pub(super) fn summary(&self, call: &Call) -> String {
        let commands = Vec::from_iter(call.commands.iter().map(|it| self.command(it)));
        let result = match &call.result {
            Ok(replies) => {
                let pairs = call.commands.iter().zip(replies);
                Vec::from_iter(pairs.map(|(it, reply)| self.reply(it.data, reply))).join("; ")
            }
            Err(failure) if call.may_have_run() => format!("unknown ({})", failure.code),
            Err(failure) => format!("not applied ({})", failure.code),
        };
        format!("{} -> {result}", commands.join("; "))
    }

    fn merge(&self) -> Option<&Merge> {
        self.labels.merge(self.object.table)
    }

    fn key_name(&self, key: u8) -> String {
        match self.key {
            Some(key) => key.to_bytes().escape_ascii().to_string(),
            None => self.object.key_name(key),
        }
    }

    fn command(&self, command: &Command) -> String {
        use DataType as D;
        let arguments = match (command.op, command.data) {
            (Op::AssignFrom(source, by), _) => format!("(watched {}){by:+}", self.key_name(source)),
            (Op::Add(_, by), D::Bounded) => by.unsigned_abs().to_string(),
            (Op::Add(_, by), D::Account) => by.to_string(),
            (Op::ReadRange(first, last) | Op::RemoveRange(first, last), _) => {
                format!("e{first} to e{last}")
            }
            (Op::Query(low, high), _) => format!("{} to {}", parts(low), parts(high)),
            (Op::Read | Op::Pop | Op::Delete, _) | (Op::Remove(_), D::Indexed) => String::new(),
            (Op::Assign(element, _), D::Set) | (Op::Remove(element), _) => format!("e{element}"),
            (Op::Assign(element, n) | Op::Add(element, n), D::Hash | D::Partition) => {
                format!("e{element} {}", parts(n))
            }
            (Op::Assign(_, n) | Op::Add(_, n) | Op::AssignIfAbsent(n) | Op::Swap(n), _) => parts(n),
            (Op::AssignUntil(value, at), _) => format!("{} {}", parts(value), moment(at)),
            (Op::Update(bit), _) => self.samples(bit).unwrap_or_else(|| parts(bit)),
            (Op::CompareAndSet(old, new), _) => format!("{} {}", parts(old), parts(new)),
            (Op::Expire(at), _) => moment(at),
            (Op::Move(to), _) => self.key_name(to),
        };
        let key = own_key(command).map(|key| self.key_name(key)).unwrap_or_default();
        let words = [command.name(), &key, &arguments];
        Vec::from_iter(words.into_iter().filter(|word| !word.is_empty())).join(" ")
    }

    fn reply(&self, data: DataType, reply: &Reply) -> String {
        let is_amount = matches!(data, DataType::Account | DataType::Bounded);
        let word = match reply {
            Reply::Done => "ok",
            Reply::Existed(true) => "existed",
            Reply::Existed(false) => "was absent",
            Reply::Applied(true) => "applied",
            Reply::Applied(false) => "refused",
            Reply::SoldOut => "sold out",
            Reply::NoneLeftHere => "none left here",
            Reply::Sum(sum) if is_amount => return sum.to_string(),
            Reply::Sum(sum) => return parts(*sum),
            Reply::Elements(all) => return self.elements(data, all),
        };
        word.to_owned()
    }

    fn elements(&self, data: DataType, all: &[(u8, i64)]) -> String {
        use DataType as D;
        let text = |&(element, n): &(u8, i64)| match data {
            D::Account | D::Bounded => n.to_string(),
            D::Set if n == 0 => format!("e{element}"),
            D::String | D::List | D::Stream if element == 0 => parts(n),
            D::Indexed => format!("{}={}", self.key_name(element), parts(n)),
            _ => format!("e{element}={}", parts(n)),
        };
        let is_single = matches!(data, D::String | D::Account | D::Bounded);
        match (all, self.merge()) {
            ([], Some(_)) => "none of the acknowledged values".to_owned(),
            ([(_, bits)], Some(_)) => match self.samples(*bits) {
                Some(samples) => format!("a value that includes {samples}"),
                None => "a value that is not a merge of the written values".to_owned(),
            },
            ([], _) if is_single => "absent".to_owned(),
            ([only], _) if is_single => text(only),
            _ => format!("[{}]", Vec::from_iter(all.iter().map(text)).join(" ")),
        }
    }

    /// The user's values that these updates wrote, if the table has a merge function.
    fn samples(&self, bits: i64) -> Option<String> {
        let merge = self.merge().filter(|_| bits > 0)?;
        let written = (0..Object::MAX_CALLS).filter(|nth| bits & Op::increment(*nth) != 0);
        let values = BTreeSet::from_iter(written.filter_map(|nth| merge.sample(self.object, nth)));
        let text =
            |value: &[u8]| format!("`{}`", printable(String::from_utf8_lossy(value).trim_end()));
        let mut shown = Vec::from_iter(values.iter().take(MAX_SAMPLES).map(|value| text(value)));
        if values.len() > MAX_SAMPLES {
            shown.push(format!("and {} more", values.len() - MAX_SAMPLES));
        }
        Some(shown.join(", "))
    }
}

/// The key that the client sends with a command. An index query has none.
fn own_key(command: &Command) -> Option<u8> {
    match (command.data, command.op) {
        (DataType::Indexed, Op::Assign(key, _) | Op::Remove(key)) => Some(key),
        (DataType::Indexed, _) => None,
        (DataType::Stream, _) => Some(0),
        _ => Some(command.key),
    }
}

/// A number as its parts: `v3+i5` is the value of call 3 plus the increment of call 5.
fn parts(number: i64) -> String {
    match number {
        ..0 => return "(a value that no client wrote)".to_owned(),
        0 => return "0".to_owned(),
        _ => {}
    }
    let value = number >> Object::MAX_CALLS;
    let value = (value > 0).then(|| format!("v{}", value - 1));
    let increments = (0..Object::MAX_CALLS).filter(|nth| number & Op::increment(*nth) != 0);
    Vec::from_iter(value.into_iter().chain(increments.map(|nth| format!("i{nth}")))).join("+")
}
