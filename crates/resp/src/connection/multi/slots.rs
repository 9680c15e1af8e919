//! A `MULTI` block on a typed table: one transaction for each slot, all or none.

use std::collections::BTreeMap;

use meridian_service::{KeyVersion, Program, Results, Transaction, TransactionOutcome};
use meridian_types::ConsistencyLevel::{All, EachQuorum, LocalQuorum, Quorum};

use super::{Attempt, Queued};
use crate::codec::budget::ReplyBudget;
use crate::codec::error::with_unknown_effect;
use crate::codec::frame::number;
use crate::codec::program;
use crate::codec::program::{Job, Writer};
use crate::commands::across::{self, WatchedKey, is_other_slot, other_slot};
use crate::commands::db::SlotId;
use crate::commands::db::guard::Guard;
use crate::commands::db::request::Target;
use crate::commands::db::window::Window;
use crate::commands::prelude::*;
use crate::commands::transactions::Watches;

/// How the replies to the pieces of a command make its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Join {
    /// The command is one piece.
    Whole,
    /// `MSET`: every piece answers `OK`.
    Done,
    /// `DEL`, `EXISTS`: every piece answers a count.
    Sum,
    /// `MGET`: every piece answers an array of one value.
    Values,
}

impl Join {
    /// How a command is cut into pieces of one key; `None` if it needs several slots at once.
    fn of(db: Db<'_>, plan: &Plan) -> Option<Self> {
        if db.is_one_slot(&plan.keys()) {
            return (!plan.has(Flags::OTHER_TABLE)).then_some(Self::Whole);
        }
        match plan.as_request() {
            Some(Request::Batch(_)) => Some(Self::Done),
            Some(Request::MultiGet(_)) => Some(Self::Values),
            _ => plan.has(Flags::PER_KEY).then_some(Self::Sum),
        }
    }

    fn reply(self, mut pieces: Vec<Bytes>, writes: bool) -> Option<Reply> {
        if let Some(error) = pieces.iter().find(|piece| piece.starts_with(b"-")) {
            let has_written = writes && pieces.iter().any(|piece| !piece.starts_with(b"-"));
            let error = error.clone();
            return Some(Reply::Encoded(if has_written {
                with_unknown_effect(error)
            } else {
                error
            }));
        }
        let count = |piece: &Bytes| number(piece.strip_prefix(b":")?.strip_suffix(b"\r\n")?);
        let value = |piece: &Bytes| {
            piece.strip_prefix(b"*1\r\n").map(|value| Reply::Encoded(piece.slice_ref(value)))
        };
        match self {
            Self::Whole | Self::Done => pieces.pop().map(Reply::Encoded),
            Self::Sum => pieces.iter().map(count).sum::<Option<_>>().map(Reply::Integer),
            Self::Values => pieces.iter().map(value).collect::<Option<_>>().map(Reply::Array),
        }
    }
}

/// Whether each slot can run its share of a command by itself.
pub(crate) fn can_run(db: Db<'_>, command: &Queued) -> bool {
    Join::of(db, &command.plan).is_some()
}

/// What one slot does.
struct Part {
    table: TableName,
    program: Writer,
    /// The number of commands in the program.
    commands: usize,
    keys: Vec<Bytes>,
    watched: Vec<(Bytes, KeyVersion)>,
    writes: bool,
    max_reply_bytes: usize,
}

impl Part {
    fn transaction(self, level: ConsistencyLevel) -> Transaction {
        // A watched table that is not typed runs no commands, not even an empty list.
        let program = match self.commands {
            0 => Program::Requests(Vec::new()),
            _ => self.program.finish(),
        };
        let mut transaction = Target { table: &self.table, level }.transaction(self.keys, program);
        (transaction.watched, transaction.read_only) = (self.watched, !self.writes);
        transaction
    }
}

/// Where the reply to a piece will be: the index of its part, and its index there.
type Piece = (usize, usize);

/// Distributes a block over its slots.
struct Parts<'a> {
    db: Db<'a>,
    parts: Vec<Part>,
    index: BTreeMap<(TableName, SlotId), usize>,
}

impl Parts<'_> {
    fn part_of(&mut self, table: &TableName, key: &Bytes) -> usize {
        let db = self.db;
        *self.index.entry((table.clone(), db.slot_of(key))).or_insert_with(|| {
            let seed = db.seed().wrapping_add((self.parts.len() as u64) << 32);
            self.parts.push(Part {
                table: table.clone(),
                program: Writer::new(Job::Commands(db.protocol), seed),
                commands: 0,
                keys: Vec::new(),
                watched: Vec::new(),
                writes: false,
                max_reply_bytes: 0,
            });
            self.parts.len() - 1
        })
    }

    fn add_piece(&mut self, words: &[Bytes], keys: &[Bytes], plan: &Plan) -> Option<Piece> {
        let at = self.part_of(self.db.table, keys.first()?);
        let part = &mut self.parts[at];
        part.program.push(words);
        part.keys.extend_from_slice(keys);
        part.writes |= plan.writes();
        part.max_reply_bytes =
            part.max_reply_bytes.saturating_add(plan.max_reply_bytes(&self.db.limits().data));
        part.commands += 1;
        Some((at, part.commands - 1))
    }

    fn add(&mut self, command: &Queued) -> Option<(Join, Vec<Piece>)> {
        let Queued { words, plan, .. } = command;
        let join = Join::of(self.db, plan)?;
        if join == Join::Whole {
            return Some((join, vec![self.add_piece(words, &plan.keys(), plan)?]));
        }
        let (name, arguments) = words.split_at_checked(1)?;
        let pieces = arguments
            .chunks(if join == Join::Done { 2 } else { 1 })
            .map(|piece| self.add_piece(&[name, piece].concat(), &piece[..1], plan));
        Some((join, pieces.collect::<Option<_>>()?))
    }

    fn watch(&mut self, (table, key, version): &WatchedKey) {
        let at = self.part_of(table, key);
        self.parts[at].keys.push(key.clone());
        self.parts[at].watched.push((key.clone(), *version));
    }
}

fn versions(watched: &Watches) -> Result<Vec<WatchedKey>> {
    let why = "a key that was watched at a serial level must be written at one";
    let versions = watched.iter().map(|watched| match watched.guard()? {
        Guard::Version(version) => Ok((watched.table.clone(), watched.key.clone(), *version)),
        _ => Err(CommandError::Discarded(why.to_owned())),
    });
    versions.collect()
}

pub(crate) async fn run(db: Db<'_>, commands: &[&Queued], watched: &Watches) -> Result<Attempt> {
    if let Some(keyless) = commands.iter().find(|command| command.plan.keys().is_empty()) {
        let name = Args::Words(&keyless.words).text(0).to_uppercase();
        return Ok(Attempt::Refused(CommandError::Discarded(format!(
            "{name} must come after all writes"
        ))));
    }
    let watched = versions(watched)?;
    let attempt = match run_by_slot(db, commands, &watched).await {
        Err(CommandError::Request(error)) if is_other_slot(&error) => {
            run_across(db, commands, watched).await
        }
        attempt => attempt,
    };
    match attempt {
        Err(CommandError::Request(RequestError::InvalidArgument { why, .. })) => {
            Ok(Attempt::Refused(CommandError::Discarded(why)))
        }
        attempt => attempt,
    }
}

async fn run_across(db: Db<'_>, commands: &[&Queued], watched: Vec<WatchedKey>) -> Result<Attempt> {
    let keys = Vec::from_iter(commands.iter().flat_map(|command| command.plan.keys()));
    let words = commands.iter().map(|command| command.words.clone()).collect();
    let Some(replies) = across::run(db, &keys, words, watched).await? else {
        return Ok(Attempt::Changed);
    };
    let positions = commands.iter().map(|command| command.at);
    Ok(Attempt::Done(positions.zip(replies.into_iter().map(Reply::Encoded)).collect()))
}

/// Runs a block in which no slot depends on the data of another.
async fn run_by_slot(db: Db<'_>, commands: &[&Queued], watched: &[WatchedKey]) -> Result<Attempt> {
    let mut by_slot = Parts { db, parts: Vec::new(), index: BTreeMap::new() };
    let mut planned = Vec::with_capacity(commands.len());
    for command in commands {
        planned.push((*command, by_slot.add(command).ok_or_else(other_slot)?));
    }
    watched.iter().for_each(|key| by_slot.watch(key));
    let has_commands: Vec<_> = by_slot.parts.iter().map(|part| part.commands > 0).collect();
    let outcomes = commit(db, by_slot.parts).await?;
    if outcomes.iter().any(|it| it.results.is_none()) {
        return Ok(Attempt::Changed);
    }
    let mut outputs = Vec::with_capacity(outcomes.len());
    for (outcome, has_commands) in outcomes.into_iter().zip(has_commands) {
        outputs.push(if has_commands { program::output(outcome)? } else { None });
    }
    let output = |(part, n): Piece| outputs.get(part)?.as_ref()?.get(n).cloned();
    let reply = |(command, (join, pieces)): (&Queued, (Join, Vec<Piece>))| {
        let pieces = pieces.into_iter().map(output).collect::<Option<_>>()?;
        Some((command.at, join.reply(pieces, command.plan.writes())?))
    };
    let replies = planned.into_iter().map(reply).collect::<Option<_>>();
    replies.map(Attempt::Done).ok_or(CommandError::UnexpectedOutcome)
}

/// Runs the parts, and returns first the outcomes of those with commands, in their order.
async fn commit(db: Db<'_>, parts: Vec<Part>) -> Result<Vec<TransactionOutcome>, RequestError> {
    if parts.iter().any(|part| part.writes) {
        return if parts.len() > 1 { together(db, parts).await } else { apart(db, parts).await };
    }
    // Another table may be unable to hold keys, so its watches are checked after the reads.
    let (own, others): (Vec<_>, Vec<_>) =
        parts.into_iter().partition(|part| part.table == *db.table);
    let can_hold = matches!(db.level, LocalQuorum | Quorum | EachQuorum | All)
        && (2..=db.limits().data.block_commands()).contains(&own.len());
    let mut outcomes = if can_hold { together(db, own).await? } else { apart(db, own).await? };
    outcomes.extend(apart(db, others).await?);
    Ok(outcomes)
}

async fn together(db: Db<'_>, parts: Vec<Part>) -> Result<Vec<TransactionOutcome>, RequestError> {
    let parts = parts.into_iter().map(|part| part.transaction(db.level)).collect();
    db.caller()?.transact_all(parts).await
}

async fn apart(db: Db<'_>, parts: Vec<Part>) -> Result<Vec<TransactionOutcome>, RequestError> {
    let has_several = parts.len() > 1;
    let mut outcomes = Vec::with_capacity(parts.len());
    let run = |part: Part| (part.max_reply_bytes, db.transact(part.transaction(db.level)));
    let mut runs = Window::new(parts.into_iter().map(run));
    let mut budget = ReplyBudget::default();
    while let Some(outcome) = runs.next().await.transpose()? {
        // A single part may have written, and its leader has applied the limit.
        if has_several && let Some(Results::Replies(replies)) = &outcome.results {
            budget.count(&Reply::Encoded(replies.clone()));
            budget.check()?;
        }
        outcomes.push(outcome);
    }
    Ok(outcomes)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn the_replies_of_pieces_are_joined() {
        let join = |join: Join, pieces: [&'static str; 2]| {
            join.reply(pieces.map(Bytes::from).into(), true)
        };
        let encoded = |text: &'static str| Reply::Encoded(text.into());
        assert_eq!(join(Join::Sum, [":1\r\n", ":1\r\n"]), Some(Reply::Integer(2)));
        let partial = join(Join::Done, ["+OK\r\n", "-ERR MER-1002 not_applied: no\r\n"]);
        assert_eq!(partial, Some(encoded("-ERR MER-1002 unknown: no\r\n")));
        let values = Reply::Array(vec![encoded("$1\r\nx\r\n"), encoded("_\r\n")]);
        assert_eq!(join(Join::Values, ["*1\r\n$1\r\nx\r\n", "*1\r\n_\r\n"]), Some(values));
        assert_eq!(join(Join::Done, ["-ERR no\r\n", "+OK\r\n"]), Some(encoded("-ERR no\r\n")));
    }
}
