//! Resets the counters of a collection that is about to be cleared.
//!
//! A clear alone is exact while few increments of a counter are concurrent with it. The resets keep
//! it exact through a partition of any length. Their number is bounded, so that deleting a large
//! collection stays cheap.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::DotSet;
use meridian_crdt::typed::{Format, Kind, Subkey, needs_reset, reset_cleared};

use super::{KeyId, Overlay, value_bytes};
use crate::{Snapshot, Stop};

/// The most rows that one deletion examines.
const MAX_ROWS: usize = 1_000;
/// The most bytes that one deletion reads, and the size of a group that gets no more resets.
const MAX_BYTES: usize = 1 << 20;

impl<S: Snapshot> Overlay<'_, S> {
    /// Resets the counters of a key or field of this kind.
    pub(crate) fn reset_counters(
        &mut self,
        key: KeyId,
        field: Option<&Bytes>,
        kind: Kind,
    ) -> Result<(), Stop> {
        let has_counters = matches!(kind, Kind::Map | Kind::SortedSet | Kind::GCounter);
        if !has_counters || self.settings.format == Format::Release {
            return Ok(());
        }
        for encoded in self.counted_rows(key, field)? {
            if self.group.bytes() > MAX_BYTES {
                break;
            }
            let subkey = Subkey::from_bytes(&encoded)?;
            self.write_with(key, &subkey, &DotSet::default(), |seen, _| {
                reset_cleared(&subkey, seen)
            })?;
        }
        Ok(())
    }

    /// The encoded subkeys of the stored rows that hold increments.
    fn counted_rows(&self, key: KeyId, field: Option<&Bytes>) -> Result<BTreeSet<Bytes>, Stop> {
        let (state, head) = (&self.keys[key], Subkey::head(field.cloned()).to_bytes());
        let mask = state.mask_of(field)?.into_owned();
        let (mut counted, mut bytes) = (BTreeSet::new(), 0);
        let stored = self.snapshot.scan(&state.located, (&head, mask), (Bound::Unbounded, None));
        for found in stored.take(MAX_ROWS) {
            let (encoded, row) = found.map_err(Stop::Aborted)?;
            bytes += encoded.len() + value_bytes(&row);
            if needs_reset(&Subkey::from_bytes(&encoded)?, &row)? {
                counted.insert(encoded);
            }
            if bytes > MAX_BYTES {
                break;
            }
        }
        Ok(counted)
    }
}
