//! Finds when a key expired as a whole.

use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::typed::Kind;
use meridian_crdt::typed::label::{self, PassedDeadlines};
use meridian_crdt::{DecodeError, VnodeClock};
use meridian_lsm::Snapshot;
use meridian_types::Millis;

use super::skip_cleared::Walk;
use super::table::Table;
use crate::error::StoreError;
use crate::vnode::recent_dots::RecentDots;

enum Unreadable {
    Row(StoreError),
    Value(DecodeError),
}

impl From<DecodeError> for Unreadable {
    fn from(cause: DecodeError) -> Self {
        Self::Value(cause)
    }
}

/// The deadline after `since` that leaves a key missing at `now`. `head` is its first stored key.
pub(crate) fn expired_at(
    (recent, table): (&RecentDots, &Table),
    moment @ (_, snapshot): (&VnodeClock, &Snapshot),
    head: &[u8],
    (since, now): (Millis, Millis),
) -> Result<Option<Millis>, StoreError> {
    let first = table.row_at(head, snapshot)?;
    if !table.is_typed() {
        let last =
            first.renewed().live(since).map(|it| it.expires.unwrap_or(Millis(u64::MAX))).max();
        return Ok(last.filter(|at| *at <= now));
    }
    let stored = |subkey: &[u8]| Bytes::from([head, subkey].concat());
    let string = table.row_at(&stored(&[Kind::Value as u8]), snapshot)?;
    let passed = PassedDeadlines::of(&first, &string, (since, now));
    let Some(passed) = passed.map_err(table.undecodable(head))? else { return Ok(None) };
    let scan = |mask| {
        let range = (Bound::Excluded(stored(b"")), stored(label::PREFIX));
        Walk::new((recent, table), moment, (stored(b""), mask), range).map(|found| {
            found.map(|(at, row)| (at.slice(head.len()..), row)).map_err(Unreadable::Row)
        })
    };
    passed.expired_at(scan).map_err(|error| match error {
        Unreadable::Row(error) => error,
        Unreadable::Value(cause) => table.undecodable(head)(cause),
    })
}
