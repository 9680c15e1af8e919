//! Range scans that merge the pending rows into the stored ones.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use meridian_crdt::Row;
use meridian_crdt::typed::{Hiding, Kind, Subkey};

use super::{KeyId, Overlay, Visible, encode, single_row};
use crate::{Snapshot, Stop};

/// A range of the rows of a key, or of one of its fields.
#[derive(Clone, Debug)]
pub(crate) struct Range {
    pub(crate) field: Option<Bytes>,
    /// An encoded subkey, field included.
    pub(crate) start: Bound<Bytes>,
    /// The encoded subkey before which the range ends.
    pub(crate) end: Option<Bytes>,
}

impl Range {
    /// All rows below the head row of the key or field.
    pub(crate) const fn all(field: Option<Bytes>) -> Self {
        Self { field, start: Bound::Unbounded, end: None }
    }

    /// The rows of one kind.
    pub(crate) fn of_kind(kind: Kind) -> Self {
        let end = Some(Bytes::from(vec![kind as u8 + 1]));
        Self { field: None, start: Bound::Included(encode(&single_row(None, kind))), end }
    }

    /// Ends the range before the rows of `kind`.
    pub(crate) fn before(self, kind: Option<Kind>) -> Self {
        Self { end: kind.map(|kind| encode(&single_row(self.field.clone(), kind))), ..self }
    }
}

/// A row that a scan has reached.
pub(crate) struct Scanned {
    pub(crate) encoded: Bytes,
    pub(crate) subkey: Subkey,
    pub(crate) visible: Option<Visible>,
}

impl<S: Snapshot> Overlay<'_, S> {
    /// Visits the rows of a range in storage order, until `visit` breaks.
    pub(crate) fn scan<T>(
        &mut self,
        key: KeyId,
        range: &Range,
        mut visit: impl FnMut(Scanned) -> ControlFlow<T>,
    ) -> Result<Option<T>, Stop> {
        let mut hiding = self.hiding_at_start(key, range)?;
        self.keys[key].rows.index_all();
        let state = &self.keys[key];
        let head = Subkey::head(range.field.clone()).to_bytes();
        let mut skipped = state.mask_of(state.head_of(range.field.as_ref()))?.dots().clone();
        skipped.union_with(state.expiry.expired().dots());
        let (start, end) = (range.start.as_ref().map(|start| &start[..]), range.end.as_deref());
        let mut stored = self.snapshot.scan(&state.located, (&head, skipped.into()), (start, end));
        let first = if start == Bound::Unbounded { Bound::Excluded(&head[..]) } else { start };
        let mut cached = state
            .rows
            .from(first)
            .take_while(|(at, _)| at.starts_with(&head) && end.is_none_or(|end| at[..] < *end))
            .peekable();
        let mut next_stored: Option<(Bytes, Row)> = None;
        let (mut examined, mut is_exhausted) = (0, false);
        let result = loop {
            if next_stored.is_none() && !is_exhausted {
                next_stored = stored.next().transpose().map_err(Stop::Aborted)?;
                is_exhausted = next_stored.is_none();
            }
            let is_next = |at: &Bytes| next_stored.as_ref().is_none_or(|(next, _)| at <= next);
            let (encoded, row) = match cached.next_if(|(at, _)| is_next(at)) {
                Some((at, row)) => {
                    next_stored.take_if(|(next, _)| next == at);
                    (at.clone(), row.current().clone())
                }
                None => match next_stored.take() {
                    Some(next) => next,
                    None => break None,
                },
            };
            if row.entries().is_empty() {
                continue;
            }
            examined += 1;
            let subkey = Subkey::from_bytes(&encoded)?;
            hiding.go_to(&subkey, &row)?;
            let visible = state.show(hiding.mask(), &subkey, &row)?;
            if let ControlFlow::Break(result) = visit(Scanned { encoded, subkey, visible }) {
                break Some(result);
            }
        };
        self.budget.charge(examined, 0);
        Ok(result)
    }

    /// The masks at the start of a range, which may lie inside a field.
    fn hiding_at_start(&mut self, key: KeyId, range: &Range) -> Result<Hiding, Stop> {
        let mut hiding = Hiding::by(self.keys[key].mask.clone());
        let field = range.field.clone().or_else(|| match &range.start {
            Bound::Excluded(after) => Subkey::from_bytes(after).ok()?.field,
            _ => None,
        });
        if field.is_some() {
            let head = Subkey::head(field);
            let id = self.load(key, &head)?;
            hiding.go_to(&head, self.keys[key].rows[id].current())?;
        }
        Ok(hiding)
    }
}
