//! The encoding of a value in a register; see `docs/formats/register.md`.

use bytes::Bytes;
use meridian_service::ReadValue;
use meridian_types::varint::{DecodeError, Reader, put_u64};
use meridian_types::{Hlc, Millis};

const VERSION: u8 = 1;

/// An expiry follows the timestamp.
const EXPIRES: u8 = 0x01;

/// A value with its times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cell {
    /// The write time, by the writer's clock.
    pub(crate) stamp: Hlc,
    pub(crate) expires: Option<Millis>,
    pub(crate) value: Bytes,
}

impl From<Cell> for ReadValue {
    fn from(Cell { stamp, expires, value }: Cell) -> Self {
        Self { value, stamp, expires }
    }
}

impl Cell {
    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut out = Vec::with_capacity(20 + self.value.len());
        out.push(VERSION);
        out.push(if self.expires.is_some() { EXPIRES } else { 0 });
        out.extend_from_slice(&self.stamp.0.to_be_bytes());
        if let Some(at) = self.expires {
            put_u64(&mut out, at.0);
        }
        out.extend_from_slice(&self.value);
        out.into()
    }

    pub(crate) fn from_bytes(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        match reader.u8("value of a register")? {
            VERSION => {}
            version => {
                return Err(DecodeError::UnknownVersion { what: "value of a register", version });
            }
        }
        let flags = reader.u8("flags of a register's value")?;
        if flags & !EXPIRES != 0 {
            return Err(reader.invalid("flags of a register's value"));
        }
        let stamp = Hlc(reader.fixed_u64("timestamp of a register's value")?);
        let expires = match flags & EXPIRES {
            0 => None,
            _ => Some(Millis(reader.u64("expiry of a register's value")?)),
        };
        Ok(Self { stamp, expires, value: bytes.slice(reader.position()..) })
    }

    /// Whether a reader sees it at this time.
    pub(crate) fn is_visible(&self, now: Millis) -> bool {
        self.expires.is_none_or(|at| now < at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let cell = Cell { stamp: Hlc(5), expires: Some(Millis(300)), value: "v".into() };
        let forever = Cell { expires: None, ..cell.clone() };
        for (cell, expected) in [
            (cell, &[1, 1, 0, 0, 0, 0, 0, 0, 0, 5, 0xac, 2, b'v'][..]),
            (forever, &[1, 0, 0, 0, 0, 0, 0, 0, 0, 5, b'v']),
        ] {
            assert_eq!(cell.to_bytes(), expected);
            assert_eq!(Cell::from_bytes(&cell.to_bytes()), Ok(cell));
        }
        for damaged in [&b""[..], b"\x02\0\0\0\0\0\0\0\0\0", b"\x01\x02\0\0\0\0\0\0\0\0"] {
            assert!(Cell::from_bytes(&Bytes::copy_from_slice(damaged)).is_err());
        }
    }
}
