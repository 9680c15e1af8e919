//! Reads the requests and replies of one connection from copies of its bytes.

#[cfg(test)]
mod collection_tests;
mod grpc;
mod grpc_requests;
mod http1;
mod http2;
mod message;
mod resp;
mod resp_commands;
mod resp_frame;
mod resp_notes;
mod rest;
mod rest_notes;
mod script;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_service::ErrorCode;
use meridian_types::{ConsistencyLevel, NodeId};
use parking_lot::Mutex;
use tokio::time::Instant;

pub(super) use self::script::Scripts;
use super::Traffic;
use super::grants::{Attempt, Fate, Row, Write};
use super::journal::{Again, Contacts, Effect, Emptied, Note, Removal, Sender, Sight};
use super::log::{Finished, Log};
use crate::history::{Failure, intern};
use crate::proxy::Tap;

/// The most unanswered requests of one connection.
const MAX_PENDING: usize = 65_536;

/// The longest name of an operation or error.
const MAX_NAME_CHARACTERS: usize = 48;

/// A client that has closed its side of a connection may still be reading replies for this long.
const HALF_CLOSED_FOR: Duration = Duration::from_secs(1);

/// A client that only has nothing more to send closes its side within this time of its request.
const HALF_CLOSES_WITHIN: Duration = Duration::from_millis(20);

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
    scope: Scope,
    level: Option<ConsistencyLevel>,
    answer: Answer,
    changes_schema: bool,
    truncates: Option<Emptied>,
}

impl Intent {
    /// Notes that the request may have run at another level, or on one of these tables instead.
    fn doubt_settings(&mut self, tables: &BTreeSet<String>) {
        let rows = self.writes.iter().map(|it| &it.row).chain(self.notes.iter().map(|it| &it.0));
        let others = rows.flatten().flat_map(|row| {
            let tables = tables.iter().filter(|it| **it != row.table);
            tables.map(|table| Row::new(table, &row.key))
        });
        for row in BTreeSet::from_iter(others) {
            self.writes.push(Write { effect: Some(Effect::Unknown), ..Write::change(row) });
        }
        if let Some(Emptied::Table(name)) = &self.truncates
            && tables.iter().any(|it| it != name)
        {
            self.truncates = Some(Emptied::Unknown);
        }
        self.level = None;
    }
}

/// How much of its keys the reply to a read shows.
#[derive(Clone, Copy, Debug, Default)]
enum Scope {
    /// An empty reply means that they are absent.
    #[default]
    Whole,
    /// An empty reply says nothing about the rest of them.
    Part,
    /// It may or may not show them.
    Unknown,
}

impl Scope {
    fn sight(self, is_found: bool) -> Sight {
        match self {
            Self::Unknown => Sight::Unknown,
            _ if is_found => Sight::Value,
            Self::Part => Sight::Empty,
            Self::Whole => Sight::Absent,
        }
    }
}

/// What the body of a successful HTTP or gRPC response says about the request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Answer {
    #[default]
    Nothing,
    /// Whether its writes were applied.
    Applied,
    /// The result of each write.
    Results,
    /// What the keys that it reads hold, in a gRPC message.
    Found(grpc::Shape),
    /// The same over REST.
    Json,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Outcome {
    /// It succeeded, and any condition held.
    Done,
    /// It succeeded, and tells whether each of the keys that it reads or deletes had a value.
    Found(Vec<bool>),
    /// It succeeded, and removed these members.
    Took(Vec<Vec<u8>>),
    /// It was answered, but a condition did not hold.
    Unmet,
    /// It was answered, but some of its writes failed.
    Partial,
    Failed(&'static str),
    /// It failed, but may have written first.
    Broken(&'static str),
    /// It failed, and the node says that it may or may not take effect.
    Undecided(&'static str),
}

impl Outcome {
    const NO_REPLY: Self = Self::Failed(Failure::NO_REPLY.code);

    fn applied(is_applied: bool) -> Self {
        if is_applied { Self::Done } else { Self::Unmet }
    }

    /// Whether the key at a position had a value, if the reply tells.
    fn found(&self, at: usize) -> Option<bool> {
        if let Self::Found(found) = self { found.get(at).copied() } else { None }
    }

    /// Adds what the reply tells to the notes of its request.
    fn settle(&self, notes: &mut Vec<Note>) {
        for (at, (_, effect)) in notes.iter_mut().enumerate() {
            if let (Effect::Remove(it @ Removal::IfFound), Some(found)) =
                (&mut *effect, self.found(at))
            {
                *it = if found { Removal::Written } else { Removal::Missed };
            } else if matches!(self, Self::Broken(_)) {
                // Its client knows how it ended, so an equal request is a new one.
                effect.limit_again(Again::Nothing);
            }
        }
        // It stays in doubt, because the client of a pop may want a member that was added again.
        if let Self::Took(members) = self
            && let Some((Some(row), removal)) = notes.pop_if(|it| it.1.removes_some())
        {
            notes.extend(members.iter().map(|it| (Some(row.item(it)), removal.clone())));
        }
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
    contacts: Option<Contacts>,
    requests: BTreeMap<Id, (Instant, Intent)>,
    /// When the client closed its side.
    closed: Option<Instant>,
}

impl Pending {
    fn begin(&mut self, id: Id, intent: Intent) -> Result<(), Unreadable> {
        if self.requests.len() >= MAX_PENDING || self.requests.contains_key(&id) {
            return Err(Unreadable);
        }
        let now = Instant::now();
        if intent.changes_schema || intent.writes.iter().any(|it| it.condition.is_some()) {
            let mut log = self.log.lock();
            intent.writes.iter().for_each(|write| log.grants.announce(write, now));
            log.schema_changes += u32::from(intent.changes_schema);
        }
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
        self.contacts.iter().for_each(|it| it.note(since));
    }

    /// Does nothing if the request has ended already.
    fn end(&mut self, id: Id, outcome: Outcome) {
        let Some((began, intent)) = self.forget(id) else { return };
        let Intent { operation, writes, mut notes, reads, scope, level, truncates, .. } = intent;
        self.contact(began);
        let (outcome, ended) = match self.closed {
            Some(at) if at.elapsed() > HALF_CLOSED_FOR => (Outcome::NO_REPLY, at),
            _ => (outcome, Instant::now()),
        };
        let (error, fate) = match outcome {
            Outcome::Done | Outcome::Found(_) | Outcome::Took(_) => {
                (None, Some(Fate::Acknowledged))
            }
            Outcome::Unmet => (None, None),
            Outcome::Partial => (None, Some(Fate::Open)),
            Outcome::Broken(error) | Outcome::Undecided(error) => (Some(error), Some(Fate::Open)),
            Outcome::Failed(error) => {
                let is_open = outcome == Outcome::NO_REPLY
                    || ["timeout", "failed", "owners_changed", "storage"].contains(&error);
                (Some(error), Some(if is_open { Fate::Open } else { Fate::Failed }))
            }
        };
        outcome.settle(&mut notes);
        let (node, mut log) = (self.node, self.log.lock());
        // The journal still learns from a reply that came too late for its client.
        let gave_up = self.closed.filter(|at| began + HALF_CLOSES_WITHIN < *at);
        let error = gave_up.map_or(error, |_| Some(Failure::NO_REPLY.code));
        log.push(Finished { operation, node, began, ended: gave_up.unwrap_or(ended), error });
        let sender = Sender { process: self.process, level, write_id: None, closed: self.closed };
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
                if write.condition.is_some()
                    && matches!(outcome, Outcome::Broken(_) | Outcome::Undecided(_))
                {
                    log.journal.record((write.row.clone(), Effect::Decide), attempt);
                }
                log.grants.record(write, attempt);
            }
            notes.into_iter().for_each(|note| log.journal.record(note, noted));
        }
        if error.is_none() {
            for (at, row) in reads.into_iter().enumerate() {
                log.journal.read(row, scope.sight(outcome.found(at) != Some(false)), attempt);
            }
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
    /// No further reply will come.
    fn ended(&mut self, _pending: &mut Pending) -> Result<(), Unreadable> {
        Ok(())
    }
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
        let contacts = process.and_then(|it| log.lock().journal.connect(it, node));
        let requests = BTreeMap::new();
        let pending = Pending { log, node, process, contacts, requests, closed: None };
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
            self.give_up();
        }
    }

    fn give_up(&mut self) {
        self.stage = Stage::GivenUp;
        let since = self.pending.requests.values().map(|(began, _)| *began).min();
        self.pending.forget_all();
        let mut log = self.pending.log.lock();
        log.unreadable += 1;
        log.journal.lose_sight(since.unwrap_or_else(Instant::now));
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
            if let Stage::Decoding(decoder) = &mut self.stage
                && decoder.ended(&mut self.pending).is_err()
            {
                self.give_up();
            }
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
        if matches!(self.stage, Stage::GivenUp) {
            self.pending.log.lock().journal.regain_sight();
        }
    }
}
