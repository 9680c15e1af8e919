//! Reads the requests and replies of one connection from copies of its bytes.

#[cfg(test)]
mod collection_tests;
mod grpc;
mod grpc_requests;
mod http1;
mod http2;
mod message;
mod resp;
mod resp_frame;
mod resp_notes;
mod rest;
mod script;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_service::ErrorCode;
use meridian_types::{ConsistencyLevel, NodeId};
use parking_lot::Mutex;
use tokio::time::Instant;

pub(super) use self::script::Scripts;
use super::Traffic;
use super::grants::{Attempt, Fate, Row, Write};
use super::journal::{Effect, Emptied, Note, Sender};
use super::log::{Finished, Log};
use crate::history::{Failure, intern};
use crate::proxy::Tap;

/// The most unanswered requests of one connection.
const MAX_PENDING: usize = 65_536;

/// The longest name of an operation or error.
const MAX_NAME_CHARACTERS: usize = 48;

/// A client that has closed its side of a connection may still be reading replies for this long.
const HALF_CLOSED_FOR: Duration = Duration::from_secs(1);

/// An HTTP/2 stream and a call on it, or the position of a request on its connection.
type Id = (u32, u64);

/// The bytes do not follow the protocol, or exceed a bound.
#[derive(Debug, PartialEq, Eq)]
struct Unreadable;

/// What a request asks for.
#[derive(Debug, Default)]
struct Intent {
    operation: &'static str,
    writes: Vec<Write>,
    /// What the journal records besides the writes' own effects.
    notes: Vec<Note>,
    /// The keys that it reads. An empty one stands for a whole table.
    reads: Vec<Row>,
    /// Whether its reply may or may not show them.
    is_unsure_read: bool,
    level: Option<ConsistencyLevel>,
    answer: Answer,
    changes_schema: bool,
    truncates: Option<Emptied>,
}

/// What the body of a successful HTTP or gRPC response says about the request's writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Answer {
    #[default]
    Nothing,
    /// Whether they were applied.
    Applied,
    /// The result of each.
    Results,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// It succeeded, and any condition held.
    Done,
    /// It was answered, but a condition did not hold.
    Unmet,
    /// It was answered, but some of its writes failed.
    Partial,
    Failed(&'static str),
    /// It failed, but may have written first.
    Broken(&'static str),
}

impl Outcome {
    const NO_REPLY: Self = Self::Failed(Failure::NO_REPLY.code);

    fn applied(is_applied: bool) -> Self {
        if is_applied { Self::Done } else { Self::Unmet }
    }

    /// The error whose code `text` contains, or else `otherwise`.
    fn error(text: &[u8], otherwise: &str) -> Self {
        let is_code =
            |it: &&[u8]| it.starts_with(b"MER-") && it[4..].iter().all(u8::is_ascii_digit);
        let Some(id) = text.windows(8).find(is_code) else { return Self::Failed(name(otherwise)) };
        let known = ErrorCode::EVERY.iter().find(|code| code.id.as_bytes() == id);
        Self::Failed(known.map_or_else(|| name(&String::from_utf8_lossy(id)), |code| code.name))
    }
}

/// A short, printable and static copy of a name that came from the network.
fn name(text: &str) -> &'static str {
    let printable = text.chars().filter(|it| it.is_ascii_graphic() || *it == ' ');
    intern(&String::from_iter(printable.take(MAX_NAME_CHARACTERS)))
}

/// The unanswered requests of a connection.
struct Pending {
    log: Arc<Mutex<Log>>,
    node: NodeId,
    process: Option<u32>,
    requests: BTreeMap<Id, (Instant, Intent)>,
    /// When the client closed its side.
    closed: Option<Instant>,
}

impl Pending {
    fn begin(&mut self, id: Id, intent: Intent) -> Result<(), Unreadable> {
        if self.requests.len() >= MAX_PENDING || self.requests.contains_key(&id) {
            return Err(Unreadable);
        }
        let (now, mut log) = (Instant::now(), self.log.lock());
        intent.writes.iter().for_each(|write| log.grants.announce(write, now));
        log.schema_changes += u32::from(intent.changes_schema);
        self.requests.insert(id, (now, intent));
        Ok(())
    }

    fn answer(&self, id: Id) -> Answer {
        self.requests.get(&id).map_or(Answer::Nothing, |(_, intent)| intent.answer)
    }

    /// Drops a request from the record.
    fn forget(&mut self, id: Id) -> Option<(Instant, Intent)> {
        let (began, intent) = self.requests.remove(&id)?;
        if intent.changes_schema {
            let mut log = self.log.lock();
            log.schema_changes -= 1;
            log.schema_changed = Some((Instant::now(), self.node));
        }
        Some((began, intent))
    }

    /// Notes that the client has been turning to the node, from `since` until now.
    fn contact(&self, since: Instant) {
        if let Some(process) = self.process {
            self.log.lock().journal.contact(process, self.node, since);
        }
    }

    /// Does nothing if the request has ended already.
    fn end(&mut self, id: Id, outcome: Outcome) {
        let Some((began, intent)) = self.forget(id) else { return };
        let Intent { operation, writes, notes, reads, is_unsure_read, level, truncates, .. } =
            intent;
        self.contact(began);
        let (outcome, ended) = match self.closed {
            Some(at) if at.elapsed() > HALF_CLOSED_FOR => (Outcome::NO_REPLY, at),
            _ => (outcome, Instant::now()),
        };
        let (error, fate) = match outcome {
            Outcome::Done => (None, Some(Fate::Acknowledged)),
            Outcome::Unmet => (None, None),
            Outcome::Partial => (None, Some(Fate::Open)),
            Outcome::Broken(error) => (Some(error), Some(Fate::Open)),
            Outcome::Failed(error) => {
                let is_open = outcome == Outcome::NO_REPLY
                    || ["timeout", "failed", "owners_changed", "storage"].contains(&error);
                (Some(error), Some(if is_open { Fate::Open } else { Fate::Failed }))
            }
        };
        let (node, mut log) = (self.node, self.log.lock());
        log.push(Finished { operation, node, began, ended, error });
        let sender = Sender {
            process: self.process,
            level,
            write_id: None,
            has_closed: self.closed.is_some(),
        };
        let attempt = Attempt { node, began, ended, fate: fate.unwrap_or(Fate::Failed), sender };
        if let Some(emptied) = truncates {
            log.journal.truncated(emptied, attempt);
        }
        if fate.is_some() {
            // The notes of a collection's update belong to its write.
            let noted = writes.first().map_or(attempt, |it| it.attempt(attempt));
            for mut write in writes {
                let attempt = write.attempt(attempt);
                write.take_notes().for_each(|note| log.journal.record(note, attempt));
                if write.condition.is_some() && matches!(outcome, Outcome::Broken(_)) {
                    log.journal.record((write.row.clone(), Effect::Decide), attempt);
                }
                log.grants.record(write, attempt);
            }
            notes.into_iter().for_each(|note| log.journal.record(note, noted));
        }
        if error.is_none() {
            reads.into_iter().for_each(|row| log.journal.read(row, !is_unsure_read, attempt));
        }
    }

    fn ids(&self, range: impl std::ops::RangeBounds<Id>) -> Vec<Id> {
        self.requests.range(range).map(|(id, _)| *id).collect()
    }

    fn forget_all(&mut self) {
        self.ids(..).into_iter().for_each(|id| drop(self.forget(id)));
    }
}

/// One protocol's view of a connection.
trait Decoder: Send {
    fn sent(&mut self, bytes: &[u8], pending: &mut Pending) -> Result<(), Unreadable>;
    fn received(&mut self, bytes: &[u8], pending: &mut Pending) -> Result<(), Unreadable>;
}

enum Stage {
    /// The first bytes tell HTTP/1.1 from HTTP/2, whose server may speak first.
    Undecided {
        sent: Vec<u8>,
        received: Vec<u8>,
    },
    Decoding(Box<dyn Decoder>),
    GivenUp,
}

/// See the module.
pub(super) struct Reader {
    stage: Stage,
    pending: Pending,
    opened: Instant,
}

impl Reader {
    pub(super) fn new(
        traffic: Traffic,
        node: NodeId,
        process: Option<u32>,
        log: Arc<Mutex<Log>>,
    ) -> Self {
        let stage = match traffic {
            Traffic::Resp => Stage::Decoding(Box::new(resp::Connection::default())),
            _ => Stage::Undecided { sent: Vec::new(), received: Vec::new() },
        };
        let pending = Pending { log, node, process, requests: BTreeMap::new(), closed: None };
        pending.contact(Instant::now());
        Self { stage, pending, opened: Instant::now() }
    }

    fn decode(&mut self, bytes: &[u8], is_sent: bool) -> Result<(), Unreadable> {
        match &mut self.stage {
            Stage::Decoding(decoder) if is_sent => decoder.sent(bytes, &mut self.pending),
            Stage::Decoding(decoder) => decoder.received(bytes, &mut self.pending),
            Stage::GivenUp => Ok(()),
            Stage::Undecided { received, .. } if !is_sent => {
                received.extend_from_slice(bytes);
                (received.len() <= message::MAX_HEAD_BYTES).then_some(()).ok_or(Unreadable)
            }
            Stage::Undecided { sent, received } => {
                sent.extend_from_slice(bytes);
                let (mut decoder, rest): (Box<dyn Decoder>, _) =
                    match sent.strip_prefix(http2::PREFACE) {
                        Some(rest) => (Box::new(http2::Connection::default()), rest),
                        None if http2::PREFACE.starts_with(sent) => return Ok(()),
                        None => (Box::new(http1::Connection::default()), &sent[..]),
                    };
                decoder.sent(rest, &mut self.pending)?;
                decoder.received(received, &mut self.pending)?;
                self.stage = Stage::Decoding(decoder);
                Ok(())
            }
        }
    }

    fn pass(&mut self, bytes: &[u8], is_sent: bool) {
        if self.decode(bytes, is_sent).is_err() {
            self.stage = Stage::GivenUp;
            self.pending.forget_all();
            self.pending.log.lock().unreadable += 1;
        }
    }
}

impl Tap for Reader {
    fn sent(&mut self, bytes: &[u8]) {
        self.pending.contact(Instant::now());
        match bytes.is_empty() {
            true => self.pending.closed = Some(Instant::now()),
            false => self.pass(bytes, true),
        }
    }

    fn received(&mut self, bytes: &[u8]) {
        if bytes.is_empty() {
            self.pending.contact(Instant::now());
            self.pending.ids(..).into_iter().for_each(|id| self.pending.end(id, Outcome::NO_REPLY));
        }
        self.pass(bytes, false);
    }

    fn refused(&mut self) {
        self.pending.forget_all();
        let (node, began, ended) = (self.pending.node, self.opened, Instant::now());
        let error = Some("not reached");
        self.pending.log.lock().push(Finished { operation: "connect", node, began, ended, error });
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.received(&[]);
    }
}
