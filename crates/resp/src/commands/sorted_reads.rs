//! Reads a range of a sorted set through its member index.
//!
//! One selection returns at most 1,000 members, by score or by rank from one end. Other ranges take
//! several, which must see the same state, so their command runs in a transaction.

use std::ops::{Bound, Range, RangeBounds};

use meridian_crdt::typed::{Part, Selection, Span, Subkey};

use super::across::run_command;
use super::db::Support;
use super::elements::read_indexed;
use super::prelude::*;
use super::sorted_range::{Interval, Scored, SortedRange, resolve_indexes, scored_members};
use crate::codec::args::RawCommand;
use crate::codec::budget::MAX_REPLY_BYTES;

/// A transaction cannot examine more rows than this.
const MAX_SCANNED: u64 = 1_000_000;
/// The size of the first page of a scan by name. Each further page is twice as large.
const FIRST_PAGE: usize = 16;

type Names<'a> = (Bound<&'a Bytes>, Bound<&'a Bytes>);

/// One command's view of a sorted set. Its private reads return `None` if the index cannot serve them.
#[derive(Clone, Copy)]
pub(super) struct SortedSet<'a> {
    pub(super) db: Db<'a>,
    pub(super) key: &'a Bytes,
}

impl SortedSet<'_> {
    /// Runs a `command` that replies with a function of a range's members.
    pub(super) async fn reply(
        self,
        range: &SortedRange,
        command: &RawCommand,
        reply: impl FnOnce(Vec<Scored>) -> Reply,
    ) -> Replied {
        let Self { db, key } = self;
        if db.support() == Support::Programs && db.field.is_none() && !range.is_everything() {
            if let Some(selection) = range.selection()
                && let Some(members) = self.pages(selection, range.reversed).await?
            {
                return Ok(reply(members));
            }
            return match Box::pin(run_command(db, std::slice::from_ref(key), command, false)).await
            {
                // The limit of a transaction's reply also counts its framing.
                Err(CommandError::Request(RequestError::AnswerFull { .. })) => {
                    self.filter_all(range).await.map(reply)
                }
                replied => replied,
            };
        }
        self.read(range).await.map(reply)
    }

    pub(super) async fn read(self, range: &SortedRange) -> Result<Vec<Scored>> {
        if range.is_empty() {
            return check_kind(self.db.kind(self.key).await?, &[Kind::SortedSet])
                .map(|()| Vec::new());
        }
        if range.is_everything() {
            return self.filter_all(range).await;
        }
        if let Some(selection) = self.selection(range).await?
            && let Some(members) = self.pages(selection, range.reversed).await?
        {
            return Ok(members);
        }
        match &range.span {
            Interval::Lex(min, max) if self.db.in_transaction() => {
                self.scan_names(range, (min.as_ref(), max.as_ref())).await
            }
            _ if self.db.field.is_none() && self.len().await? > MAX_SCANNED => {
                Err(CommandError::TooLarge)
            }
            _ => self.filter_all(range).await,
        }
    }

    /// The number of members in an interval of scores or names.
    pub(super) async fn count(self, interval: Interval) -> Result<u64> {
        let range = SortedRange::all(interval);
        let counted = match (range.selection(), &range.span) {
            _ if range.is_everything() => Some(self.len().await?),
            (Some(Selection { span: Span::All, .. }), _) => Some(self.len().await?),
            (Some(all), _) => self.select(Selection { count: 0, ..all }).await?.map(|it| it.count),
            (None, Interval::Lex(..)) => self.selection(&range).await?.map(|it| it.count),
            (None, _) => None,
        };
        match counted {
            Some(count) => Ok(count),
            None => Ok(self.read(&range).await?.len() as u64),
        }
    }

    fn can_page(self) -> bool {
        self.db.in_transaction() && self.db.field.is_none()
    }

    async fn len(self) -> Result<u64> {
        let found = self.db.read(self.key, KeyPart::Count).await?;
        check_kind(found.kind, &[Kind::SortedSet]).map(|()| found.count)
    }

    async fn select(self, selection: Selection) -> Result<Option<KeyOutcome>> {
        match read_indexed(self.db, self.key, Kind::SortedSet, selection).await {
            // The set exceeds its index, and no part that fits has these members.
            Err(CommandError::Request(RequestError::InvalidArgument { .. })) => Ok(None),
            found => found,
        }
    }

    /// The range as one selection of any size.
    async fn selection(self, range: &SortedRange) -> Result<Option<Selection>> {
        let (ranks, len) = match &range.span {
            Interval::Ranks(from, to) if self.can_page() => {
                let len = self.len().await?;
                let ranks =
                    usize::try_from(len).ok().and_then(|len| resolve_indexes(*from, *to, len));
                (ranks.map_or(0..0, |(start, end)| start as u64..end as u64), len)
            }
            Interval::Lex(min, max) if self.can_page() => {
                let Some((ranks, len)) = self.ranks_of((min.as_ref(), max.as_ref())).await? else {
                    return Ok(None);
                };
                let ranks = if range.reversed { len - ranks.end..len - ranks.start } else { ranks };
                let (offset, count) = limit_of(range);
                let start = ranks.start.saturating_add(offset).min(ranks.end);
                (start..start.saturating_add(count).min(ranks.end), len)
            }
            _ => return Ok(range.selection()),
        };
        // A partial index reaches only so far from an end.
        let (after, count) = (len - ranks.end, ranks.end - ranks.start);
        let (reversed, skip) = (range.reversed != (after < ranks.start), after.min(ranks.start));
        Ok(Some(Selection { span: Span::All, reversed, skip, count }))
    }

    /// The members of a selection, in ascending or `reversed` order.
    async fn pages(self, mut rest: Selection, reversed: bool) -> Result<Option<Vec<Scored>>> {
        let (mut members, mut bytes) = (Vec::new(), 0);
        loop {
            let count = rest.count.min(Selection::MAX_COUNT);
            let Some(page) = self.select(Selection { count, ..rest.clone() }).await? else {
                return Ok(None);
            };
            rest.count = rest.count.min(page.count.saturating_sub(rest.skip)).saturating_sub(count);
            rest.skip = rest.skip.saturating_add(count);
            bytes += page.elements.iter().map(KeyElement::bytes).sum::<usize>();
            let is_first = members.is_empty();
            members.extend(scored_members(page.elements));
            match rest.count {
                0 => break,
                _ if !self.can_page() => return Ok(None),
                _ if bytes > MAX_REPLY_BYTES => return Err(CommandError::TooLarge),
                // Paging to the end of a partial index would use up the rows that a whole read needs.
                _ if is_first && self.select(last_of(&rest)).await?.is_none() => return Ok(None),
                _ => {}
            }
        }
        if rest.reversed != reversed {
            members.reverse();
        }
        Ok(Some(members))
    }

    /// The ranks of a range of names, and the size of the set. The index is in the order of names
    /// only if all scores are equal, which Redis requires for these ranges.
    async fn ranks_of(self, (min, max): Names<'_>) -> Result<Option<(Range<u64>, u64)>> {
        let Some(first) = self.select(at_rank(0)).await? else { return Ok(None) };
        let (len, score) =
            (first.count, scored_members(first.elements).pop().map_or(0.0, |it| it.1));
        let span = Span::Scores(Bound::Included(score), Bound::Included(score));
        if self.select(Selection { span, ..at_rank(0) }).await?.is_none_or(|it| it.count != len) {
            return Ok(None);
        }
        let start = self.partition_point(0..len, |it| !has((min, Bound::Unbounded), it)).await?;
        let end = self.partition_point(start..len, |it| has((Bound::Unbounded, max), it)).await?;
        Ok(Some((start..end, len)))
    }

    async fn partition_point(
        self,
        mut ranks: Range<u64>,
        is_before: impl Fn(&Bytes) -> bool,
    ) -> Result<u64> {
        while !ranks.is_empty() {
            let middle = ranks.start.midpoint(ranks.end);
            let found =
                self.db.read(self.key, KeyPart::Selected(Kind::SortedSet, at_rank(middle))).await?;
            match scored_members(found.elements).pop() {
                Some((name, _)) if is_before(&name) => ranks.start = middle + 1,
                _ => ranks.end = middle,
            }
        }
        Ok(ranks.start)
    }

    /// Reads a range of names from the rows, which are in that order.
    async fn scan_names(self, range: &SortedRange, names: Names<'_>) -> Result<Vec<Scored>> {
        let (Self { db, key }, kind) = (self, Kind::SortedSet);
        let first = match names.0 {
            Bound::Included(name) | Bound::Excluded(name) => name.clone(),
            Bound::Unbounded => Bytes::new(),
        };
        let subkey = Subkey { field: None, part: Part::Row(kind, first.clone()) }.to_bytes();
        let mut members =
            scored_members(db.read(key, KeyPart::Members(kind, vec![first])).await?.elements);
        let (mut after, (offset, count)) =
            (Some(KeyPart::behind(Some(kind), &subkey)), limit_of(range));
        let (mut limit, mut bytes) = (FIRST_PAGE, 0);
        while after.is_some()
            && members.last().is_none_or(|it| has((Bound::Unbounded, names.1), &it.0))
        {
            let has_enough = !range.reversed && members.len() as u64 > offset.saturating_add(count);
            if has_enough && members.iter().all(|it| it.1.total_cmp(&members[0].1).is_eq()) {
                break;
            }
            if bytes > MAX_REPLY_BYTES {
                return Err(CommandError::TooLarge);
            }
            limit = limit.min(db.limits().data.page_rows);
            let page = db.read(key, KeyPart::Page { after, limit }).await?;
            bytes += page.elements.iter().map(KeyElement::bytes).sum::<usize>();
            members.extend(scored_members(page.elements));
            (after, limit) = (page.next, limit * 2);
        }
        Ok(range.of(members))
    }

    async fn filter_all(self, range: &SortedRange) -> Result<Vec<Scored>> {
        Ok(range.of(scored_members(self.db.elements(self.key, &[Kind::SortedSet]).await?)))
    }
}

const fn at_rank(skip: u64) -> Selection {
    Selection { span: Span::All, reversed: false, skip, count: 1 }
}

/// The last member of a selection that is not empty.
fn last_of(all: &Selection) -> Selection {
    Selection { skip: all.skip + (all.count - 1), count: 1, ..all.clone() }
}

fn has(names: Names<'_>, name: &Bytes) -> bool {
    RangeBounds::<Bytes>::contains(&names, name)
}

/// The offset and count of `LIMIT`.
fn limit_of(range: &SortedRange) -> (u64, u64) {
    let (offset, count) = range.limit.unwrap_or((0, -1));
    (offset.try_into().unwrap_or(u64::MAX), count.try_into().unwrap_or(u64::MAX))
}
