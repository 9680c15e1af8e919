//! The origins that are neither a datacenter nor a node (`docs/formats/typed-rows.md`).
//!
//! Release 0.1.1 stores and joins them like any other.

use xxhash_rust::xxh3::xxh3_64;

/// The number of writer tags. The upper half is for nodes.
const TAGS: u32 = 1 << 9;

/// A kind of origin. Its bit is the highest, and the lower ones hold a hash.
#[derive(Clone, Copy)]
#[repr(u32)]
pub(super) enum Derived {
    /// In a header: a writer's incarnation.
    Incarnation = 1 << 25,
    /// In a header: the highest ID before the stream was deleted, if its writers may reuse lower ones.
    Restart = 1 << 26,
    /// In a header, without a hash: it rises whenever entries may appear behind a restored group.
    Generation = 1 << 27,
    /// In a group: the cursor of another origin when the group was set or restored.
    Start = 1 << 28,
    /// A restore mark. It has no entries of its own.
    Mark = 1 << 29,
    /// The entries of one incarnation of a writer, or those that a copy has taken from one origin.
    Run = 1 << 30,
}

impl Derived {
    pub(super) fn of(self, source: &[u8]) -> u32 {
        let [.., a, b, c, d] = xxh3_64(source).to_be_bytes();
        self as u32 | (u32::from_be_bytes([a, b, c, d]) % self as u32)
    }

    /// As [`Self::of`], but with the [`writer_tag`] of another origin.
    pub(super) fn of_writer(self, origin: u32, source: &[u8]) -> u32 {
        self.of(source) / TAGS * TAGS + writer_tag(origin)
    }

    pub(super) const fn includes(self, origin: u32) -> bool {
        origin / self as u32 == 1
    }
}

/// What all origins of one writer have in common, through its incarnations and in copies.
pub(super) const fn writer_tag(origin: u32) -> u32 {
    match is_writer(origin) {
        true => origin % (TAGS / 2) + (origin >> 31) * (TAGS / 2),
        false => origin % TAGS,
    }
}

/// Whether entries can have this origin.
pub(super) const fn has_entries(origin: u32) -> bool {
    origin < Derived::Incarnation as u32 || origin >= Derived::Run as u32
}

/// Whether it is a datacenter or a node.
pub(super) const fn is_writer(origin: u32) -> bool {
    has_entries(origin) && !Derived::Run.includes(origin)
}
