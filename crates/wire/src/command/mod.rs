//! Converts the messages of the client API to programs, and gives programs their bytes.
//!
//! The protocol has one field for a listener's commands and for the node's own operations. An
//! operation is `MARK`, its name, a zero byte and its request. Only this module knows that.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::{Buf, Bytes};
use meridian_command::items::{Presence, Range, Read, Write, WriteAction};
use meridian_command::steps::{Step, StepAction};
use meridian_command::{Action, KeyCommand, Lifetime, Program, ValueCommand};
use meridian_service::{Condition, Delete, Expiry, Get, InSession, Put, PutItem, Request, Touch};
use meridian_types::varint::{Reader, put_bytes};
use meridian_types::{DcId, Millis};
use prost::Message;

use crate::client::DataOperation;
use crate::replica::{MAX_PARTS, WireFault, check_list};
use crate::v1::transaction::{Program as WireProgram, Requests};
use crate::v1::{self, batch_step, item_write};

const MARK: &[u8] = b"\xff\0op";

/// The version of a merge function (u64), and the request of `Items/Read`.
const READ_OUTLINES: &str = "Items/ReadOutlines";
/// As `Items/Write`.
const RESTORE_ITEMS: &str = "Items/Restore";
/// A `CommitBatchRequest` with the steps on one vnode of a table with or without sort keys.
const BATCH_ITEMS: &str = "Batches/Items";
const BATCH_KEYS: &str = "Batches/Keys";
/// A datacenter's id (u16), the amount that it needs (u64) and the key.
const GIVE: &str = "BoundedCounters/Give";
/// The key.
const RECLAIM: &str = "BoundedCounters/Reclaim";
/// For each input, a varint length and that many bytes.
const MERGED: &str = "Merged";

/// The numbers of the repeated fields of the requests.
const WRITES: u32 = 4;
const STEPS: u32 = 1;

/// The transaction has the table, the level and the write ID, so the requests leave them out.
pub(crate) fn encode(program: &Program) -> WireProgram {
    let (name, request) = match program {
        Program::Keys(commands) => {
            let requests = commands.iter().cloned().map(|it| key_request(it).into()).collect();
            return WireProgram::Requests(Requests { requests });
        }
        Program::Commands(commands) => return WireProgram::Commands(commands.clone()),
        Program::List(command) => return WireProgram::List(command.clone().into()),
        Program::Merged(inputs) => {
            let mut list = Vec::new();
            inputs.iter().for_each(|input| put_bytes(&mut list, input));
            (MERGED, list)
        }
        Program::ReadItems(read) => {
            let request = read_message(read).encode_to_vec();
            match read.function {
                None => (v1::ReadItemsRequest::NAME, request),
                Some(id) => (READ_OUTLINES, [&id.to_be_bytes()[..], &request].concat()),
            }
        }
        Program::WriteItems { partition, writes, is_restore } => {
            let mut request = v1::WriteItemsRequest::default();
            (request.partition, request.writes) =
                (partition.clone(), writes.iter().map(write_message).collect());
            let name = if *is_restore { RESTORE_ITEMS } else { v1::WriteItemsRequest::NAME };
            (name, request.encode_to_vec())
        }
        Program::Steps { steps, on_items } => {
            let mut request = v1::CommitBatchRequest::default();
            request.steps.extend(steps.iter().map(step_message));
            (if *on_items { BATCH_ITEMS } else { BATCH_KEYS }, request.encode_to_vec())
        }
        Program::GetBounded(key) => {
            let mut request = v1::GetBoundedRequest::default();
            request.key.clone_from(key);
            (v1::GetBoundedRequest::NAME, request.encode_to_vec())
        }
        Program::AddBounded { key, amount, bound } => {
            let mut request = v1::AddBoundedRequest::default();
            (request.key, request.amount, request.bound) = (key.clone(), *amount, *bound);
            (v1::AddBoundedRequest::NAME, request.encode_to_vec())
        }
        Program::GiveShare { key, to, needed } => {
            (GIVE, [&to.0.to_be_bytes()[..], &needed.to_be_bytes(), key].concat())
        }
        Program::ReclaimShares(key) => (RECLAIM, key.to_vec()),
    };
    WireProgram::Commands([MARK, name.as_bytes(), &[0], &request].concat().into())
}

/// The form in which a command of a program travels.
#[must_use]
pub fn key_request(command: KeyCommand) -> Request {
    match command {
        KeyCommand::Value(ValueCommand {
            action: Action::Delete { reports_existed: report_existed @ true },
            condition: None,
            precondition: None,
            with_context: false,
            table,
            key,
            context,
            write_id,
            level: consistency,
        }) => {
            Request::Delete(Delete { table, key, context, write_id, consistency, report_existed })
        }
        KeyCommand::Value(command) => forwarded(command, None),
        KeyCommand::Change(change) => Request::Change(change),
        KeyCommand::Read(read) => Request::ReadKey(read),
        KeyCommand::Gets(gets) => Request::MultiGet(gets),
        KeyCommand::Puts(puts) => Request::Batch(puts),
    }
}

/// The form in which a command travels to another node, with the tokens of its session.
#[must_use]
pub fn forwarded(command: ValueCommand, session: Option<Vec<Bytes>>) -> Request {
    let ValueCommand { table, key, level: consistency, condition, with_context, .. } = command;
    let put = |table, key, value, expiry| {
        let (context, write_id) = (command.context, command.write_id);
        let item = PutItem { key, value, expiry, context, write_id };
        let put = Put { table, item, condition, consistency, with_context };
        match command.precondition {
            Some(precondition) => Request::PutIf(put, precondition),
            None => Request::Put(put),
        }
    };
    let request = match command.action {
        Action::Get => Request::Get(Get { table, key, consistency, with_context }),
        Action::Touch(expiry) => Request::Touch(Touch { table, key, expiry, consistency }),
        Action::Put { value, expiry } => put(table, key, Some(value), expiry),
        Action::Delete { .. } => put(table, key, None, Expiry::Never),
    };
    match session {
        Some(tokens) => Request::InSession(InSession { tokens, request: Box::new(request) }),
        None => request,
    }
}

/// The program that the `commands` of a transaction stand for.
///
/// # Errors
/// They name an operation that is unknown, or whose request is malformed.
pub fn decode_commands(commands: Bytes) -> Result<Program, WireFault> {
    let Some((name, mut request)) = split(&commands) else {
        return Ok(Program::Commands(commands));
    };
    let invalid = |why| WireFault::Invalid { field: "program", why };
    let truncated = || invalid(format!("the request of {name} is truncated"));
    Ok(match name {
        MERGED => {
            let (mut reader, mut inputs) = (Reader::new(&request), Vec::new());
            while reader.remaining() > 0 {
                if inputs.len() == MAX_PARTS {
                    return Err(WireFault::TooManyParts);
                }
                let input = reader.shared_bytes(&request, "input");
                inputs.push(input.map_err(|cause| WireFault::Damaged { field: "program", cause })?);
            }
            Program::Merged(inputs)
        }
        v1::ReadItemsRequest::NAME | READ_OUTLINES => {
            let function = (name == READ_OUTLINES).then(|| request.try_get_u64()).transpose();
            let function = function.map_err(|_short| truncated())?;
            Program::ReadItems(Arc::new(Read { function, ..read_of(Message::decode(request)?) }))
        }
        v1::WriteItemsRequest::NAME | RESTORE_ITEMS => {
            check_list(&request, WRITES)?;
            let v1::WriteItemsRequest { partition, writes, .. } = Message::decode(request)?;
            let writes = writes.into_iter().map(write_of).collect();
            Program::WriteItems { partition, writes, is_restore: name == RESTORE_ITEMS }
        }
        BATCH_ITEMS | BATCH_KEYS => {
            check_list(&request, STEPS)?;
            let steps = v1::CommitBatchRequest::decode(request)?.steps.into_iter();
            Program::Steps { steps: steps.map(step_of).collect(), on_items: name == BATCH_ITEMS }
        }
        v1::GetBoundedRequest::NAME => {
            Program::GetBounded(v1::GetBoundedRequest::decode(request)?.key)
        }
        v1::AddBoundedRequest::NAME => {
            let v1::AddBoundedRequest { key, amount, bound, .. } = Message::decode(request)?;
            Program::AddBounded { key, amount, bound }
        }
        GIVE => match (request.try_get_u16(), request.try_get_u64()) {
            (Ok(to), Ok(needed)) => Program::GiveShare { key: request, to: DcId(to), needed },
            _ => return Err(truncated()),
        },
        RECLAIM => Program::ReclaimShares(request),
        _ => return Err(invalid(format!("this version does not support {name}"))),
    })
}

fn split(commands: &Bytes) -> Option<(&str, Bytes)> {
    let rest = commands.strip_prefix(MARK)?;
    let end = rest.iter().position(|byte| *byte == 0)?;
    Some((str::from_utf8(&rest[..end]).ok()?, commands.slice_ref(&rest[end + 1..])))
}

/// Converts a read of items.
#[must_use]
pub fn read_of(it: v1::ReadItemsRequest) -> Read {
    Read {
        partition: it.partition,
        range: range_of(it.range.unwrap_or_default()),
        sort_keys: it.sort_keys,
        cursor: it.cursor,
        limit: it.limit,
        reverse: it.reverse,
        count_only: it.count_only,
        with_context: it.with_context,
        function: None,
    }
}

fn read_message(read: &Read) -> v1::ReadItemsRequest {
    let (read, mut it) = (read.clone(), v1::ReadItemsRequest::default());
    it.range = (read.range != Range::default()).then(|| range_message(read.range));
    (it.partition, it.sort_keys, it.cursor) = (read.partition, read.sort_keys, read.cursor);
    (it.limit, it.reverse) = (read.limit, read.reverse);
    (it.count_only, it.with_context) = (read.count_only, read.with_context);
    it
}

fn range_of(message: v1::SortKeyRange) -> Range {
    let v1::SortKeyRange { start, end, prefix, equals, typed_start, typed_end, .. } = message;
    Range { start, end, prefix, equals, typed_start, typed_end }
}

fn range_message(range: Range) -> v1::SortKeyRange {
    let mut it = v1::SortKeyRange::default();
    Range {
        start: it.start,
        end: it.end,
        prefix: it.prefix,
        equals: it.equals,
        typed_start: it.typed_start,
        typed_end: it.typed_end,
    } = range;
    it
}

/// Converts a write of an item.
#[must_use]
pub fn write_of(message: v1::ItemWrite) -> Write {
    use item_write::Action;
    let v1::ItemWrite { sort_key, action, expiry, context, condition, if_version, .. } = message;
    let action = match action {
        None => WriteAction::Check,
        Some(Action::Put(value)) => WriteAction::Put(value),
        Some(Action::Touch(true)) => WriteAction::Touch,
        Some(Action::Delete(true)) => WriteAction::Delete,
        Some(Action::DeleteRange(range)) => WriteAction::DeleteRange(Box::new(range_of(range))),
        Some(_) => WriteAction::Invalid,
    };
    let presence = match v1::Condition::try_from(condition) {
        Ok(v1::Condition::None) => Presence::Any,
        Ok(v1::Condition::Absent) => Presence::Required(Condition::Absent),
        Ok(v1::Condition::Present) => Presence::Required(Condition::Present),
        _ => Presence::Unknown(condition),
    };
    Write { sort_key, action, lifetime: lifetime_of(expiry), context, presence, if_version }
}

fn write_message(write: &Write) -> v1::ItemWrite {
    use item_write::Action;
    let (write, mut it) = (write.clone(), v1::ItemWrite::default());
    it.action = match write.action {
        WriteAction::Check => None,
        WriteAction::Put(value) => Some(Action::Put(value)),
        WriteAction::Touch => Some(Action::Touch(true)),
        WriteAction::Delete => Some(Action::Delete(true)),
        WriteAction::DeleteRange(range) => Some(Action::DeleteRange(range_message(*range))),
        WriteAction::Invalid => Some(Action::Delete(false)),
    };
    it.condition = match write.presence {
        Presence::Any => v1::Condition::None.into(),
        Presence::Required(condition) => v1::Condition::from(Some(condition)).into(),
        Presence::Unknown(number) => number,
    };
    (it.sort_key, it.context, it.if_version) = (write.sort_key, write.context, write.if_version);
    it.expiry = expiry_message(write.lifetime);
    it
}

/// Converts a step of a batch, without its table.
#[must_use]
pub fn step_of(message: v1::BatchStep) -> Step {
    use batch_step::Action;
    let v1::BatchStep { key, action, expiry, context, .. } = message;
    let action = match action {
        Some(Action::Put(value)) => StepAction::Put(value),
        Some(Action::Delete(true)) => StepAction::Delete,
        Some(Action::Item(write)) => StepAction::Item(Box::new(write_of(write))),
        Some(Action::Add(amount)) => StepAction::Add(amount),
        _ => StepAction::Missing,
    };
    Step { key, action, lifetime: lifetime_of(expiry), context }
}

fn step_message(step: &Step) -> v1::BatchStep {
    use batch_step::Action;
    let mut it = v1::BatchStep::default();
    (it.key, it.context) = (step.key.clone(), step.context.clone());
    it.expiry = expiry_message(step.lifetime);
    it.action = match &step.action {
        StepAction::Put(value) => Some(Action::Put(value.clone())),
        StepAction::Delete => Some(Action::Delete(true)),
        StepAction::Item(write) => Some(Action::Item(write_message(write))),
        StepAction::Add(amount) => Some(Action::Add(*amount)),
        StepAction::Missing => None,
    };
    it
}

fn lifetime_of(expiry: Option<v1::Expiry>) -> Lifetime {
    use v1::expiry::Kind;
    let v1::Expiry { kind, millis } = expiry.unwrap_or_default();
    match Kind::try_from(kind) {
        Ok(Kind::TableDefault) if millis != 0 => Lifetime::Ambiguous(millis),
        Ok(Kind::TableDefault) => Lifetime::DEFAULT,
        Ok(Kind::Never) => Lifetime::Fixed(Expiry::Never),
        Ok(Kind::At) => Lifetime::Fixed(Expiry::At(Millis(millis))),
        Ok(Kind::After) => Lifetime::After(millis),
        Ok(Kind::Keep) => Lifetime::Fixed(Expiry::Keep),
        _ => Lifetime::Unknown(kind),
    }
}

fn expiry_message(lifetime: Lifetime) -> Option<v1::Expiry> {
    use v1::expiry::Kind;
    Some(match lifetime {
        Lifetime::Fixed(Expiry::TableDefault) => return None,
        Lifetime::Fixed(expiry) => expiry.into(),
        Lifetime::After(millis) => v1::Expiry { kind: Kind::After.into(), millis },
        Lifetime::Ambiguous(millis) => v1::Expiry { kind: Kind::TableDefault.into(), millis },
        Lifetime::Unknown(kind) => v1::Expiry { kind, millis: 0 },
    })
}
