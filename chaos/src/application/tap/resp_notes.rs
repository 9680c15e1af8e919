//! What Redis commands assign, remove, update and decide, for the journal.

use std::time::Duration;

use super::resp::is_one_of;
use super::resp_frame::number;
use super::script::{Reach, Scripts};
use crate::application::grants::{Row, until};
use crate::application::journal::{Again, Effect, Note, Removal};

/// Commands that change nothing if they reply with null or 0.
pub(super) const REFUSABLE: &str = "LPOP RPOP SPOP LMOVE RPOPLPUSH SMOVE BLPOP BRPOP BLMOVE \
    BRPOPLPUSH BZPOPMIN BZPOPMAX LMPOP ZMPOP BLMPOP BZMPOP XREADGROUP GETDEL RENAMENX COPY \
    EXPIRE PEXPIRE EXPIREAT PEXPIREAT PERSIST LPUSHX RPUSHX PFADD";

/// Commands that hand a part of their first key to one client only.
const TAKING: &str = "LPOP RPOP SPOP ZPOPMIN ZPOPMAX LMOVE RPOPLPUSH SMOVE BLMOVE BRPOPLPUSH \
    XCLAIM XAUTOCLAIM";

/// Commands that set a deadline, and delete their key if it has passed.
const EXPIRING: &str = "EXPIRE PEXPIRE EXPIREAT PEXPIREAT";

/// Commands that change a part of a string by writing all of it.
const REWRITING: &str = "APPEND SETRANGE SETBIT BITFIELD";

/// Commands whose keys may lie beyond the kept part of a long frame.
const LISTING_KEYS: &str = "MSET MSETNX";

/// Commands that add to their key each time that they run.
const ADDING: &str = "INCR DECR INCRBY DECRBY INCRBYFLOAT LPUSH RPUSH LPUSHX RPUSHX";

/// Other commands that change their first key each time.
const STEPPING: &str = "APPEND LINSERT LPOP RPOP SPOP ZPOPMIN ZPOPMAX LMOVE RPOPLPUSH \
    MERIDIAN.BINCRBY MERIDIAN.BDECRBY";

/// Pops that have most often done nothing when their connection breaks.
const BLOCKING: &str = "BLPOP BRPOP BLMOVE BRPOPLPUSH BZPOPMIN BZPOPMAX";

/// Commands that [`updates`] judges by their arguments.
const DEPENDING: &str = "HINCRBY HINCRBYFLOAT ZINCRBY XADD BITFIELD LREM LTRIM ZREMRANGEBYRANK \
    LMPOP ZMPOP";

/// Whether a second run of a command may change its key again.
pub(super) fn may_apply_again(command: &str) -> bool {
    [ADDING, STEPPING, BLOCKING, DEPENDING].iter().any(|list| is_one_of(list, command))
}

/// The increments, new elements and pops of a command.
pub(super) fn updates(table: &str, command: &str, arguments: &[Vec<u8>]) -> Vec<Note> {
    use Again::{Applies, Nothing, Unknown};
    let Some((key, rest)) = arguments.split_first() else { return Vec::new() };
    let text = |words: &[Vec<u8>]| described(command, words);
    let has = |word: &str| rest.iter().any(|it| it.eq_ignore_ascii_case(word.as_bytes()));
    let add = |row, again| vec![(Some(row), Effect::addition(&text(rest), again))];
    let step =
        |key: &[u8], again| vec![(Some(Row::new(table, key)), Effect::step(&text(rest), again))];
    let row = || Row::new(table, key);
    match (command, rest) {
        _ if is_one_of(ADDING, command) => add(row(), Applies),
        _ if is_one_of(STEPPING, command) => step(key, Applies),
        _ if is_one_of(BLOCKING, command) => step(key, Unknown),
        ("HINCRBY" | "HINCRBYFLOAT", [name, _]) | ("ZINCRBY", [_, name]) => {
            add(row().item(name), Applies)
        }
        ("SADD", members) => {
            let note = |it| Effect::addition(&text(std::slice::from_ref(it)), Nothing);
            members.iter().map(|it| (Some(row().item(it)), note(it))).collect()
        }
        ("PFADD", _) => add(row(), Nothing),
        // An entry with an explicit ID is refused the second time.
        ("XADD", _) if rest.iter().any(|it| it.ends_with(b"*")) => add(row(), Applies),
        ("XADD", _) => add(row(), Nothing),
        ("ZADD", _) if rest.first().is_some_and(|it| !is_score(it)) && has("INCR") => {
            step(key, Applies)
        }
        ("BITFIELD", _) if has("INCRBY") => step(key, Applies),
        ("LREM", [count, _]) if count != b"0" => step(key, Unknown),
        ("LTRIM", [start, stop]) if !keeps_an_end(start, stop) => step(key, Applies),
        ("ZREMRANGEBYRANK", [start, stop]) if !spares_an_end(start, stop) => step(key, Applies),
        ("LMPOP" | "ZMPOP", [first, ..]) => step(first, Applies),
        ("BLMPOP" | "BZMPOP", [_, first, ..]) => step(first, Unknown),
        ("MERIDIAN.FIELD", [verb, hash, ..]) => {
            let verb = String::from_utf8_lossy(verb).to_ascii_uppercase();
            let field = Row::new(table, hash).item(key);
            match &*verb {
                "SADD" => add(field, Nothing),
                _ if may_apply_again(&verb) => add(field, Applies),
                _ => Vec::new(),
            }
        }
        _ => Vec::new(),
    }
}

/// Whether a range of indexes is the first or the last so many elements.
fn keeps_an_end(start: &[u8], stop: &[u8]) -> bool {
    start == b"0" && (stop == b"-1" || !stop.starts_with(b"-"))
        || start.starts_with(b"-") && stop == b"-1"
}

/// Whether a range of indexes is all but the first or the last so many elements.
fn spares_an_end(start: &[u8], stop: &[u8]) -> bool {
    start == b"0" && stop.starts_with(b"-") || !start.starts_with(b"-") && stop == b"-1"
}

fn described(command: &str, arguments: &[Vec<u8>]) -> Vec<u8> {
    let words = std::iter::once(command.as_bytes()).chain(arguments.iter().map(Vec::as_slice));
    Vec::from_iter(words).join(&b' ')
}

/// The other notes of a command other than `SET` with all of its arguments.
pub(super) fn notes(table: &str, command: &str, arguments: &[Vec<u8>]) -> Vec<Note> {
    let on = |key: &[u8], effect| (Some(Row::new(table, key)), effect);
    let each = |keys: &[Vec<u8>], effect: Effect| -> Vec<Note> {
        keys.iter().map(|key| on(key, effect.clone())).collect()
    };
    let field = |key: &[u8], name: &[u8], value: Option<&[u8]>| {
        (Some(Row::new(table, key).item(name)), Effect::put(value, None))
    };
    match (command, arguments) {
        ("SETEX" | "PSETEX", [key, time, value]) => {
            let unit = if command == "SETEX" { "EX" } else { "PX" };
            vec![on(key, Effect::put(Some(value), ttl(unit, time)))]
        }
        ("GETSET", [key, value]) => {
            vec![on(key, Effect::put(Some(value), None)), on(key, Effect::Decide)]
        }
        ("GETDEL", [key]) => {
            vec![on(key, Effect::Remove(Removal::Written)), on(key, Effect::Decide)]
        }
        ("DEL" | "UNLINK", keys) => each(keys, Effect::Remove(Removal::IfFound)),
        ("MERIDIAN.DEL", [key, ..]) => vec![on(key, Effect::Remove(Removal::IfFound))],
        (_, [key, time]) if is_one_of(EXPIRING, command) && !is_in_future(command, time) => {
            vec![on(key, Effect::Remove(Removal::IfFound))]
        }
        ("MSET", pairs) => {
            let pairs = pairs.as_chunks().0.iter();
            pairs.map(|[key, value]| on(key, Effect::put(Some(value), None))).collect()
        }
        ("HSET" | "HMSET" | "HSETNX", [key, pairs @ ..]) => {
            pairs.as_chunks().0.iter().map(|[name, value]| field(key, name, Some(value))).collect()
        }
        ("ZADD", [key, pairs @ ..]) if pairs.first().is_some_and(|it| is_score(it)) => {
            let (row, pairs) = (Row::new(table, key), pairs.as_chunks().0.iter());
            pairs.map(|[score, name]| (Some(row.item(name)), Effect::score(score))).collect()
        }
        ("HDEL" | "ZREM" | "SREM", [key, names @ ..]) => {
            names.iter().map(|name| field(key, name, None)).collect()
        }
        ("PERSIST", [key]) => vec![on(key, Effect::Expire(None))],
        (_, [key, time, ..]) if is_one_of(EXPIRING, command) => {
            vec![on(key, Effect::Expire(ttl(command, time).or(Some(Duration::ZERO))))]
        }
        ("GETEX", [key, unit, time @ ..]) => {
            let unit = String::from_utf8_lossy(unit).to_ascii_uppercase();
            vec![on(key, Effect::Expire(time.first().and_then(|time| ttl(&unit, time))))]
        }
        (_, [key, rest @ ..]) if is_one_of(REWRITING, command) => {
            vec![on(key, Effect::rewrite(&described(command, rest), None))]
        }
        ("ZADD" | "LSET", [key, ..]) | ("BITOP" | "COPY", [_, key, ..]) => {
            vec![on(key, Effect::Unknown)]
        }
        ("ZUNIONSTORE" | "ZINTERSTORE" | "ZDIFFSTORE" | "ZRANGESTORE", [key, ..]) => {
            vec![on(key, Effect::Unknown)]
        }
        ("MERIDIAN.FIELD", [_, verb, key, ..]) if verb.eq_ignore_ascii_case(b"ZADD") => {
            vec![on(key, Effect::Unknown)]
        }
        ("RENAME" | "RENAMENX", keys) => each(keys, Effect::Unknown),
        (_, [key, ..]) if is_one_of(TAKING, command) => vec![on(key, Effect::Decide)],
        ("BLPOP" | "BRPOP" | "BZPOPMIN" | "BZPOPMAX", [keys @ .., _]) => each(keys, Effect::Decide),
        ("LMPOP" | "ZMPOP", keys) | ("BLMPOP" | "BZMPOP", [_, keys @ ..]) => {
            each(counted(keys), Effect::Decide)
        }
        ("XREADGROUP", _) => {
            let streams = arguments.rsplit(|it| it.eq_ignore_ascii_case(b"STREAMS")).next();
            each(streams.map_or(&[][..], |it| &it[..it.len() / 2]), Effect::Decide)
        }
        _ => Vec::new(),
    }
}

/// The notes of a write whose result the reply or the kept arguments do not show.
pub(super) fn unknown(
    table: &str,
    command: &str,
    arguments: &[Vec<u8>],
    is_cut: bool,
) -> Vec<Note> {
    let step = if command == "MSETNX" { 2 } else { usize::MAX };
    match is_cut && (arguments.is_empty() || is_one_of(LISTING_KEYS, command)) {
        true => vec![(None, Effect::Unknown)],
        false => {
            let keys = arguments.iter().step_by(step);
            keys.map(|key| (Some(Row::new(table, key)), Effect::Unknown)).collect()
        }
    }
}

/// The notes of `EVAL` or `EVALSHA`.
pub(super) fn script(
    table: &str,
    command: &str,
    arguments: &[Vec<u8>],
    scripts: &mut Scripts,
) -> Vec<Note> {
    let Some((script, rest)) = arguments.split_first() else {
        return vec![(None, Effect::Unknown)];
    };
    let script = if command == "EVAL" { scripts.load(script) } else { scripts.named(script) };
    let keys = counted(rest);
    let lacks_keys = rest.first().and_then(|count| number(count)) != Some(keys.len() as u64);
    let reach = if lacks_keys { Reach::AnyKey } else { script.reach };
    let rows = keys.iter().map(|key| Some(Row::new(table, key)));
    let rows = rows.chain((reach == Reach::AnyKey).then_some(None));
    // The script may protect itself against a second run. A retry may send its source or its hash.
    let update = script.may_apply_again.then(|| {
        let row = Row::new(table, keys.first().map_or(b"(a script)", |key| &key[..]));
        (Some(row), Effect::step(&described("EVAL", rest), Again::Unknown))
    });
    let notes = rows.map(|row| (row, Effect::Unknown)).chain(update);
    notes.filter(|_| reach != Reach::Nothing).collect()
}

/// The keys that follow their number.
fn counted(arguments: &[Vec<u8>]) -> &[Vec<u8>] {
    let Some((count, rest)) = arguments.split_first() else { return &[] };
    let count = number(count).and_then(|it| usize::try_from(it).ok());
    &rest[..count.unwrap_or(0).min(rest.len())]
}

fn is_in_future(command: &str, time: &[u8]) -> bool {
    ttl(command, time).is_some_and(|it| !it.is_zero())
}

fn is_score(text: &[u8]) -> bool {
    std::str::from_utf8(text).is_ok_and(|it| it.parse::<f64>().is_ok())
}

/// `unit` is an option such as `PXAT`, or a command such as `EXPIRE`.
pub(super) fn ttl(unit: &str, time: &[u8]) -> Option<Duration> {
    let millis = number(time)?.saturating_mul(if unit.starts_with('P') { 1 } else { 1_000 });
    Some(if unit.ends_with("AT") { until(millis) } else { Duration::from_millis(millis) })
}
