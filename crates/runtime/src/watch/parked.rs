//! Cursors that are too long for an HTTP header. Nodes keep them in memory, and the client gets a
//! reference.
//!
//! A client may be any number of checkpoints behind its stream. Resuming from an earlier cursor only
//! repeats changes, so a node keeps a few of each stream, spaced like the marks of a ruler.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_wire::v1::ParkedCursor;

/// The longest cursor that is given out as it is. In base64 it takes half of the 8 KiB that proxies
/// commonly allow for a header.
pub(super) const MAX_SHORT_BYTES: usize = 3_000;

/// The memory for parked cursors. The least recently parked ones are evicted.
const MAX_BYTES: usize = 32 << 20;

/// The first byte of a reference; that of a cursor is its version.
const REFERENCE: u8 = 0x80;

/// The slot of a stream's first cursor. The others use the slots below it.
const FIRST: u32 = 7;

/// Names a parked cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reference {
    /// Random for each stream.
    pub(super) watch: u128,
    /// Counts the stream's parked cursors from zero.
    pub(super) sequence: u64,
}

impl Reference {
    pub(super) fn encode(&self) -> Bytes {
        [&[REFERENCE][..], &self.watch.to_be_bytes(), &self.sequence.to_be_bytes()].concat().into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (watch, sequence) = bytes.strip_prefix(&[REFERENCE])?.split_first_chunk()?;
        let sequence = u64::from_be_bytes(sequence.try_into().ok()?);
        Some(Self { watch: u128::from_be_bytes(*watch), sequence })
    }

    pub(super) fn with(&self, cursor: Bytes) -> ParkedCursor {
        let watch = Bytes::copy_from_slice(&self.watch.to_be_bytes());
        ParkedCursor { watch, sequence: self.sequence, cursor }
    }
}

/// The cursors that this node keeps.
#[derive(Debug, Default)]
pub(crate) struct Parked {
    /// By stream and slot, each with the number of the `insert` that stored it.
    slots: BTreeMap<(Bytes, u32), (u64, ParkedCursor)>,
    inserts: u64,
    bytes: usize,
}

impl Parked {
    pub(super) fn insert(&mut self, parked: &ParkedCursor) {
        let slot = match parked.sequence {
            0 => FIRST,
            sequence => sequence.trailing_zeros().min(FIRST - 1),
        };
        // Views would keep a whole network buffer alive.
        let [watch, cursor] = [&parked.watch, &parked.cursor].map(|it| Bytes::copy_from_slice(it));
        self.inserts += 1;
        self.bytes += cursor.len();
        let kept = ParkedCursor { watch: watch.clone(), sequence: parked.sequence, cursor };
        let replaced = self.slots.insert((watch, slot), (self.inserts, kept));
        self.bytes -= replaced.map_or(0, |(_, old)| old.cursor.len());
        while self.bytes > MAX_BYTES
            && let Some((oldest, _)) = self.slots.iter().min_by_key(|(_, (age, _))| *age)
            && let Some((_, evicted)) = self.slots.remove(&oldest.clone())
        {
            self.bytes -= evicted.cursor.len();
        }
    }

    /// The stream's latest cursor up to the wanted one; an empty one if there is none.
    pub(super) fn find(&self, wanted: &ParkedCursor) -> ParkedCursor {
        let slots = self.slots.range((wanted.watch.clone(), 0)..=(wanted.watch.clone(), FIRST));
        let earlier = slots.map(|(_, (_, kept))| kept).filter(|it| it.sequence <= wanted.sequence);
        earlier.max_by_key(|kept| kept.sequence).cloned().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lagging_client_gets_an_earlier_cursor_and_never_a_later_one() {
        let (mut parked, at) = (Parked::default(), |sequence| Reference { watch: 1, sequence });
        assert_eq!(Reference::decode(&at(5).encode()), Some(at(5)));
        (0..=1_000).for_each(|sequence| parked.insert(&at(sequence).with("cursor".into())));
        assert_eq!((parked.slots.len(), parked.bytes), (8, 48));
        let find = |parked: &Parked, sequence| parked.find(&at(sequence).with(Bytes::new()));
        assert_eq!(
            [1_000, 999, 990, 500].map(|it| find(&parked, it).sequence),
            [1_000, 999, 976, 0]
        );
        parked.insert(&Reference { watch: 2, sequence: 0 }.with(vec![0; MAX_BYTES].into()));
        assert_eq!((find(&parked, 1_000), parked.bytes), (ParkedCursor::default(), MAX_BYTES));
    }
}
