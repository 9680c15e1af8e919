//! `SSCAN`, `HSCAN` and `ZSCAN`.

use meridian_crdt::typed::{Part, Subkey};

use super::collection_cursor::{Cursor, is_before};
use super::elements::{name_of, pairs_of};
use super::prelude::*;
use super::scan::{parse_cursor, parse_page_size};
use crate::codec::budget::MAX_REPLY_BYTES;
use crate::codec::glob;
use crate::codec::reply::score_text;

/// The smallest page. Redis also returns a small collection at once.
const MIN_PAGE: usize = 128;

/// A suffix that sorts after nearly all names with the same prefix. The others are filtered out.
const HIGHEST_SUFFIX: [u8; 32] = [0xff; 32];

#[derive(Debug)]
struct Page {
    key: Bytes,
    kind: Kind,
    cursor: u64,
    count: usize,
    pattern: Option<Bytes>,
    with_values: bool,
}

/// Where a page begins.
#[derive(Default)]
struct Start {
    after: Option<Bytes>,
    /// The prefix up to which all names were returned.
    shown: Option<Vec<u8>>,
    /// See [`Cursor::between`].
    reference: Option<Vec<u8>>,
}

impl Page {
    async fn run(self, db: Db<'_>) -> Replied {
        let (next, elements) = match Cursor::of(self.cursor) {
            None if self.cursor == 0 => self.read(db, Start::default()).await?,
            None => (0, Vec::new()),
            Some(cursor) => match self.start(db, cursor).await? {
                Some(start) => self.read(db, start).await?,
                None => (0, Vec::new()),
            },
        };
        let fits = |element: &KeyElement| {
            let pattern = self.pattern.as_ref();
            pattern.is_none_or(|pattern| glob::matches(pattern, &name_of(element)))
        };
        let found: Vec<_> = elements.into_iter().filter(fits).collect();
        let found = match self.with_values {
            true => flat(found),
            false => found.iter().map(|element| Reply::Bulk(name_of(element))).collect(),
        };
        Ok(Reply::Array(vec![Reply::Text(next.to_string()), Reply::Array(found)]))
    }

    /// Resolves a cursor; `None` after the last element.
    async fn start(&self, db: Db<'_>, cursor: Cursor) -> Result<Option<Start>> {
        let from = self.after(&[cursor.first]);
        let mut page = self.page(db, Some(from.clone()), 1).await?;
        while let (true, Some(next)) = (page.elements.is_empty(), page.next.take()) {
            page = self.page(db, Some(next), 1).await?;
        }
        let Some(first) = page.elements.pop() else { return Ok(None) };
        let reference = self.order_of(&first);
        let shown = cursor.prefix(&reference);
        let after = match &shown {
            Some(shown) => self.after(&[shown, &HIGHEST_SUFFIX[..]].concat()),
            None => from,
        };
        Ok(Some(Start { after: Some(after), shown, reference: Some(reference) }))
    }

    /// Reads until a cursor can express where the next page begins.
    async fn read(&self, db: Db<'_>, start: Start) -> Result<(u64, Vec<KeyElement>)> {
        let Start { mut after, shown, mut reference } = start;
        let (wanted, most) = (self.count.max(MIN_PAGE), db.limits().data.page_rows);
        let (mut elements, mut last, mut bytes) = (Vec::new(), Vec::new(), 0);
        loop {
            let limit = wanted.saturating_sub(elements.len()).max(MIN_PAGE).saturating_add(1);
            let page = self.page(db, after, limit.min(most)).await?;
            for element in page.elements {
                let name = self.order_of(&element);
                if shown.as_ref().is_some_and(|shown| is_before(&name, shown)) {
                    continue;
                }
                if elements.len() >= wanted
                    && let Some(reference) = &reference
                    && let Some(cursor) = Cursor::between(reference, &last, &name)
                {
                    return Ok((cursor.number(), elements));
                }
                if name.len() > 1 && reference.as_ref().is_none_or(|it| it[0] != name[0]) {
                    reference = Some(name.clone());
                }
                bytes += element.bytes();
                last = name;
                elements.push(element);
            }
            match page.next {
                None => return Ok((0, elements)),
                Some(_) if bytes > MAX_REPLY_BYTES => return Err(CommandError::TooLarge),
                next => after = next,
            }
        }
    }

    async fn page(&self, db: Db<'_>, after: Option<Bytes>, limit: usize) -> Result<KeyOutcome> {
        let part = KeyPart::Page { after, limit };
        let page = db.read(&self.key, part).await?;
        check_kind(page.kind, &[self.kind]).map(|()| page)
    }

    /// The storage cursor after a name.
    fn after(&self, name: &[u8]) -> Bytes {
        KeyPart::behind(Some(self.kind), &[&[self.kind as u8], name].concat())
    }

    /// The sort key of an element: its subkey without the type byte.
    fn order_of(&self, element: &KeyElement) -> Vec<u8> {
        let part = match element.field {
            Some(_) => Part::Row(Kind::Value, Bytes::new()),
            None => Part::Row(self.kind, name_of(element)),
        };
        let subkey = Subkey { field: element.field.clone(), part };
        subkey.to_bytes().split_off(1)
    }
}

fn flat(elements: Vec<KeyElement>) -> Vec<Reply> {
    let text = |value: Reply| match value {
        // `ZSCAN` returns scores as strings even in RESP3.
        Reply::Double(score) => Reply::Text(score_text(score)),
        other => other,
    };
    pairs_of(elements).into_iter().flat_map(|(name, value)| [name, text(value)]).collect()
}

/// `key cursor [MATCH pattern] [COUNT count] [NOVALUES]`.
fn scan_in(cx: &Ctx<'_>, args: Args<'_>, kind: Kind) -> Parsed {
    let mut page = Page {
        key: args.bytes(1),
        kind,
        cursor: parse_cursor(args, 2)?,
        count: 0,
        pattern: None,
        with_values: kind != Kind::Set,
    };
    let mut n = 3;
    while n < args.len() {
        if args.is(n, "NOVALUES") && kind == Kind::Map {
            page.with_values = false;
            n += 1;
            continue;
        }
        if n + 1 < args.len() && args.is(n, "MATCH") {
            page.pattern = Some(args.bytes(n + 1));
        } else if n + 1 < args.len() && args.is(n, "COUNT") {
            page.count = parse_page_size(cx, args, n + 1)?;
        } else {
            return Err(CommandError::Syntax);
        }
        n += 2;
    }
    Plan::on_key(args.bytes(1), Flags::ATOMIC, async move |db, _| page.run(db).await).into()
}

pub(super) fn sscan(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    scan_in(cx, args, Kind::Set)
}

pub(super) fn hscan(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    scan_in(cx, args, Kind::Map)
}

pub(super) fn zscan(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    scan_in(cx, args, Kind::SortedSet)
}
