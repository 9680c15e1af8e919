//! Records the exact totals of the counters of a key that is cleared or will expire.
//!
//! A head row alone is exact while few increments of a counter are concurrent with it. These writes
//! travel in its group and keep it exact through a partition of any length. Their number is bounded,
//! so that deleting a large collection stays cheap.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::typed::{Boundary, Kind, Refused, Seen, Subkey, needs_reset, reset_cleared};
use meridian_crdt::{Delta, DotSet, Row};

use super::{KeyId, Overlay, encode, single_row, value_bytes};
use crate::{Snapshot, Stop};

/// The most rows that one command examines.
const MAX_ROWS: usize = 1_000;
/// The most bytes that one command reads, and the size of a group that gets no more resets.
const MAX_BYTES: usize = 1 << 20;

impl<S: Snapshot> Overlay<'_, S> {
    /// Resets the counters of a key or field of this kind.
    pub(crate) fn reset_counters(
        &mut self,
        key: KeyId,
        field: Option<&Bytes>,
        kind: Kind,
    ) -> Result<(), Stop> {
        if !has_counters(kind) {
            return Ok(());
        }
        let rows = self.rows_where(key, field, needs_reset)?;
        self.write_each(key, rows, reset_cleared)
    }

    /// Writes a [`Boundary`] to the counters that other nodes increment. The key's head row must
    /// have just got an earlier deadline.
    pub(crate) fn mark_counters(&mut self, key: KeyId, kind: Kind) -> Result<(), Stop> {
        let own = self.snapshot.first_dot().map_err(Stop::Aborted)?.actor.node;
        let is_shared = self.snapshot.clock().dots().actors().any(|(actor, _)| actor.node != own);
        if !is_shared || kind != Kind::Value && !has_counters(kind) {
            return Ok(());
        }
        let boundary = |subkey: &Subkey, row: &Row| Boundary::of_others(subkey, row, own);
        let rows = match kind {
            Kind::Value => [encode(&single_row(None, kind))].into(),
            _ => self.rows_where(key, None, |subkey, row| Ok(boundary(subkey, row)?.is_some()))?,
        };
        self.write_each(key, rows, |subkey, seen| {
            Ok(boundary(subkey, seen.row)?.map(|it| it.delta_after(seen)))
        })?;
        // A later write to these rows needs a context of its own.
        self.keys[key].barrier = self.group.len();
        Ok(())
    }

    fn write_each(
        &mut self,
        key: KeyId,
        rows: BTreeSet<Bytes>,
        build: impl Fn(&Subkey, &Seen<'_>) -> Result<Option<Delta>, Refused>,
    ) -> Result<(), Stop> {
        for encoded in rows {
            if self.group.bytes() > MAX_BYTES {
                break;
            }
            let subkey = Subkey::from_bytes(&encoded)?;
            self.write_with(key, &subkey, &DotSet::default(), |seen, _| build(&subkey, seen))?;
        }
        Ok(())
    }

    /// The encoded subkeys of the first stored rows that satisfy `is_wanted`.
    fn rows_where(
        &self,
        key: KeyId,
        field: Option<&Bytes>,
        is_wanted: impl Fn(&Subkey, &Row) -> Result<bool, Refused>,
    ) -> Result<BTreeSet<Bytes>, Stop> {
        let (state, head) = (&self.keys[key], Subkey::head(field.cloned()).to_bytes());
        let mask = state.mask_of(state.head_of(field))?.into_owned();
        let (mut wanted, mut bytes) = (BTreeSet::new(), 0);
        let stored = self.snapshot.scan(&state.located, (&head, mask), (Bound::Unbounded, None));
        for found in stored.take(MAX_ROWS) {
            let (encoded, row) = found.map_err(Stop::Aborted)?;
            bytes += encoded.len() + value_bytes(&row);
            if is_wanted(&Subkey::from_bytes(&encoded)?, &row)? {
                wanted.insert(encoded);
            }
            if bytes > MAX_BYTES {
                break;
            }
        }
        Ok(wanted)
    }
}

const fn has_counters(kind: Kind) -> bool {
    matches!(kind, Kind::Map | Kind::SortedSet | Kind::GCounter)
}
