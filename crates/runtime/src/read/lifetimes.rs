//! Reads when the elements of a stored typed key expire.

use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::typed::{Expiry, Forecast, Head, Hiding, Mask, Part, Refused, Subkey, Timeline};
use meridian_crdt::{DecodeError, Row};
use meridian_store::{SlotKey, SlotTransaction, StoreError};
use meridian_types::Millis;

/// Why the rows of a key could not be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RowError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Refused(#[from] Refused),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("the key or map field has another type")]
    OtherType,
}

/// A key's head row, evaluated at one time.
pub(crate) struct Lifetimes {
    forecast: Forecast,
    cleared: Mask,
}

impl Lifetimes {
    pub(crate) fn new(head: &Row, at: Millis) -> Result<Self, RowError> {
        let cleared = Mask::from(Head::of(head.entries())?.cleared);
        Ok(Self { forecast: Forecast::new(head, at)?, cleared })
    }

    /// Whether the head row knows of any deadline. If not, only a string can expire.
    pub(crate) fn has_deadlines(&self) -> bool {
        let present = self.forecast.present();
        *present != Expiry::without_head(present.now())
    }

    /// The next time at which any element of a collection can expire.
    pub(crate) fn next_deadline(&self) -> Option<Millis> {
        self.forecast.next_deadline()
    }

    /// The timelines of the key's first `limit` live rows.
    pub(crate) fn first(
        &self,
        slot: &SlotTransaction<'_>,
        key: &SlotKey,
        limit: usize,
    ) -> Result<Vec<Vec<Timeline>>, RowError> {
        Ok(self.live_rows(slot, key, None, limit)?.into_iter().map(|(_, all)| all).collect())
    }

    /// The first live row of the key or of one field, which decides its type.
    pub(crate) fn first_row(
        &self,
        slot: &SlotTransaction<'_>,
        key: &SlotKey,
        field: Option<&Bytes>,
    ) -> Result<Option<(Subkey, Timeline)>, RowError> {
        let first = self.live_rows(slot, key, field, 1)?.pop();
        Ok(first.and_then(|(subkey, all)| Some((subkey, all.into_iter().next()?))))
    }

    fn live_rows(
        &self,
        slot: &SlotTransaction<'_>,
        key: &SlotKey,
        field: Option<&Bytes>,
        limit: usize,
    ) -> Result<Vec<(Subkey, Vec<Timeline>)>, RowError> {
        let head = field.map(|field| Subkey::head(Some(field.clone())).to_bytes());
        let end = head.as_ref().map(|head| [head, &[u8::MAX][..]].concat());
        let range = (head.as_deref().map_or(Bound::Unbounded, Bound::Included), end.as_deref());
        let (mut hiding, mut found) = (Hiding::by(self.cleared.clone()), Vec::new());
        let mut rows = slot.scan(key, (b"", self.cleared.clone()), range);
        while found.len() < limit
            && let Some((subkey, row)) = rows.next().transpose()?
        {
            let subkey = Subkey::from_bytes(&subkey)?;
            hiding.go_to(&subkey, &row)?;
            if subkey.part != Part::Head {
                let timelines = self.forecast.timelines(hiding.mask(), (&subkey, &row), None)?;
                found.extend((!timelines.is_empty()).then_some((subkey, timelines)));
            }
        }
        Ok(found)
    }

    /// The timelines of one row. `field_head` is the head row of its field, or empty.
    pub(crate) fn of(
        &self,
        (subkey, row): (&Subkey, &Row),
        field_head: &Row,
    ) -> Result<Vec<Timeline>, RowError> {
        let mut hiding = Hiding::by(self.cleared.clone());
        hiding.go_to(&Subkey::head(subkey.field.clone()), field_head)?;
        Ok(self.forecast.timelines(hiding.mask(), (subkey, row), None)?)
    }
}
