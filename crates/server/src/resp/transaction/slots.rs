//! A `MULTI` block on a typed table: one transaction for each slot, all or none.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use meridian_service::{
    KeyVersion, Program, Request, RequestError, Results, Transaction, TransactionOutcome,
};
use meridian_types::TableName;

use super::{AT_ONCE, Attempt, Queued};
use crate::resp::action::Work;
use crate::resp::asking::{Asking, SlotId};
use crate::resp::error::CommandError;
use crate::resp::execute::Setting;
use crate::resp::frame::number;
use crate::resp::guard::Guard;
use crate::resp::keys::{KeyWork, Place};
use crate::resp::program::{self, Job, Writer};
use crate::resp::reply::Reply;
use crate::resp::reply_budget::ReplyBudget;
use crate::resp::watch::Watches;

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
    fn of(by: &Asking<'_>, work: &Work) -> Option<Self> {
        let keys = work.keys();
        let slot = by.slot_of(keys.first()?);
        if keys.iter().all(|key| by.slot_of(key) == slot) {
            return work.stays_in_table().then_some(Self::Whole);
        }
        match work {
            Work::Ask(Request::Batch(_), _) => Some(Self::Done),
            Work::Ask(Request::MultiGet(_), _) => Some(Self::Values),
            Work::Delete { .. } | Work::Key(KeyWork::Exists(..)) => Some(Self::Sum),
            _ => None,
        }
    }

    fn reply(self, mut pieces: Vec<Bytes>) -> Option<Reply> {
        if let Some(error) = pieces.iter().find(|piece| piece.starts_with(b"-")) {
            return Some(Reply::Encoded(error.clone()));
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

/// Whether transactions can run a command.
pub(super) fn can_run(setting: Setting<'_>, command: &Queued) -> bool {
    Join::of(setting.by, &command.work).is_some()
}

/// What one slot does.
struct Part {
    place: Place,
    program: Writer,
    /// The number of commands in the program.
    commands: usize,
    keys: Vec<Bytes>,
    watched: Vec<(Bytes, KeyVersion)>,
    writes: bool,
}

impl Part {
    fn transaction(self) -> Transaction {
        // A watched table that is not typed runs no commands, not even an empty list.
        let program = match self.commands {
            0 => Program::Requests(Vec::new()),
            _ => self.program.finish(),
        };
        let mut transaction = self.place.transaction(self.keys, program);
        (transaction.watched, transaction.read_only) = (self.watched, !self.writes);
        transaction
    }
}

/// Where the reply to a piece will be: the index of its part, and its index there.
type Piece = (usize, usize);

/// Distributes a block over its slots.
struct Plan<'a> {
    setting: Setting<'a>,
    parts: Vec<Part>,
    index: BTreeMap<(TableName, SlotId), usize>,
}

impl Plan<'_> {
    fn part_of(&mut self, table: &TableName, key: &Bytes) -> usize {
        let Setting { by, place, protocol } = self.setting;
        *self.index.entry((table.clone(), by.slot_of(key))).or_insert_with(|| {
            let seed = by.seed().wrapping_add((self.parts.len() as u64) << 32);
            self.parts.push(Part {
                place: Place::of(table, place.level),
                program: Writer::new(Job::Commands(protocol), seed),
                commands: 0,
                keys: Vec::new(),
                watched: Vec::new(),
                writes: false,
            });
            self.parts.len() - 1
        })
    }

    fn add_piece(&mut self, words: &[Bytes], keys: &[Bytes], writes: bool) -> Option<Piece> {
        let at = self.part_of(&self.setting.place.table, keys.first()?);
        let part = &mut self.parts[at];
        part.program.push(words);
        part.keys.extend_from_slice(keys);
        part.writes |= writes;
        part.commands += 1;
        Some((at, part.commands - 1))
    }

    fn add(&mut self, command: &Queued) -> Option<(Join, Vec<Piece>)> {
        let Queued { words, work, .. } = command;
        let (join, writes) = (Join::of(self.setting.by, work)?, work.writes());
        if join == Join::Whole {
            return Some((join, vec![self.add_piece(words, &work.keys(), writes)?]));
        }
        let (name, arguments) = words.split_at_checked(1)?;
        let pieces = arguments
            .chunks(if join == Join::Done { 2 } else { 1 })
            .map(|piece| self.add_piece(&[name, piece].concat(), &piece[..1], writes));
        Some((join, pieces.collect::<Option<_>>()?))
    }

    fn watch(&mut self, watched: &Watches) -> Result<(), CommandError> {
        for watched in watched.iter() {
            let Guard::Version(version) = watched.guard()? else {
                let why = "a key that was watched at a serial level must be written at one";
                return Err(CommandError::Discarded(why.to_owned()));
            };
            let at = self.part_of(&watched.place.table, &watched.key);
            self.parts[at].keys.push(watched.key.clone());
            self.parts[at].watched.push((watched.key.clone(), *version));
        }
        Ok(())
    }
}

pub(super) async fn run(
    setting: Setting<'_>,
    commands: &[&Queued],
    watched: &Watches,
) -> Result<Attempt, CommandError> {
    let mut plan = Plan { setting, parts: Vec::new(), index: BTreeMap::new() };
    let mut planned = Vec::with_capacity(commands.len());
    for command in commands {
        match plan.add(command) {
            Some(pieces) => planned.push((command.at, pieces)),
            None => return Ok(Attempt::Refused(refusal(command))),
        }
    }
    plan.watch(watched)?;
    let has_commands: Vec<_> = plan.parts.iter().map(|part| part.commands > 0).collect();
    let parts = plan.parts.into_iter().map(Part::transaction).collect();
    let outcomes = match commit(setting.by, parts).await {
        Ok(outcomes) if outcomes.iter().any(|it| it.results.is_none()) => {
            return Ok(Attempt::Changed);
        }
        Ok(outcomes) => outcomes,
        Err(RequestError::InvalidArgument { why, .. }) => {
            return Ok(Attempt::Refused(CommandError::Discarded(why)));
        }
        Err(error) => return Err(error.into()),
    };
    let mut outputs = Vec::with_capacity(outcomes.len());
    for (outcome, has_commands) in outcomes.into_iter().zip(has_commands) {
        outputs.push(if has_commands { program::output(outcome)? } else { None });
    }
    let output = |(part, n): Piece| outputs.get(part)?.as_ref()?.get(n).cloned();
    let reply = |(at, (join, pieces)): (usize, (Join, Vec<Piece>))| {
        Some((at, join.reply(pieces.into_iter().map(output).collect::<Option<_>>()?)?))
    };
    let replies = planned.into_iter().map(reply).collect::<Option<_>>();
    replies.map(Attempt::Done).ok_or(CommandError::OtherOutcome)
}

/// Runs the parts. Only a block that writes and spans several slots needs the batchlog.
async fn commit(
    by: &Asking<'_>,
    parts: Vec<Transaction>,
) -> Result<Vec<TransactionOutcome>, RequestError> {
    if parts.len() > 1 && parts.iter().any(|part| !part.read_only) {
        return by.transact_all(parts).await;
    }
    let mut outcomes = vec![TransactionOutcome::default(); parts.len()];
    let run = |(at, part)| async move { by.transact(part).await.map(|outcome| (at, outcome)) };
    let runs: Vec<_> = parts.into_iter().enumerate().map(run).collect();
    let mut runs = futures::stream::iter(runs).buffer_unordered(AT_ONCE);
    let mut budget = ReplyBudget::default();
    while let Some((at, outcome)) = runs.try_next().await? {
        // A single part may have written, and its leader has applied the limit.
        if outcomes.len() > 1
            && let Some(Results::Replies(replies)) = &outcome.results
        {
            budget.count(&Reply::Encoded(replies.clone()));
            budget.check()?;
        }
        outcomes[at] = outcome;
    }
    Ok(outcomes)
}

fn refusal(command: &Queued) -> CommandError {
    let name = command.words.first().map(|name| String::from_utf8_lossy(name).to_uppercase());
    let name = name.unwrap_or_default();
    match command.work.keys().is_empty() {
        true => CommandError::Discarded(format!("{name} must come after all writes")),
        false => CommandError::CrossSlot(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_replies_of_pieces_are_joined() {
        let join =
            |join: Join, pieces: [&'static str; 2]| join.reply(pieces.map(Bytes::from).into());
        let encoded = |text: &'static str| Reply::Encoded(text.into());
        assert_eq!(join(Join::Sum, [":1\r\n", ":1\r\n"]), Some(Reply::Integer(2)));
        let values = Reply::Array(vec![encoded("$1\r\nx\r\n"), encoded("_\r\n")]);
        assert_eq!(join(Join::Values, ["*1\r\n$1\r\nx\r\n", "*1\r\n_\r\n"]), Some(values));
        assert_eq!(join(Join::Done, ["-ERR no\r\n", "+OK\r\n"]), Some(encoded("-ERR no\r\n")));
    }
}
