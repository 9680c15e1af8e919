//! What the requests of gRPC methods read and write.

use std::fmt::Display;
use std::time::Duration;

use meridian_client_wire::{Message, v1};
use meridian_types::ConsistencyLevel;

use super::grpc::Shape;
use super::{Answer, Intent, Scope};
use crate::application::grants::{Row, State, Ttl, Write, until};
use crate::application::journal::{Adds, Again, Effect, Emptied, Removal, Type};
use crate::application::shown;

const PRESENT: i32 = v1::Condition::Present as i32;

/// The services and methods that write no single key. One that is not listed may write any.
const WITHOUT_WRITES: &str = "Admin/ Operations/ Discovery/ Links/ Watcher/ KeyTypes/Get Kv/Get \
    Kv/MultiGet Kv/Scan Kv/ReadKey Kv/Replicas Conditional/GetVersions Items/Read Streams/Range \
    Indexes/Query BoundedCounters/Get Calls/Open";

/// `request` is `None` if it was compressed or too long to keep.
pub(super) fn intent(method: &str, request: Option<&[u8]>) -> Intent {
    let (answer, scope) = match method {
        "Kv/Get" => (Answer::Found(Shape::Values), Scope::Whole),
        "Conditional/GetVersions" => (Answer::Found(Shape::Versions), Scope::Whole),
        "Kv/MultiGet" => (Answer::Found(Shape::EachValues), Scope::Whole),
        "Kv/ReadKey" => (Answer::Found(Shape::Elements), Scope::Part),
        "Items/Read" => (Answer::Found(Shape::Items), Scope::Part),
        _ => Default::default(),
    };
    let reads = reads(method, request).unwrap_or_default();
    let mut intent = Intent { reads, scope, answer, ..Intent::default() };
    if writes(method, request, &mut intent).is_none() {
        intent.writes.push(Write::unread());
    }
    if intent.writes.iter().any(|write| write.condition.is_some()) {
        intent.answer = Answer::Applied;
    }
    intent
}

/// What a `ChangeTable` request empties.
pub(super) fn emptied(request: Option<&[u8]>) -> Option<Emptied> {
    use v1::change_table_request::Change;
    let Some(v1::ChangeTableRequest { name, change, .. }) = decode(request) else {
        return Some(Emptied::Unknown);
    };
    matches!(change?, Change::Truncate(_) | Change::Drop(_)).then_some(Emptied::Table(name))
}

fn decode<M: Message + Default>(request: Option<&[u8]>) -> Option<M> {
    M::decode(request?).ok()
}

fn reads(method: &str, request: Option<&[u8]>) -> Option<Vec<Row>> {
    let row = match method {
        "Kv/Get" | "Conditional/GetVersions" => {
            decode(request).map(|it: v1::GetRequest| Row::new(&it.table, &it.key))
        }
        "Kv/ReadKey" => decode(request).map(|it: v1::ReadKeyRequest| Row::new(&it.table, &it.key)),
        "Items/Read" => {
            decode(request).map(|it: v1::ReadItemsRequest| Row::new(&it.table, &it.partition))
        }
        "Kv/Scan" => decode(request).map(|it: v1::ScanRequest| Row::new(&it.table, &[])),
        "Indexes/Query" => {
            decode(request).map(|it: v1::QueryIndexRequest| Row::new(&it.table, &[]))
        }
        "Kv/MultiGet" => {
            let request: v1::MultiGetRequest = decode(request)?;
            return Some(request.keys.iter().map(|key| Row::new(&request.table, key)).collect());
        }
        _ => None,
    };
    Some(vec![row?])
}

/// `None` if the request cannot be decoded, or is not modelled.
fn writes(method: &str, request: Option<&[u8]>, intent: &mut Intent) -> Option<()> {
    let consistency = match method {
        "Kv/Put" => put_request(&decode(request)?, None, intent)?,
        "Conditional/PutIf" => put_if(decode(request)?, intent)?,
        "Kv/Delete" => {
            let request: v1::DeleteRequest = decode(request)?;
            let mut delete = Write::put(Row::new(&request.table, &request.key), None, Ttl::Keep);
            if request.report_existed {
                delete.effect = Some(Effect::Remove(Removal::IfFound));
            }
            intent.writes.push(delete.only_if(None, None, request.write_id.as_deref()));
            request.consistency
        }
        "Kv/Touch" => {
            let request: v1::TouchRequest = decode(request)?;
            let row = Row::new(&request.table, &request.key);
            intent.writes.push(Write::touch(row, ttl(request.expiry.as_ref()).given()));
            request.consistency
        }
        "Kv/Change" => change(&decode(request)?, intent),
        "Lists/Run" => list(decode(request)?, intent)?,
        "BoundedCounters/Add" => {
            let request: v1::AddBoundedRequest = decode(request)?;
            let row = Row::new(&request.table, &request.key);
            intent.writes.push(Write::bounded(row, request.amount, request.write_id.as_deref()));
            request.consistency
        }
        "Kv/Batch" => {
            let request: v1::BatchRequest = decode(request)?;
            intent.writes.extend(request.items.iter().map(|item| put(&request.table, item, None)));
            intent.answer = Answer::Results;
            request.consistency
        }
        "Kv/AtomicBatch" => {
            let request: v1::AtomicBatchRequest = decode(request)?;
            for write in &request.writes {
                intent.writes.push(put(&write.table, write.item.as_ref()?, None));
            }
            request.consistency
        }
        "Items/Write" => {
            let request: v1::WriteItemsRequest = decode(request)?;
            let (row, id) = (Row::new(&request.table, &request.partition), &request.write_id);
            request.writes.iter().for_each(|it| item(&row, it, id.as_deref(), intent));
            request.consistency
        }
        "Batches/Commit" => commit(&decode(request)?, intent),
        "Operations/ResolveConflict" | "Operations/ImportRows" => return None,
        "Admin/ChangeTable" | "Operations/DropKeyspace" => {
            intent.writes.push(Write::default());
            return Some(());
        }
        _ => {
            let covers = |it: &str| it == method || it.ends_with('/') && method.starts_with(it);
            return WITHOUT_WRITES.split(' ').any(covers).then_some(());
        }
    };
    intent.level = level(consistency);
    Some(())
}

fn level(consistency: i32) -> Option<ConsistencyLevel> {
    let name = v1::Consistency::try_from(consistency).ok()?.as_str_name();
    name.strip_prefix("CONSISTENCY_")?.parse().ok()
}

/// This and the next functions return the request's consistency level.
fn put_request(
    request: &v1::PutRequest,
    expects: Option<State>,
    intent: &mut Intent,
) -> Option<i32> {
    let expects = expects.or(absent(request.condition));
    let mut put = put(&request.table, request.item.as_ref()?, expects);
    if request.condition == PRESENT {
        intent.answer = Answer::Applied;
        put.require_value();
    }
    intent.writes.push(put);
    Some(request.consistency)
}

fn put_if(request: v1::PutIfRequest, intent: &mut Intent) -> Option<i32> {
    let v1::PutIfRequest { put, if_match, if_none_match, .. } = request;
    let (put, versions) = (put?, if_match.filter(|list| !list.any));
    let names = versions.iter().flat_map(|it| &it.versions).map(String::as_str);
    let expects = versions.as_ref().map(|_| State::version(names.clone()));
    let expects = expects.or(if_none_match.as_ref().filter(|it| it.any).map(|_| State::Absent));
    let item = put.item.as_ref()?;
    if expects.is_none() && (if_none_match.is_some() || item.value.is_none()) {
        intent.notes.push((Some(Row::new(&put.table, &item.key)), Effect::Decide));
    }
    intent.answer = Answer::Applied;
    let consistency = put_request(&put, expects, intent)?;
    let write = intent.writes.last_mut()?;
    write.list_versions(names);
    write.mark_update();
    Some(consistency)
}

fn change(request: &v1::ChangeRequest, intent: &mut Intent) -> i32 {
    use v1::operation::Operation;
    let row = Row::new(&request.table, &request.key);
    for step in &request.steps {
        let place = step.field.as_ref().map_or_else(|| row.clone(), |field| row.item(field));
        let score = |it: &v1::ScoredMember| Effect::score(it.score.to_string().as_bytes());
        let is_field = step.field.is_some();
        let increment = |by: &dyn Display, of| {
            Effect::addition(format!("increment {by}").as_bytes(), Again::Applies)
                .of_type(of, is_field)
        };
        let add = |text: &[u8], adds, of| {
            Effect::update(text, adds, Again::Nothing).of_type(of, is_field)
        };
        let member = |name: &[u8]| if is_field { place.clone() } else { row.item(name) };
        let insert = |it: &[u8], of| (member(it), add(&[b"add ", it].concat(), Adds::Yes, of));
        let (place, effect) = match step.operation.as_ref().and_then(|it| it.operation.as_ref()) {
            _ if step.only.is_some() => (place, Effect::Unknown),
            Some(Operation::ExpireAtMs(at)) => (row.clone(), Effect::expire(Some(until(*at)))),
            Some(Operation::Persist(_)) => (row.clone(), Effect::Expire(None)),
            Some(Operation::Set(value)) => {
                (place, Effect::put(Some(&value[..]), None).of_type(Type::Value, is_field))
            }
            Some(Operation::Clear(_) | Operation::Delete(_)) => (place, Effect::put(None, None)),
            Some(Operation::Score(it)) if !is_field => (row.item(&it.member), score(it)),
            Some(Operation::Unscore(it) | Operation::Remove(it)) if !is_field => {
                (row.item(it), Effect::put(None, None))
            }
            Some(Operation::Unscore(_) | Operation::Remove(_) | Operation::Switch(false)) => {
                (place, Effect::Remove(Removal::Partial))
            }
            Some(Operation::Switch(true)) => (place, add(b"on", Adds::Yes, Type::Flag)),
            Some(Operation::Add(by)) => (place, increment(by, Type::Value)),
            Some(Operation::AddFloat(by)) => (place, increment(by, Type::Value)),
            Some(Operation::Grow(by)) => (place, increment(by, Type::GrowOnlyCounter)),
            Some(Operation::Raise(it)) => {
                (member(&it.member), increment(&it.score, Type::SortedSet))
            }
            Some(Operation::Insert(it)) => insert(it, Type::Set),
            Some(Operation::InsertForGood(it)) => insert(it, Type::GrowOnlySet),
            Some(Operation::Assign(value)) => (place, add(value, Adds::Yes, Type::Register)),
            // An item that is already counted writes nothing.
            Some(Operation::Observe(item)) => (place, add(item, Adds::Maybe, Type::HyperLogLog)),
            _ => (place, Effect::Unknown),
        };
        intent.notes.push((Some(place), effect));
    }
    if request.pop.is_some() {
        let effects = Effect::pop(Some(b"pop"), Removal::Partial);
        intent.notes.extend(effects.into_iter().map(|it| (Some(row.clone()), it)));
    }
    if request.condition == PRESENT {
        intent.answer = Answer::Applied;
    }
    let (expects, id) = (absent(request.condition), request.write_id.as_deref());
    intent.writes.push(Write::change(row).only_if(expects, Some(b"(a new collection)"), id));
    intent.writes.extend(intent.notes.iter().filter_map(Write::noted));
    request.consistency
}

fn list(request: v1::ListRequest, intent: &mut Intent) -> Option<i32> {
    use v1::list_command::Operation;
    let command = request.command?;
    let row = Row::new(&request.table, &command.key);
    let add = |verb: &[u8], value: &[u8], adds, again| {
        Effect::update(&[verb, value].join(&b' '), adds, again).of_type(Type::List, false)
    };
    let pop = || Effect::pop(Some(b"pop"), Removal::Popped);
    // Only the reply tells whether a second run removes more.
    let trim = |text: String| {
        vec![Effect::step(text.as_bytes(), Again::Unknown), Effect::Remove(Removal::Partial)]
    };
    let mut effects = match command.operation? {
        Operation::Length(_) | Operation::Range(_) | Operation::Find(_) => {
            return Some(request.consistency);
        }
        Operation::Push(it) => {
            let adds = if it.only_existing { Adds::Maybe } else { Adds::Yes };
            vec![add(b"push", &it.values.join(&b' '), adds, Again::Applies)]
        }
        Operation::Insert(it) => vec![add(b"insert", &it.value, Adds::Maybe, Again::Applies)],
        Operation::Pop(_) => pop(),
        Operation::Move(it) => {
            let push = add(b"move from", &command.key, Adds::Maybe, Again::Nothing);
            intent.notes.push((Some(Row::new(&request.table, &it.destination)), push));
            pop()
        }
        Operation::PopExpected(_) => Effect::pop(None, Removal::Popped),
        Operation::Remove(it) => trim(format!("remove {}", shown(&it.value))),
        Operation::Trim(it) => trim(format!("trim {} {}", it.start, it.stop)),
        _ => vec![Effect::Unknown],
    };
    effects.extend(ttl(command.expiry.as_ref()).given().map(|it| Effect::expire(Some(it))));
    intent.notes.extend(effects.into_iter().map(|it| (Some(row.clone()), it)));
    intent.writes.push(Write::change(row).only_if(None, None, request.write_id.as_deref()));
    Some(request.consistency)
}

fn commit(request: &v1::CommitBatchRequest, intent: &mut Intent) -> i32 {
    use v1::batch_step::Action;
    let id = request.write_id.as_deref();
    for step in &request.steps {
        let (row, ttl) = (Row::new(&step.table, &step.key), ttl(step.expiry.as_ref()));
        let put = |value| Write::put(row.clone(), value, ttl).only_if(None, None, id);
        match &step.action {
            Some(Action::Item(it)) => item(&row, it, id, intent),
            Some(Action::Put(value)) => intent.writes.push(put(Some(&value[..]))),
            Some(Action::Delete(_)) => intent.writes.push(put(None)),
            Some(Action::Add(amount)) => intent.writes.push(Write::bounded(row, *amount, id)),
            _ => intent.writes.push(Write { effect: Some(Effect::Unknown), ..Write::change(row) }),
        }
    }
    intent.answer = Answer::Applied;
    request.consistency
}

fn put(table: &str, write: &v1::Write, expects: Option<State>) -> Write {
    let value = write.value.as_deref();
    let put = Write::put(Row::new(table, &write.key), value, ttl(write.expiry.as_ref()));
    put.only_if(expects, value, write.write_id.as_deref())
}

fn item(partition: &Row, write: &v1::ItemWrite, write_id: Option<&[u8]>, intent: &mut Intent) {
    use v1::item_write::Action;
    let (row, ttl) = (partition.item(&write.sort_key), ttl(write.expiry.as_ref()));
    let version = write.if_version.as_deref().map(|name| State::version([name]));
    let expects = version.or(absent(write.condition));
    let is_uncompared = match write.action {
        Some(Action::Put(_)) => false,
        Some(Action::Delete(_)) => write.condition == PRESENT,
        _ => expects.is_some(),
    };
    intent.notes.extend(is_uncompared.then(|| (Some(row.clone()), Effect::Decide)));
    intent.answer = Answer::Applied;
    let put = |value| Write::put(row.clone(), value, ttl).only_if(expects, value, write_id);
    intent.writes.push(match &write.action {
        None => return,
        Some(Action::Put(value)) => put(Some(&value[..])),
        Some(Action::Delete(_)) => put(None),
        Some(Action::Touch(_)) => Write::touch(row.clone(), ttl.given()),
        Some(_) => {
            intent.notes.push((Some(partition.clone()), Effect::Remove(Removal::Partial)));
            Write::default()
        }
    });
}

fn absent(condition: i32) -> Option<State> {
    (condition == v1::Condition::Absent as i32).then_some(State::Absent)
}

fn ttl(expiry: Option<&v1::Expiry>) -> Ttl {
    let Some(expiry) = expiry else { return Ttl::OfTable };
    match expiry.kind() {
        v1::expiry::Kind::After => Ttl::After(Duration::from_millis(expiry.millis)),
        v1::expiry::Kind::At => Ttl::After(until(expiry.millis)),
        v1::expiry::Kind::Never => Ttl::NEVER,
        v1::expiry::Kind::Keep => Ttl::Keep,
        _ => Ttl::OfTable,
    }
}
