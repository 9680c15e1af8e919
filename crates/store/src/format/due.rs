//! The keys of the due index, whose entries have no value. `docs/formats/store.md` describes them.

use std::ops::Range;

use bytes::Bytes;
use meridian_crdt::{Actor, DecodeError};
use meridian_types::varint::Reader;
use meridian_types::{Incarnation, Millis, NodeId, TableId};

use super::key::{StoredKey, TOKEN_BYTES, concat};

/// The tree of short-lived entries. The `1` is the version of the format.
pub(crate) const ROWS_TREE: &str = "due1-rows";
/// The tree of entries that wait for a time or a retirement.
pub(crate) const TIMES_TREE: &str = "due1-times";

/// Names the last start that maintained the index.
pub(crate) const START_KEY: [u8; 1] = [0];
const UNBUILT: u8 = 1;
const FOLDED: u8 = 9;

/// The width of a [`Slot::Near`].
pub(crate) const NEAR_MS: u64 = 1_000;
/// A lifetime from this length on gets a [`Slot::Far`].
const FAR_MS: u64 = 1 << 14;
/// A lifetime spans four to eight windows.
const WINDOWS_BITS: u32 = 2;
/// The width of the narrowest window.
pub(crate) const MIN_WINDOW_MS: u64 = FAR_MS >> WINDOWS_BITS;

const WHAT: &str = "entry of the due index";

/// The first byte of an entry, in the order of a collection pass. Stored: do not renumber.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    Far = 2,
    Near = 3,
    Counter = 4,
    Sweep = 5,
    Context = 6,
    Waiting = 7,
    History = 8,
}

impl Section {
    pub(crate) const ALL: [Self; 7] = [
        Self::Far,
        Self::Near,
        Self::Counter,
        Self::Sweep,
        Self::Context,
        Self::Waiting,
        Self::History,
    ];
    /// Those whose entries are in the order of their rows.
    pub(crate) const BY_ROW: [Self; 3] = [Self::Sweep, Self::Context, Self::Waiting];

    pub(crate) const fn is_by_row(self) -> bool {
        matches!(self, Self::Sweep | Self::Context | Self::Waiting)
    }

    /// What all entries of a table start with.
    pub(crate) fn prefix(self, table: TableId) -> StoredKey {
        concat([&[self as u8], &table.0.to_be_bytes()])
    }
}

/// Why a row is in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slot {
    /// It has a deadline in a window of `2^bits` ms, which begins one width after `opens`.
    Far { opens: Millis, bits: u8 },
    /// It has a deadline in the second that begins at this time.
    Near(Millis),
    /// Its counter may be folded once this incarnation is retired.
    Counter(Actor),
    /// It masks rows after it.
    Sweep,
    /// It has a context.
    Context,
    /// It has something that can go once the other replicas have it.
    Waiting,
    /// It may have values to fold that were written in the window which begins at this time.
    History(Millis),
}

impl Slot {
    pub(crate) const fn near(deadline: Millis) -> Self {
        Self::Near(Millis(deadline.0 - deadline.0 % NEAR_MS))
    }

    /// The slot of a deadline that was set at `written`. Windows grow with the lifetime, so a key
    /// that is renewed all the time keeps few entries. Those of different groups open apart.
    pub(crate) fn of_deadline(deadline: Millis, written: Millis, group: u32) -> Self {
        let lifetime = deadline.0.saturating_sub(written.0);
        if lifetime < FAR_MS {
            return Self::near(deadline);
        }
        let bits = lifetime.ilog2() - WINDOWS_BITS;
        let offset = u64::from(group).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - bits);
        let start = ((deadline.0 - offset) >> bits << bits) + offset;
        Self::Far { opens: Millis(start - (1 << bits)), bits: bits.to_le_bytes()[0] }
    }

    pub(crate) const fn section(self) -> Section {
        match self {
            Self::Far { .. } => Section::Far,
            Self::Near(_) => Section::Near,
            Self::Counter(_) => Section::Counter,
            Self::Sweep => Section::Sweep,
            Self::Context => Section::Context,
            Self::Waiting => Section::Waiting,
            Self::History(_) => Section::History,
        }
    }

    /// The time by which its section is ordered.
    pub(crate) const fn time(self) -> Option<Millis> {
        match self {
            Self::Far { opens: time, .. } | Self::Near(time) => Some(time),
            _ => None,
        }
    }

    /// The deadlines that it stands for.
    pub(crate) fn window(self) -> Range<Millis> {
        let (start, width) = match self {
            Self::Far { opens, bits } => (opens.0.saturating_add(1 << bits), 1 << bits),
            Self::Near(start) => (start.0, NEAR_MS),
            _ => (0, 0),
        };
        Millis(start)..Millis(start.saturating_add(width))
    }

    /// The key of a row's entry. `group` is the row's vnode on the ring before any split.
    pub(crate) fn key(self, table: TableId, group: u32, stored: &[u8]) -> StoredKey {
        let (prefix, group) = (&self.section().prefix(table)[..], &group.to_be_bytes());
        match self {
            Self::Far { opens, bits } => {
                concat([prefix, group, &opens.0.to_be_bytes(), &[bits], stored])
            }
            Self::Near(start) => concat([prefix, group, &start.0.to_be_bytes(), stored]),
            Self::Counter(Actor { node, incarnation }) => {
                concat([prefix, group, &node.0.to_be_bytes(), &incarnation.0.to_be_bytes(), stored])
            }
            Self::Sweep | Self::Context | Self::Waiting => concat([prefix, stored]),
            // Without a group, one seek finds all that is due in a table.
            Self::History(start) => concat([prefix, &start.0.to_be_bytes(), stored]),
        }
    }
}

/// An entry of the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Due {
    pub(crate) key: Bytes,
    pub(crate) slot: Slot,
    /// The stored key of its row.
    pub(crate) stored: Bytes,
}

impl Due {
    pub(crate) fn from_key(key: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(&key);
        let tag = reader.u8(WHAT)?;
        let section = Section::ALL.into_iter().find(|it| *it as u8 == tag);
        let section = section.ok_or_else(|| reader.invalid(WHAT))?;
        fixed_u32(&mut reader)?;
        if !section.is_by_row() && section != Section::History {
            fixed_u32(&mut reader)?;
        }
        let slot = match section {
            Section::Far => match (Millis(reader.fixed_u64(WHAT)?), reader.u8(WHAT)?) {
                (opens, bits @ ..64) => Slot::Far { opens, bits },
                _ => return Err(reader.invalid(WHAT)),
            },
            Section::Near => Slot::Near(Millis(reader.fixed_u64(WHAT)?)),
            Section::Counter => {
                let node = NodeId(fixed_u32(&mut reader)?);
                Slot::Counter(Actor { node, incarnation: Incarnation(reader.fixed_u64(WHAT)?) })
            }
            Section::Sweep => Slot::Sweep,
            Section::Context => Slot::Context,
            Section::Waiting => Slot::Waiting,
            Section::History => Slot::History(Millis(reader.fixed_u64(WHAT)?)),
        };
        if reader.remaining() < TOKEN_BYTES {
            return Err(reader.invalid(WHAT));
        }
        let stored = key.slice(key.len() - reader.remaining()..);
        Ok(Self { key, slot, stored })
    }
}

fn fixed_u32(reader: &mut Reader<'_>) -> Result<u32, DecodeError> {
    (0..4).try_fold(0, |high: u32, _| Ok(high << 8 | u32::from(reader.u8(WHAT)?)))
}

/// The key of the record that holds the stored key at which a table's build continues.
pub(crate) fn unbuilt_key(table: TableId) -> StoredKey {
    concat([&[UNBUILT], &table.0.to_be_bytes()])
}

/// The key of the record which says that a table's rows have, or are getting, their history entries.
pub(crate) fn folded_key(table: TableId) -> StoredKey {
    concat([&[FOLDED], &table.0.to_be_bytes()])
}

/// The table of an entry.
pub(crate) fn table_of(key: &[u8]) -> Option<TableId> {
    Some(TableId(u32::from_be_bytes(*key.get(1..)?.first_chunk()?)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn entries_keep_their_format_and_damaged_ones_are_refused() {
        let actor = Actor { node: NodeId(5), incarnation: Incarnation(6) };
        let golden: [(Slot, &[u8]); 7] = [
            (
                Slot::Far { opens: Millis(258), bits: 12 },
                b"\x02\0\0\0\x07\0\0\0\x09\0\0\0\0\0\0\x01\x02\x0c",
            ),
            (Slot::near(Millis(1_999)), b"\x03\0\0\0\x07\0\0\0\x09\0\0\0\0\0\0\x03\xe8"),
            (Slot::Counter(actor), b"\x04\0\0\0\x07\0\0\0\x09\0\0\0\x05\0\0\0\0\0\0\0\x06"),
            (Slot::Sweep, b"\x05\0\0\0\x07"),
            (Slot::Context, b"\x06\0\0\0\x07"),
            (Slot::Waiting, b"\x07\0\0\0\x07"),
            (Slot::History(Millis(258)), b"\x08\0\0\0\x07\0\0\0\0\0\0\x01\x02"),
        ];
        let stored = Bytes::from_static(b"12345678");
        for (slot, prefix) in golden {
            let key = Bytes::from([prefix, &stored].concat());
            assert_eq!(slot.key(TableId(7), 9, &stored)[..], key[..]);
            assert!((0..key.len()).all(|len| Due::from_key(key.slice(..len)).is_err()));
            assert_eq!(Due::from_key(key.clone()), Ok(Due { key, slot, stored: stored.clone() }));
        }
        assert_eq!(unbuilt_key(TableId(7))[..], b"\x01\0\0\0\x07"[..]);
        assert_eq!(folded_key(TableId(7))[..], b"\x09\0\0\0\x07"[..]);
    }

    proptest! {
        #[test]
        fn renewals_share_a_few_windows_that_open_before_their_deadlines(
            lifetime in 1_u64..1 << 40, written in 0_u64..1 << 42, group: u32,
        ) {
            let mut keys = BTreeSet::new();
            for step in 0..100 {
                let written = Millis(written + lifetime * step / 100);
                let slot = Slot::of_deadline(written.plus(lifetime), written, group);
                prop_assert!(slot.window().contains(&written.plus(lifetime)));
                if let Slot::Far { opens, .. } = slot {
                    prop_assert!(written < opens && opens.plus(MIN_WINDOW_MS) <= slot.window().start);
                }
                keys.insert(slot.key(TableId(1), group, b"").to_vec());
            }
            let most = if lifetime < FAR_MS { 18 } else { 9 };
            prop_assert!(keys.len() <= most);
        }
    }
}
