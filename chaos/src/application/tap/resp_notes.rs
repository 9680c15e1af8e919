//! What Redis commands assign, remove, update and decide, for the journal.
//!
//! A command that is neither matched here nor has a [`Class`] may do anything to any key.

use std::time::Duration;

use super::resp::{database, is_one_of};
use super::resp_commands::{Class, changes_nothing, may_apply_again};
use super::resp_frame::number;
use super::script::{Reach, Scripts};
use crate::application::grants::{Row, until};
use crate::application::journal::{Adds, Again, Effect, Note, Removal, Type};

/// Whether the further arguments of a long command make no difference to its notes.
pub(super) fn only_adds(command: &str) -> bool {
    Class::Adds.has(command) || is_one_of("PFADD XADD", command)
}

/// The type that a command's assignments and additions have.
fn type_of(command: &str) -> Type {
    match command.as_bytes() {
        b"SADD" | b"SMOVE" => Type::Set,
        b"PFADD" => Type::HyperLogLog,
        b"XADD" => Type::Stream,
        [b'Z', ..] => Type::SortedSet,
        [b'L' | b'R', ..] | [b'B', b'L' | b'R', ..] => Type::List,
        _ => Type::Value,
    }
}

/// The increments, new elements and pops of a command.
pub(super) fn updates(table: &str, command: &str, arguments: &[Vec<u8>]) -> Vec<Note> {
    use Again::{Applies, Nothing, Unknown};
    let Some((key, rest)) = arguments.split_first() else { return Vec::new() };
    let text = |words: &[Vec<u8>]| described(command, words);
    let has = |word: &str| rest.iter().any(|it| it.eq_ignore_ascii_case(word.as_bytes()));
    let needs_value =
        is_one_of("LPUSHX RPUSHX LINSERT", command) || command == "XADD" && has("NOMKSTREAM");
    let adds = if needs_value { Adds::ToValue } else { Adds::Yes };
    let addition = |words: &[Vec<u8>], again| {
        Effect::update(&text(words), adds, again)
            .of_type(type_of(command), command.starts_with('H'))
    };
    let add = |row, again| vec![(Some(row), addition(rest, again))];
    let step =
        |key: &[u8], again| vec![(Some(Row::new(table, key)), Effect::step(&text(rest), again))];
    let row = || Row::new(table, key);
    match (command, rest) {
        _ if Class::Adds.has(command) || command == "LINSERT" => add(row(), Applies),
        ("LMOVE" | "RPOPLPUSH", [to, ..]) => {
            [step(key, Applies), add(Row::new(table, to), Nothing)].concat()
        }
        ("BLMOVE" | "BRPOPLPUSH", [to, ..]) => {
            [step(key, Unknown), add(Row::new(table, to), Nothing)].concat()
        }
        ("SMOVE", [to, member]) if to != key => add(Row::new(table, to).item(member), Nothing),
        ("MERIDIAN.BINCRBY" | "MERIDIAN.BDECRBY", _) => {
            vec![(Some(row()), Effect::bounded(&text(rest)))]
        }
        _ if Class::Steps.has(command) => step(key, Applies),
        _ if Class::Blocks.has(command) => step(key, Unknown),
        ("HINCRBY" | "HINCRBYFLOAT", [name, _]) | ("ZINCRBY", [_, name]) => {
            add(row().item(name), Applies)
        }
        ("SADD", members) => {
            let note = |it| addition(std::slice::from_ref(it), Nothing);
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
            let again = if may_apply_again(&verb) { Applies } else { Nothing };
            let effect = match adds_to_field(&verb) {
                true => addition(rest, again).of_type(type_of(&verb), true),
                false if again == Applies => Effect::step(&text(rest), again),
                false => return Vec::new(),
            };
            vec![(Some(field), effect)]
        }
        _ => Vec::new(),
    }
}

fn adds_to_field(verb: &str) -> bool {
    Class::Adds.has(verb) || Class::Merges.has(verb)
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
    let field = |key: &[u8], name: &[u8], value: Option<&[u8]>| {
        (Some(Row::new(table, key).item(name)), Effect::put(value, None).of_type(Type::Value, true))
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
        ("DEL" | "UNLINK", keys) => {
            keys.iter().map(|key| on(key, Effect::Remove(Removal::IfFound))).collect()
        }
        ("MERIDIAN.DEL", [key, ..]) => vec![on(key, Effect::Remove(Removal::IfFound))],
        (_, [key, time]) if Class::Expires.has(command) && !is_in_future(command, time) => {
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
        (_, [key, time, ..]) if Class::Expires.has(command) => {
            vec![on(key, Effect::expire(ttl(command, time).or(Some(Duration::ZERO))))]
        }
        ("GETEX", [key, unit, time @ ..]) => {
            let unit = String::from_utf8_lossy(unit).to_ascii_uppercase();
            match time.first().and_then(|time| ttl(&unit, time)) {
                Some(Duration::ZERO) => vec![on(key, Effect::Remove(Removal::IfFound))],
                ttl => vec![on(key, Effect::Expire(ttl))],
            }
        }
        _ => indirect(table, command, arguments),
    }
}

/// Likewise for the commands whose result depends on what their keys hold.
fn indirect(table: &str, command: &str, arguments: &[Vec<u8>]) -> Vec<Note> {
    let on = |key: &[u8], effect| (Some(Row::new(table, key)), effect);
    let each = |keys: &[Vec<u8>], effect: Effect| -> Vec<Note> {
        keys.iter().map(|key| on(key, effect.clone())).collect()
    };
    let options = arguments.get(1..).unwrap_or_default();
    let find = |word: &str| options.iter().position(|it| it.eq_ignore_ascii_case(word.as_bytes()));
    let after = |word| options.get(find(word)? + 1);
    let removal = if type_of(command) == Type::List { Removal::Popped } else { Removal::Partial };
    // `updates` notes the second run, also of a command that is too long to keep.
    let pop = |keys| Effect::pop(None, removal).into_iter().flat_map(|it| each(keys, it)).collect();
    match (command, arguments) {
        ("BITFIELD", _) if find("SET").or(find("INCRBY")).is_none() => Vec::new(),
        (_, [key, rest @ ..]) if Class::Rewrites.has(command) => {
            vec![on(key, Effect::rewrite(&described(command, rest), None))]
        }
        ("SMOVE", [from, to, _]) if from == to => vec![on(from, Effect::Decide)],
        ("SMOVE", [key, _, member]) => {
            let removal = (Some(Row::new(table, key).item(member)), Effect::put(None, None));
            vec![on(key, Effect::Decide), removal]
        }
        ("MOVE", [key, to]) => {
            let copy = (Some(Row::new(&database(to), key)), Effect::Unknown);
            vec![on(key, Effect::Remove(Removal::Written)), on(key, Effect::Decide), copy]
        }
        ("COPY", [_, key, ..]) => {
            let to = after("DB").map_or_else(|| table.to_owned(), |it| database(it));
            vec![(Some(Row::new(&to, key)), Effect::Unknown)]
        }
        (_, [key, ..]) if Class::Stores.has(command) => vec![on(key, Effect::Unknown)],
        ("BITOP" | "XGROUP", [_, rest @ ..]) => each(&rest[..rest.len().min(1)], Effect::Unknown),
        ("SORT", _) => Vec::from_iter(after("STORE").map(|key| on(key, Effect::Unknown))),
        ("MERIDIAN.FIELD", [_, verb, key, ..]) => {
            let verb = String::from_utf8_lossy(verb).to_ascii_uppercase();
            let is_modelled = changes_nothing(&verb) || adds_to_field(&verb);
            Vec::from_iter((!is_modelled).then(|| on(key, Effect::Unknown)))
        }
        ("RENAME" | "RENAMENX", keys) => each(keys, Effect::Unknown),
        ("XCLAIM" | "XAUTOCLAIM", [key, ..]) => vec![on(key, Effect::Decide)],
        ("XADD", _) if find("MAXLEN").or(find("MINID")).is_none() => Vec::new(),
        (_, [key, ..]) if Class::Trims.has(command) || command == "XADD" => {
            vec![on(key, Effect::Remove(Removal::Partial))]
        }
        (_, [_, ..]) if Class::Takes.has(command) => pop(&arguments[..1]),
        ("BLPOP" | "BRPOP" | "BZPOPMIN" | "BZPOPMAX", [keys @ .., _]) => pop(keys),
        ("LMPOP" | "ZMPOP", keys) | ("BLMPOP" | "BZMPOP", [_, keys @ ..]) => pop(counted(keys)),
        ("XREADGROUP", _) => {
            let streams = arguments.rsplit(|it| it.eq_ignore_ascii_case(b"STREAMS")).next();
            each(streams.map_or(&[][..], |it| &it[..it.len() / 2]), Effect::Decide)
        }
        _ if Class::Adds.has(command) || Class::Merges.has(command) => Vec::new(),
        // Acknowledgements merge, and the journal follows truncations separately.
        ("GETEX" | "XACK" | "FLUSHDB" | "FLUSHALL", _) => Vec::new(),
        _ => vec![(None, Effect::Unknown)],
    }
}

/// The notes of a write whose result the reply or the kept arguments do not show.
pub(super) fn unknown(
    table: &str,
    command: &str,
    arguments: &[Vec<u8>],
    is_cut: bool,
) -> Vec<Note> {
    let has_several = Class::SeveralKeys.has(command);
    let step = match command {
        "MSETNX" => 2,
        _ if has_several => 1,
        _ => usize::MAX,
    };
    match command == "MOVE" || is_cut && (arguments.is_empty() || has_several) {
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
