//! Reads the separate values that the first release kept in registers; see
//! `docs/formats/register.md`.

use bytes::Bytes;
use meridian_register::KeyState;
use meridian_service::ReadValue;
use meridian_types::varint::{DecodeError, Reader};
use meridian_types::{Hlc, Millis};

use super::decision::is_separate;

const VERSION: u8 = 1;

/// An expiry follows the timestamp.
const EXPIRES: u8 = 0x01;

/// A register's separate value, unless it has none or that has expired.
pub(crate) fn separate_value(
    state: &KeyState,
    now: Millis,
) -> Result<Option<ReadValue>, DecodeError> {
    let value = state.value.as_ref().filter(|_| is_separate(state)).map(decode).transpose()?;
    Ok(value.filter(|it| it.expires.is_none_or(|at| now < at)))
}

fn decode(bytes: &Bytes) -> Result<ReadValue, DecodeError> {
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
    Ok(ReadValue { stamp, expires, value: bytes.slice(reader.position()..) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        for (expires, bytes) in [
            (Some(Millis(300)), &[1, 1, 0, 0, 0, 0, 0, 0, 0, 5, 0xac, 2, b'v'][..]),
            (None, &[1, 0, 0, 0, 0, 0, 0, 0, 0, 5, b'v']),
        ] {
            let value = ReadValue { stamp: Hlc(5), expires, value: "v".into() };
            assert_eq!(decode(&Bytes::copy_from_slice(bytes)), Ok(value));
        }
        for damaged in [&b""[..], b"\x02\0\0\0\0\0\0\0\0\0", b"\x01\x02\0\0\0\0\0\0\0\0"] {
            decode(&Bytes::copy_from_slice(damaged)).unwrap_err();
        }
    }
}
