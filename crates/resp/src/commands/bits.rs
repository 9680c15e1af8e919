//! The bit commands.

use super::bitmap;
use super::bitmap::{Access, BitRange, Field, Operator, Overflow};
use super::prelude::*;
use crate::codec::frame::number;

/// An offset in units of so many bits. Redis allows 32 bits of offset.
fn offset(text: &[u8], unit: u8) -> Result<usize> {
    let bits = number(text).and_then(|it| u32::try_from(it).ok()?.checked_mul(unit.into()));
    bits.map(|bits| bits as usize)
        .ok_or_else(|| refused("bit offset is not an integer or out of range"))
}

/// `[start [end [BYTE | BIT]]]` from `n` on.
fn range(args: Args<'_>, n: usize) -> Result<BitRange> {
    let index = |n| (n < args.len()).then(|| args.integer(n)).transpose();
    let in_bits = match args.len() - n {
        0..=2 => Some(false),
        3 => args.choice(n + 2, &[("BYTE", false), ("BIT", true)]),
        _ => None,
    };
    let (start, end) = (index(n)?.unwrap_or(0), index(n + 1)?);
    Ok(BitRange { start, end, in_bits: in_bits.ok_or(CommandError::Syntax)? })
}

/// `type offset` from `n` on. An offset that starts with `#` counts fields of that type.
fn field(args: Args<'_>, n: usize) -> Result<Field> {
    let width = |digits, most| {
        number(digits).and_then(|it| u8::try_from(it).ok()).filter(|it| (1..=most).contains(it))
    };
    let (is_signed, width) = match args.get(n) {
        [b'i', digits @ ..] => (true, width(digits, 64)),
        [b'u', digits @ ..] => (false, width(digits, 63)),
        _ => (false, None),
    };
    let width = width.ok_or_else(|| {
        refused(
            "Invalid bitfield type. Use something like i16 u8. Note that u64 is not \
             supported but i64 is.",
        )
    })?;
    let offset = match args.get(n + 1) {
        [b'#', index @ ..] => offset(index, width)?,
        bits => offset(bits, 1)?,
    };
    Ok(Field { offset, width: width.into(), is_signed })
}

fn read_bits(
    key: Bytes,
    reply: impl FnOnce(Option<Bytes>) -> Reply + Send + Sync + 'static,
) -> Parsed {
    Plan::on_key(key, Flags::NONE, async move |db, key| db.get(&key).await.map(reply)).into()
}

pub(super) fn bitcount(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    if args.len() == 3 {
        return Err(CommandError::Syntax);
    }
    let range = range(args, 2)?;
    read_bits(args.bytes(1), move |value| {
        Reply::count(bitmap::count(&value.unwrap_or_default(), range))
    })
}

pub(super) fn bitpos(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let bit @ (0 | 1) = args.integer(2)? else {
        return Err(refused("The bit argument must be 1 or 0."));
    };
    let range = range(args, 3)?;
    read_bits(args.bytes(1), move |value| {
        let position = match value {
            Some(value) => bitmap::position(&value, bit == 1, range),
            None => (bit == 0).then_some(0),
        };
        position.map_or(Reply::Integer(-1), Reply::count)
    })
}

fn one_bit(cx: &Ctx<'_>, args: Args<'_>, access: Access) -> Parsed {
    let field = Field { offset: offset(args.get(2), 1)?, width: 1, is_signed: false };
    access_fields(cx, args.bytes(1), vec![(field, access)], |mut replies| replies.swap_remove(0))
}

pub(super) fn getbit(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    one_bit(cx, args, Access::Get)
}

pub(super) fn setbit(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let bit = args.choice(3, &[("0", 0), ("1", 1)]);
    // Redis reports an invalid offset first.
    let action = one_bit(cx, args, Access::Set(bit.unwrap_or(0), Overflow::Wrap))?;
    bit.map(|_| action).ok_or_else(|| refused("bit is not an integer or out of range"))
}

fn fields(args: Args<'_>) -> Result<Vec<(Field, Access)>> {
    let (mut all, mut overflow, mut n) = (Vec::new(), Overflow::Wrap, 2);
    while n < args.len() {
        let words = args.choice(n, &[("OVERFLOW", 2), ("GET", 3), ("SET", 4), ("INCRBY", 4)]);
        let words = words.filter(|words| n + words <= args.len()).ok_or(CommandError::Syntax)?;
        if args.is(n, "OVERFLOW") {
            use Overflow::{Fail, Saturate, Wrap};
            let named = args.choice(n + 1, &[("WRAP", Wrap), ("SAT", Saturate), ("FAIL", Fail)]);
            overflow = named.ok_or_else(|| refused("Invalid OVERFLOW type specified"))?;
        } else {
            let field = field(args, n + 1)?;
            let access = match () {
                () if args.is(n, "GET") => Access::Get,
                () if args.is(n, "SET") => Access::Set(args.integer(n + 3)?, overflow),
                () => Access::Add(args.integer(n + 3)?, overflow),
            };
            all.push((field, access));
        }
        n += words;
    }
    Ok(all)
}

pub(super) fn bitfield(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    access_fields(cx, args.bytes(1), fields(args)?, Reply::Array)
}

pub(super) fn bitfield_ro(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let fields = fields(args)?;
    if fields.iter().any(|(_, access)| *access != Access::Get) {
        return Err(refused("BITFIELD_RO only supports the GET subcommand"));
    }
    access_fields(cx, args.bytes(1), fields, Reply::Array)
}

fn access_fields(
    cx: &Ctx<'_>,
    key: Bytes,
    fields: Vec<(Field, Access)>,
    reply: fn(Vec<Reply>) -> Reply,
) -> Parsed {
    let written = fields.iter().filter(|(_, access)| *access != Access::Get);
    let Some(length) = written.map(|(field, _)| field.bytes_needed()).max() else {
        return read_bits(key, move |value| {
            let value = value.unwrap_or_default();
            reply(fields.iter().map(|(field, _)| Reply::Integer(field.get(&value))).collect())
        });
    };
    // Checked before the value grows.
    cx.limits().check_value(length).map_err(RequestError::from)?;
    Plan::on_key(key, Flags::UPDATE, async move |db, key| {
        let (db, mut attempts) = (db.pinned(), 0);
        loop {
            let (guard, old) = (db.guard(&key).await?, db.get(&key).await?);
            let mut new = old.as_deref().unwrap_or_default().to_vec();
            new.resize(new.len().max(length), 0);
            let mut is_changed = old.as_ref().map(Bytes::len) != Some(new.len());
            let results = fields.iter().map(|(field, access)| {
                let (before, result) = (field.get(&new), field.access(&mut new, *access));
                is_changed |= before != field.get(&new);
                result
            });
            let reply = reply(results.map(|it| it.map_or(Reply::Null, Reply::Integer)).collect());
            // A write that changes nothing could still replace one of another datacenter.
            if !is_changed {
                return Ok(reply);
            }
            let expiry = if old.is_some() { Expiry::Keep } else { Expiry::TableDefault };
            let write = vec![put(db, &key, new, expiry)];
            if db.write_if_unchanged(&key, &guard, write).await?.is_some() {
                return Ok(reply);
            }
            db.back_off(&mut attempts).await?;
        }
    })
    .into()
}

pub(super) fn bitop(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    use Operator::{And, Not, Or, Xor};
    let operator = args.choice(1, &[("AND", And), ("OR", Or), ("XOR", Xor), ("NOT", Not)]);
    let operator = operator.ok_or(CommandError::Syntax)?;
    if operator == Not && args.len() != 4 {
        return Err(refused("BITOP NOT must be called with a single source key."));
    }
    Plan::on_keys(args.from(2).collect(), Flags::UPDATE, async move |db, keys| {
        let (destination, sources, mut attempts) = (&keys[0], &keys[1..], 0);
        loop {
            let (db, guard) = db.guard_if_read(destination, sources).await?;
            let mut result = None;
            for key in sources {
                result = Some(operator.apply(result, &db.get(key).await?.unwrap_or_default()));
            }
            let result = result.unwrap_or_default();
            let length = result.len();
            let write = match length {
                0 => db.target().delete(destination.clone()),
                _ => put(db, destination, result, Expiry::TableDefault),
            };
            if db.write_if_unchanged(destination, &guard, vec![write]).await?.is_some() {
                return Ok(Reply::count(length));
            }
            db.back_off(&mut attempts).await?;
        }
    })
    .into()
}

fn put(db: Db<'_>, key: &Bytes, value: Vec<u8>, expiry: Expiry) -> Request {
    Request::Put(db.target().put(put_item(key.clone(), Some(value.into()), expiry), None))
}
