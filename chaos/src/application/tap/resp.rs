//! The meaning of Redis commands and their replies.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::{replace, take};
use std::time::Duration;

use meridian_types::ConsistencyLevel;

use super::resp_commands::{Class, changes_nothing};
use super::resp_frame::{Frame, Parser, number};
use super::{Decoder, Intent, Outcome, Pending, Scope, Unreadable, name, resp_notes};
use crate::application::grants::{Row, State, Ttl, Write};
use crate::application::journal::{Again, Effect, Emptied, Note, Removal};

/// The most watched keys, and the most writes of a transaction, that are followed.
const MAX_KEYS: usize = 1_024;

/// The most reads of one watched key that are compared.
const MAX_READS: usize = 64;

/// The most tables that the unanswered commands of a connection may have gone to.
const MAX_TABLES: usize = 16;

/// Subcommands of `CLIENT` that libraries try on each connection, and whose errors they ignore.
const HANDSHAKE: &str = "SETINFO MAINT_NOTIFICATIONS";

/// What a reply that is no error says about its command.
enum Reply {
    Success,
    /// The value of a watched key, or of one of its fields.
    Value(Row, Option<Vec<u8>>),
    /// Whether a watched key exists.
    Exists(Row),
    /// What a read found in its key.
    Contents,
    /// What a read found in each of its keys or fields.
    EachValue,
    /// A key's values, followed by their context.
    Siblings,
    /// How many of so many keys a delete found.
    Deleted(usize),
    /// The write applied unless the reply is null, empty, 0 or -1.
    Applied,
    /// The members that a pop took, each in so many parts.
    Members(usize),
    /// The write applied if the reply, which is the old value, is null.
    OldValue,
    /// An error does not undo the earlier writes.
    Script,
    /// An error leaves the connection with this table and level.
    Setting(String, Option<ConsistencyLevel>),
}

pub(super) struct Connection {
    commands: Parser,
    replies: Parser,
    expected: VecDeque<Reply>,
    answered: u64,
    table: String,
    /// The watched keys, with what the client has read of them. `None` is a read that is not known.
    watched: BTreeMap<Row, BTreeSet<Option<State>>>,
    /// The writes of an open transaction.
    queued: Option<Vec<Write>>,
    /// Its notes for the journal.
    queued_notes: Vec<Note>,
    level: Option<ConsistencyLevel>,
    is_streaming: bool,
}

impl Default for Connection {
    fn default() -> Self {
        Self {
            commands: Parser::default(),
            replies: Parser::default(),
            expected: VecDeque::new(),
            answered: 0,
            table: "redis.db0".to_owned(),
            watched: BTreeMap::new(),
            queued: None,
            queued_notes: Vec::new(),
            level: None,
            is_streaming: false,
        }
    }
}

pub(super) fn is_one_of(list: &str, command: &str) -> bool {
    list.split(' ').any(|it| it == command)
}

/// The table that `SELECT` or `MOVE` names.
pub(super) fn database(name: &[u8]) -> String {
    number(name).map_or_else(|| String::from_utf8_lossy(name).into(), |it| format!("redis.db{it}"))
}

impl Connection {
    fn row(&self, key: &[u8]) -> Row {
        Row::new(&self.table, key)
    }

    /// The notes of a command when it runs.
    fn notes(&mut self, command: &str, frame: &Frame, pending: &Pending) -> Vec<Note> {
        let (table, arguments) = (&self.table, frame.parts.get(1..).unwrap_or_default());
        let has = |option: &str| {
            arguments.iter().skip(2).any(|it| it.eq_ignore_ascii_case(option.as_bytes()))
        };
        let is_set = Class::Sets.has(command);
        let is_conditional = command.ends_with("NX") || is_set && (has("NX") || has("XX"));
        let is_unknown = match frame.is_cut {
            true => !resp_notes::only_adds(command),
            // The reply to `EXEC` is not searched for the result of each command.
            false => {
                self.queued.is_some() && (is_conditional || Class::UnsureIfQueued.has(command))
            }
        };
        let notes = match (command, arguments) {
            ("EXEC", _) => return self.transaction_notes(),
            ("SCRIPT", [verb, source]) if verb.eq_ignore_ascii_case(b"LOAD") => {
                pending.log.lock().scripts.load(source);
                Vec::new()
            }
            ("EVAL" | "EVALSHA", _) => {
                resp_notes::script(table, command, arguments, &mut pending.log.lock().scripts)
            }
            _ if changes_nothing(command) => return Vec::new(),
            _ if is_unknown => resp_notes::unknown(table, command, arguments, frame.is_cut),
            (_, [key, ..]) if is_set && has("GET") && !has("NX") => {
                vec![(Some(self.row(key)), Effect::Decide)]
            }
            _ if is_set || command == "MSETNX" => Vec::new(),
            _ => resp_notes::notes(table, command, arguments),
        };
        // What a command removes may be what it has just added.
        resp_notes::updates(table, command, arguments).into_iter().chain(notes).collect()
    }

    /// Keeps the notes of a command in a transaction for its `EXEC`, and returns any others.
    fn unless_queued(&mut self, notes: Vec<Note>) -> Vec<Note> {
        match self.queued {
            None => return notes,
            Some(_) if self.queued_notes.len() < MAX_KEYS => self.queued_notes.extend(notes),
            Some(_) => self.queued_notes = vec![(None, Effect::Unknown)],
        }
        Vec::new()
    }

    /// The keys and fields that a command may return.
    fn reads(&self, command: &str, arguments: &[Vec<u8>]) -> Vec<Row> {
        match (command, arguments) {
            _ if Class::Keyless.has(command) => Vec::new(),
            ("HGET" | "HMGET" | "HEXISTS" | "ZSCORE" | "SISMEMBER", [key, fields @ ..]) => {
                fields.iter().map(|field| self.row(key).item(field)).collect()
            }
            _ => {
                let has_several = Class::ReadsSeveral.has(command) || command.starts_with("EVAL");
                let keys = if has_several { MAX_KEYS } else { 1 };
                arguments.iter().take(keys).map(|key| self.row(key)).collect()
            }
        }
    }

    /// A watched key is a condition, even if the search for double grants cannot compare it.
    fn transaction_notes(&mut self) -> Vec<Note> {
        let (mut notes, writes) = (take(&mut self.queued_notes), self.queued.iter().flatten());
        if !self.watched.is_empty() {
            // What it watches may stop a second run.
            notes.iter_mut().for_each(|(_, effect)| effect.limit_again(Again::Unknown));
        }
        if writes.clone().next().is_some() {
            let compared = writes.filter_map(|it| Some((it.row.as_ref()?, Some(it.expects()?))));
            let compared = BTreeSet::from_iter(compared);
            let others = self.watched.iter().filter(|(row, reads)| {
                reads.is_empty() || reads.iter().any(|read| !compared.contains(&(*row, *read)))
            });
            notes.extend(others.map(|(row, _)| (Some(row.clone()), Effect::Decide)));
        }
        notes
    }

    /// Follows the state of the connection, and returns what the command writes when it runs.
    fn read(&mut self, command: &str, frame: &Frame, notes: &[Note]) -> (Vec<Write>, Reply) {
        let arguments = frame.parts.get(1..).unwrap_or_default();
        if let [key, ..] = arguments
            && self.queued.is_none()
            && Class::FieldsRead.has(command)
        {
            self.note_read(&self.row(key), None);
        }
        match (command, arguments) {
            ("SELECT", [table]) => return (Vec::new(), self.assume(database(table), self.level)),
            ("WATCH", keys) => {
                for key in keys.iter().take(MAX_KEYS.saturating_sub(self.watched.len())) {
                    self.watched.entry(self.row(key)).or_default();
                }
            }
            ("CONSISTENCY", [level]) => {
                let level = String::from_utf8_lossy(level).parse().ok();
                return (Vec::new(), self.assume(self.table.clone(), level));
            }
            ("MULTI", _) => (self.queued, self.queued_notes) = (Some(Vec::new()), Vec::new()),
            ("UNWATCH", _) => self.watched.clear(),
            ("DISCARD", _) => (self.watched, self.queued) = Default::default(),
            ("RESET", _) => {
                (self.watched, self.queued, self.level) = Default::default();
                self.table = Self::default().table;
            }
            ("EXEC", _) => {
                self.watched.clear();
                return (self.queued.take().unwrap_or_default(), Reply::Applied);
            }
            ("GET", [key]) if self.queued.is_none() => {
                return (Vec::new(), Reply::Value(self.row(key), None));
            }
            ("HGET", [key, field]) if self.queued.is_none() => {
                return (Vec::new(), Reply::Value(self.row(key), Some(field.clone())));
            }
            ("EXISTS", [key]) if self.queued.is_none() => {
                return (Vec::new(), Reply::Exists(self.row(key)));
            }
            ("MGET" | "HMGET", _) => return (Vec::new(), Reply::EachValue),
            ("MERIDIAN.GET", _) => return (Vec::new(), Reply::Siblings),
            _ if Class::Read.has(command) => return (Vec::new(), Reply::Contents),
            _ if changes_nothing(command) => {}
            _ => {
                let (mut writes, reply) = self.writes(command, frame, notes);
                match &mut self.queued {
                    None => return (writes, reply),
                    Some(queued) if queued.len() < MAX_KEYS => {
                        // The journal needs the effects in the order of the commands.
                        let note = |it: &mut Write| Some((it.row.clone(), it.effect.take()?));
                        self.queued_notes.extend(writes.iter_mut().filter_map(note));
                        queued.extend(writes);
                    }
                    Some(queued) => *queued = vec![Write::unread()],
                }
            }
        }
        (Vec::new(), Reply::Success)
    }

    /// Follows a setting before its reply, because the client need not wait for that.
    fn assume(&mut self, table: String, level: Option<ConsistencyLevel>) -> Reply {
        if (&table, level) == (&self.table, self.level) {
            return Reply::Success;
        }
        Reply::Setting(replace(&mut self.table, table), replace(&mut self.level, level))
    }

    fn writes(&self, command: &str, frame: &Frame, notes: &[Note]) -> (Vec<Write>, Reply) {
        let (arguments, is_cut) = (frame.parts.get(1..).unwrap_or_default(), frame.is_cut);
        let change = |key: &Vec<u8>| Write::change(self.row(key));
        let notes = if is_cut { &[] } else { notes };
        let mut noted = Vec::from_iter(notes.iter().filter_map(Write::noted));
        let writes = match (command, arguments) {
            ("SET" | "MERIDIAN.SET" | "SETNX", [key, value, options @ ..]) if !is_cut => {
                return self.set(command, self.row(key), value, options);
            }
            ("INCR" | "DECR" | "INCRBY" | "DECRBY", [key, amount @ ..]) => {
                let text = [command.as_bytes(), &amount.concat()].join(&b' ');
                change(key).only_if_all(&self.reads_of(key), text.trim_ascii())
            }
            ("MSETNX", pairs) if !is_cut && self.queued.is_none() => {
                let create = |[key, value]: &[Vec<u8>; 2]| {
                    let write = Write::put(self.row(key), Some(value), Ttl::OfTable);
                    write.only_if(Some(State::Absent), Some(value), None)
                };
                return (pairs.as_chunks().0.iter().map(create).collect(), Reply::Applied);
            }
            ("HSETNX", [key, field, value]) if self.queued.is_none() => {
                let (absent, text) =
                    (State::of_field(field, None), [&field[..], value].join(&b' '));
                let write = noted.pop().unwrap_or_else(|| change(key));
                let write = write.only_if(Some(absent), Some(&text), None);
                return (vec![write], Reply::Applied);
            }
            ("HSET" | "HMSET" | "HINCRBY", [key, pairs @ ..]) if !is_cut => {
                let changes_read = |read: &State| {
                    let mut pairs = pairs.as_chunks().0.iter();
                    pairs.any(|[field, value]| match command {
                        "HINCRBY" => read.is_of_field(field) && value != b"0",
                        _ => {
                            read.is_of_field(field) && *read != State::of_field(field, Some(value))
                        }
                    })
                };
                let mut reads = self.reads_of(key);
                reads.retain(|it| *it == State::Absent || changes_read(it));
                let text = [command.as_bytes(), &pairs.join(&b' ')].join(&b' ');
                let last = noted.pop().unwrap_or_else(|| change(key));
                noted.extend(last.only_if_all(&reads, &text));
                noted
            }
            // It leaves the siblings that its context does not cover.
            ("MERIDIAN.DEL", [key, _, ..]) => vec![change(key)],
            _ if !noted.is_empty() => noted,
            ("FLUSHDB" | "FLUSHALL", _) => vec![Write::default()],
            _ if is_cut && (arguments.is_empty() || Class::SeveralKeys.has(command)) => {
                vec![Write::default()]
            }
            _ if Class::SeveralKeys.has(command) => arguments.iter().map(change).collect(),
            _ => arguments.iter().take(1).map(change).collect(),
        };
        let reply = match command {
            "EVAL" | "EVALSHA" => Reply::Script,
            "GETEX" => Reply::Contents,
            "SPOP" => Reply::Members(1),
            "ZPOPMIN" | "ZPOPMAX" => Reply::Members(2),
            _ if matches!(notes, [(_, Effect::Remove(Removal::IfFound)), ..]) => {
                Reply::Deleted(notes.len())
            }
            _ if Class::Refusable.has(command) => Reply::Applied,
            _ => Reply::Success,
        };
        (writes, reply)
    }

    fn note_read(&mut self, row: &Row, read: Option<State>) {
        if let Some(reads) = self.watched.get_mut(row) {
            reads.insert(read.filter(|_| reads.len() < MAX_READS));
        }
    }

    /// The conditions that `WATCH` and the reads put on a write in a transaction.
    fn reads_of(&self, key: &[u8]) -> Vec<State> {
        let reads = self.queued.as_ref().and(self.watched.get(&self.row(key)));
        reads.into_iter().flatten().flatten().copied().collect()
    }

    fn set(
        &self,
        command: &str,
        row: Row,
        value: &[u8],
        options: &[Vec<u8>],
    ) -> (Vec<Write>, Reply) {
        let find =
            |name: &str| options.iter().position(|it| it.eq_ignore_ascii_case(name.as_bytes()));
        let after = |unit| resp_notes::ttl(unit, options.get(find(unit)? + 1)?);
        let ttl = ["EX", "PX", "EXAT", "PXAT"].into_iter().find_map(after);
        let ttl = if find("KEEPTTL").is_some() { Ttl::Keep } else { Ttl::of_put(ttl) };
        let if_absent = command == "SETNX" || find("NX").is_some();
        let expects = match self.queued {
            None => Vec::from_iter(if_absent.then_some(State::Absent)),
            // `EXEC` succeeds whether or not the command's own condition holds.
            Some(_) if if_absent || find("XX").is_some() => Vec::new(),
            Some(_) => self.reads_of(&row.key),
        };
        let mut write = match ttl {
            Ttl::After(Duration::ZERO) => Write {
                effect: Some(Effect::Remove(Removal::IfFound)),
                ..Write::put(row, None, ttl)
            },
            _ => Write::put(row, Some(value), ttl),
        };
        if self.queued.is_some() && (if_absent || find("XX").is_some()) {
            write.effect = None;
        } else if find("XX").is_some() {
            write.require_value();
        }
        let reply = match (if_absent, find("GET")) {
            (false, _) if find("XX").is_some() => Reply::Applied,
            (false, _) => Reply::Success,
            (true, None) => Reply::Applied,
            (true, Some(_)) => Reply::OldValue,
        };
        (write.only_if_all(&expects, value), reply)
    }

    fn outcome(&mut self, expected: &Reply, frame: &Frame) -> Outcome {
        let (first, is_null) = (frame.parts.first().map(Vec::as_slice), frame.kind == b'_');
        if let Some(text) = frame.error.as_deref().or(first.filter(|_| frame.kind == b'!')) {
            let word = text.split(|byte| *byte == b' ').next().unwrap_or_default();
            let says = |part: &str| text.windows(part.len()).any(|it| it == part.as_bytes());
            // The reply to `EXEC` has an error for each command that failed.
            let may_have_written = frame.kind == b'*'
                || matches!(expected, Reply::Script)
                    && word != b"NOSCRIPT"
                    && !says(" not_applied: ");
            return match Outcome::error(text, &String::from_utf8_lossy(word)) {
                Outcome::Failed(error) if says(" unknown: ") => Outcome::Undecided(error),
                Outcome::Failed(error) if may_have_written => Outcome::Broken(error),
                outcome => outcome,
            };
        }
        match expected {
            Reply::Success | Reply::Script | Reply::Setting(..) => Outcome::Done,
            Reply::Value(row, field) => {
                if self.watched.contains_key(row) {
                    let value = first.filter(|_| !is_null);
                    let read =
                        field.as_ref().map_or(State::of(value), |it| State::of_field(it, value));
                    self.note_read(row, (!frame.is_cut).then_some(read));
                }
                Outcome::Found(vec![!is_null])
            }
            Reply::Exists(row) => {
                if first == Some(b"0") {
                    self.note_read(row, Some(State::Absent));
                }
                Outcome::Found(vec![first != Some(b"0")])
            }
            Reply::Contents => {
                let says_none = matches!(
                    (frame.kind, first),
                    (b':', Some(b"0" | b"-2")) | (b'+', Some(b"none"))
                );
                Outcome::Found(vec![frame.present.contains(&true) && !says_none])
            }
            Reply::EachValue => Outcome::Found(frame.present.clone()),
            Reply::Siblings => Outcome::Found(vec![frame.present.len() > 1]),
            Reply::Deleted(keys) => match first.and_then(number) {
                Some(0) => Outcome::Found(vec![false; *keys]),
                Some(count) if count == *keys as u64 => Outcome::Found(vec![true; *keys]),
                _ => Outcome::Done,
            },
            Reply::Members(parts) if frame.present.contains(&true) && !frame.is_cut => {
                Outcome::Took(frame.parts.iter().step_by(*parts).cloned().collect())
            }
            Reply::Applied | Reply::Members(_) => {
                let says_none = matches!((frame.kind, first), (b':', Some(b"0" | b"-1")));
                Outcome::applied(!is_null && !says_none && !frame.present.is_empty())
            }
            Reply::OldValue => Outcome::applied(is_null),
        }
    }
}

impl Decoder for Connection {
    fn sent(&mut self, mut bytes: &[u8], pending: &mut Pending) -> Result<(), Unreadable> {
        while let Some(frame) = self.commands.next(&mut bytes)? {
            let Some(command) = frame.parts.first() else { continue };
            let command = String::from_utf8_lossy(command).to_ascii_uppercase();
            if self.is_streaming {
                let is_harmless = Class::Read.has(&command) || Class::WhileStreaming.has(&command);
                is_harmless.then_some(()).ok_or(Unreadable)?;
                continue;
            }
            self.is_streaming = Class::Streams.has(&command);
            let notes = self.notes(&command, &frame, pending);
            let (writes, reply) = self.read(&command, &frame, &notes);
            // Any command that neither assigns nor removes may return what its key holds.
            let is_read = !Class::Sets.has(&command)
                && notes.iter().all(|(_, effect)| effect.is_update())
                && writes.iter().all(|it| it.effect.is_none());
            let reads = match is_read || command == "GETEX" {
                true => self.reads(&command, &frame.parts[1..]),
                false => Vec::new(),
            };
            let scope = match &*command {
                _ if self.queued.is_some() || command.starts_with("EVAL") => Scope::Unknown,
                _ if Class::WholeRead.has(&command) => Scope::Whole,
                _ if Class::Read.has(&command) => Scope::Part,
                _ => Scope::Unknown,
            };
            let (notes, level) = (self.unless_queued(notes), self.level);
            let operation = name(&format!("RESP {command}"));
            let id = (0, self.answered + self.expected.len() as u64);
            let subcommand = frame.parts.get(1).filter(|_| command == "CLIENT");
            let subcommand = subcommand.map(|it| String::from_utf8_lossy(it).to_ascii_uppercase());
            if !subcommand.is_some_and(|it| is_one_of(HANDSHAKE, &it)) {
                let truncates = match &*command {
                    "FLUSHDB" => Some(Emptied::Table(self.table.clone())),
                    "FLUSHALL" => Some(Emptied::Databases),
                    _ => None,
                };
                let intent = Intent {
                    operation,
                    writes,
                    notes,
                    reads,
                    scope,
                    level,
                    truncates,
                    ..Intent::default()
                };
                pending.begin(id, intent)?;
            }
            self.expected.push_back(reply);
        }
        Ok(())
    }

    fn received(&mut self, mut bytes: &[u8], pending: &mut Pending) -> Result<(), Unreadable> {
        while let Some(frame) = self.replies.next(&mut bytes)? {
            let confirms_subscription = self.is_streaming && self.expected.len() == 1;
            if frame.kind == b'|' || frame.kind == b'>' && !confirms_subscription {
                continue;
            }
            let Some(expected) = self.expected.pop_front() else { continue };
            let outcome = self.outcome(&expected, &frame);
            let is_refused = outcome != Outcome::Done;
            pending.end((0, self.answered), outcome);
            self.answered += 1;
            if let Reply::Setting(table, level) = expected
                && is_refused
            {
                // The commands behind it were decoded with a setting that they did not get.
                self.expected.is_empty().then_some(()).ok_or(Unreadable)?;
                (self.table, self.level) = (table, level);
            }
        }
        Ok(())
    }

    /// The commands behind an unanswered setting may have run without it.
    fn ended(&mut self, pending: &mut Pending) -> Result<(), Unreadable> {
        let mut tables = BTreeSet::new();
        for (position, expected) in (self.answered..).zip(take(&mut self.expected)) {
            if let Reply::Setting(table, _) = expected {
                tables.insert(table);
                (tables.len() <= MAX_TABLES).then_some(()).ok_or(Unreadable)?;
            } else if let Some((_, intent)) = pending.requests.get_mut(&(0, position))
                && !tables.is_empty()
            {
                intent.doubt_settings(&tables);
            }
        }
        Ok(())
    }
}
