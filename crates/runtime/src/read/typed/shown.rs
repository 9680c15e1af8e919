//! What a reader is shown of a key, while its rows come one after the other.

use bytes::Bytes;
use meridian_crdt::typed::{Element, Expiry, Head, Hiding, Kind, Mask, Part, Reading, Subkey};
use meridian_crdt::{DecodeError, DotSet, Row};
use meridian_service::{KeyElement, KeyOutcome, KeyPart};
use meridian_types::{Hlc, Millis, RingPosition};

/// A key's rows, as far as they were looked at. A field of a map is looked at in the same way.
pub(super) struct Shown {
    hiding: Hiding,
    expiry: Expiry,
    /// Whether the rows are those of one field, with subkeys relative to it.
    is_field: bool,
    reading: Reading,
    pub(super) outcome: KeyOutcome,
    pub(super) bytes: usize,
}

impl Shown {
    /// Behind the head rows that all others lie behind: that of the key, and of the field if only that is read.
    /// `None` where the key's life is over.
    pub(super) fn under<'r>(
        heads: impl IntoIterator<Item = &'r Row>,
        now: Millis,
    ) -> Result<Option<Self>, DecodeError> {
        let (mut shown, mut cleared) = (Self::new(now), DotSet::default());
        for (depth, row) in heads.into_iter().enumerate() {
            cleared.union_with(&Head::of(row.entries())?.cleared);
            match depth {
                0 => shown.expiry = Expiry::at(row.entries(), now)?,
                _ => shown.is_field = true,
            }
        }
        shown.hiding = Hiding::by(Mask::from(cleared));
        shown.outcome.expires = shown.expiry.collection_deadline();
        Ok((!shown.expiry.has_ended()).then_some(shown))
    }

    /// Where there is no head row.
    pub(super) fn new(now: Millis) -> Self {
        Self {
            hiding: Hiding::default(),
            expiry: Expiry::without_head(now),
            is_field: false,
            reading: Reading::default(),
            outcome: KeyOutcome::default(),
            bytes: 0,
        }
    }

    /// What the pages before have found the key to be.
    pub(super) fn goes_on_as(&mut self, kind: Option<Kind>) {
        let Some(kind) = kind else { return };
        self.reading.shows(&Subkey { field: None, part: Part::Row(kind, Bytes::new()) });
        self.outcome.kind = Some(kind);
    }

    /// Begins in the middle of a field that has this head row and holds this.
    pub(super) fn goes_on_in(
        &mut self,
        field: Bytes,
        head: &Row,
        holds: Kind,
    ) -> Result<(), DecodeError> {
        self.hiding.go_to(&Subkey::head(Some(field.clone())), head)?;
        self.reading.shows(&Subkey { field: Some(field), part: Part::Row(holds, Bytes::new()) });
        Ok(())
    }

    /// Whether the row and all behind it belong to another kind than the one that is shown.
    pub(super) fn is_behind(&self, subkey: &Subkey) -> bool {
        self.outcome.kind.is_some_and(|kind| subkey.kind().is_some_and(|other| other > kind))
    }

    pub(super) fn take(&mut self, subkey: &Subkey, row: &Row) -> Result<(), DecodeError> {
        self.hiding.go_to(subkey, row)?;
        // A field's value expires with its map, not like a string.
        let field = subkey.field.clone().or_else(|| self.is_field.then(Bytes::new));
        let (place, stored) = (Subkey { field, part: subkey.part.clone() }, row);
        let row = self.expiry.shown(self.hiding.mask(), &place, stored)?;
        let Some(element) = Element::of(subkey, &row)? else { return Ok(()) };
        if !self.reading.shows(subkey) {
            return Ok(());
        }
        if self.outcome.elements.is_empty() {
            self.outcome.expires = self.expiry.deadline(self.hiding.mask(), &place, stored)?;
        }
        self.outcome.kind = self.reading.kind();
        let stamp = row.entries().iter().map(|entry| entry.stamp).max().unwrap_or(Hlc::ZERO);
        self.push(KeyElement { field: subkey.label().cloned(), element, stamp });
        Ok(())
    }

    pub(super) fn push(&mut self, element: KeyElement) {
        self.bytes += element.bytes();
        self.outcome.elements.push(element);
    }

    /// The page, if another one begins behind this position.
    pub(super) fn up_to(&mut self, after: &RingPosition, prefix: &Bytes) -> KeyOutcome {
        let mut outcome = std::mem::take(&mut self.outcome);
        let subkey = after.key.get(prefix.len()..).unwrap_or_default();
        outcome.next = Some(KeyPart::behind(outcome.kind, subkey));
        outcome
    }
}
