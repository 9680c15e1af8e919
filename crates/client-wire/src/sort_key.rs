//! Encodes tuples as bytes that sort like the tuples, in the format of FoundationDB's tuple layer.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;

const BYTES: u8 = 0x01;
const TEXT: u8 = 0x02;
/// The tag of an integer is this plus or minus its number of bytes.
const ZERO: u8 = 0x14;
const FLOAT: u8 = 0x21;
const FALSE: u8 = 0x26;
const TRUE: u8 = 0x27;
/// Follows a zero byte that does not end its string.
const ESCAPE: u8 = 0xff;
const SIGN: u64 = 1 << 63;

/// A sort key made of numbers, times and strings. All clients and the CLI encode it alike.
///
/// Parts are compared from left to right. Different types do not interleave: every integer sorts
/// before every float. A time is its Unix milliseconds as an integer.
///
/// ```
/// # use meridian_client_wire::SortKey;
/// assert!(SortKey::of("order").with(9) < SortKey::of("order").with(10));
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct SortKey {
    bytes: Vec<u8>,
    has_rounded_time: bool,
}

impl PartialEq for SortKey {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for SortKey {}

impl PartialOrd for SortKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for SortKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.bytes.cmp(&other.bytes)
    }
}

impl Hash for SortKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.bytes.hash(state);
    }
}

/// One part of a [`SortKey`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum SortKeyPart {
    /// A byte string.
    Bytes(Bytes),
    /// A string.
    Text(String),
    /// An integer or a time.
    Integer(i64),
    /// An integer above [`i64::MAX`].
    Unsigned(u64),
    /// A float.
    Float(f64),
    /// A boolean.
    Bool(bool),
    /// The Unix milliseconds of a time that had finer digits. It decodes as [`Self::Integer`].
    RoundedTime(i64),
}

impl SortKey {
    /// The empty tuple.
    pub fn new() -> Self {
        Self::default()
    }

    /// A tuple of one part.
    pub fn of(part: impl Into<SortKeyPart>) -> Self {
        Self::new().with(part)
    }

    /// Appends a part.
    pub fn with(mut self, part: impl Into<SortKeyPart>) -> Self {
        self.push(&part.into());
        self
    }

    /// Whether it has a time that was rounded, so that other times give the same key.
    #[must_use]
    pub const fn has_rounded_time(&self) -> bool {
        self.has_rounded_time
    }

    /// The parts of a sort key, or `None` if it is not an encoded tuple.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Vec<SortKeyPart>> {
        let (mut rest, mut parts, mut encoded) = (bytes, Vec::new(), Self::new());
        while !rest.is_empty() {
            let part = take_part(&mut rest)?;
            encoded.push(&part);
            parts.push(part);
        }
        // The parts of a padded integer would name another item.
        (encoded.bytes == bytes).then_some(parts)
    }

    fn push(&mut self, part: &SortKeyPart) {
        match part {
            SortKeyPart::Bytes(bytes) => self.push_string(BYTES, bytes),
            SortKeyPart::Text(text) => self.push_string(TEXT, text.as_bytes()),
            SortKeyPart::Integer(number) => self.push_integer(*number < 0, number.unsigned_abs()),
            SortKeyPart::RoundedTime(millis) => {
                self.has_rounded_time = true;
                self.push(&SortKeyPart::Integer(*millis));
            }
            SortKeyPart::Unsigned(number) => self.push_integer(false, *number),
            SortKeyPart::Float(number) => {
                let flipped = if number.is_sign_negative() { u64::MAX } else { SIGN };
                self.bytes.push(FLOAT);
                self.bytes.extend((number.to_bits() ^ flipped).to_be_bytes());
            }
            SortKeyPart::Bool(value) => self.bytes.push(if *value { TRUE } else { FALSE }),
        }
    }

    fn push_string(&mut self, tag: u8, bytes: &[u8]) {
        self.bytes.push(tag);
        for &byte in bytes {
            self.bytes.push(byte);
            self.bytes.extend((byte == 0).then_some(ESCAPE));
        }
        self.bytes.push(0);
    }

    fn push_integer(&mut self, is_negative: bool, magnitude: u64) {
        let length = (0..8_u8).find(|bytes| magnitude >> (8 * bytes) == 0).unwrap_or(8);
        let (tag, bits) =
            if is_negative { (ZERO - length, !magnitude) } else { (ZERO + length, magnitude) };
        self.bytes.push(tag);
        self.bytes.extend(&bits.to_be_bytes()[usize::from(8 - length)..]);
    }
}

fn take_part(rest: &mut &[u8]) -> Option<SortKeyPart> {
    Some(match *rest.split_off_first()? {
        BYTES => SortKeyPart::Bytes(take_string(rest)?.into()),
        TEXT => SortKeyPart::Text(String::from_utf8(take_string(rest)?).ok()?),
        FLOAT => {
            let bits = take_bits(rest, 8, 0)?;
            f64::from_bits(if bits & SIGN == 0 { !bits } else { bits ^ SIGN }).into()
        }
        tag @ (FALSE | TRUE) => (tag == TRUE).into(),
        tag if tag.abs_diff(ZERO) > 8 => return None,
        tag @ ZERO.. => take_bits(rest, tag - ZERO, 0)?.into(),
        tag => 0_i64.checked_sub_unsigned(!take_bits(rest, ZERO - tag, u64::MAX)?)?.into(),
    })
}

/// Reads a big-endian number. `padding` supplies its higher bytes.
fn take_bits(rest: &mut &[u8], length: u8, padding: u64) -> Option<u64> {
    let bytes = rest.split_off(..usize::from(length))?;
    Some(bytes.iter().fold(padding, |bits, &byte| bits << 8 | u64::from(byte)))
}

fn take_string(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        let byte = *rest.split_off_first()?;
        if byte == 0 {
            let Some(more) = rest.strip_prefix(&[ESCAPE]) else { return Some(bytes) };
            *rest = more;
        }
        bytes.push(byte);
    }
}

impl From<SortKey> for Bytes {
    fn from(key: SortKey) -> Self {
        key.bytes.into()
    }
}

macro_rules! parts {
    ($($type:ty => $variant:ident),*) => {
        $(impl From<$type> for SortKeyPart {
            fn from(value: $type) -> Self {
                Self::$variant(value.into())
            }
        })*
    };
}

parts!(Bytes => Bytes, &str => Text, String => Text, f64 => Float, bool => Bool);
parts!(i32 => Integer, u32 => Integer, i64 => Integer);

impl From<u64> for SortKeyPart {
    fn from(number: u64) -> Self {
        i64::try_from(number).map_or(Self::Unsigned(number), Self::Integer)
    }
}

impl From<SystemTime> for SortKeyPart {
    /// Rounds down to milliseconds.
    fn from(time: SystemTime) -> Self {
        let saturated = |millis: u128| i64::try_from(millis).unwrap_or(i64::MAX);
        let (millis, distance) = match time.duration_since(UNIX_EPOCH) {
            Ok(since) => (saturated(since.as_millis()), since),
            Err(it) => (-saturated(it.duration().as_nanos().div_ceil(1_000_000)), it.duration()),
        };
        match distance.subsec_nanos() % 1_000_000 {
            0 => Self::Integer(millis),
            _ => Self::RoundedTime(millis),
        }
    }
}
