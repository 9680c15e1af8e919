//! The bit commands.

use meridian_service::RequestError;

use super::{Desk, Understood, integer};
use crate::resp::action::{Action, Work};
use crate::resp::args::Args;
use crate::resp::bitmap::{Access, BitRange, Field, Operator, Overflow};
use crate::resp::error::CommandError;
use crate::resp::frame::number;
use crate::resp::keys::{Bits, KeyWork, StringWork};

fn refused(why: &str) -> CommandError {
    CommandError::Refused(why.to_owned())
}

fn run(desk: &Desk<'_>, work: StringWork) -> Understood {
    Ok(Action::Run(Work::Key(KeyWork::String(desk.place(), work))))
}

fn on_key(desk: &Desk<'_>, args: Args<'_>, bits: Bits) -> Understood {
    // Checked before the value grows.
    let length = bits.written_length().unwrap_or(0);
    desk.options.limits.data.check_value(length).map_err(RequestError::from)?;
    run(desk, StringWork::Bits(args.bytes(1), bits))
}

/// The value whose name is the `n`th argument.
fn choice<T: Copy>(args: Args<'_>, n: usize, names: &[(&str, T)]) -> Option<T> {
    names.iter().find(|(name, _)| args.is(n, name)).map(|(_, value)| *value)
}

/// An offset in units of so many bits. Redis allows 32 bits of offset.
fn offset(text: &[u8], unit: u8) -> Result<usize, CommandError> {
    let bits = number(text).and_then(|it| u32::try_from(it).ok()?.checked_mul(unit.into()));
    bits.map(|bits| bits as usize)
        .ok_or_else(|| refused("bit offset is not an integer or out of range"))
}

fn one_bit(desk: &Desk<'_>, args: Args<'_>, access: Access) -> Understood {
    let field = Field { offset: offset(args.get(2), 1)?, width: 1, is_signed: false };
    on_key(desk, args, Bits::One(field, access))
}

pub(super) fn getbit(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    one_bit(desk, args, Access::Get)
}

pub(super) fn setbit(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let bit = choice(args, 3, &[("0", 0), ("1", 1)]);
    let bit = bit.ok_or_else(|| refused("bit is not an integer or out of range"))?;
    one_bit(desk, args, Access::Set(bit, Overflow::Wrap))
}

/// `[start [end [BYTE | BIT]]]` from `n` on.
fn range(args: Args<'_>, n: usize) -> Result<BitRange, CommandError> {
    let index = |n| (n < args.len()).then(|| integer(args, n)).transpose();
    let in_bits = match args.len() - n {
        0..=2 => Some(false),
        3 => choice(args, n + 2, &[("BYTE", false), ("BIT", true)]),
        _ => None,
    };
    let (start, end) = (index(n)?.unwrap_or(0), index(n + 1)?);
    Ok(BitRange { start, end, in_bits: in_bits.ok_or(CommandError::Syntax)? })
}

pub(super) fn bitcount(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    if args.len() == 3 {
        return Err(CommandError::Syntax);
    }
    on_key(desk, args, Bits::Count(range(args, 2)?))
}

pub(super) fn bitpos(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    match integer(args, 2)? {
        bit @ (0 | 1) => on_key(desk, args, Bits::Position(bit == 1, range(args, 3)?)),
        _ => Err(refused("The bit argument must be 1 or 0.")),
    }
}

pub(super) fn bitop(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    use Operator::{And, Not, Or, Xor};
    let operator = choice(args, 1, &[("AND", And), ("OR", Or), ("XOR", Xor), ("NOT", Not)]);
    let operator = operator.ok_or(CommandError::Syntax)?;
    if operator == Not && args.len() != 4 {
        return Err(refused("BITOP NOT must be called with a single source key."));
    }
    run(desk, StringWork::Combine(operator, args.bytes(2), args.from(3).collect()))
}

/// `type offset` from `n` on. An offset that starts with `#` counts fields of that type.
fn field(args: Args<'_>, n: usize) -> Result<Field, CommandError> {
    let width = |digits, most| {
        number(digits).and_then(|it| u8::try_from(it).ok()).filter(|it| (1..=most).contains(it))
    };
    let (is_signed, width) = match args.get(n) {
        [b'i', digits @ ..] => (true, width(digits, 64)),
        [b'u', digits @ ..] => (false, width(digits, 63)),
        _ => (false, None),
    };
    let width =
        width.ok_or_else(|| refused("Invalid bitfield type; use i1 to i64 or u1 to u63"))?;
    let offset = match args.get(n + 1) {
        [b'#', index @ ..] => offset(index, width)?,
        bits => offset(bits, 1)?,
    };
    Ok(Field { offset, width: width.into(), is_signed })
}

fn fields(args: Args<'_>) -> Result<Bits, CommandError> {
    let (mut all, mut overflow, mut n) = (Vec::new(), Overflow::Wrap, 2);
    while n < args.len() {
        let words = choice(args, n, &[("OVERFLOW", 2), ("GET", 3), ("SET", 4), ("INCRBY", 4)]);
        let words = words.filter(|words| n + words <= args.len()).ok_or(CommandError::Syntax)?;
        if args.is(n, "OVERFLOW") {
            use Overflow::{Fail, Saturate, Wrap};
            let named = choice(args, n + 1, &[("WRAP", Wrap), ("SAT", Saturate), ("FAIL", Fail)]);
            overflow = named.ok_or_else(|| refused("Invalid OVERFLOW type specified"))?;
        } else {
            let field = field(args, n + 1)?;
            let access = match () {
                () if args.is(n, "GET") => Access::Get,
                () if args.is(n, "SET") => Access::Set(integer(args, n + 3)?, overflow),
                () => Access::Add(integer(args, n + 3)?, overflow),
            };
            all.push((field, access));
        }
        n += words;
    }
    Ok(Bits::Fields(all))
}

pub(super) fn bitfield(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    on_key(desk, args, fields(args)?)
}

pub(super) fn bitfield_ro(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let bits = fields(args)?;
    if bits.written_length().is_some() {
        return Err(refused("BITFIELD_RO only supports the GET subcommand"));
    }
    on_key(desk, args, bits)
}
