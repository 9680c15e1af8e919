//! Range scans that merge the pending rows into the stored ones.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use meridian_crdt::Row;
use meridian_crdt::typed::{DeadRows, Hiding, Kind, Mask, Subkey, label};

use super::rows::CachedRow;
use super::unload::whole;
use super::{KeyId, KeyState, Overlay, Visible, encode, single_row};
use crate::{Rows, Snapshot, Stop};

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
        let dead = DeadRows::of(state.expiry.expired());
        let stored =
            self.snapshot.scan_without(&state.located, (&head, skipped.into()), (start, end), dead);
        let first = if start == Bound::Unbounded { Bound::Excluded(&head[..]) } else { start };
        // A script can add a label with every command, and none of them shows anything.
        let cached = state
            .rows
            .from(first)
            .take_while(|(at, _)| at.starts_with(&head) && at[..] < *end.unwrap_or(label::PREFIX));
        let (mut rows, mut examined) = (merged(stored, cached, (&*self.snapshot, state), false), 0);
        let result = loop {
            let Some((encoded, row)) = rows.next().transpose()? else { break None };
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

    /// The rows at these encoded subkeys, in either direction. Those that are `dead` or hold only
    /// `skipped` writes may be left out.
    pub(crate) fn rows_in(
        &mut self,
        key: KeyId,
        range: &std::ops::Range<Bytes>,
        (skipped, dead): (Mask, DeadRows),
        reverse: bool,
    ) -> impl Iterator<Item = Result<(Bytes, Row), Stop>> {
        self.keys[key].rows.index_all();
        let (state, start) = (&self.keys[key], Bound::Included(&range.start[..]));
        let mut cached = Vec::from_iter(state.rows.from(start).take_while(|it| *it.0 < range.end));
        let stored = if reverse {
            cached.reverse();
            self.snapshot.scan_back(&state.located, skipped, range, dead)
        } else {
            self.snapshot.scan_without(
                &state.located,
                (b"", skipped),
                (start, Some(&range.end)),
                dead,
            )
        };
        merged(stored, cached.into_iter(), (&*self.snapshot, state), reverse)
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

/// The rows that have entries. A cached row takes the place of the stored one.
fn merged<'r, S: Snapshot>(
    stored: Rows<'r>,
    cached: impl Iterator<Item = (&'r Bytes, &'r CachedRow)>,
    (snapshot, state): (&'r S, &'r KeyState<S::Key>),
    reverse: bool,
) -> impl Iterator<Item = Result<(Bytes, Row), Stop>> {
    let (mut stored, mut cached) = (stored.fuse().peekable(), cached.peekable());
    let rows = std::iter::from_fn(move || {
        let is_next = |(at, _): &(&Bytes, _)| match stored.peek() {
            Some(Ok((next, _))) if reverse => *at >= next,
            Some(Ok((next, _))) => *at <= next,
            other => other.is_none(),
        };
        let Some((at, row)) = cached.next_if(is_next) else {
            return Some(stored.next()?.map_err(Stop::Aborted));
        };
        stored.next_if(|next| next.as_ref().is_ok_and(|(next, _)| next == at));
        Some(whole(snapshot, state, row).map(|row| (at.clone(), row.current().clone())))
    });
    rows.filter(|row| !row.as_ref().is_ok_and(|(_, row)| row.entries().is_empty()))
}
