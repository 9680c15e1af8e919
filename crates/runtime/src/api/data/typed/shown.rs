//! What a reader is shown of a key, while its rows come one after the other.

use bytes::Bytes;
use meridian_crdt::typed::{Element, Head, Hiding, Kind, Mask, Part, Reading, Subkey};
use meridian_crdt::{DecodeError, Row};
use meridian_service::{KeyElement, KeyOutcome, KeyPart};
use meridian_types::{Hlc, Millis, RingPosition};

/// A key's rows, as far as they were looked at. A field of a map is looked at in the same way.
pub(super) struct Shown {
    hiding: Hiding,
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
        let mut all = Head::default();
        for row in heads {
            let head = Head::of(row.entries())?;
            if head.has_ended(now) {
                return Ok(None);
            }
            all.cleared.union_with(&head.cleared);
            all.expires = all.expires.or(head.expires);
        }
        let outcome = KeyOutcome { expires: all.expires, ..KeyOutcome::default() };
        let hiding = Hiding::by(Mask::from(all.cleared));
        Ok(Some(Self { hiding, reading: Reading::default(), outcome, bytes: 0 }))
    }

    /// Where there is no head row.
    pub(super) fn new() -> Self {
        let (hiding, reading) = (Hiding::default(), Reading::default());
        Self { hiding, reading, outcome: KeyOutcome::default(), bytes: 0 }
    }

    /// What the pages before have found the key to be.
    pub(super) fn goes_on_as(&mut self, kind: Option<Kind>) {
        let Some(kind) = kind else { return };
        let field = (kind == Kind::Map).then(Bytes::new);
        let part = if kind == Kind::Map { Kind::Value } else { kind };
        self.reading.shows(&Subkey { field, part: Part::Row(part, Bytes::new()) });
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
        let row = self.hiding.mask().shown(subkey, row)?;
        let Some(element) = Element::of(subkey, &row)? else { return Ok(()) };
        if !self.reading.shows(subkey) {
            return Ok(());
        }
        self.outcome.kind = self.reading.kind();
        let stamp = row.entries().iter().map(|entry| entry.stamp).max().unwrap_or(Hlc::ZERO);
        self.push(KeyElement { field: subkey.field.clone(), element, stamp });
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
