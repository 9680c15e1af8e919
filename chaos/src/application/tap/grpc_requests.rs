//! What the requests of gRPC methods read and write.

use std::fmt::Display;
use std::time::Duration;

use meridian_client_wire::{Message, v1};
use meridian_types::ConsistencyLevel;

use super::grpc::Shape;
use super::{Answer, Intent, Scope};
use crate::application::grants::{Row, State, Ttl, Write, until};
use crate::application::journal::{Again, Effect, Emptied, Removal};

const PRESENT: i32 = v1::Condition::Present as i32;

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

/// `None` if the request cannot be decoded.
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
        _ => {
            let changes_any_key = ["ChangeTable", "DropKeyspace", "ResolveConflict"];
            if changes_any_key.iter().any(|it| method.ends_with(it)) {
                intent.writes.push(Write::default());
            }
            return Some(());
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
    intent.writes.last_mut()?.list_versions(names);
    Some(consistency)
}

fn change(request: &v1::ChangeRequest, intent: &mut Intent) -> i32 {
    use v1::operation::Operation;
    let row = Row::new(&request.table, &request.key);
    for step in &request.steps {
        let place = step.field.as_ref().map_or_else(|| row.clone(), |field| row.item(field));
        let score = |it: &v1::ScoredMember| Effect::score(it.score.to_string().as_bytes());
        let increment = |by: &dyn Display| {
            Effect::addition(format!("increment {by}").as_bytes(), Again::Applies)
        };
        let member =
            |name: &[u8]| if step.field.is_some() { place.clone() } else { row.item(name) };
        let (place, effect) = match step.operation.as_ref().and_then(|it| it.operation.as_ref()) {
            Some(Operation::ExpireAtMs(at)) => (row.clone(), Effect::Expire(Some(until(*at)))),
            Some(Operation::Persist(_)) => (row.clone(), Effect::Expire(None)),
            Some(Operation::Set(_) | Operation::Score(_)) if step.only.is_some() => {
                (place, Effect::Unknown)
            }
            _ if step.only.is_some() => (place, Effect::Decide),
            Some(Operation::Set(value)) => (place, Effect::put(Some(&value[..]), None)),
            Some(Operation::Clear(_) | Operation::Delete(_)) => (place, Effect::put(None, None)),
            Some(Operation::Score(_)) if step.field.is_some() => (place, Effect::Unknown),
            Some(Operation::Score(it)) => (row.item(&it.member), score(it)),
            Some(Operation::Unscore(it) | Operation::Remove(it)) if step.field.is_none() => {
                (row.item(it), Effect::put(None, None))
            }
            Some(Operation::Add(by)) => (place, increment(by)),
            Some(Operation::AddFloat(by)) => (place, increment(by)),
            Some(Operation::Grow(by)) => (place, increment(by)),
            Some(Operation::Raise(it)) => (member(&it.member), increment(&it.score)),
            Some(Operation::Insert(it) | Operation::InsertForGood(it)) => {
                (member(it), Effect::addition(&[b"add ", &it[..]].concat(), Again::Nothing))
            }
            Some(Operation::Assign(value)) => (place, Effect::addition(value, Again::Nothing)),
            _ => continue,
        };
        intent.notes.push((Some(place), effect));
    }
    if request.pop.is_some() {
        let effects = [Effect::Decide, Effect::step(b"pop", Again::Applies)];
        intent.notes.extend(effects.map(|it| (Some(row.clone()), it)));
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
    let step = |text: &[u8]| Effect::step(text, Again::Applies);
    let effects = match command.operation? {
        Operation::Push(it) => {
            vec![Effect::addition(&[b"push ", &it.values.join(&b' ')[..]].concat(), Again::Applies)]
        }
        Operation::Insert(it) => vec![step(&[b"insert ", &it.value[..]].concat())],
        Operation::Pop(_) | Operation::Move(_) => vec![Effect::Decide, step(b"pop")],
        Operation::PopExpected(_) => vec![Effect::Decide],
        Operation::Set(_) => vec![Effect::Unknown],
        _ => return Some(request.consistency),
    };
    let row = Row::new(&request.table, &command.key);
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
            _ => intent.writes.push(Write::change(row)),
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
            intent.notes.push((Some(partition.clone()), Effect::Remove(Removal::Range)));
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
