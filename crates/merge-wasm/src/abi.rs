//! How values go into a module and come out: version 1.
//!
//! A list of values is their number and then, for each, its length and its bytes; numbers are 32 bits,
//! little-endian. An answer is a place and a length in the module's memory, as one 64-bit number: the place
//! in the upper half. [`REFUSED`] instead says that the module does not take the values.
//!
//! Modules are stored and outlive versions of this program: this never changes, another version is added.

use bytes::Bytes;
use meridian_merge::MergeFault;

/// The version of the interface that a module's `meridian_abi` must name.
pub const ABI_VERSION: i32 = 1;

/// The answer of a module that does not take the values.
const REFUSED: i64 = -1;

/// Length of [`write_list`]'s text.
pub(crate) fn list_bytes(values: &[Bytes]) -> usize {
    values.iter().fold(4, |sum, value| sum.saturating_add(4).saturating_add(value.len()))
}

/// Writes a list of values that was measured to fit.
pub(crate) fn write_list(values: &[Bytes], out: &mut Vec<u8>) {
    // Input is limited to far less than 32 bits can count.
    let number = |length: usize| u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes();
    out.extend(number(values.len()));
    for value in values {
        out.extend(number(value.len()));
        out.extend_from_slice(value);
    }
}

/// Reads a list of values that a module gave: exactly one list, nothing behind it.
pub(crate) fn read_list(list: &Bytes) -> Result<Vec<Bytes>, MergeFault> {
    let cut = || MergeFault::BadAnswer("the value list is truncated".into());
    let mut at = 0;
    let number = |at: &mut usize| {
        let bytes = list.get(*at..*at + 4)?;
        *at += 4;
        Some(u32::from_le_bytes(bytes.try_into().ok()?) as usize)
    };
    let count = number(&mut at).ok_or_else(cut)?;
    let mut values = Vec::new();
    for _ in 0..count {
        let length = number(&mut at).ok_or_else(cut)?;
        let end = at.checked_add(length).filter(|&end| end <= list.len()).ok_or_else(cut)?;
        values.push(list.slice(at..end));
        at = end;
    }
    match at == list.len() {
        true => Ok(values),
        false => Err(MergeFault::BadAnswer("the value list has trailing bytes".into())),
    }
}

/// Where an answer is: its place and its length. `None`: the module refused.
pub(crate) fn unpack(answer: i64) -> Option<(usize, usize)> {
    let bits = answer.cast_unsigned();
    // Each half is 32 bits.
    (answer != REFUSED).then_some(((bits >> 32) as usize, (bits & 0xffff_ffff) as usize))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_these_bytes_for_ever() {
        let values = ["a", "", "bc"].map(Bytes::from);
        let mut list = Vec::new();
        write_list(&values, &mut list);
        assert_eq!(list, b"\x03\0\0\0\x01\0\0\0a\0\0\0\0\x02\0\0\0bc");
        assert_eq!(list.len(), list_bytes(&values));
        assert_eq!(read_list(&list.into()).unwrap(), values);
    }

    #[test]
    fn lists_that_are_cut_or_too_long_are_refused() {
        let list = Bytes::from_static(b"\x02\0\0\0\x01\0\0\0a\x02\0\0\0bc");
        assert!(read_list(&list).is_ok());
        for end in 0..list.len() {
            assert!(read_list(&list.slice(..end)).is_err(), "{end}");
        }
        assert!(read_list(&Bytes::from([&list[..], b"x"].concat())).is_err());
        assert!(read_list(&Bytes::from_static(&[0xff; 12])).is_err(), "claims no memory");
    }
}
