//! Plans and replies that the families of typed keys share.

use std::collections::BTreeMap;

use meridian_crdt::typed::{Selection, Span, estimate};
use meridian_service::StepOutcome;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::db::contents::string_of;
use super::prelude::*;
use crate::codec::budget::ReplyBudget;

/// A command that is one change of the key in its first argument.
pub(crate) fn change_key(
    cx: &Ctx<'_>,
    args: Args<'_>,
    steps: Vec<Step>,
    shows: Shows,
    reply: impl FnOnce(Vec<StepOutcome>) -> Replied + Send + Sync + 'static,
) -> Parsed {
    let change = Change { shows, ..cx.target().change(args.bytes(1), steps) };
    Plan::request(change, |done| reply(done.steps)).into()
}

/// Adds to a number, and replies with the sum. `text` is Redis's error if there is no number.
pub(crate) fn change_number(
    cx: &Ctx<'_>,
    args: Args<'_>,
    steps: Vec<Step>,
    text: &'static str,
    reply: impl FnOnce(Vec<StepOutcome>) -> Replied + Send + Sync + 'static,
) -> Parsed {
    let change = Change { shows: Shows::After, ..cx.target().change(args.bytes(1), steps) };
    Plan::request_or(change, move |error| not_a_number(error, text), |done| reply(done.steps))
        .into()
}

/// A command that is one read of the key in its first argument.
pub(crate) fn read_key(
    cx: &Ctx<'_>,
    args: Args<'_>,
    part: KeyPart,
    reply: impl FnOnce(KeyOutcome) -> Replied + Send + Sync + 'static,
) -> Parsed {
    Plan::request(cx.target().read(args.bytes(1), part), reply).into()
}

/// One step for each argument after the key.
pub(crate) fn steps_of(args: Args<'_>, operation: fn(Bytes) -> Operation) -> Vec<Step> {
    args.from(2).map(operation).map(Step::new).collect()
}

pub(crate) fn count_added(steps: Vec<StepOutcome>) -> Replied {
    Ok(Reply::count(steps.iter().filter(|step| step.applied && !step.existed).count()))
}

pub(crate) fn count_removed(steps: Vec<StepOutcome>) -> Replied {
    Ok(Reply::count(steps.iter().filter(|step| step.existed).count()))
}

/// The string that the first step has shown.
pub(crate) fn shown_string(steps: Vec<StepOutcome>) -> Option<Bytes> {
    string_of(steps.into_iter().next()?.element?)
}

/// The value of a string or field that was read; empty if there is none.
pub(crate) fn found_string(found: KeyOutcome) -> Bytes {
    found.elements.into_iter().next().and_then(|it| string_of(it.element)).unwrap_or_default()
}

/// `SCARD`, `HLEN` and `ZCARD`.
pub(crate) fn cardinality(cx: &Ctx<'_>, args: Args<'_>, kind: Kind) -> Parsed {
    read_key(cx, args, KeyPart::Count, move |found| {
        check_kind(found.kind, &[kind]).map(|()| Reply::count(found.count))
    })
}

/// `SISMEMBER` and `HEXISTS`.
pub(crate) fn has_element(cx: &Ctx<'_>, args: Args<'_>, kind: Kind) -> Parsed {
    let part = KeyPart::Members(kind, vec![args.bytes(2)]);
    read_key(cx, args, part, |found| Ok(Reply::flag(!found.elements.is_empty())))
}

/// `HGET` and `ZSCORE`.
pub(crate) fn get_element(cx: &Ctx<'_>, args: Args<'_>, kind: Kind) -> Parsed {
    read_key(cx, args, KeyPart::Members(kind, vec![args.bytes(2)]), |found| {
        Ok(named_values(found.elements).pop().map_or(Reply::Null, |(_, value)| value))
    })
}

/// `HMGET`, `ZMSCORE` and `SMISMEMBER`. `reply` gets the value of each name.
pub(crate) fn get_elements(
    cx: &Ctx<'_>,
    args: Args<'_>,
    kind: Kind,
    reply: fn(Option<Reply>) -> Reply,
) -> Parsed {
    let names: Vec<Bytes> = args.from(2).collect();
    let mut wanted = names.clone();
    if kind == Kind::Map {
        // A repeated field would return the members of a nested collection twice.
        wanted.sort_unstable();
        wanted.dedup();
    }
    read_key(cx, args, KeyPart::Members(kind, wanted), move |found| {
        let found = BTreeMap::from_iter(named_values(found.elements));
        let mut budget = ReplyBudget::default();
        let replies = names.iter().map(|name| budget.admit(reply(found.get(name).cloned())));
        replies.collect::<Result<_, _>>().map(Reply::Array)
    })
}

/// A command that replies with a function of whole collections.
pub(crate) fn read_collections(
    keys: Vec<Bytes>,
    kinds: &'static [Kind],
    flags: Flags,
    reply: impl FnOnce(Vec<Vec<KeyElement>>) -> Reply + Send + Sync + 'static,
) -> Parsed {
    let flags = flags | Flags::ATOMIC.when(keys.len() > 1);
    Plan::on_keys(keys, flags, async move |db, keys| {
        db.elements_of_each(&keys, kinds).await.map(reply)
    })
    .into()
}

/// A command that replaces a key with a function of whole collections, and counts its new members.
pub(crate) fn store_collection(
    destination: Bytes,
    mut keys: Vec<Bytes>,
    kinds: &'static [Kind],
    steps: impl Fn(Vec<Vec<KeyElement>>) -> Vec<Step> + Send + Sync + 'static,
) -> Parsed {
    keys.push(destination.clone());
    Plan::on_keys(keys, Flags::UPDATE, async move |db, keys| {
        let (sources, steps) = (&keys[..keys.len() - 1], &steps);
        let read = |db| async move { Db::elements_of_each(db, sources, kinds).await.map(steps) };
        store_result(db, &destination, sources, read).await
    })
    .into()
}

/// Replaces a key with the members that `read` makes of its sources, and counts them.
pub(crate) async fn store_result<'a, F: Future<Output = Result<Vec<Step>>>>(
    db: Db<'a>,
    destination: &Bytes,
    sources: &[Bytes],
    read: impl Fn(Db<'a>) -> F,
) -> Replied {
    let mut attempts = 0;
    loop {
        let (reader, guard) = db.guard_if_read(destination, sources).await?;
        let steps = read(reader).await?;
        let count = Reply::count(steps.len());
        if db.replace(destination, &guard, steps).await? {
            return Ok(count);
        }
        db.back_off(&mut attempts).await?;
    }
}

/// Reads members through the key's index; `None` if the whole collection must be read instead.
pub(crate) async fn read_indexed(
    db: Db<'_>,
    key: &Bytes,
    kind: Kind,
    selection: Selection,
) -> Result<Option<KeyOutcome>> {
    if db.field.is_some() || kind == Kind::Map || selection.count > Selection::MAX_COUNT {
        return Ok(None);
    }
    db.read(key, KeyPart::Selected(kind, selection)).await.map(Some)
}

/// `key [count]` of `SRANDMEMBER`, `HRANDFIELD` and `ZRANDMEMBER`, followed by `option`. A negative
/// count allows repetitions.
pub(crate) fn random_elements(cx: &Ctx<'_>, args: Args<'_>, kind: Kind, option: &str) -> Parsed {
    let wanted = (args.len() > 2).then(|| args.integer(2)).transpose()?;
    let with_values = args.ends_with(3, option)?;
    let (count, repeats) = wanted.map_or((1, false), |it| (it.unsigned_abs(), it < 0));
    // With repetitions, the size of the collection does not bound the reply.
    if repeats && count > cx.limits().page_rows as u64 {
        return Err(refused("value is out of range"));
    }
    Plan::on_key(args.bytes(1), Flags::FIELD, async move |db, key| {
        let seed = db.seed();
        let selection =
            Selection { span: Span::Random { seed, repeats }, reversed: false, skip: 0, count };
        let chosen = match read_indexed(db, &key, kind, selection).await? {
            Some(found) => pairs_of(found.elements),
            None => sample(db.elements(&key, &[kind]).await?, (count, repeats), with_values, seed)?,
        };
        if with_values {
            return Ok(Reply::Pairs(chosen));
        }
        let mut names = chosen.into_iter().map(|(name, _)| name);
        Ok(match wanted {
            Some(_) => Reply::Array(names.collect()),
            None => names.next().unwrap_or(Reply::Null),
        })
    })
    .into()
}

fn sample(
    elements: Vec<KeyElement>,
    (count, repeats): (u64, bool),
    with_values: bool,
    seed: u64,
) -> Result<Vec<(Reply, Reply)>> {
    let (mut all, mut budget) = (named_values(elements), ReplyBudget::default());
    all.sort_by_cached_key(|(name, _)| xxh3_64_with_seed(name, seed));
    let random = |n: u64| xxh3_64_with_seed(&n.to_be_bytes(), seed).checked_rem(all.len() as u64);
    let chosen = (0..count)
        .map_while(|n| all.get(usize::try_from(if repeats { random(n)? } else { n }).ok()?));
    let pairs = chosen.map(|(name, value)| {
        let value = if with_values { budget.admit(value.clone())? } else { Reply::Null };
        Ok((budget.admit(Reply::Bulk(name.clone()))?, value))
    });
    pairs.collect()
}

/// The field or member of an element.
pub(crate) fn name_of(element: &KeyElement) -> Bytes {
    match (&element.field, &element.element) {
        (Some(field), _) => field.clone(),
        (None, Element::Member(member) | Element::Scored(member, _)) => member.clone(),
        (None, _) => Bytes::new(),
    }
}

pub(crate) fn pairs_of(elements: Vec<KeyElement>) -> Vec<(Reply, Reply)> {
    named_values(elements).into_iter().map(|(name, value)| (Reply::Bulk(name), value)).collect()
}

/// The name and value of each element. The elements of a nested collection form one value.
pub(crate) fn named_values(elements: Vec<KeyElement>) -> Vec<(Bytes, Reply)> {
    let mut named = Vec::with_capacity(elements.len());
    let mut elements = elements.into_iter().peekable();
    while let Some(element) = elements.next() {
        let name = name_of(&element);
        if element.field.is_none() || matches!(element.element, Element::Value(_)) {
            named.push((name, value_of(element)));
            continue;
        }
        let mut all = vec![element];
        while let Some(next) = elements.next_if(|next| next.field.as_ref() == Some(&name)) {
            all.push(next);
        }
        named.push((name, nested_value(all)));
    }
    named
}

/// A collection in a hash field, in the form in which its own family returns it.
fn nested_value(elements: Vec<KeyElement>) -> Reply {
    match elements.first().map(|first| &first.element) {
        Some(Element::Member(_)) => Reply::Set(elements.into_iter().map(value_of).collect()),
        Some(Element::Scored(..)) => {
            let pair = |it: KeyElement| match it.element {
                Element::Scored(member, score) => Some((Reply::Bulk(member), Reply::Double(score))),
                _ => None,
            };
            Reply::Pairs(elements.into_iter().filter_map(pair).collect())
        }
        Some(Element::Registers(..)) => {
            let rows = elements.iter().filter_map(|it| match &it.element {
                Element::Registers(_, registers) => Some(&**registers),
                _ => None,
            });
            Reply::Integer(i64::try_from(estimate(rows)).unwrap_or(i64::MAX))
        }
        _ => elements.into_iter().next().map_or(Reply::Null, value_of),
    }
}

/// A value or a score.
fn value_of(element: KeyElement) -> Reply {
    match element.element {
        Element::Value(value) | Element::Member(value) => Reply::Bulk(value),
        Element::Scored(_, score) => Reply::Double(score),
        Element::Versions(versions) => {
            Reply::Array(versions.into_iter().map(Reply::Bulk).collect())
        }
        Element::On => Reply::Integer(1),
        Element::Registers(_, registers) => Reply::Bulk(registers.to_bytes()),
    }
}
