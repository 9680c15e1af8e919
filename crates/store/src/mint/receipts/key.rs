//! The key of a receipt: period, token, table and write ID.
//!
//! The period comes from the time in the ID, so the lookup of a new ID falls behind all but the newest
//! SSTables. The token follows, so a vnode has one range of keys in each period, on every ring.

use meridian_types::{Millis, TableId, Token, WriteId};

use crate::mint::write_ids::Name;

pub(super) const KEY_BYTES: usize = 32;

/// A period lasts about eight seconds.
const PERIOD_BITS: u32 = 13;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Key {
    /// 0 for an ID without a time.
    pub(super) period: u32,
    /// The top 64 bits.
    pub(super) token: u64,
    pub(super) table: TableId,
    pub(super) id: [u8; 16],
}

impl Key {
    pub(super) fn of((id, table, token): Name) -> Self {
        let period = time_of(id).map_or(0, |time| time.0 >> PERIOD_BITS);
        let period = u32::try_from(period).unwrap_or(0);
        Self { period, token: token.high(), table, id: id.to_bytes() }
    }

    /// The lowest key of a token in a period.
    pub(super) const fn first(period: u32, token: u64) -> Self {
        Self { period, token, table: TableId(0), id: [0; 16] }
    }

    /// The highest key of a period.
    pub(super) const fn last(period: u32) -> Self {
        Self { period, token: u64::MAX, table: TableId(u32::MAX), id: [u8::MAX; 16] }
    }

    pub(super) fn to_bytes(self) -> [u8; KEY_BYTES] {
        let mut key = [0; KEY_BYTES];
        key[..4].copy_from_slice(&self.period.to_be_bytes());
        key[4..12].copy_from_slice(&self.token.to_be_bytes());
        key[12..16].copy_from_slice(&self.table.0.to_be_bytes());
        key[16..].copy_from_slice(&self.id);
        key
    }

    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let (period, rest) = bytes.split_first_chunk()?;
        let (token, rest) = rest.split_first_chunk()?;
        let (table, id) = rest.split_first_chunk()?;
        Some(Self {
            period: u32::from_be_bytes(*period),
            token: u64::from_be_bytes(*token),
            table: TableId(u32::from_be_bytes(*table)),
            id: id.try_into().ok()?,
        })
    }

    /// Version 1 has the ID, the table and the token.
    pub(super) fn parse_version_1(bytes: &[u8]) -> Option<Self> {
        let (id, rest) = bytes.split_first_chunk()?;
        let (table, token) = rest.split_first_chunk()?;
        let token = whole_token(u64::from_be_bytes(token.try_into().ok()?));
        Some(Self::of((WriteId::from_bytes(*id), TableId(u32::from_be_bytes(*table)), token)))
    }
}

/// The lowest token with these top 64 bits.
pub(super) fn whole_token(high: u64) -> Token {
    Token(u128::from(high) << 64)
}

/// The client's time in a UUID of version 7.
fn time_of(id: WriteId) -> Option<Millis> {
    let head = u64::from_be_bytes(*id.to_bytes().first_chunk()?);
    (head & 0xf000 == 0x7000).then_some(Millis(head >> 16))
}
