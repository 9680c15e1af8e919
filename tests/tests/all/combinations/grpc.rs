//! Operations as gRPC calls. The SDK would hide faults, because it retries and adds write ids.

use bytes::Bytes;
use meridian_service::RequestError;
use meridian_wire::client::{SESSION, consistency, error_of};
use meridian_wire::v1::item_write::Action;
use meridian_wire::v1::operation::Operation as Update;
use meridian_wire::v1::{self, list_command as list, read_key_request as read};
use prost::Message;
use tonic::metadata::BinaryMetadataValue;
use tonic::transport::{Channel, Endpoint};

use super::operation::Collection::*;
use super::operation::*;

pub(super) struct Grpc {
    channel: tonic::client::Grpc<Channel>,
    runtime: tokio::runtime::Runtime,
    session: Option<BinaryMetadataValue>,
    context: Option<Bytes>,
    versions: Vec<String>,
}

/// A message with these fields, and defaults for the others.
macro_rules! message {
    ($message:ident { $($field:ident $(: $value:expr)?),* }) => {{
        let mut message = v1::$message::default();
        $(message.$field = message!(@value $field $($value)?);)*
        message
    }};
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
}

/// A request for the table and level of a call.
macro_rules! request {
    ($call:ident, $message:ident { $($fields:tt)* }) => {
        message!($message {
            table: $call.table.to_owned(),
            consistency: consistency($call.level).into(),
            $($fields)*
        })
    };
}

impl Grpc {
    pub(super) fn connect(address: &str, session: bool) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let endpoint = endpoint.timeout(meridian_tests::PATIENCE);
        let channel = tonic::client::Grpc::new(runtime.block_on(endpoint.connect()).unwrap());
        let session = session.then(|| BinaryMetadataValue::from_bytes(&[]));
        Self { channel, runtime, session, context: None, versions: Vec::new() }
    }

    fn send<R: Message + Default>(&mut self, method: &str, message: impl Message) -> Reply<R> {
        R::decode(self.exchange(method, message.encode_to_vec().into())?)
            .map_err(Failure::malformed)
    }

    fn exchange(&mut self, method: &str, message: Bytes) -> Reply<Bytes> {
        let mut request = tonic::Request::new(message);
        if let Some(token) = &self.session {
            request.metadata_mut().insert_bin(SESSION, token.clone());
        }
        let path = format!("/meridian.v1.{method}").parse().unwrap();
        self.runtime.block_on(self.channel.ready()).unwrap();
        let call = self.channel.unary(request, path, meridian_wire::operations::RawCodec);
        let response = self.runtime.block_on(call).map_err(|status| {
            error_of(&status).map_or_else(|| Failure::malformed(&status), failure)
        })?;
        if let Some(session) = &mut self.session {
            let token = response.metadata().get_bin(SESSION);
            *session = token.ok_or_else(|| Failure::malformed("no session token"))?.clone();
        }
        Ok(response.into_inner())
    }

    fn write(&mut self, value: Option<u64>, op: Op, call: Call<'_>) -> Reply {
        let context = self.context.clone().filter(|_| op.condition() == If::Context);
        let item = v1::Write { context, ..item(0, value, op.ttl(), call) };
        let mut put = request!(call, PutRequest { item: Some(item.clone()) });
        put.set_condition(condition(op));
        let done: v1::WriteResponse = match op.condition() {
            If::Version => {
                let if_match =
                    Some(v1::VersionList { any: false, versions: self.versions.clone() });
                let request = v1::PutIfRequest { put: Some(put), if_match, if_none_match: None };
                self.send("Conditional/PutIf", request)?
            }
            If::Always | If::Context if value.is_none() => {
                let v1::Write { key, context, write_id, .. } = item;
                self.send("Kv/Delete", request!(call, DeleteRequest { key, context, write_id }))?
            }
            _ => self.send("Kv/Put", put)?,
        };
        Ok(Answer::Applied(done.applied))
    }

    fn batch(&mut self, values: [Option<u64>; 2], op: Op, call: Call<'_>) -> Reply {
        let items = [0, 1].map(|at| item(at, values[at], op.ttl(), call));
        let done: v1::BatchResponse = if matches!(op, Op::Batch(..)) {
            self.send("Kv/Batch", request!(call, BatchRequest { items: items.into() }))?
        } else {
            let writes =
                items.map(|it| v1::TableWrite { table: call.table.into(), item: Some(it) });
            let (writes, consistency) = (writes.into(), consistency(call.level).into());
            self.send("Kv/AtomicBatch", v1::AtomicBatchRequest { writes, consistency })?
        };
        let applied = done.results.into_iter().map(|it| match it.result.unwrap() {
            v1::write_result::Result::Ok(done) => Ok(done.applied),
            v1::write_result::Result::Error(error) => Err(failure(error.try_into().unwrap())),
        });
        Ok(Answer::Applied(applied.collect::<Reply<Vec<_>>>()? == [true; 2]))
    }

    fn multi_get(&mut self, call: Call<'_>) -> Reply {
        let request = request!(call, MultiGetRequest { keys: call.keys.map(bytes).into() });
        let found: v1::MultiGetResponse = self.send("Kv/MultiGet", request)?;
        let rows = found.results.into_iter().map(|it| match it.result.unwrap() {
            v1::get_result::Result::Ok(row) => {
                Ok(values(row.values)?.iter().map(|it| it.0).collect())
            }
            v1::get_result::Result::Error(error) => Err(failure(error.try_into().unwrap())),
        });
        rows.collect::<Reply<_>>().map(Answer::Rows)
    }

    fn scan(&mut self, call: Call<'_>) -> Reply<Vec<u64>> {
        let rows = pages(|cursor| {
            let page: v1::ScanResponse =
                self.send("Kv/Scan", request!(call, ScanRequest { cursor }))?;
            Ok((page.rows, page.next))
        })?;
        rows.into_iter().map(|row| number(row.key)).collect::<Reply<_>>().map(sorted)
    }

    fn query(&mut self, index: &str, bounds: [u64; 2], call: Call<'_>) -> Reply {
        let matches = pages(|cursor| {
            let (index, [gte, lte]) = (index.to_owned(), bounds.map(|it| Some(call.term(it))));
            let query = request!(call, QueryIndexRequest { index, gte, lte, limit: 1, cursor });
            let page: v1::QueryIndexResponse = self.send("Indexes/Query", query)?;
            Ok((page.matches, page.next))
        })?;
        let has_items = matches.iter().all(|it| it.sort_key.is_some() && it.key == call.keys[0]);
        let rows = matches.into_iter().map(|it| (it.sort_key.unwrap_or(it.key), it.values));
        found(rows, if has_items { SORT_KEYS } else { call.keys })
    }

    fn read_items(&mut self, op: Op, call: Call<'_>) -> Reply {
        let mut count = 0;
        let mut items = pages(|cursor| {
            let is_single = matches!(op, Op::Get | Op::GetContext | Op::GetVersion);
            let equals = is_single.then(|| bytes(SORT_KEYS[0]));
            let (partition, range) = (bytes(call.keys[0]), Some(message!(SortKeyRange { equals })));
            let mut read = request!(call, ReadItemsRequest { partition, range, limit: 1, cursor });
            read.with_context = op == Op::GetContext;
            read.count_only = op == Op::CountItems;
            if op == Op::GetItems {
                read.sort_keys = ["missing", SORT_KEYS[1]].map(bytes).into();
            }
            let page: v1::ReadItemsResponse = self.send("Items/Read", read)?;
            count += page.count;
            Ok((page.items, page.next))
        })?;
        match op {
            Op::Get => return values(items.pop().unwrap_or_default().values).map(Answer::Values),
            Op::CountItems => return Ok(Answer::Numbers(vec![count])),
            Op::GetContext => self.context = items.pop().and_then(|it| it.context),
            Op::GetVersion => self.versions = items.into_iter().map(|it| it.version).collect(),
            _ => return found(items.into_iter().map(|it| (it.sort_key, it.values)), SORT_KEYS),
        }
        Ok(DONE)
    }

    fn item_write(
        &self,
        index: usize,
        value: Option<u64>,
        op: Op,
        call: Call<'_>,
    ) -> v1::ItemWrite {
        message!(ItemWrite {
            sort_key: bytes(SORT_KEYS[index]),
            action: Some(
                value.map_or(Action::Delete(true), |it| Action::Put(call.value(it).into()))
            ),
            expiry: value.and(expiry(op.ttl())),
            context: self.context.clone().filter(|_| op.condition() == If::Context),
            condition: condition(op).into(),
            if_version: self.versions.first().filter(|_| op.condition() == If::Version).cloned()
        })
    }

    fn items(&mut self, op: Op, call: Call<'_>) -> Reply {
        let writes = match op {
            Op::Put(value, ..) => vec![self.item_write(0, Some(value), op, call)],
            Op::Delete(_) => vec![self.item_write(0, None, op, call)],
            Op::AtomicBatch(values, _) => {
                [0, 1].map(|at| self.item_write(at, values[at], op, call)).into()
            }
            Op::Touch(ttl) => {
                let (sort_key, action) = (bytes(SORT_KEYS[0]), Some(Action::Touch(true)));
                vec![message!(ItemWrite { sort_key, action, expiry: expiry(ttl) })]
            }
            Op::DeleteRange(start) => {
                let range = message!(SortKeyRange { start: bytes(SORT_KEYS[start]) });
                vec![message!(ItemWrite { action: Some(Action::DeleteRange(range)) })]
            }
            _ => return self.read_items(op, call),
        };
        let v1::Write { key, write_id, .. } = item(0, None, Ttl::Unset, call);
        let request = request!(call, WriteItemsRequest { partition: key, writes, write_id });
        Ok(Answer::Applied(self.send::<v1::WriteItemsResponse>("Items/Write", request)?.applied))
    }

    fn commit(&mut self, op: Op, call: Call<'_>) -> Reply {
        use v1::batch_step::Action as Step;
        let step = |key: usize, action, expiry| {
            let (table, key) = (call.table.to_owned(), bytes(call.keys[key]));
            message!(BatchStep { table, key, action: Some(action), expiry })
        };
        let plain = |key, value| {
            let v1::Write { value, expiry, .. } = item(key, value, op.ttl(), call);
            step(key, value.map_or(Step::Delete(true), Step::Put), expiry)
        };
        let steps = match op {
            Op::Commit(values, ..) => [0, 1].map(|at| plain(at, values[at])),
            Op::Order(amount, value) => [step(0, Step::Add(amount), None), plain(1, Some(value))],
            Op::Item(&Op::Commit(values, ttl, _)) => [(0, op), (1, Op::AtomicBatch(values, ttl))]
                .map(|(at, op)| {
                    step(0, Step::Item(self.item_write(at, values[at], op, call)), None)
                }),
            _ => unreachable!("{op:?} is no batch"),
        };
        let write_id = item(0, None, Ttl::Unset, call).write_id;
        let mut request = message!(CommitBatchRequest { steps: steps.into(), write_id });
        request.set_consistency(consistency(call.level));
        let done: v1::CommitBatchResponse = self.send("Batches/Commit", request)?;
        Ok(Answer::Applied(done.applied))
    }

    fn bounded(&mut self, op: Op, call: Call<'_>) -> Reply {
        let v1::Write { key, write_id, .. } = item(0, None, Ttl::Unset, call);
        let counter: v1::BoundedResponse = if let Op::AddBounded(amount) = op {
            let request = request!(call, AddBoundedRequest { key, amount, write_id });
            self.send("BoundedCounters/Add", request)?
        } else {
            self.send("BoundedCounters/Get", request!(call, GetBoundedRequest { key }))?
        };
        let value = counter.exists.then_some(number(counter.value.to_string())?);
        match counter.refusal() {
            v1::BoundedRefusal::None => Ok(Answer::Numbers(Vec::from_iter(value))),
            v1::BoundedRefusal::SoldOut => Ok(Answer::Applied(false)),
            _ => Err(Failure::malformed(counter)),
        }
    }

    fn stream(&mut self, call: Call<'_>) -> Reply<Vec<u64>> {
        let entries = pages(|cursor| {
            let key = bytes(call.keys[0]);
            let range = request!(call, StreamRangeRequest { key, limit: 1, cursor });
            let page: v1::StreamRangeResponse = self.send("Streams/Range", range)?;
            Ok((page.entries, page.next))
        })?;
        let numbers = entries.into_iter().map(|it| {
            let fields = it.fields.iter().map(|it| pair(number(&it.name)?, number(&it.value)?));
            entry(&it.id, &fields.collect::<Reply<Vec<_>>>()?)
        });
        numbers.collect()
    }

    fn list(&mut self, op: Op, call: Call<'_>) -> Reply<Vec<u64>> {
        use list::Operation as Command;
        let (from, to) = (v1::ListSide::Left.into(), v1::ListSide::Right.into());
        let operation = Some(match op {
            Op::Add(_, n, _) => {
                Command::Push(list::Push { side: to, values: vec![bytes(n)], only_existing: false })
            }
            Op::Remove(_, n) => Command::Remove(list::Remove { value: bytes(n), from, count: 0 }),
            Op::Pop(_) => Command::Pop(list::Pop { side: from, count: 1 }),
            Op::Move => Command::Move(list::Move { from, destination: bytes(call.keys[1]), to }),
            Op::Count(_) => Command::Length(list::Length {}),
            _ => Command::Range(list::Range { start: 0, stop: -1 }),
        });
        let v1::Write { key, write_id, .. } = item(0, None, Ttl::Unset, call);
        let command = Some(v1::ListCommand { key, expiry: expiry(op.ttl()), operation });
        let done: v1::ListResponse =
            self.send("Lists/Run", request!(call, ListRequest { command, write_id }))?;
        match op {
            Op::Add(..) | Op::Count(_) => Ok(vec![done.length]),
            Op::Remove(..) => Ok(vec![done.changed]),
            _ => done.values.into_iter().map(number).collect(),
        }
    }

    fn read_key(&mut self, part: read::Part, call: Call<'_>) -> Reply<v1::ReadKeyResponse> {
        let (key, part) = (bytes(call.keys[0]), Some(part));
        self.send("Kv/ReadKey", request!(call, ReadKeyRequest { key, part }))
    }

    fn change(&mut self, op: Op, call: Call<'_>) -> Reply<Vec<u64>> {
        let v1::Write { key, write_id, .. } = item(0, None, Ttl::Unset, call);
        let mut change = request!(call, ChangeRequest { key, write_id });
        change.set_shows(v1::Shows::After);
        if let Op::Pop(kind) = op {
            let (kind, end) = match kind {
                Set => (v1::KeyKind::Set, v1::pop::End::Random),
                _ => (v1::KeyKind::SortedSet, v1::pop::End::Lowest),
            };
            change.set_kind(kind);
            change.pop = Some(v1::Pop { end: end.into(), count: 1 });
        } else {
            change.steps = steps(op);
        }
        let done: v1::ChangeResponse = self.send("Kv/Change", change)?;
        let result = |step: v1::StepResult| match op {
            Op::Add(..) => Ok(u64::from(!step.existed)),
            Op::Remove(..) => Ok(u64::from(step.existed)),
            _ => element(None, step.element),
        };
        done.steps.into_iter().take(1).map(result).collect()
    }

    fn numbers(&mut self, op: Op, call: Call<'_>) -> Reply<Vec<u64>> {
        match op {
            Op::Elements(Stream) => self.stream(call),
            Op::Scan => self.scan(call),
            Op::Add(List, ..) | Op::Remove(List, _) | Op::Pop(List) => self.list(op, call),
            Op::Elements(List) | Op::Count(List) | Op::Move => self.list(op, call),
            Op::Count(_) => Ok(vec![self.read_key(read::Part::Count(true), call)?.count]),
            Op::Elements(_) => {
                let page = self.read_key(read::Part::Page(read::ElementPage::default()), call)?;
                page.elements.into_iter().map(|it| element(it.field, it.element)).collect()
            }
            _ => self.change(op, call),
        }
    }
}

impl Client for Grpc {
    fn run(&mut self, op: Op, call: Call<'_>) -> Reply {
        let (key, with_context) = (bytes(call.keys[0]), op == Op::GetContext);
        let get = request!(call, GetRequest { key: key.clone(), with_context });
        match op {
            Op::Get => {
                values(self.send::<v1::GetResponse>("Kv/Get", get)?.values).map(Answer::Values)
            }
            Op::GetContext => {
                self.context = self.send::<v1::GetResponse>("Kv/Get", get)?.context;
                Ok(DONE)
            }
            Op::GetVersion => {
                let found: v1::VersionsResponse = self.send("Conditional/GetVersions", get)?;
                self.versions = found.versions;
                Ok(DONE)
            }
            Op::MultiGet => self.multi_get(call),
            Op::Put(value, ..) => self.write(Some(value), op, call),
            Op::Delete(_) => self.write(None, op, call),
            Op::Touch(ttl) => {
                let never = v1::Expiry { kind: v1::expiry::Kind::Never.into(), millis: 0 };
                let touch =
                    request!(call, TouchRequest { key, expiry: expiry(ttl).or(Some(never)) });
                Ok(Answer::Applied(self.send::<v1::TouchResponse>("Kv/Touch", touch)?.changed))
            }
            Op::Batch(values, _) | Op::AtomicBatch(values, _) => self.batch(values, op, call),
            Op::Query(index, low, high) | Op::Item(&Op::Query(index, low, high)) => {
                self.query(index, [low, high], call)
            }
            Op::Commit(..) | Op::Item(Op::Commit(..)) | Op::Order(..) => self.commit(op, call),
            _ if op.is_on_items() => self.items(op.inner(), call),
            Op::AddBounded(_) | Op::Elements(Bounded) => self.bounded(op, call),
            _ => self.numbers(op, call).map(Answer::Numbers),
        }
    }
}

fn bytes(text: impl ToString) -> Bytes {
    text.to_string().into()
}

fn condition(op: Op) -> v1::Condition {
    match op.condition() {
        If::Absent => v1::Condition::Absent,
        If::Present => v1::Condition::Present,
        _ => v1::Condition::None,
    }
}

/// Joins all pages. `read` returns the page at a cursor, and the next cursor.
fn pages<T>(
    mut read: impl FnMut(Option<Bytes>) -> Reply<(Vec<T>, Option<Bytes>)>,
) -> Reply<Vec<T>> {
    let (mut all, mut cursor) = read(None)?;
    while cursor.is_some() {
        let (page, next) = read(cursor)?;
        all.extend(page);
        cursor = next;
    }
    Ok(all)
}

fn expiry(ttl: Ttl) -> Option<v1::Expiry> {
    let (kind, millis) = match ttl {
        Ttl::Unset => return None,
        Ttl::Hours(hours) => (v1::expiry::Kind::After, hours * HOUR_MS),
        Ttl::Keep => (v1::expiry::Kind::Keep, 0),
        Ttl::Past => (v1::expiry::Kind::At, ttl.deadline()?),
    };
    Some(v1::Expiry { kind: kind.into(), millis })
}

fn item(key: usize, value: Option<u64>, ttl: Ttl, call: Call<'_>) -> v1::Write {
    v1::Write {
        key: bytes(call.keys[key]),
        value: value.map(|it| call.value(it).into()),
        expiry: value.and(expiry(ttl)),
        context: None,
        write_id: call.write_ids.map(|ids| Bytes::copy_from_slice(&ids[key].to_bytes())),
    }
}

fn steps(op: Op) -> Vec<v1::Step> {
    let scored = |n: u64| v1::ScoredMember { member: bytes(n), score: n as f64 };
    let update = match op {
        Op::Increment(_) => (None, Update::Add(1)),
        Op::Add(Set, n, _) => (None, Update::Insert(bytes(n))),
        Op::Add(Map, n, _) => (Some(bytes(n)), Update::Set(bytes(n))),
        Op::Add(SortedSet, n, _) => (None, Update::Score(scored(n))),
        Op::Remove(Set, n) => (None, Update::Remove(bytes(n))),
        Op::Remove(Map, n) => (Some(bytes(n)), Update::Clear(true)),
        Op::Remove(SortedSet, n) => (None, Update::Unscore(bytes(n))),
        _ => unreachable!("gRPC has no {op:?}"),
    };
    let expire = op.ttl().deadline().map(|at| (None, Update::ExpireAtMs(at)));
    let step = |(field, update)| v1::Step {
        field,
        operation: Some(v1::Operation { operation: Some(update) }),
        only: None,
    };
    [update].into_iter().chain(expire).map(step).collect()
}

fn failure(error: RequestError) -> Failure {
    Failure::new(error.code().id, error.effect().name(), &error.to_string())
}

fn found(rows: impl Iterator<Item = (Bytes, Vec<v1::Value>)>, names: [&str; 2]) -> Reply {
    let rows = rows.map(|(name, siblings)| Ok((position(names, name)?, values(siblings)?)));
    rows.collect::<Reply<_>>().map(Answer::Found)
}

fn values(siblings: Vec<v1::Value>) -> Reply<Siblings> {
    let value = |it: v1::Value| Ok((number(it.value)?, it.expires_ms.map(hours_until)));
    siblings.into_iter().map(value).collect::<Reply<_>>().map(sorted)
}

fn element(field: Option<Bytes>, element: Option<v1::Element>) -> Reply<u64> {
    use v1::element::Element::{Member, Scored, Value};
    match (field, element.and_then(|it| it.element)) {
        (None, Some(Value(value) | Member(value))) => number(value),
        (None, Some(Scored(it))) => pair(number(it.member)?, number(it.score.to_string())?),
        (Some(field), Some(Value(value))) => pair(number(field)?, number(value)?),
        other => Err(Failure::malformed(other)),
    }
}
