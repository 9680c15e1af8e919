//! Converts a Redis HyperLogLog, which is a string there. Both systems have 16,384 registers, so the
//! estimate carries over. Their hash functions differ, so an item that is added again counts again.

use bytes::Bytes;
use meridian_crdt::typed::{Registers, SKETCH_ROWS};

const REGISTERS: usize = 1 << 14;
const HEADER_BYTES: usize = 16;

/// The number and the encoded registers of each row that is in use; `None` for any other string.
pub(super) fn rows(value: &[u8]) -> Option<Vec<(u8, Bytes)>> {
    let (header, body) = value.split_at_checked(HEADER_BYTES)?;
    let registers = match header.strip_prefix(b"HYLL")? {
        [0, ..] if body.len() == REGISTERS * 6 / 8 => dense(body),
        [1, ..] => sparse(body)?,
        _ => return None,
    };
    let rows = (0..=u8::MAX).zip(registers.chunks(REGISTERS / SKETCH_ROWS));
    let is_used = |ranks: &[u8]| ranks.iter().any(|rank| *rank > 0);
    // An empty sketch exists through its first row.
    let used = rows.filter(|(row, ranks)| is_used(ranks) || *row == 0 && !is_used(&registers));
    used.map(|(row, ranks)| Some((row, encode(ranks)?))).collect()
}

/// A version byte, then six bits for each register, starting at the highest bit.
fn encode(ranks: &[u8]) -> Option<Bytes> {
    let mut row = Registers::default().to_bytes()[..1].to_vec();
    for four in ranks.chunks(4) {
        let bits = four.iter().fold(0_u32, |bits, rank| (bits << 6) | u32::from(*rank));
        row.extend(&bits.to_be_bytes()[1..]);
    }
    Registers::from_bytes(&row).is_ok().then(|| row.into())
}

/// Six bits for each register, starting at the lowest bit.
fn dense(body: &[u8]) -> Vec<u8> {
    let four = |three: &[u8]| {
        let bits = u32::from_le_bytes([three[0], three[1], three[2], 0]);
        [0, 6, 12, 18].map(|shift| (bits >> shift).to_le_bytes()[0] & 0x3f)
    };
    body.as_chunks::<3>().0.iter().flat_map(|it| four(it)).collect()
}

/// Runs: `00llllll` and `01llllll llllllll` of zeros, and `1rrrrrll` of a rank. Each number is stored
/// minus one.
fn sparse(body: &[u8]) -> Option<Vec<u8>> {
    let (mut registers, mut bytes) = (Vec::new(), body.iter().copied());
    while let Some(byte) = bytes.next().filter(|_| registers.len() <= REGISTERS) {
        let (rank, length) = match byte >> 6 {
            0 => (0, u16::from(byte)),
            1 => (0, u16::from_be_bytes([byte & 0x3f, bytes.next()?])),
            _ => (((byte >> 2) & 0x1f) + 1, u16::from(byte & 3)),
        };
        registers.resize(registers.len() + usize::from(length) + 1, rank);
    }
    (registers.len() == REGISTERS).then_some(registers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_sketch_is_converted() {
        let sketch = |body: &[u8]| rows(&[b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0", body].concat());
        // 256 zeros, one register of rank 3, and 16,127 zeros.
        let converted = sketch(b"\x40\xff\x88\x7e\xfe").unwrap();
        assert_eq!(converted.iter().map(|(row, _)| *row).collect::<Vec<_>>(), [1]);
        assert_eq!(sketch(b"\x7f\xff"), Some(vec![(0, Registers::default().to_bytes())]));
        for body in [&b""[..], b"\x7f", b"\x7f\xfe", b"\x7f\xff\x00", b"\x7f\xff\x7f\xff\x00"] {
            assert_eq!(sketch(body), None, "{body:?}");
        }
    }
}
