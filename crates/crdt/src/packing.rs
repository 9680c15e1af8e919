//! Encodes counter ranges with Exp-Golomb codes, for tokens with many small gaps.
//!
//! A range takes at least two bits here and two bytes in a row. A code without such a minimum would
//! let a few bytes of a request decode to megabytes before they are authenticated.

use meridian_types::varint::{DecodeError, Reader, put_u64};

use crate::CounterSet;

/// The highest order of a code. Order `k` spends at least `k + 1` bits on a number.
const MAX_ORDER: u8 = 7;

const WHAT: &str = "packed counter ranges";

/// Appends the number of ranges, the orders for their distances and lengths, and the codes.
pub(crate) fn pack(counters: &CounterSet, out: &mut Vec<u8>) {
    let best_order = |field: usize| {
        let bits =
            |order| counters.steps().map(|it| u64::from(code_bits(it[field], order))).sum::<u64>();
        (0..=MAX_ORDER).min_by_key(|order| bits(*order)).unwrap_or(0)
    };
    let orders = [best_order(0), best_order(1)];
    put_u64(out, counters.ranges().len() as u64);
    out.extend_from_slice(&orders);
    let mut unused = 0;
    for (number, order) in counters.steps().flat_map(|step| step.into_iter().zip(orders)) {
        let code = code(number, order);
        for at in (0..code_bits(number, order)).rev() {
            if unused == 0 {
                out.push(0);
                unused = u8::BITS;
            }
            unused -= 1;
            let last = out.len() - 1;
            out[last] |= u8::from(code.unbounded_shr(at) & 1 == 1) << unused;
        }
    }
}

pub(crate) fn unpack(reader: &mut Reader<'_>) -> Result<CounterSet, DecodeError> {
    let count = reader.u64(WHAT)?;
    let orders = [reader.u8(WHAT)?, reader.u8(WHAT)?];
    let fits = |count: &usize| count / 4 <= reader.remaining();
    let count = usize::try_from(count).ok().filter(fits).ok_or_else(|| reader.invalid(WHAT))?;
    let mut bits = BitReader::default();
    CounterSet::from_steps(reader, count, |reader| {
        Ok([bits.number(reader, orders[0])?, bits.number(reader, orders[1])?])
    })
}

fn code(number: u64, order: u8) -> u128 {
    u128::from(number) + (1 << order)
}

/// The length of a code, with the leading zeros that announce it.
fn code_bits(number: u64, order: u8) -> u32 {
    2 * code(number, order).ilog2() + 1 - u32::from(order)
}

/// Reads bits, the highest of each byte first.
#[derive(Default)]
struct BitReader {
    byte: u8,
    unread: u32,
}

impl BitReader {
    fn bit(&mut self, reader: &mut Reader<'_>) -> Result<bool, DecodeError> {
        if self.unread == 0 {
            (self.byte, self.unread) = (reader.u8(WHAT)?, u8::BITS);
        }
        self.unread -= 1;
        Ok((self.byte >> self.unread) & 1 == 1)
    }

    fn number(&mut self, reader: &mut Reader<'_>, order: u8) -> Result<u64, DecodeError> {
        let mut width = u32::from(order);
        while width <= u64::BITS && !self.bit(reader)? {
            width += 1;
        }
        if order > MAX_ORDER || width > u64::BITS {
            return Err(reader.invalid(WHAT));
        }
        let mut code = 1_u128;
        for _ in 0..width {
            code = (code << 1) | u128::from(self.bit(reader)?);
        }
        u64::try_from(code - (1 << order)).ok().ok_or_else(|| reader.invalid(WHAT))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn packed(counters: impl IntoIterator<Item = u64>) -> (CounterSet, Vec<u8>) {
        let (mut set, mut out) = (CounterSet::default(), Vec::new());
        counters.into_iter().for_each(|counter| _ = set.insert(counter));
        pack(&set, &mut out);
        (set, out)
    }

    #[test]
    fn the_bytes_are_those_of_the_format_page() {
        assert_eq!(packed([1, 2, 3, 4, 7, 9, 10]).1, [3, 0, 1, 0b1010_1010, 0b1011_1000]);
        assert_eq!(packed([2, 5, 8, 11]).1, [4, 1, 0, 0b1111_1111, 0b1111_0000]);
    }

    proptest! {
        #[test]
        fn counters_of_any_size_round_trip(numbers in vec((any::<u64>(), 0..64_u32), 0..40)) {
            for is_mirrored in [false, true] {
                let counter = |&(n, shift): &(u64, u32)| {
                    if is_mirrored { !(n >> shift) } else { n >> shift }.max(1)
                };
                let (set, bytes) = packed(numbers.iter().map(counter));
                let mut reader = Reader::new(&bytes);
                prop_assert_eq!(unpack(&mut reader), Ok(set));
                prop_assert_eq!(reader.finish(), Ok(()));
            }
        }

        #[test]
        fn arbitrary_bytes_hold_at_most_four_ranges_each(
            bytes in vec(prop_oneof![0..9_u8, Just(0), Just(255), any::<u8>()], 0..40),
        ) {
            if let Ok(set) = unpack(&mut Reader::new(&bytes)) {
                prop_assert!(set.ranges().len() <= 4 * bytes.len());
            }
        }
    }
}
