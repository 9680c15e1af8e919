//! The Jepsen form of a history: one EDN map per invocation and completion, in time order.

use std::collections::BTreeSet;
use std::io::{self, Write};

use super::History;
use crate::history::{Call, Command, DataType, Op, Reply};
use crate::sim::Micros;

/// An index into the calls or faults. At equal times an invocation comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    FaultBegan(usize),
    Invoked(usize),
    Completed(usize),
    FaultEnded(usize),
}

impl History {
    /// Writes the calls and faults as a Jepsen history.
    ///
    /// # Errors
    /// The writer failed.
    pub fn write_edn(&self, out: &mut dyn Write) -> io::Result<()> {
        // A Jepsen process has one call in flight, and is never reused after an unknown outcome.
        let (mut idle, mut used) = (BTreeSet::new(), 0);
        let mut processes = vec![0_usize; self.calls.len()];
        for (index, (at, event)) in self.events().into_iter().enumerate() {
            write!(out, "{{:index {index}, :time {}, ", u128::from(at.0) * 1_000)?;
            match event {
                Event::FaultBegan(fault) | Event::FaultEnded(fault) => {
                    let f = if event == Event::FaultBegan(fault) { "start" } else { "stop" };
                    let text = string(&self.faults[fault].text);
                    write!(out, ":type :info, :process :nemesis, :f :{f}, :value {text}")?;
                }
                Event::Invoked(call) => {
                    processes[call] = idle.pop_first().unwrap_or(used);
                    used = used.max(processes[call] + 1);
                    write!(out, ":type :invoke, :process {}, ", processes[call])?;
                    self.write_call(out, &self.calls[call], None)?;
                }
                Event::Completed(call) => {
                    let (process, call) = (processes[call], &self.calls[call]);
                    let kind = completion(call);
                    if kind != "info" {
                        idle.insert(process);
                    }
                    write!(out, ":type :{kind}, :process {process}, ")?;
                    self.write_call(out, call, call.result.as_deref().ok())?;
                    if let Err(failure) = call.result {
                        write!(out, ", :error {}", string(failure.code))?;
                    }
                }
            }
            writeln!(out, "}}")?;
        }
        Ok(())
    }

    fn events(&self) -> Vec<(Micros, Event)> {
        let calls = self.calls.iter().enumerate().flat_map(|(index, call)| {
            [(call.began, Event::Invoked(index)), (call.ended, Event::Completed(index))]
        });
        let faults = self.faults.iter().enumerate().flat_map(|(index, fault)| {
            [(fault.began, Event::FaultBegan(index)), (fault.ended, Event::FaultEnded(index))]
        });
        let mut events: Vec<_> = calls.chain(faults).collect();
        events.sort_unstable();
        events
    }

    fn write_call(
        &self,
        out: &mut dyn Write,
        call: &Call,
        replies: Option<&[Reply]>,
    ) -> io::Result<()> {
        let table = self.table_name(call.object.table);
        let steps = call.commands.iter().enumerate().map(|(index, command)| {
            let (f, value) = step(*command, replies.and_then(|all| all.get(index)));
            (f, string(&format!("{table}/{}", call.object.key_name(command.key))), value)
        });
        match steps.collect::<Vec<_>>().as_slice() {
            [(f, key, value)] => write!(out, ":f :{f}, :value [{key} {value}]")?,
            all => {
                let all = all.iter().map(|(f, key, value)| format!("[:{f} {key} {value}]"));
                write!(out, ":f :txn, :value [{}]", join(all))?;
            }
        }
        let (node, dc) = (string(&self.node_name(call.node)), string(&self.dc_name(call.dc)));
        write!(out, ", :node {node}, :dc {dc}, :level :{}", call.level)?;
        if let Some(session) = call.session {
            write!(out, ", :session {}", session.0)?;
        }
        if call.is_final {
            write!(out, ", :final? true")?;
        }
        match replies.filter(|_| !call.only_reads()) {
            Some(all) => {
                let all = call.commands.iter().zip(all).map(|(it, said)| reply(it.data, said));
                write!(out, ", :replies [{}]", join(all))
            }
            None => Ok(()),
        }
    }
}

/// Jepsen calls a conditional write that was refused a failure.
fn completion(call: &Call) -> &'static str {
    match (call.commands.as_slice(), call.result.as_deref()) {
        (_, Ok([Reply::Applied(false) | Reply::SoldOut | Reply::NoneLeftHere]))
        | ([Command { op: Op::AssignIfAbsent(_), .. }], Ok([Reply::Existed(true)])) => "fail",
        (_, Ok(_)) => "ok",
        (_, Err(_)) if call.may_have_run() => "info",
        (_, Err(_)) => "fail",
    }
}

/// The function and value of a command.
fn step(command: Command, result: Option<&Reply>) -> (&'static str, String) {
    let nil = || "nil".to_owned();
    let found = || result.map_or_else(nil, |result| reply(command.data, result));
    match (command.op, command.data) {
        (Op::Read, _) => ("read", found()),
        (Op::ReadRange(first, last), _) => ("read-range", format!("[{first} {last} {}]", found())),
        (Op::Query(low, high), _) => ("query", format!("[{low} {high} {}]", found())),
        (Op::RemoveRange(first, last), _) => ("remove-range", format!("[{first} {last}]")),
        (Op::Assign(element, _), DataType::Set) => ("add", element.to_string()),
        (Op::Assign(field, value), DataType::Hash | DataType::Partition | DataType::Indexed) => {
            ("write", format!("{{{field} {value}}}"))
        }
        (Op::Assign(_, value), DataType::List | DataType::Stream) => ("append", value.to_string()),
        (Op::AssignFrom(source, by), _) => ("write-from", format!("[{source} {by}]")),
        (Op::Move(to), _) => ("move", to.to_string()),
        (Op::Assign(_, value), _) => ("write", value.to_string()),
        (Op::AssignUntil(value, at), _) => ("write-until", format!("[{value} {}]", nanos(at))),
        (Op::AssignIfAbsent(value), _) => ("cas", format!("[nil {value}]")),
        (Op::CompareAndSet(old, new), _) => ("cas", format!("[{old} {new}]")),
        (Op::Swap(value), _) => ("swap", value.to_string()),
        (Op::Add(field, by), DataType::Hash) => ("incr", format!("{{{field} {by}}}")),
        (Op::Add(_, by), _) => ("incr", by.to_string()),
        (Op::Update(bit), _) => ("update", bit.to_string()),
        (Op::Remove(element), _) => ("remove", element.to_string()),
        (Op::Pop, _) => ("pop", nil()),
        (Op::Delete, _) => ("write", nil()),
        (Op::Expire(at), _) => ("expire", nanos(at).to_string()),
    }
}

fn reply(data: DataType, reply: &Reply) -> String {
    match (reply, data) {
        (Reply::Done, _) => ":ok".to_owned(),
        (Reply::Existed(flag) | Reply::Applied(flag), _) => flag.to_string(),
        (Reply::SoldOut, _) => ":sold-out".to_owned(),
        (Reply::NoneLeftHere, _) => ":none-left-here".to_owned(),
        (Reply::Elements(all), DataType::Partition | DataType::Indexed) => {
            format!("[{}]", join(all.iter().map(|(element, value)| format!("[{element} {value}]"))))
        }
        (Reply::Sum(sum), _) => sum.to_string(),
        (Reply::Elements(all), DataType::Set) => {
            format!("#{{{}}}", join(all.iter().map(|(element, _)| element.to_string())))
        }
        (Reply::Elements(all), DataType::Hash) => {
            format!("{{{}}}", join(all.iter().map(|(field, value)| format!("{field} {value}"))))
        }
        (Reply::Elements(all), DataType::List | DataType::Stream) => {
            format!("[{}]", join(all.iter().map(|(_, value)| value.to_string())))
        }
        (Reply::Elements(all), DataType::String | DataType::Account | DataType::Bounded) => {
            match all.as_slice() {
                [] => "nil".to_owned(),
                [(_, value)] => value.to_string(),
                siblings => {
                    format!("[{}]", join(siblings.iter().map(|(_, value)| value.to_string())))
                }
            }
        }
    }
}

fn nanos(time: Micros) -> u128 {
    u128::from(time.0) * 1_000
}

fn join(parts: impl Iterator<Item = String>) -> String {
    parts.collect::<Vec<_>>().join(" ")
}

/// An EDN string, with the only escapes that the format defines.
fn string(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => quoted.extend(['\\', character]),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            _ => quoted.push(character),
        }
    }
    quoted.push('"');
    quoted
}
