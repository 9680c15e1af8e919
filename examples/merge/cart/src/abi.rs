//! The ABI between the node and the merge function. Copy this file unchanged.
//!
//! A value list is a count, then each value's length and bytes. Counts and lengths are 32 bits,
//! little-endian. A result packs an address and a length into 64 bits, or is -1 to reject the input.

/// The version of the interface.
#[unsafe(no_mangle)]
pub extern "C" fn meridian_abi() -> i32 {
    1
}

/// Allocates the input buffer. Each merge gets fresh memory, so nothing is freed.
#[unsafe(no_mangle)]
pub extern "C" fn alloc(length: usize) -> *mut u8 {
    vec![0; length].leak().as_mut_ptr()
}

/// Merges the siblings that lie at `place`.
///
/// # Safety
/// `length` bytes at `place` were written by the node, in memory that `alloc` gave.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn merge(place: *const u8, length: usize) -> i64 {
    // SAFETY: the caller promises it.
    let input = unsafe { std::slice::from_raw_parts(place, length) };
    match read_list(input).and_then(|siblings| super::merge(&siblings)) {
        Some(merged) => answer(merged),
        None => -1,
    }
}

/// The samples, as a list.
#[unsafe(no_mangle)]
pub extern "C" fn samples() -> i64 {
    let samples = super::samples();
    let mut list = (samples.len() as u32).to_le_bytes().to_vec();
    for sample in samples {
        list.extend((sample.len() as u32).to_le_bytes());
        list.extend(sample.as_bytes());
    }
    answer(list)
}

fn read_list(input: &[u8]) -> Option<Vec<&[u8]>> {
    let (count, mut rest) = input.split_first_chunk()?;
    let mut values = Vec::new();
    for _ in 0..u32::from_le_bytes(*count) {
        let (length, behind) = rest.split_first_chunk()?;
        let (value, behind) = behind.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        values.push(value);
        rest = behind;
    }
    Some(values)
}

fn answer(bytes: Vec<u8>) -> i64 {
    let bytes = bytes.leak();
    ((bytes.as_ptr() as u64) << 32 | bytes.len() as u64) as i64
}
