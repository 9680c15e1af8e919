//! How many elements there are, without a scan.

use meridian_types::Millis;
use meridian_types::varint::DecodeError;
use xxhash_rust::xxh3::xxh3_128;

use crate::Row;
use crate::typed::{Element, Kind, Part, Subkey};

/// A sum over the rows of a collection that show something, kept by whoever changes them: take the
/// row as it was, add it as it is.
///
/// Replicas with equal tallies have the same elements, so a count at a higher consistency level
/// compares them and reads no rows. The digests are added up, which tells mistakes and lost writes
/// from each other, not forgeries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// How many rows show something.
    pub rows: u64,
    /// How many of them belong to fields of a map and are no values: where there are none, there are as many
    /// fields as rows.
    pub nested: u64,
    /// The digests of these rows, added up.
    pub digest: u128,
}

impl Tally {
    /// Adds a row, without what its [`crate::typed::Mask`] hides.
    ///
    /// # Errors
    /// A value that the row cannot have; nothing is added.
    pub fn add(&mut self, subkey: &Subkey, row: &Row) -> Result<(), DecodeError> {
        if let Some(digest) = digest(subkey, row)? {
            self.rows = self.rows.wrapping_add(1);
            self.nested = self.nested.wrapping_add(u64::from(is_nested(subkey)));
            self.digest = self.digest.wrapping_add(digest);
        }
        Ok(())
    }

    /// Takes a row away that was added as it is.
    ///
    /// # Errors
    /// As [`Self::add`].
    pub fn take(&mut self, subkey: &Subkey, row: &Row) -> Result<(), DecodeError> {
        if let Some(digest) = digest(subkey, row)? {
            self.rows = self.rows.wrapping_sub(1);
            self.nested = self.nested.wrapping_sub(u64::from(is_nested(subkey)));
            self.digest = self.digest.wrapping_sub(digest);
        }
        Ok(())
    }

    /// Both sums together. One alone may be below nothing: what changed since a count began.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            rows: self.rows.wrapping_add(other.rows),
            nested: self.nested.wrapping_add(other.nested),
            digest: self.digest.wrapping_add(other.digest),
        }
    }
}

fn is_nested(subkey: &Subkey) -> bool {
    subkey.field.is_some() && !matches!(subkey.part, Part::Row(Kind::Value, _))
}

/// `None` for a row that shows nothing.
fn digest(subkey: &Subkey, row: &Row) -> Result<Option<u128>, DecodeError> {
    if !subkey.is_counted() || Element::of(subkey, row)?.is_none() {
        return Ok(None);
    }
    let mut fields = [0; 32];
    fields[..16].copy_from_slice(&xxh3_128(&subkey.to_bytes()).to_be_bytes());
    // Markers leave replicas at different times.
    let live = row.live(Millis(0)).fold(0, |digest, entry| entry.digest_after(digest));
    fields[16..].copy_from_slice(&live.to_be_bytes());
    Ok(Some(xxh3_128(&fields)))
}
