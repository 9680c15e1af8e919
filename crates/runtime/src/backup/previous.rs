//! Decides whether the changed rows of a collection are enough, although its head row has changed.
//!
//! A replica does not keep the head row under which the saved elements were read, so the backup keeps
//! a digest of it. If the present one hides the same elements, only their deadline has changed.

use bytes::Bytes;
use meridian_crdt::typed::Forecast;
use meridian_crdt::{DecodeError, DotSet, Row, VnodeClock};
use meridian_wire::records::{HEAD_DIGEST, Record};

/// What the previous backup knows of a key.
pub(super) struct Previous {
    pub(super) clock: Bytes,
    /// The digests of the head row's entries and of what they hid; empty if they are unknown.
    head: Bytes,
    /// The digest of a stream's restore marks. A new mark moves the saved positions of unchanged groups.
    marks: u64,
}

impl Previous {
    /// `digests` is the value of the key's last [`Self::head_digest`], if any.
    pub(crate) fn new(clock: Bytes, mut digests: Bytes) -> Self {
        let marks = digests.split_off(digests.len() - digests.len() % size_of::<u128>());
        let marks = marks.first_chunk().copied().map_or(0, u64::from_be_bytes);
        Self { clock, head: digests, marks }
    }

    /// The record that precedes the changed rows; `None` if the key must be read whole.
    pub(super) fn amendment(
        &self,
        key: &Bytes,
        forecast: &Forecast,
    ) -> Result<Option<Record>, DecodeError> {
        if forecast.marks_digest().is_some_and(|marks| marks != self.marks) {
            return Ok(None);
        }
        let (saved, entries) = (VnodeClock::from_bytes(&self.clock)?, dots_of(forecast.head()));
        let is_unchanged = match self.head.is_empty() {
            true => entries.is_subset(saved.dots()),
            false => self.head.starts_with(&entries.digest().to_be_bytes()),
        };
        if is_unchanged {
            return Ok(Some(Record::amendment(key.clone())));
        }
        let is_renewal = forecast.hidden_digest()?.is_some_and(|hidden| self.hid(hidden))
            && forecast.ends_together(saved.dots());
        let deadline = forecast.present().collection_deadline();
        Ok(is_renewal.then(|| Record::renewal(key.clone(), deadline)))
    }

    /// The record that ends a page. It lacks the head row's digests if older layers were read while
    /// other elements were hidden, because a renewal would then revive or miss some.
    pub(super) fn head_digest(
        &self,
        key: &Bytes,
        forecast: &Forecast,
        changes_only: bool,
    ) -> Result<Record, DecodeError> {
        let hidden = forecast.hidden_digest()?.filter(|it| !changes_only || self.hid(*it));
        let digests = hidden.map(|it| [dots_of(forecast.head()).digest(), it]);
        let marks = Some(forecast.marks_digest().unwrap_or(self.marks)).filter(|it| *it != 0);
        let digests = digests.into_iter().flatten().flat_map(u128::to_be_bytes);
        let value = digests.chain(marks.into_iter().flat_map(u64::to_be_bytes)).collect();
        Ok(Record {
            key: key.clone(),
            subkey: HEAD_DIGEST,
            expires: forecast.next_deadline(),
            value,
        })
    }

    fn hid(&self, hidden: u128) -> bool {
        self.head.ends_with(&hidden.to_be_bytes())
    }
}

fn dots_of(head: &Row) -> DotSet {
    head.entries().iter().map(|entry| entry.dot).collect()
}

#[cfg(test)]
mod tests {
    use meridian_crdt::typed::Mask;
    use meridian_crdt::typed::stream::{Header, StreamId};
    use meridian_crdt::{Actor, ConflictPolicy, Context, Delta, Dot, Entry};
    use meridian_types::{Hlc, Incarnation, Millis, NodeId};

    use super::*;

    fn restored_by(counter: u64) -> Forecast {
        let dot = Dot::new(Actor { node: NodeId(1), incarnation: Incarnation(1) }, counter);
        let (mut header, mut row) = (Header::default(), Row::default());
        header.mark_restored(dot, Some(StreamId::new(5, 0)));
        let entry = Entry { dot, stamp: Hlc(1), expires: None, value: Some(header.to_row().1) };
        row.apply(ConflictPolicy::Typed, Delta { entry, context: Context::default() });
        let mut forecast = Forecast::without_head(Millis(1));
        forecast.take_header(&Mask::default(), &row).unwrap();
        forecast
    }

    #[test]
    fn a_stream_is_saved_whole_once_after_each_restore() {
        let (key, clock) = (Bytes::from("s"), Bytes::from(VnodeClock::default().to_bytes()));
        let mut previous = Previous::new(clock.clone(), Bytes::new());
        let header_unchanged = Forecast::without_head(Millis(1));
        for (forecast, is_amended) in [
            (restored_by(1), false),
            (header_unchanged, true),
            (restored_by(1), true),
            (restored_by(2), false),
        ] {
            assert_eq!(previous.amendment(&key, &forecast).unwrap().is_some(), is_amended);
            let digest = previous.head_digest(&key, &forecast, is_amended).unwrap();
            previous = Previous::new(clock.clone(), digest.value);
        }
    }
}
