//! The calls that a transaction across slots makes to one slot, and their answers.
//!
//! A call is a word list. Its first word is a tag, for a command followed by a 64-bit seed. Equal
//! calls on equal data get equal answers, so these carry no timestamps.

use bytes::{Buf, BufMut, BytesMut};
use meridian_command::{Program, Transaction};
use meridian_front::Cost;
use meridian_service::{
    ChangeOutcome, ListOperation, ListOutcome, Results, Slot, StepOutcome, StreamAccess,
    StreamRows, StreamWriter, TransactionOutcome,
};
use meridian_types::Hlc;
use meridian_wire::command::key_request;
use meridian_wire::v1;
use prost::Message;
use xxhash_rust::xxh3::xxh3_128;

use crate::codec::program::{encode_output, malformed, take_words};
use crate::codec::reply::Protocol;
use crate::commands::db::slot::{Access, Accessed, Served};
use crate::commands::interpreter::Keys;
use crate::commands::prelude::*;

/// A part that got unexpected answers returns them up to this size.
const MAX_RETURNED_BYTES: usize = 1 << 20;

pub(super) type Call = Vec<Bytes>;

/// Identifies a sequence of answers.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Digest([u8; 16]);

impl Digest {
    pub(super) fn add(&mut self, answer: &[u8]) {
        self.0 = xxh3_128([self.0, xxh3_128(answer).to_be_bytes()].as_flattened()).to_be_bytes();
    }

    pub(super) fn to_word(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }
}

/// Runs calls on a replica. A dry run, which expects nothing, returns the last answer. A part returns
/// the digest of its answers, followed by the first of them if that is not the `expected` one.
pub(crate) fn serve(
    cx: &mut Ctx<'_>,
    expected: Option<&Bytes>,
    calls: &[Call],
    slot: &mut dyn Slot,
    cost: &mut Cost,
) -> Result<Vec<Bytes>, RequestError> {
    let (mut digest, mut last, mut first, mut bytes) = (Digest::default(), None, Vec::new(), 0);
    for call in calls {
        // A dry run repeats calls that their own dry runs have paid for.
        if expected.is_none() {
            *cost = Cost::default();
        }
        let answer = last.insert(answer(cx, call, slot, cost)?);
        digest.add(answer);
        bytes += answer.len();
        first.extend((bytes <= MAX_RETURNED_BYTES).then(|| answer.clone()));
    }
    Ok(match expected {
        None => Vec::from_iter(last),
        Some(expected) if *expected == digest.to_word() => vec![expected.clone()],
        Some(_) => [digest.to_word()].into_iter().chain(first).collect(),
    })
}

fn answer(
    cx: &mut Ctx<'_>,
    call: &[Bytes],
    slot: &mut dyn Slot,
    cost: &mut Cost,
) -> Result<Bytes, RequestError> {
    let (tag, words) = call.split_first().ok_or_else(malformed)?;
    let seed = tag.last_chunk().map_or(0, |seed| u64::from_be_bytes(*seed));
    slot.make_repeatable(seed, (cx.now)());
    let protocol = match tag.first() {
        Some(2) => Protocol::Resp2,
        Some(3) => Protocol::Resp3,
        _ => {
            let access = decode_access(tag, words).ok_or_else(malformed)?;
            let (is_blind, mut elements) = (blind_result(&access).is_some(), 0);
            let served = access.run(slot, &mut elements);
            cost.keys += elements.max(1);
            return Ok(if is_blind && served.is_ok() {
                Bytes::new()
            } else {
                encode_served(served)
            });
        }
    };
    let (reply, has_written) = Keys::Slot(slot, cost).parse_and_run(cx, words, (protocol, seed))?;
    let mut answer = BytesMut::from(&[u8::from(has_written)][..]);
    reply.encode(protocol, &mut answer);
    Ok(answer.freeze())
}

/// A command on keys of one slot.
pub(super) fn of_command(words: &[Bytes], (protocol, seed): (Protocol, u64)) -> Call {
    let tag = [&[protocol.version()][..], &seed.to_be_bytes()].concat();
    [tag.into()].into_iter().chain(words.iter().cloned()).collect()
}

/// The reply in the answer to a command, and whether that wrote.
pub(super) fn decode_reply(mut answer: Bytes) -> Option<(Reply, bool)> {
    let has_written = answer.try_get_u8().ok()? == 1;
    Some((Reply::Encoded(answer), has_written))
}

/// One step of a command on keys of several slots.
pub(super) fn of_access(table: &TableName, access: Access) -> Result<Call, RequestError> {
    let program = match access {
        Access::Request(request) => Program::Keys(vec![request.try_into()?]),
        Access::List(command) => Program::List(command),
        Access::Bounded(..) => return Err(malformed()),
        Access::Label(key, events) => return Ok(vec!["e".into(), key, events]),
        Access::Stream(key, access) => {
            let (tag, words) = match access {
                StreamAccess::Open => ("o", Vec::new()),
                StreamAccess::Length => ("l", Vec::new()),
                StreamAccess::Get(position) => ("g", vec![position]),
                StreamAccess::Scan(range, limit) => {
                    ("s", vec![range.start, range.end, limit.to_string().into()])
                }
                StreamAccess::Write(rows) => ("w", flatten(rows)),
                // Only commands on one key use it.
                StreamAccess::Remove(..) => return Err(malformed()),
            };
            return Ok([tag.into(), key].into_iter().chain(words).collect());
        }
    };
    let carrier = Transaction::new(table.clone(), Vec::new(), program, ConsistencyLevel::One);
    Ok(vec!["t".into(), v1::Transaction::from(&carrier).encode_to_vec().into()])
}

pub(crate) fn decode_access(tag: &[u8], words: &[Bytes]) -> Option<Access> {
    let (first, rest) = words.split_first()?;
    let access = match (tag, rest) {
        (b"t", []) => {
            return match Transaction::try_from(v1::Transaction::decode(first.clone()).ok()?)
                .ok()?
                .program
            {
                Program::Keys(mut commands) => commands.pop().map(key_request).map(Access::Request),
                Program::List(command) => Some(Access::List(command)),
                _ => None,
            };
        }
        (b"e", [events]) => return Some(Access::Label(first.clone(), events.clone())),
        (b"o", []) => StreamAccess::Open,
        (b"l", []) => StreamAccess::Length,
        (b"g", [position]) => StreamAccess::Get(position.clone()),
        (b"s", [start, end, limit]) => StreamAccess::Scan(
            start.clone()..end.clone(),
            str::from_utf8(limit).ok()?.parse().ok()?,
        ),
        (b"w", rows) => StreamAccess::Write(pairs(rows)),
        _ => return None,
    };
    Some(Access::Stream(first.clone(), access))
}

/// The result that stands for the success of a write, if commands on several slots use nothing else
/// of it. The answer to such a write is empty, so it needs no dry run.
pub(super) fn blind_result(access: &Access) -> Option<Accessed> {
    match access {
        Access::Request(Request::Change(Change {
            condition: None,
            pop: None,
            shows: Shows::Nothing,
            ..
        })) => {
            let steps = vec![StepOutcome { applied: true, ..StepOutcome::default() }];
            Some(Accessed::Request(Outcome::Changed(ChangeOutcome {
                applied: true,
                steps,
                ..ChangeOutcome::default()
            })))
        }
        Access::List(command)
            if matches!(
                command.operation,
                ListOperation::Push { only_existing: false, .. } | ListOperation::Restore { .. }
            ) =>
        {
            let mut outcome = ListOutcome::default();
            outcome.changed = 1;
            Some(Accessed::List(outcome))
        }
        Access::Label(..) => Some(Accessed::Label),
        Access::Stream(_, StreamAccess::Write(_)) => Some(Accessed::Stream(StreamRows::default())),
        _ => None,
    }
}

fn encode_served(served: Served) -> Bytes {
    let results = served.and_then(|accessed| match accessed {
        Accessed::Request(outcome) => Ok(Results::Outcomes(vec![without_stamps(outcome)])),
        Accessed::List(outcome) => Ok(Results::List(outcome)),
        Accessed::Bounded(_) | Accessed::Label => Err(malformed()),
        Accessed::Stream(StreamRows { rows, length, is_complete, writer }) => {
            let mut out = BytesMut::from(encode_output(&flatten(rows)));
            out.put_u64(length);
            out.put_u8(is_complete.into());
            out.put_u32(writer.origin);
            out.put_u32(writer.lane);
            // Only the opening of a stream names its writer.
            if writer.table != 0 {
                out.put_u64(writer.table);
            }
            Ok(Results::Replies(out.freeze()))
        }
    });
    let outcome =
        results.map(|it| TransactionOutcome { results: Some(it), ..TransactionOutcome::default() });
    v1::TransactionResult::from(outcome).encode_to_vec().into()
}

pub(super) fn decode_served(answer: Bytes) -> Option<Served> {
    let results = match v1::TransactionResult::decode(answer).ok()?.into_result().ok()? {
        Ok(outcome) => outcome.results?,
        Err(error) => return Some(Err(error)),
    };
    Some(Ok(match results {
        Results::Outcomes(mut outcomes) => Accessed::Request(outcomes.pop()?),
        Results::List(outcome) => Accessed::List(outcome),
        Results::Replies(mut input) => Accessed::Stream(StreamRows {
            rows: pairs(&take_words(&mut input)?),
            length: input.try_get_u64().ok()?,
            is_complete: input.try_get_u8().ok()? == 1,
            writer: StreamWriter {
                origin: input.try_get_u32().ok()?,
                lane: input.try_get_u32().ok()?,
                table: input.try_get_u64().unwrap_or_default(),
            },
        }),
    }))
}

fn without_stamps(mut outcome: Outcome) -> Outcome {
    match &mut outcome {
        Outcome::Put(done) => done.stamp = Hlc::ZERO,
        Outcome::Changed(done) => done.stamp = Hlc::ZERO,
        Outcome::Got(got) => got.values.iter_mut().for_each(|it| it.stamp = Hlc::ZERO),
        Outcome::Key(key) => key.elements.iter_mut().for_each(|it| it.stamp = Hlc::ZERO),
        _ => {}
    }
    outcome
}

fn flatten(rows: Vec<(Bytes, Bytes)>) -> Vec<Bytes> {
    rows.into_iter().flat_map(<[Bytes; 2]>::from).collect()
}

fn pairs(words: &[Bytes]) -> Vec<(Bytes, Bytes)> {
    words.as_chunks::<2>().0.iter().cloned().map(Into::into).collect()
}
