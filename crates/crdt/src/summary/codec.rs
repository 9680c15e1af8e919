//! The encoding of a summary: `docs/formats/rows.md`.

use bytes::Bytes;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};
use meridian_types::{Hlc, Millis};

use super::{Extent, MergedValue, Summary};
use crate::{Context, Delta, DotSet};

const VERSION: u8 = 1;
const WHAT: &str = "summary of a row";

impl Summary {
    /// Its bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        out.extend_from_slice(&self.digest.to_be_bytes());
        put_bytes(&mut out, &self.seen.to_bytes());
        put_bytes(&mut out, &self.writes.to_bytes());
        put_optional(&mut out, self.replaced.as_ref(), |out, it| put_bytes(out, &it.to_bytes()));
        put_u64(&mut out, self.extent.values as u64);
        put_u64(&mut out, self.extent.bytes as u64);
        put_time(&mut out, None);
        put_u64(&mut out, self.ends.len() as u64);
        for entry in self.ends.iter().cloned() {
            put_bytes(&mut out, &Delta { entry, context: Context::default() }.to_bytes());
        }
        put_optional(&mut out, self.merged.as_ref(), |out, merged| {
            out.extend_from_slice(&merged.function.to_be_bytes());
            put_bytes(out, &merged.listed.to_bytes());
            out.extend_from_slice(&merged.stamp.0.to_be_bytes());
            put_time(out, merged.expires);
            put_time(out, merged.until);
            put_bytes(out, &merged.dots);
            put_bytes(out, &merged.value);
        });
        out
    }

    /// Reads a summary back. Its value is a view into `bytes`.
    ///
    /// # Errors
    /// Bytes that no summary encodes to.
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, DecodeError> {
        let reader = &mut Reader::new(bytes);
        match reader.u8(WHAT)? {
            VERSION => {}
            version => return Err(DecodeError::UnknownVersion { what: WHAT, version }),
        }
        let digest =
            u128::from(reader.fixed_u64(WHAT)?) << 64 | u128::from(reader.fixed_u64(WHAT)?);
        let (seen, writes, replaced) = (dots(reader)?, dots(reader)?, optional(reader, dots)?);
        let extent = Extent { values: size(reader)?, bytes: size(reader)? };
        let _unused = time(reader)?;
        let end = |reader: &mut Reader<'_>| {
            let Delta { entry, context } = Delta::from_bytes(&reader.shared_bytes(bytes, WHAT)?)?;
            if context.is_empty() { Ok(entry) } else { Err(reader.invalid(WHAT)) }
        };
        let ends = (0..reader.count(1, WHAT)?).map(|_| end(reader)).collect::<Result<_, _>>()?;
        let merged = optional(reader, |reader| {
            Ok(MergedValue {
                function: reader.fixed_u64(WHAT)?,
                listed: dots(reader)?,
                stamp: Hlc(reader.fixed_u64(WHAT)?),
                expires: time(reader)?,
                until: time(reader)?,
                dots: reader.shared_bytes(bytes, WHAT)?,
                value: reader.shared_bytes(bytes, WHAT)?,
            })
        })?;
        if reader.remaining() > 0 {
            return Err(reader.invalid(WHAT));
        }
        Ok(Self { seen, digest, writes, replaced, extent, ends, merged })
    }
}

fn put_optional<T>(out: &mut Vec<u8>, value: Option<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    out.push(value.is_some().into());
    if let Some(value) = value {
        put(out, value);
    }
}

fn put_time(out: &mut Vec<u8>, time: Option<Millis>) {
    put_optional(out, time, |out, time| put_u64(out, time.0));
}

fn optional<'a, T>(
    reader: &mut Reader<'a>,
    read: impl FnOnce(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    match reader.u8(WHAT)? {
        0 => Ok(None),
        1 => read(reader).map(Some),
        _ => Err(reader.invalid(WHAT)),
    }
}

fn time(reader: &mut Reader<'_>) -> Result<Option<Millis>, DecodeError> {
    optional(reader, |reader| reader.u64(WHAT).map(Millis))
}

fn dots(reader: &mut Reader<'_>) -> Result<DotSet, DecodeError> {
    DotSet::from_bytes(reader.bytes(WHAT)?)
}

/// No row has 4 GiB, and so no sum of sizes overflows.
fn size(reader: &mut Reader<'_>) -> Result<usize, DecodeError> {
    let size = reader.u32(WHAT)?;
    Ok(size as usize)
}
