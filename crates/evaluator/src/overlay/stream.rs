//! Tells a stream's rows that were removed from those that have not arrived.
//!
//! INVARIANT: the header and the rows that are written with it name each other in their contexts.
//! Whichever arrives first therefore shows that the others are missing.

use bytes::Bytes;
use meridian_crdt::typed::stream::{
    Anchored, Appended, Consumer, Entry, Group, HEADER, Header, Section, StreamId, StreamRow,
    subkey_at,
};
use meridian_crdt::typed::{DeadRows, Element, Operation, Subkey};
use meridian_crdt::{Context, DotSet, Row, VnodeClock};
use meridian_types::Millis;

use super::{KeyId, Overlay};
use crate::check::check_element;
use crate::{Snapshot, Stop};

/// A purged header is rebuilt from at most so many of the last rows, or bytes.
const REBUILT_ROWS: usize = 10_000;
const REBUILT_BYTES: usize = 16 << 20;

fn has_causes(clock: &VnodeClock, row: &Row) -> bool {
    clock.has_all(row.context()) && row.entries().iter().all(|it| clock.contains(it.dot))
}

impl<S: Snapshot> Overlay<'_, S> {
    /// Whether a row has overtaken a write that its writers had.
    pub(crate) fn is_early(&mut self, key: KeyId, position: &Bytes) -> Result<bool, Stop> {
        let id = self.load(key, &Subkey::of_list(position.clone()))?;
        Ok(!has_causes(self.snapshot.clock(), &self.keys[key].rows[id].stored))
    }

    /// The group at a position, even if only its progress has arrived.
    pub(crate) fn stream_group(
        &mut self,
        key: KeyId,
        position: &Bytes,
    ) -> Result<Option<Anchored>, Stop> {
        let subkey = Subkey::of_list(position.clone());
        let id = self.load(key, &subkey)?;
        let (state, clock) = (&self.keys[key], self.snapshot.clock());
        let row = state.rows[id].current();
        let known =
            [clock.dots(), row.context().dots(), state.mask.dots(), state.expiry.expired().dots()];
        let shown = state.expiry.shown(&state.mask, &subkey, row)?;
        let group = Anchored::of(&shown, |dot| known.iter().all(|it| !it.contains(dot)))?;
        Ok(group.filter(|_| !state.expiry.has_ended()))
    }

    /// The versions of the header that a delete or expiry hides.
    pub(crate) fn hidden_headers(&mut self, key: KeyId) -> Result<Vec<Header>, Stop> {
        let subkey = Subkey::of_list(HEADER);
        let id = self.load(key, &subkey)?;
        let (state, row) = (&self.keys[key], self.keys[key].rows[id].current());
        if state.mask.is_empty() && !state.expiry.may_hide(row) {
            return Ok(Vec::new());
        }
        let shown = state.expiry.shown(&state.mask, &subkey, row)?;
        let hidden = row.entries().iter().filter(|it| shown.entry(it.dot).is_none());
        hidden.flat_map(|it| &it.value).map(|value| Ok(Header::decode(value)?)).collect()
    }

    /// A header for the entries that have outlived theirs. An early entry's is still to come.
    pub(crate) fn rebuilt_header(&mut self, key: KeyId) -> Result<Header, Stop> {
        let (mask, expiry) = (self.keys[key].mask.clone(), self.keys[key].expiry.clone());
        let (clock, all) = (self.clock().clone(), Entry::range(&(StreamId::MIN..=StreamId::MAX)));
        let range = subkey_at(&all.start)..subkey_at(&all.end);
        let (mut header, mut bytes) = (Header::default(), 0);
        let skipped = (mask.clone(), DeadRows::of(expiry.expired()));
        for found in self.rows_in(key, &range, skipped, true).take(REBUILT_ROWS) {
            let (encoded, row) = found?;
            let subkey = Subkey::from_bytes(&encoded)?;
            let element = Element::of(&subkey, &expiry.shown(&mask, &subkey, &row)?)?;
            if let (Some(position), Some(Element::Value(value))) = (subkey.list_position(), element)
                && has_causes(&clock, &row)
            {
                let Entry { origin, id, .. } = Entry::decode(&(position.clone(), value))?;
                // The scan runs backwards, so an origin's first entry is its last.
                header.appended.entry(origin).or_insert(Appended { last: id, count: 0 }).count += 1;
                header.last = header.last.max(id);
            }
            bytes += super::value_bytes(&row);
            if bytes > REBUILT_BYTES {
                break;
            }
        }
        Ok(header)
    }

    /// Writes rows, the header first. An empty value removes its row, which needs no header.
    pub(crate) fn write_stream_rows(
        &mut self,
        key: KeyId,
        rows: &[StreamRow],
        deadline: Option<Millis>,
    ) -> Result<(), Stop> {
        let (mut header, mut causes) = (None, Context::default());
        for (position, value) in rows {
            let (subkey, section) = (Subkey::of_list(position.clone()), Section::of(position));
            let operation = match value.is_empty() {
                true => Operation::Remove(position.clone()),
                false => Operation::Assign(value.clone()),
            };
            match section {
                Some(Section::Group) => self.write_group(key, position, &operation, deadline)?,
                _ => self.write_row(key, &subkey, &operation, deadline)?,
            }
            if value.is_empty() {
                continue;
            }
            let id = self.load(key, &subkey)?;
            let Some(dot) = self.pending_dot(key, id) else { continue };
            if section == Some(Section::Header) {
                header = Some((id, Context::from_iter([dot])));
            } else if let Some((_, named)) = &header {
                self.add_causes(key, id, named);
                causes.insert(dot);
            }
            // Every delivery is written with its consumer. Neither must look left over from a
            // destroyed group.
            if section == Some(Section::Consumer) {
                let group = self.stream_group(key, &Consumer::group_position(position)?)?;
                group.iter().flat_map(|it| &it.anchors).for_each(|it| causes.insert(it.dot));
            }
        }
        if let Some((id, _)) = header {
            self.add_causes(key, id, &causes);
        }
        Ok(())
    }

    /// Writes a group's progress beside its anchors. Anything else replaces them.
    fn write_group(
        &mut self,
        key: KeyId,
        position: &Bytes,
        operation: &Operation,
        deadline: Option<Millis>,
    ) -> Result<(), Stop> {
        let subkey = Subkey::of_list(position.clone());
        let (id, before) = (self.load(key, &subkey)?, self.stream_group(key, position)?);
        let anchors: Context = before.iter().flat_map(|it| &it.anchors).map(|it| it.dot).collect();
        // A second write would otherwise take over the anchor's delta.
        if self.pending_dot(key, id).is_some_and(|dot| anchors.contains(dot)) {
            self.keys[key].barrier = self.deltas();
        }
        if let (Operation::Assign(value), Some(before)) = (operation, before)
            && let next = Group::decode(value)?
            && before.is_continued_by(&next)
        {
            check_element(&self.keys[key].name, &subkey, operation, &self.settings.limits)
                .map_err(|error| Stop::Failed(error.into()))?;
            let progress = Operation::Assign(next.encode_with_anchors(&before.anchors));
            let lane = self.settings.lane;
            return self.write_with(key, &subkey, &DotSet::default(), |seen, expiry| {
                let delta = expiry.delta((&progress, &subkey), seen, lane, deadline)?;
                Ok(delta.map(|delta| before.spare(delta, seen.row)))
            });
        }
        self.write_row(key, &subkey, operation, deadline)?;
        // This includes the anchors that are still in flight.
        self.add_causes(key, id, &anchors);
        Ok(())
    }
}
