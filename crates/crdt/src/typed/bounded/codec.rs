//! The stored form of a bounded counter (`docs/formats/typed-rows.md`).

use bytes::Bytes;
use meridian_types::Millis;
use meridian_types::varint::{DecodeError, Reader, put_u64};

use super::Counter;
use super::pool::{Account, Pool};
use super::sharing::Claim;
use crate::Dot;

const VERSION: u8 = 1;
const WHAT: &str = "bounded counter";

/// A total has at most 64 bits more than this, so that no sum of a row's totals overflows.
const HIGH_BITS: u32 = 40;

impl Counter {
    /// The canonical bytes of a counter that exists.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut out = Vec::with_capacity(96);
        out.push(VERSION);
        put_u64(&mut out, self.pools.len() as u64);
        for Pool { id, origins, bound, totals } in &self.pools {
            out.extend_from_slice(&id.to_be_bytes());
            out.extend_from_slice(&bound.to_be_bytes());
            put_u64(&mut out, origins.len() as u64);
            origins.iter().for_each(|dot| dot.encode(&mut out));
            put_u64(&mut out, totals.len() as u64);
            for ((from, to), total) in totals {
                put_u64(&mut out, from.0.into());
                put_u64(&mut out, to.0.into());
                put_total(&mut out, *total);
            }
        }
        if let Some(Claim { taken, round, dc, amount, since }) = self.claim {
            put_total(&mut out, taken);
            for number in [round, Account::from(dc).0.into(), amount, since.0] {
                put_u64(&mut out, number);
            }
        }
        out.into()
    }

    /// Reverses [`Self::to_bytes`].
    ///
    /// # Errors
    /// No counter has these bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let version = reader.u8(WHAT)?;
        if version != VERSION {
            return Err(DecodeError::UnknownVersion { what: WHAT, version });
        }
        let pools = sorted(&mut reader, pool, |pool| pool.id)?;
        if pools.is_empty() {
            return Err(reader.invalid(WHAT));
        }
        let claim = (reader.remaining() > 0).then(|| claim(&mut reader)).transpose()?;
        reader.finish().map(|()| Self { pools, claim })
    }
}

fn put_total(out: &mut Vec<u8>, total: i128) {
    for half in total.to_be_bytes().as_chunks().0 {
        put_u64(out, u64::from_be_bytes(*half));
    }
}

fn total(reader: &mut Reader<'_>) -> Result<i128, DecodeError> {
    match (reader.u64(WHAT)?, reader.u64(WHAT)?) {
        (high, low) if high >> HIGH_BITS == 0 => Ok(i128::from(high) << 64 | i128::from(low)),
        _ => Err(reader.invalid(WHAT)),
    }
}

/// Reads a list whose keys must rise.
fn sorted<T, K: Ord>(
    reader: &mut Reader<'_>,
    read: fn(&mut Reader<'_>) -> Result<T, DecodeError>,
    key: fn(&T) -> K,
) -> Result<Vec<T>, DecodeError> {
    let count = reader.count(4, WHAT)?;
    let all = (0..count).map(|_| read(reader)).collect::<Result<Vec<T>, _>>()?;
    if all.is_sorted_by(|a, b| key(a) < key(b)) { Ok(all) } else { Err(reader.invalid(WHAT)) }
}

fn pool(reader: &mut Reader<'_>) -> Result<Pool, DecodeError> {
    Ok(Pool {
        id: reader.fixed_u64(WHAT)?,
        bound: reader.fixed_u64(WHAT)?.cast_signed(),
        origins: sorted(reader, Dot::decode, |dot| *dot)?,
        totals: sorted(
            reader,
            |it| Ok(((Account(it.u32(WHAT)?), Account(it.u32(WHAT)?)), total(it)?)),
            |(route, _)| *route,
        )?,
    })
}

fn claim(reader: &mut Reader<'_>) -> Result<Claim, DecodeError> {
    Ok(Claim {
        taken: total(reader)?,
        round: reader.u64(WHAT)?,
        dc: Account(reader.u32(WHAT)?).dc().ok_or_else(|| reader.invalid(WHAT))?,
        amount: reader.u64(WHAT)?,
        since: Millis(reader.u64(WHAT)?),
    })
}
