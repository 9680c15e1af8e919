//! `SORT` and `SORT_RO`.

use meridian_types::Hlc;

use super::copy::run_isolated;
use super::db::Support;
use super::db::contents::{STRING, string_of};
use super::db::window::Window;
use super::prelude::*;
use super::sorted_range::score_order;
use crate::codec::args::parse_float;
use crate::codec::budget::MAX_REPLY_BYTES;
use crate::codec::error::wrong_type;

/// A window holds the futures of all its reads.
const READS_PER_WINDOW: usize = 512;

#[derive(Default)]
struct Sort {
    by: Option<Bytes>,
    get: Vec<Bytes>,
    skip: usize,
    take: Option<usize>,
    /// A `BY` pattern without `*` keeps the key's own order.
    keeps_order: bool,
    is_descending: bool,
    is_alphabetic: bool,
}

/// `key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA] [STORE key]`.
pub(super) fn sort(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (mut sort, mut destination, mut rest) = (Sort::default(), None, 2..args.len());
    while let Some(n) = rest.next() {
        let mut next = || rest.next().ok_or(CommandError::Syntax);
        match &args.get(n).to_ascii_uppercase()[..] {
            b"ASC" => sort.is_descending = false,
            b"DESC" => sort.is_descending = true,
            b"ALPHA" => sort.is_alphabetic = true,
            b"LIMIT" => {
                let (skip, take) = (next()?, next()?);
                sort.skip = args.integer(skip)?.try_into().unwrap_or(0);
                sort.take = args.integer(take)?.try_into().ok();
            }
            b"BY" => sort.keeps_order |= !sort.by.insert(args.bytes(next()?)).contains(&b'*'),
            b"GET" => sort.get.push(args.bytes(next()?)),
            b"STORE" if args.is(0, "SORT") => destination = Some(args.bytes(next()?)),
            _ => return Err(CommandError::Syntax),
        }
    }
    let reads_others = sort.by.iter().chain(&sort.get).any(|pattern| pattern.contains(&b'*'));
    let flags = Flags::WRITE.when(destination.is_some())
        | if reads_others { Flags::OTHER_KEYS } else { Flags::ATOMIC };
    let keys = [args.bytes(1)].into_iter().chain(destination).collect();
    let words = args.from(0).collect();
    Plan::on_keys(keys, flags, async move |db, keys| match &keys[..] {
        [key, destination] => match run_isolated(db, &keys, words).await? {
            Some(reply) => Ok(reply),
            None => sort.store(db, key, destination).await,
        },
        _ => Ok(Reply::Array(
            sort.run(db, &keys[0]).await?.into_iter().map(Reply::optional).collect(),
        )),
    })
    .into()
}

impl Sort {
    async fn run(&self, db: Db<'_>, key: &Bytes) -> Result<Vec<Option<Bytes>>> {
        let mut items = items(db.contents(key).await?)?;
        if !self.keeps_order {
            let weights = match &self.by {
                Some(_) => look_up(db, &items, self.by.as_slice()).await?,
                None => items.iter().cloned().map(Some).collect(),
            };
            items = self.sorted(weights, items)?;
        }
        if self.is_descending {
            items.reverse();
        }
        let items = items.into_iter().skip(self.skip).take(self.take.unwrap_or(usize::MAX));
        if self.get.is_empty() {
            return Ok(items.map(Some).collect());
        }
        look_up(db, &Vec::from_iter(items), &self.get).await
    }

    fn sorted(&self, weights: Vec<Option<Bytes>>, items: Vec<Bytes>) -> Result<Vec<Bytes>> {
        if self.is_alphabetic {
            let mut pairs = Vec::from_iter(weights.into_iter().zip(items));
            pairs.sort_unstable();
            return Ok(pairs.into_iter().map(|(_, item)| item).collect());
        }
        let score = |(item, weight): (Bytes, Option<Bytes>)| match weight.as_deref() {
            None | Some([]) => Some((item, 0.0)),
            Some(text) => Some((item, parse_float(text.trim_ascii_start())?)),
        };
        let scored = items.into_iter().zip(weights).map(score).collect::<Option<Vec<_>>>();
        let mut scored =
            scored.ok_or_else(|| refused("One or more scores can't be converted into double"))?;
        scored.sort_unstable_by(score_order);
        Ok(scored.into_iter().map(|(item, _)| item).collect())
    }

    async fn store(&self, db: Db<'_>, key: &Bytes, destination: &Bytes) -> Replied {
        let mut attempts = 0;
        loop {
            let (reader, guard) = db.guard_if_read(destination, std::slice::from_ref(key)).await?;
            let values = self.run(reader, key).await?;
            let (count, list) = (Reply::count(values.len()), list_of(values));
            let is_stored = match db.support() {
                Support::Programs => {
                    db.restore_if_unchanged(destination, &guard, list).await?.is_some()
                }
                _ => db.restore(destination, list, false).await?,
            };
            if is_stored {
                return Ok(count);
            }
            db.back_off(&mut attempts).await?;
        }
    }
}

/// The elements of a key in its own order.
fn items(contents: KeyOutcome) -> Result<Vec<Bytes>> {
    if contents.is_list() {
        return Ok(contents.elements.into_iter().filter_map(|it| string_of(it.element)).collect());
    }
    check_kind(contents.kind, &[Kind::Set, Kind::SortedSet])?;
    let scored = contents.elements.into_iter().map(|it| match it.element {
        Element::Member(member) => Ok((member, 0.0)),
        Element::Scored(member, score) => Ok((member, score)),
        _ => Err(wrong_type()),
    });
    let mut scored = scored.collect::<Result<Vec<_>>>()?;
    scored.sort_unstable_by(score_order);
    Ok(scored.into_iter().map(|(member, _)| member).collect())
}

fn list_of(values: Vec<Option<Bytes>>) -> KeyOutcome {
    let element = |value: Option<Bytes>| KeyElement {
        field: None,
        element: Element::Value(value.unwrap_or_default()),
        stamp: Hlc::ZERO,
    };
    let kind = (!values.is_empty()).then_some(Kind::LIST);
    KeyOutcome {
        kind,
        elements: values.into_iter().map(element).collect(),
        ..KeyOutcome::default()
    }
}

/// The value of each pattern for each item.
async fn look_up(db: Db<'_>, items: &[Bytes], patterns: &[Bytes]) -> Result<Vec<Option<Bytes>>> {
    let (most, width) = (db.limits().data.value_bytes, patterns.len());
    let read = |n: usize| (most, value_of(db, &items[n / width], &patterns[n % width]));
    let (count, mut values, mut bytes) = (items.len().saturating_mul(width), Vec::new(), 0);
    for first in (0..count).step_by(READS_PER_WINDOW) {
        let mut reads = Window::new((first..count).take(READS_PER_WINDOW).map(read));
        while let Some(value) = reads.next().await.transpose()? {
            bytes += size_of_val(&value) + value.as_ref().map_or(0, Bytes::len);
            if bytes > MAX_REPLY_BYTES {
                return Err(RequestError::AnswerFull { limit: MAX_REPLY_BYTES }.into());
            }
            values.push(value);
        }
    }
    Ok(values)
}

/// `#` is the item. Otherwise the item replaces the first `*` of a key, or of `key->field`.
async fn value_of(db: Db<'_>, item: &Bytes, pattern: &Bytes) -> Result<Option<Bytes>> {
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else {
        return Ok((pattern == "#").then(|| item.clone()));
    };
    let rest = pattern.slice(star + 1..);
    let (suffix, part) = match rest.windows(3).position(|it| it.starts_with(b"->")) {
        Some(at) => (&rest[..at], KeyPart::Members(Kind::Map, vec![rest.slice(at + 2..)])),
        None => (&rest[..], STRING),
    };
    let key = Bytes::from([&pattern[..star], item, suffix].concat());
    if db.limits().data.check_key(&key).is_err() {
        return Ok(None);
    }
    match db.read(&key, part).await {
        Err(error) if error == wrong_type() => Ok(None),
        found => Ok(found?.elements.pop().and_then(|it| string_of(it.element))),
    }
}
