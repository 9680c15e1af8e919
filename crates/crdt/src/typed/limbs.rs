//! Limbs numbers of any precision.

use std::fmt;

use meridian_types::varint::{DecodeError, Reader, put_u64};
use smallvec::SmallVec;

const DIGITS: usize = 18;
pub(super) const BASE: i64 = 10_i64.pow(18);
/// The highest and lowest limb position. Every finite double fits, and so does any sum of them.
const MAX_POSITION: i64 = 30;
/// The most digits after the point that a parsed number may have.
const MAX_SCALE: i64 = 400;
/// The encoding packs the limb count below the position.
const MAX_LIMBS: u64 = 64;
pub(super) const WHAT: &str = "decimal";

/// A decimal number of any precision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Limbs {
    /// The power of [`BASE`] of the first limb; 0 for zero.
    low: i64,
    // INVARIANT: least significant first, of one sign, below `BASE`, and nonzero at both ends.
    limbs: SmallVec<i64, 2>,
}

impl From<i128> for Limbs {
    fn from(mut rest: i128) -> Self {
        let mut limbs = SmallVec::new();
        while rest.unsigned_abs() >= BASE.unsigned_abs().into() {
            limbs.push(i64::try_from(rest % i128::from(BASE)).unwrap_or_default());
            rest /= i128::from(BASE);
        }
        limbs.push(i64::try_from(rest).unwrap_or_default());
        Self::trimmed(0, limbs)
    }
}

impl Limbs {
    /// The number, if it is whole and has at most one limb.
    pub(super) fn to_small(&self) -> Option<i64> {
        match (self.low, &self.limbs[..]) {
            (_, []) => Some(0),
            (0, [only]) => Some(*only),
            _ => None,
        }
    }

    /// Parses a finite number in the range of a double, with an optional exponent.
    pub(super) fn parse(text: &str) -> Option<Self> {
        text.parse::<f64>().ok().filter(|float| float.is_finite())?;
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let sign = if mantissa.starts_with('-') { -1 } else { 1 };
        let mantissa = mantissa.trim_start_matches(['-', '+']);
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let scale = i64::try_from(fraction.len()).ok()? - i64::from(exponent.parse::<i32>().ok()?);
        if scale > MAX_SCALE {
            return None;
        }
        let (low, zeros) = ((-scale).div_euclid(DIGITS as i64), (-scale).rem_euclid(DIGITS as i64));
        let digits = [whole, fraction, &"0".repeat(usize::try_from(zeros).ok()?)].concat();
        let limb = |chunk: &[u8]| chunk.iter().fold(0, |n, it| n * 10 + i64::from(it - b'0'));
        let limbs = digits.as_bytes().rchunks(DIGITS).map(|chunk| sign * limb(chunk));
        Some(Self::trimmed(low, limbs.collect()))
    }

    fn trimmed(mut low: i64, mut limbs: SmallVec<i64, 2>) -> Self {
        while limbs.last() == Some(&0) {
            limbs.pop();
        }
        while limbs.first() == Some(&0) {
            limbs.remove(0);
            low += 1;
        }
        Self { low: if limbs.is_empty() { 0 } else { low }, limbs }
    }

    /// The position above the highest limb.
    fn end(&self) -> i64 {
        self.low + self.limbs.len() as i64
    }

    fn limb(&self, position: i64) -> i64 {
        let at = usize::try_from(position - self.low).ok();
        at.and_then(|at| self.limbs.get(at)).copied().unwrap_or_default()
    }

    pub(super) fn plus_times(&self, other: &Self, factor: i64) -> Self {
        let low = self.low.min(other.low);
        let (mut limbs, mut carry) = (SmallVec::<i64, 2>::new(), 0);
        for position in low..self.end().max(other.end()) {
            let sum = self.limb(position) + factor * other.limb(position) + carry;
            limbs.push(sum % BASE);
            carry = sum / BASE;
        }
        limbs.push(carry);
        // The highest limb decides the sign; the others borrow from above until they share it.
        let sign = limbs.iter().rfind(|limb| **limb != 0).map_or(0, |limb| limb.signum());
        let mut borrowed = 0;
        for limb in &mut limbs {
            *limb -= borrowed;
            borrowed = if *limb * sign < 0 { sign } else { 0 };
            *limb += borrowed * BASE;
        }
        Self::trimmed(low, limbs)
    }

    /// The number, if it is whole and fits.
    pub(super) fn to_whole(&self) -> Option<i128> {
        if self.low < 0 {
            return None;
        }
        (0..self.end()).rev().try_fold(0_i128, |high, position| {
            high.checked_mul(BASE.into())?.checked_add(self.limb(position).into())
        })
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, zigzag(self.low) * MAX_LIMBS + self.limbs.len() as u64);
        self.limbs.iter().for_each(|limb| put_u64(out, zigzag(*limb)));
    }

    /// Reads what follows the first varint.
    pub(super) fn decode(reader: &mut Reader<'_>, header: u64) -> Result<Self, DecodeError> {
        let mut read = Self { low: unzigzag(header / MAX_LIMBS), limbs: SmallVec::new() };
        for _ in 0..header % MAX_LIMBS {
            read.limbs.push(unzigzag(reader.u64(WHAT)?));
        }
        let is_trimmed = match read.limbs[..] {
            [] => read.low == 0,
            [0, ..] | [.., 0] => false,
            _ => true,
        };
        let magnitudes = if read.limbs.last() < Some(&0) { 1 - BASE..1 } else { 0..BASE };
        let is_sound = read.low >= -MAX_POSITION
            && read.end() <= MAX_POSITION
            && read.limbs.iter().all(|limb| magnitudes.contains(limb))
            && is_trimmed;
        if is_sound { Ok(read) } else { Err(reader.invalid(WHAT)) }
    }
}

/// Prints every digit, with no exponent and no trailing zeros, as Redis prints a float.
impl fmt::Display for Limbs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.limbs.first().is_some_and(|limb| *limb < 0) {
            f.write_str("-")?;
        }
        let top = (self.end() - 1).max(0);
        write!(f, "{}", self.limb(top).abs())?;
        for position in (self.low.min(0)..top).rev() {
            let digits = format!("{:0DIGITS$}", self.limb(position).abs());
            let is_last_decimal = position < 0 && position == self.low;
            f.write_str(if position == -1 { "." } else { "" })?;
            f.write_str(if is_last_decimal { digits.trim_end_matches('0') } else { &digits })?;
        }
        Ok(())
    }
}

pub(super) fn zigzag(n: i64) -> u64 {
    ((n << 1) ^ (n >> 63)).cast_unsigned()
}

pub(super) fn unzigzag(n: u64) -> i64 {
    (n >> 1).cast_signed() ^ -(n & 1).cast_signed()
}
