//! Pops from sets and sorted sets, and pops from the first of several keys, blocking or not.
//! Nothing here waits: the connection repeats a blocking pop.

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_crdt::typed::list::Side;
use meridian_service::{End, ListOperation, Pop};
use meridian_types::Hlc;

use super::across::run_command;
use super::db::contents::string_of;
use super::db::{Backend, Support};
use super::elements::{name_of, pairs_of};
use super::lists::parse_side;
use super::notifications::routing;
use super::prelude::*;
use super::sorted_range::scored_members;
use super::sorted_sets::score_steps;
use crate::codec::args::{RawCommand, parse_float};
use crate::codec::budget::MAX_REPLY_BYTES;
use crate::commands::db::pop::words_of;

/// Removes members, with several requests if one cannot take them all.
async fn pop_members(db: Db<'_>, key: &Bytes, wanted: usize, end: End) -> Result<Vec<KeyElement>> {
    let kind = Some(if end == End::Random { Kind::Set } else { Kind::SortedSet });
    let (mut popped, mut bytes) = (Vec::new(), 0);
    loop {
        let count = Pop::MAX_COUNT.min(wanted - popped.len());
        let pop = Some(Pop { end, count });
        let change = Change { kind, pop, ..db.target().change(key.clone(), Vec::new()) };
        let done = match db.send(change).await {
            Ok(done) => done,
            // An error would lose the members that are already removed.
            Err(_) if !popped.is_empty() => return Ok(popped),
            Err(error) => return Err(error),
        };
        let is_last = done.steps.len() < count;
        for element in done.steps.into_iter().filter_map(|step| step.element) {
            let element = KeyElement { field: None, element, stamp: done.stamp };
            bytes += element.bytes();
            popped.push(element);
        }
        if is_last || popped.len() == wanted || bytes > MAX_REPLY_BYTES {
            return Ok(popped);
        }
    }
}

/// `key [count]`.
fn pop(args: Args<'_>, end: End) -> Parsed {
    let negative = || refused("value is out of range, must be positive");
    let count = match args.len() {
        2 => None,
        3 => Some(usize::try_from(args.integer(2)?).ok().ok_or_else(negative)?),
        _ => return Err(CommandError::Syntax),
    };
    let flags = Flags::WRITE | Flags::ATOMIC.when(count > Some(Pop::MAX_COUNT));
    Plan::on_key(args.bytes(1), flags, async move |db, key| {
        let members = pop_members(db, &key, count.unwrap_or(1), end).await?;
        Ok(match (end, count) {
            (End::Random, None) => Reply::optional(members.first().map(name_of)),
            (End::Random, _) => Reply::Set(members.iter().map(name_of).map(Reply::Bulk).collect()),
            (_, None) => Reply::Array(with_scores(members).flatten().collect()),
            (_, Some(_)) => Reply::Pairs(pairs_of(members)),
        })
    })
    .into()
}

fn with_scores(members: Vec<KeyElement>) -> impl Iterator<Item = [Reply; 2]> {
    pairs_of(members).into_iter().map(Into::into)
}

pub(super) fn spop(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    pop(args, End::Random)
}

pub(super) fn zpopmin(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    pop(args, End::Lowest)
}

pub(super) fn zpopmax(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    pop(args, End::Highest)
}

enum Take {
    /// Members of a sorted set.
    Members(End),
    /// Elements of a list.
    Values(Side),
    /// One element of a list, which is pushed to another.
    Move { from: Side, destination: Bytes, to: Side },
}

/// What a pop has removed.
#[derive(Default)]
pub(crate) struct Taken {
    key: Bytes,
    members: Vec<KeyElement>,
    values: Vec<Bytes>,
    /// The key's deadline before a blocking pop.
    expires: Option<Millis>,
}

fn unstamped(element: Element) -> KeyElement {
    KeyElement { field: None, element, stamp: Hlc::ZERO }
}

/// A pop from the first key that has elements.
pub(crate) struct MultiPop {
    pub(crate) sources: Vec<Bytes>,
    take: Take,
    /// Only the `MPOP` commands have a count, and they nest their reply.
    count: Option<usize>,
}

impl MultiPop {
    pub(crate) fn is_list(&self) -> bool {
        !matches!(self.take, Take::Members(..))
    }

    pub(crate) fn is_move(&self) -> bool {
        matches!(self.take, Take::Move { .. })
    }

    pub(crate) fn wanted(&self) -> usize {
        self.count.unwrap_or(1)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.sources.iter().chain(match &self.take {
            Take::Move { destination, .. } => Some(destination),
            _ => None,
        })
    }

    pub(crate) async fn run(&self, db: Db<'_>) -> Replied {
        for key in &self.sources {
            if let Some(taken) = self.take(db, key).await? {
                return Ok(self.reply(taken));
            }
        }
        Ok(if self.is_move() { Reply::Null } else { Reply::NullArray })
    }

    /// Pops from one key, and keeps what [`Self::put_back`] needs.
    pub(crate) async fn take_reversibly(&self, db: Db<'_>, key: &Bytes) -> Result<Option<Taken>> {
        let command = match (&self.take, db.support()) {
            (Take::Values(Side::Left), Support::Programs) => "LPOP",
            (Take::Values(Side::Right), Support::Programs) => "RPOP",
            (Take::Members(End::Lowest), Support::Programs) => "ZPOPMIN",
            (Take::Members(End::Highest), Support::Programs) => "ZPOPMAX",
            (Take::Move { from, destination, to }, _) if routing::applies(db) => {
                return Box::pin(move_by_name(db, [key, destination], [*from, *to])).await;
            }
            // A move is never undone, and the service refuses the other pops.
            _ => return self.take(db, key).await,
        };
        let count = if self.is_list() { self.wanted() } else { self.wanted().min(Pop::MAX_COUNT) };
        let (expires, words) = db.pop_with_deadline(command, key, count).await?;
        if words.is_empty() {
            return Ok(None);
        }
        let mut taken = Taken { key: key.clone(), expires, ..Taken::default() };
        let Take::Members(end) = self.take else {
            return Ok(Some(Taken { values: words, ..taken }));
        };
        for [member, score] in words.as_chunks::<2>().0 {
            let score = parse_float(score).ok_or(CommandError::UnexpectedOutcome)?;
            taken.members.push(unstamped(Element::Scored(member.clone(), score)));
        }
        if taken.members.len() == count && count < self.wanted() {
            // An error would lose the members that are already removed.
            taken
                .members
                .extend(pop_members(db, key, self.wanted() - count, end).await.unwrap_or_default());
        }
        Ok(Some(taken))
    }

    async fn take(&self, db: Db<'_>, key: &Bytes) -> Result<Option<Taken>> {
        let operation = match self.take {
            Take::Members(end) => {
                let members = pop_members(db, key, self.wanted(), end).await?;
                let taken = Taken { key: key.clone(), members, ..Taken::default() };
                return Ok(Some(taken).filter(|it| !it.members.is_empty()));
            }
            Take::Values(side) => ListOperation::Pop { side, count: self.wanted() as u64 },
            Take::Move { from, ref destination, to } => {
                ListOperation::Move { from, destination: destination.clone(), to }
            }
        };
        let values = db.list(key, operation).await?.values;
        Ok((!values.is_empty()).then(|| Taken { key: key.clone(), values, ..Taken::default() }))
    }

    pub(crate) fn reply(&self, Taken { key, members, mut values, .. }: Taken) -> Reply {
        let mut items = vec![Reply::Bulk(key)];
        match (&self.take, self.count) {
            (Take::Move { .. }, _) => return Reply::optional(values.pop()),
            (Take::Values(_), None) => items.extend(values.into_iter().map(Reply::Bulk)),
            (Take::Values(_), Some(_)) => items.push(Reply::bulks(values)),
            (Take::Members(_), None) => items.extend(with_scores(members).flatten()),
            (Take::Members(_), Some(_)) => {
                let pairs = with_scores(members).map(|pair| Reply::Array(pair.into()));
                items.push(Reply::Array(pairs.collect()));
            }
        }
        Reply::Array(items)
    }

    /// Undoes a pop whose client has disconnected. A moved element stays at its destination, where
    /// the application looks for the work of failed clients.
    pub(crate) async fn put_back(&self, db: Db<'_>, taken: Taken) -> Result<()> {
        let Taken { key, members, values, expires } = taken;
        let values = values.into_iter().rev().map(|value| unstamped(Element::Value(value)));
        let (kind, all) = match self.take {
            Take::Members(_) => (Some(Kind::SortedSet), members),
            Take::Values(_) => (Some(Kind::LIST), values.collect()),
            Take::Move { .. } => return Ok(()),
        };
        for chunk in all.chunks(db.limits().data.batch_keys) {
            let mut attempts = 0;
            // A key that exists keeps its deadline. One that is gone is created with its old one.
            while !self.add_if_exists(db, &key, chunk.to_vec()).await? {
                let mut elements = chunk.to_vec();
                if matches!(self.take, Take::Values(Side::Left)) {
                    elements.reverse();
                }
                let contents = KeyOutcome { kind, expires, elements, ..KeyOutcome::default() };
                if db.restore(&key, contents, true).await? {
                    break;
                }
                db.back_off(&mut attempts).await?;
            }
        }
        Ok(())
    }

    /// Returns whether the key exists.
    async fn add_if_exists(
        &self,
        db: Db<'_>,
        key: &Bytes,
        elements: Vec<KeyElement>,
    ) -> Result<bool> {
        if let Take::Values(side) = self.take {
            let values = elements.into_iter().filter_map(|it| string_of(it.element)).collect();
            let push = ListOperation::Push { side, values, only_existing: true };
            return Ok(db.list(key, push).await?.changed > 0);
        }
        let mut steps = score_steps(scored_members(elements));
        // A score that was set since the pop is newer.
        steps.iter_mut().for_each(|step| step.only = Only::Absent);
        let change = db.target().change(key.clone(), steps);
        Ok(db.send(Change { condition: Some(Condition::Present), ..change }).await?.applied)
    }

    /// `numkeys key [key ...] end [COUNT count]` at `n`.
    fn counted(args: Args<'_>, n: usize, is_list: bool) -> Result<Self> {
        let (sources, n) = args.counted_keys(n)?;
        let ends = [("MIN", End::Lowest), ("MAX", End::Highest)];
        let take = match is_list {
            true => Take::Values(parse_side(args, n)?),
            false => Take::Members(args.choice(n, &ends).ok_or(CommandError::Syntax)?),
        };
        let count = match args.len() - n {
            1 => 1,
            3 if args.is(n + 1, "COUNT") => {
                args.at_least(n + 2, 1, "count should be greater than 0")?
            }
            _ => return Err(CommandError::Syntax),
        };
        Ok(Self { sources, take, count: Some(count) })
    }

    fn once(self) -> Parsed {
        let flags = Flags::WRITE | Flags::ATOMIC.when(self.sources.len() > 1 || !self.is_list());
        Plan::on_keys(self.sources.clone(), flags, async move |db, _| self.run(db).await).into()
    }

    fn blocking(mut self, seconds: &[u8]) -> Parsed {
        let mut seen = BTreeSet::new();
        self.sources.retain(|key| seen.insert(key.clone()));
        Plan { flags: Flags::UPDATE, body: Body::Blocking(Box::new(self), timeout(seconds)?) }
            .into()
    }
}

/// Moves an element with `LMOVE`, so that it has that command's notifications.
async fn move_by_name(db: Db<'_>, keys: [&Bytes; 2], sides: [Side; 2]) -> Result<Option<Taken>> {
    let sides = sides.map(|side| Bytes::from(if side == Side::Left { "LEFT" } else { "RIGHT" }));
    let keys = keys.map(Bytes::clone);
    let command = RawCommand::Words([&[Bytes::from("LMOVE")][..], &keys, &sides].concat());
    // An empty attempt is no write that the command would have to complete.
    let caller = db.caller()?.for_next_command();
    let db = Db { backend: Backend::Service(&caller), ..db };
    let Reply::Encoded(reply) = run_command(db, &keys, &command, true).await? else {
        return Err(CommandError::UnexpectedOutcome);
    };
    let values = match &reply[..] {
        b"$-1\r\n" | b"_\r\n" => return Ok(None),
        [b'-', ..] => words_of(&reply),
        value => words_of(&[b"*1\r\n", value].concat().into()),
    };
    Ok(Some(Taken { values: values?, ..Taken::default() }))
}

/// Seconds with a fraction. Zero waits without limit.
fn timeout(text: &[u8]) -> Result<Option<Duration>> {
    let invalid = |why: &str| refused(format!("timeout is {why}"));
    let hexadecimal = || {
        let whole =
            u128::from_str_radix(str::from_utf8(text.strip_prefix(b"0x")?).ok()?, 16).ok()?;
        parse_float(whole.to_string().as_bytes())
    };
    let seconds = parse_float(text)
        .or_else(hexadecimal)
        .ok_or_else(|| invalid("not a float or out of range"))?;
    if seconds < 0.0 {
        return Err(invalid("negative"));
    }
    let timeout = Duration::try_from_secs_f64(seconds).ok();
    let timeout = timeout.filter(|it| i64::try_from(it.as_millis()).is_ok());
    Ok((seconds > 0.0).then_some(timeout.ok_or_else(|| invalid("out of range"))?))
}

pub(super) fn lmpop(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    MultiPop::counted(args, 1, true)?.once()
}

pub(super) fn zmpop(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    MultiPop::counted(args, 1, false)?.once()
}

pub(super) fn blmpop(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    MultiPop::counted(args, 2, true)?.blocking(args.get(1))
}

pub(super) fn bzmpop(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    MultiPop::counted(args, 2, false)?.blocking(args.get(1))
}

/// `key [key ...] timeout`.
fn block_on_all(args: Args<'_>, take: Take) -> Parsed {
    let sources = args.from(1).take(args.len() - 2).collect();
    MultiPop { sources, take, count: None }.blocking(args.get(args.len() - 1))
}

pub(super) fn blpop(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    block_on_all(args, Take::Values(Side::Left))
}

pub(super) fn brpop(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    block_on_all(args, Take::Values(Side::Right))
}

pub(super) fn bzpopmin(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    block_on_all(args, Take::Members(End::Lowest))
}

pub(super) fn bzpopmax(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    block_on_all(args, Take::Members(End::Highest))
}

/// `source destination ... timeout`.
fn block_on_move(args: Args<'_>, from: Side, to: Side) -> Parsed {
    let take = Take::Move { from, destination: args.bytes(2), to };
    MultiPop { sources: vec![args.bytes(1)], take, count: None }.blocking(args.get(args.len() - 1))
}

pub(super) fn blmove(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    block_on_move(args, parse_side(args, 3)?, parse_side(args, 4)?)
}

pub(super) fn brpoplpush(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    block_on_move(args, Side::Right, Side::Left)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn timeouts_are_parsed_as_in_redis() {
        assert_eq!(timeout(b"0"), Ok(None));
        assert_eq!(timeout(b"0.25"), Ok(Some(Duration::from_millis(250))));
        assert_eq!(timeout(b"1e-20"), Ok(Some(Duration::ZERO)));
        for (text, why) in [("-1", "negative"), ("x", "not a float"), ("1e17", "out of range")] {
            let error = timeout(text.as_bytes()).unwrap_err().to_string();
            assert!(error.starts_with(&format!("ERR timeout is {why}")), "{error}");
        }
    }
}
