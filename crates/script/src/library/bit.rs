//! `bit`: operations on signed 32-bit integers.

use mlua::{Result, Variadic};

use super::Library;
use crate::number;

type Binary = fn(u32, u32) -> u32;

/// A number modulo 2^32.
fn bits(n: f64) -> u32 {
    u32::try_from(number::truncate(n.round_ties_even().rem_euclid(2f64.powi(32)))).unwrap_or(0)
}

pub(super) fn install(library: &Library<'_>) -> Result<()> {
    library.add("tobit", |_, _, n: f64| Ok(bits(n).cast_signed()))?;
    library.add("bnot", |_, _, n: f64| Ok(!bits(n).cast_signed()))?;
    library.add("bswap", |_, _, n: f64| Ok(bits(n).swap_bytes().cast_signed()))?;
    let folds: [(&str, Binary); 3] =
        [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, fold) in folds {
        library.add(name, move |_, _, (first, rest): (f64, Variadic<f64>)| {
            Ok(rest.iter().copied().map(bits).fold(bits(first), fold).cast_signed())
        })?;
    }
    let shifts: [(&str, Binary); 5] = [
        ("lshift", u32::wrapping_shl),
        ("rshift", u32::wrapping_shr),
        ("arshift", |n, by| n.cast_signed().wrapping_shr(by).cast_unsigned()),
        ("rol", u32::rotate_left),
        ("ror", u32::rotate_right),
    ];
    for (name, shift) in shifts {
        library.add(name, move |_, _, (n, by): (f64, f64)| {
            Ok(shift(bits(n), bits(by)).cast_signed())
        })?;
    }
    library.add("tohex", |_, _, (n, digits): (f64, Option<f64>)| {
        let digits = digits.map_or(8, |digits| bits(digits).cast_signed());
        let text = if digits < 0 { format!("{:08X}", bits(n)) } else { format!("{:08x}", bits(n)) };
        Ok(text[8 - digits.unsigned_abs().min(8) as usize..].to_owned())
    })
}
