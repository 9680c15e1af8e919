//! HyperLogLog: about how many different items there were, in at most 12 KiB.
//!
//! An item's hash picks one of 16,384 registers and gives a rank; the register keeps the highest. The
//! registers lie in 64 rows, so that an item writes 193 bytes and not all of them, and a reader joins
//! what all siblings of all rows have.
//!
//! Flajolet et al., "HyperLogLog" (2007); the estimate is Ertl's, "New cardinality estimation
//! algorithms for HyperLogLog sketches" (2017), which needs no tables and no switch between ranges.
//! The standard error is 1.04 / √16384 = 0.81 %.

use bytes::Bytes;
use meridian_types::varint::DecodeError;
use xxhash_rust::xxh3::xxh3_64;

use crate::Entry;

const REGISTER_BITS: u32 = 14;
const REGISTERS: usize = 1 << REGISTER_BITS;
/// Registers of one row.
const ROW_REGISTERS: usize = 256;
/// The rows of a sketch.
pub const ROWS: usize = REGISTERS / ROW_REGISTERS;
/// The highest rank: one more than there are bits behind those that pick the register.
const MAX_RANK: usize = 64 - REGISTER_BITS as usize + 1;
const VERSION: u8 = 1;
const WHAT: &str = "registers";

/// The registers of one row of a sketch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registers([u8; ROW_REGISTERS]);

impl Default for Registers {
    fn default() -> Self {
        Self([0; ROW_REGISTERS])
    }
}

/// Where an item belongs, and its rank.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    /// The row.
    pub(super) row: u8,
    register: u8,
    rank: u8,
}

impl Place {
    #[expect(
        clippy::cast_possible_truncation,
        reason = "single bytes of the hash are what is meant"
    )]
    pub(super) fn of(item: &[u8]) -> Self {
        let hash = xxh3_64(item);
        let index = hash & (REGISTERS as u64 - 1);
        // A bit behind the last one ends the search.
        let rest = hash >> REGISTER_BITS | 1 << (64 - REGISTER_BITS);
        let rank = rest.trailing_zeros() as u8 + 1;
        Self { row: (index >> 8) as u8, register: index as u8, rank }
    }
}

impl Registers {
    /// What siblings make together: the highest of each register.
    ///
    /// # Errors
    /// A value that no registers encode to.
    pub fn of<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Result<Self, DecodeError> {
        let mut all = Self::default();
        for entry in entries {
            if let Some(value) = &entry.value {
                all.join(&Self::from_bytes(value)?);
            }
        }
        Ok(all)
    }

    /// Notes all that the same row of another sketch has noted; whether that changes anything.
    pub fn join(&mut self, other: &Self) -> bool {
        let is_news = self.0.iter().zip(&other.0).any(|(mine, theirs)| mine < theirs);
        self.0.iter_mut().zip(&other.0).for_each(|(mine, theirs)| *mine = *theirs.max(mine));
        is_news
    }

    /// Notes an item of this row; whether it changes anything.
    pub(super) fn observe(&mut self, place: Place) -> bool {
        let register = &mut self.0[usize::from(place.register)];
        let is_news = *register < place.rank;
        *register = place.rank.max(*register);
        is_news
    }

    /// The canonical bytes: 6 bits a register.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut out = vec![VERSION];
        for four in self.0.as_chunks::<4>().0 {
            let bits = four.iter().fold(0, |bits, register| bits << 6 | u32::from(*register));
            out.extend_from_slice(&bits.to_be_bytes()[1..]);
        }
        out.into()
    }

    /// Reads registers back.
    ///
    /// # Errors
    /// Bytes that no registers encode to.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (version, packed) =
            bytes.split_first().ok_or(DecodeError::Truncated { at: 0, what: WHAT })?;
        if *version != VERSION {
            return Err(DecodeError::UnknownVersion { what: WHAT, version: *version });
        }
        if packed.len() != ROW_REGISTERS * 3 / 4 {
            return Err(DecodeError::Invalid { at: 1, what: WHAT });
        }
        let mut all = Self::default();
        for (four, packed) in all.0.as_chunks_mut::<4>().0.iter_mut().zip(packed.as_chunks::<3>().0)
        {
            let bits = packed.iter().fold(0, |bits, byte| bits << 8 | u32::from(*byte));
            for (n, register) in four.iter_mut().rev().enumerate() {
                *register = (bits >> (6 * n) & 0x3f).to_le_bytes()[0];
            }
        }
        match all.0.iter().all(|register| usize::from(*register) <= MAX_RANK) {
            true => Ok(all),
            false => Err(DecodeError::Invalid { at: 1, what: WHAT }),
        }
    }
}

/// About how many different items were noted in these rows of one sketch. Rows that are not there
/// have seen nothing.
#[must_use]
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "an estimate that is rounded to a number of items"
)]
pub fn estimate<'a>(rows: impl IntoIterator<Item = &'a Registers>) -> u64 {
    /// 1 / (2 ln 2).
    const ALPHA: f64 = std::f64::consts::LOG2_E / 2.0;
    let mut ranks = [0_u32; MAX_RANK + 1];
    let mut missing = REGISTERS;
    for registers in rows.into_iter().take(ROWS) {
        registers.0.iter().for_each(|rank| ranks[usize::from(*rank)] += 1);
        missing -= ROW_REGISTERS;
    }
    let m = REGISTERS as f64;
    let share = |rank: usize| f64::from(ranks[rank]) / m;
    let mut z = m * tau(1.0 - share(MAX_RANK));
    for rank in (1..MAX_RANK).rev() {
        z = (z + f64::from(ranks[rank])) * 0.5;
    }
    z += m * sigma(share(0) + missing as f64 / m);
    (ALPHA * m * m / z).round() as u64
}

/// The part of the registers that have seen nothing.
fn sigma(mut x: f64) -> f64 {
    if x >= 1.0 {
        return f64::INFINITY;
    }
    let (mut y, mut z) = (1.0, x);
    loop {
        x *= x;
        let before = z;
        z += x * y;
        y += y;
        if z <= before {
            return z;
        }
    }
}

/// The part of those that are full.
fn tau(mut x: f64) -> f64 {
    if x <= 0.0 || x >= 1.0 {
        return 0.0;
    }
    let (mut y, mut z) = (1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let before = z;
        y *= 0.5;
        z -= (1.0 - x) * (1.0 - x) * y;
        if z >= before {
            return z / 3.0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_is_within_three_standard_errors() {
        let mut rows = vec![Registers::default(); ROWS];
        let mut noted = 0_u32;
        for goal in [0, 1, 10, 1_000, 20_000, 100_000, 1_000_000] {
            for item in noted..goal {
                let place = Place::of(&item.to_be_bytes());
                rows[usize::from(place.row)].observe(place);
            }
            noted = goal;
            let error = (estimate(&rows) as f64 - f64::from(goal)).abs();
            assert!(error <= 0.0081 * 3.0 * f64::from(goal), "{goal}: off by {error}");
        }
        let some = rows.iter().filter(|row| **row != Registers::default()).take(3);
        assert!(estimate(some) > 0, "rows that are not there have seen nothing");
    }

    #[test]
    fn registers_are_as_they_were_packed() {
        let mut registers = Registers::default();
        (0..5_000_u32).for_each(|item| _ = registers.observe(Place::of(&item.to_be_bytes())));
        assert_eq!(Registers::from_bytes(&registers.to_bytes()).as_ref(), Ok(&registers));
        let too_high = [&[VERSION][..], &[0xff; 192]].concat();
        assert!(Registers::from_bytes(&too_high).is_err());
    }
}
