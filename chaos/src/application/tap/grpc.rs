//! The meaning of gRPC calls, unary or on a stream of calls.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::{Bytes, BytesMut};
use meridian_client_wire::{Message as _, v1};

use super::message::Message;
use super::{Intent, Outcome, Pending, Unreadable, name};
use crate::application::grants::{Row, State, Write, until};

pub(super) const CALLS: &str = "/meridian.v1.Calls/Open";
pub(super) const WATCH: &str = "/meridian.v1.Watcher/Watch";

/// A flag for compression, and the length.
const PREFIX_BYTES: usize = 5;

/// The largest message on a stream of calls.
const MAX_BATCH_BYTES: usize = 16 << 20;

/// How a response begins whose first field, `applied`, is true. All conditional writes have one.
const APPLIED: [u8; 2] = [0x08, 0x01];

/// The calls of one stream.
#[derive(Default)]
pub(super) struct Calls {
    sent: BytesMut,
    received: BytesMut,
    closing_after: Option<u64>,
}

impl Calls {
    /// Whether the node has left a call to the client, which sends it again.
    pub(super) fn is_handed_back(&self, call: u64) -> bool {
        self.closing_after.is_some_and(|last| call > last)
    }

    pub(super) fn sent(
        &mut self,
        stream: u32,
        bytes: &[u8],
        pending: &mut Pending,
    ) -> Result<(), Unreadable> {
        self.sent.extend_from_slice(bytes);
        while let Some(message) = next_message(&mut self.sent)? {
            let batch = v1::CallBatch::decode(message).or(Err(Unreadable))?;
            for call in batch.calls {
                if let Some(intent) = intent(&call.method, Some(&call.request)) {
                    pending.begin((stream, call.id), intent)?;
                }
            }
            batch.cancel.into_iter().for_each(|id| pending.end((stream, id), Outcome::NO_REPLY));
        }
        Ok(())
    }

    pub(super) fn received(
        &mut self,
        stream: u32,
        bytes: &[u8],
        pending: &mut Pending,
    ) -> Result<(), Unreadable> {
        self.received.extend_from_slice(bytes);
        while let Some(message) = next_message(&mut self.received)? {
            let batch = v1::CallReplyBatch::decode(message).or(Err(Unreadable))?;
            for reply in batch.replies.iter().filter(|reply| !reply.more) {
                let id = (stream, reply.id);
                let outcome = match &reply.failure {
                    Some(failure) => error(&failure.details, &failure.code.to_string()),
                    None => success(&reply.response, pending.is_conditional(id)),
                };
                pending.end(id, outcome);
            }
            self.closing_after = batch.closing_after.or(self.closing_after);
        }
        Ok(())
    }
}

fn next_message(buffer: &mut BytesMut) -> Result<Option<Bytes>, Unreadable> {
    let Some(&[is_compressed, a, b, c, d]) = buffer.first_chunk() else { return Ok(None) };
    let length = PREFIX_BYTES + u32::from_be_bytes([a, b, c, d]) as usize;
    if is_compressed != 0 || length > MAX_BATCH_BYTES {
        return Err(Unreadable);
    }
    Ok((buffer.len() >= length).then(|| buffer.split_to(length).freeze().slice(PREFIX_BYTES..)))
}

/// The only message of a body, unless it is compressed or was too long to keep.
fn only_message(message: &Message) -> Option<&[u8]> {
    message.body().filter(|body| body.first() == Some(&0))?.get(PREFIX_BYTES..)
}

pub(super) fn unary_intent(request: &Message) -> Option<Intent> {
    intent(request.header(":path"), only_message(request))
}

pub(super) fn unary_outcome(response: &Message, is_conditional: bool) -> Outcome {
    match response.header("grpc-status") {
        "0" => success(only_message(response).unwrap_or_default(), is_conditional),
        status => {
            let details = response.header("grpc-status-details-bin").trim_end_matches('=');
            error(&STANDARD_NO_PAD.decode(details).unwrap_or_default(), status)
        }
    }
}

fn success(response: &[u8], is_conditional: bool) -> Outcome {
    Outcome::applied(!is_conditional || response.starts_with(&APPLIED))
}

fn error(details: &[u8], status: &str) -> Outcome {
    match status {
        // The call was cancelled or ran out of time in the transport.
        "1" | "4" if details.is_empty() => Outcome::NO_REPLY,
        _ => Outcome::error(details, &format!("gRPC status {status}")),
    }
}

/// `None` for the probes that the SDKs send by themselves.
fn intent(path: &str, request: Option<&[u8]>) -> Option<Intent> {
    let method = path.strip_prefix("/meridian.v1.").filter(|it| *it != "Operations/GetRoutes")?;
    let verb = method.rsplit('/').next().unwrap_or_default();
    let changes_schema =
        ["Create", "Alter", "Drop", "ChangeTable"].iter().any(|start| verb.starts_with(start));
    let writes = writes(method, request).unwrap_or_else(|| vec![Write::default()]);
    Some(Intent { operation: name(&format!("gRPC {method}")), writes, changes_schema })
}

/// `None` if the call may change any key.
fn writes(method: &str, request: Option<&[u8]>) -> Option<Vec<Write>> {
    let one = |write| Some(vec![write]);
    match method {
        "Kv/Put" => {
            let request = v1::PutRequest::decode(request?).ok()?;
            one(put(&request.table, request.item.as_ref()?, absent(request.condition)))
        }
        "Conditional/PutIf" => {
            let v1::PutIfRequest { put: request, if_match, if_none_match, .. } =
                v1::PutIfRequest::decode(request?).ok()?;
            let versions = if_match.filter(|list| !list.any);
            let expects = versions.map(|it| State::version(it.versions.iter().map(String::as_str)));
            let expects = expects.or(if_none_match.filter(|it| it.any).map(|_| State::Absent));
            let request = request?;
            one(put(&request.table, request.item.as_ref()?, expects))
        }
        "Kv/Delete" => {
            let request = v1::DeleteRequest::decode(request?).ok()?;
            one(Write::put(Row::new(&request.table, &request.key), None, None))
        }
        "Kv/Touch" => {
            let request = v1::TouchRequest::decode(request?).ok()?;
            one(Write::change(Row::new(&request.table, &request.key)))
        }
        "Kv/Change" => {
            let request = v1::ChangeRequest::decode(request?).ok()?;
            let (expects, id) = (absent(request.condition), request.write_id.as_deref());
            let write = Write::change(Row::new(&request.table, &request.key));
            one(write.only_if(expects, Some(b"(a new collection)"), id))
        }
        "Kv/Batch" => {
            let request = v1::BatchRequest::decode(request?).ok()?;
            Some(request.items.iter().map(|item| put(&request.table, item, None)).collect())
        }
        "Kv/AtomicBatch" => {
            let writes = v1::AtomicBatchRequest::decode(request?).ok()?.writes;
            writes.iter().map(|it| Some(put(&it.table, it.item.as_ref()?, None))).collect()
        }
        "Items/Write" => {
            let request = v1::WriteItemsRequest::decode(request?).ok()?;
            let (row, id) = (Row::new(&request.table, &request.partition), &request.write_id);
            Some(request.writes.iter().filter_map(|it| item(&row, it, id.as_deref())).collect())
        }
        "Batches/Commit" => {
            let request = v1::CommitBatchRequest::decode(request?).ok()?;
            let write =
                |step: &v1::BatchStep| match (Row::new(&step.table, &step.key), &step.action) {
                    (row, Some(v1::batch_step::Action::Item(it))) => {
                        item(&row, it, request.write_id.as_deref())
                    }
                    (row, _) => Some(Write::change(row)),
                };
            Some(request.steps.iter().filter_map(write).collect())
        }
        _ if ["ChangeTable", "DropKeyspace", "ResolveConflict"]
            .iter()
            .any(|it| method.ends_with(it)) =>
        {
            None
        }
        _ => Some(Vec::new()),
    }
}

fn put(table: &str, write: &v1::Write, expects: Option<State>) -> Write {
    let value = write.value.as_deref();
    let put = Write::put(Row::new(table, &write.key), value, ttl(write.expiry.as_ref()));
    put.only_if(expects, value, write.write_id.as_deref())
}

/// `None` for a write that only checks a condition.
fn item(partition: &Row, write: &v1::ItemWrite, write_id: Option<&[u8]>) -> Option<Write> {
    use v1::item_write::Action;
    let row = partition.item(&write.sort_key);
    let value = match write.action.as_ref()? {
        Action::Put(value) => Some(&value[..]),
        Action::Delete(_) => None,
        Action::Touch(_) => return Some(Write::change(row)),
        _ => return Some(Write::default()),
    };
    let version = write.if_version.as_deref().map(|name| State::version([name]));
    let put = Write::put(row, value, ttl(write.expiry.as_ref()));
    Some(put.only_if(version.or(absent(write.condition)), value, write_id))
}

fn absent(condition: i32) -> Option<State> {
    (condition == v1::Condition::Absent as i32).then_some(State::Absent)
}

fn ttl(expiry: Option<&v1::Expiry>) -> Option<Duration> {
    let expiry = expiry?;
    match expiry.kind() {
        v1::expiry::Kind::After => Some(Duration::from_millis(expiry.millis)),
        v1::expiry::Kind::At => Some(until(expiry.millis)),
        _ => None,
    }
}
