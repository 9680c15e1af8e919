//! The meaning of gRPC calls, unary or on a stream of calls.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::{Bytes, BytesMut};
use meridian_client_wire::{Message as _, v1};

use super::grpc_requests;
use super::message::Message;
use super::{Answer, Intent, Outcome, Pending, Unreadable, name};

pub(super) const CALLS: &str = "/meridian.v1.Calls/Open";
pub(super) const WATCH: &str = "/meridian.v1.Watcher/Watch";

/// A flag for compression, and the length.
const PREFIX_BYTES: usize = 5;

/// The largest message on a stream of calls.
const MAX_BATCH_BYTES: usize = 16 << 20;

/// How a response begins whose first field, `applied`, is true. All conditional writes have one.
const APPLIED: [u8; 2] = [0x08, 0x01];

/// The type of a response that shows what keys hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Values,
    Versions,
    EachValues,
    Elements,
    Items,
}

impl Shape {
    /// Whether each key had a value. `None` if the response cannot be decoded.
    fn found(self, response: &[u8]) -> Option<Vec<bool>> {
        use v1::get_result::Result::Ok as Got;
        Some(match self {
            Self::Values => vec![!v1::GetResponse::decode(response).ok()?.values.is_empty()],
            Self::Versions => {
                let found = v1::VersionsResponse::decode(response).ok()?.result;
                vec![found.is_some_and(|it| !it.values.is_empty())]
            }
            Self::EachValues => {
                let results = v1::MultiGetResponse::decode(response).ok()?.results.into_iter();
                results
                    .map(|it| matches!(it.result, Some(Got(it)) if !it.values.is_empty()))
                    .collect()
            }
            Self::Elements => {
                let found = v1::ReadKeyResponse::decode(response).ok()?;
                vec![!found.elements.is_empty() || found.count > 0]
            }
            Self::Items => {
                let found = v1::ReadItemsResponse::decode(response).ok()?;
                vec![!found.items.is_empty() || found.count > 0]
            }
        })
    }
}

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
                    None => success(&reply.response, pending.answer(id)),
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

pub(super) fn unary_outcome(response: &Message, answer: Answer) -> Outcome {
    match response.header("grpc-status") {
        "0" => match (only_message(response), answer) {
            (None, Answer::Found(_)) => Outcome::Done,
            (message, _) => success(message.unwrap_or_default(), answer),
        },
        status => {
            let details = response.header("grpc-status-details-bin").trim_end_matches('=');
            error(&STANDARD_NO_PAD.decode(details).unwrap_or_default(), status)
        }
    }
}

fn success(response: &[u8], answer: Answer) -> Outcome {
    let is_ok = |it: &v1::WriteResult| matches!(it.result, Some(v1::write_result::Result::Ok(_)));
    match answer {
        Answer::Nothing | Answer::Json => Outcome::Done,
        Answer::Found(shape) => shape.found(response).map_or(Outcome::Done, Outcome::Found),
        Answer::Applied => Outcome::applied(response.starts_with(&APPLIED)),
        Answer::Results => match v1::BatchResponse::decode(response) {
            Ok(batch) if batch.results.iter().all(is_ok) => Outcome::Done,
            _ => Outcome::Partial,
        },
    }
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
    let intent = grpc_requests::intent(method, request);
    let truncates = if verb == "ChangeTable" { grpc_requests::emptied(request) } else { None };
    let operation = name(&format!("gRPC {method}"));
    Some(Intent { operation, changes_schema, truncates, ..intent })
}
