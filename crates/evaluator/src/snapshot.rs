//! What the evaluator needs from a replica.

use std::ops::{Bound, Range};

use bytes::Bytes;
use meridian_crdt::typed::{DeadRows, Element, Kind, Mask, Selected, Selection, Tally};
use meridian_crdt::{Dot, DotSet, Row, VnodeClock};
use meridian_service::{RequestError, StreamWriter};
use meridian_types::Hlc;

use crate::Datacenters;

/// Rows with their encoded subkeys, in storage order.
pub type Rows<'a> = Box<dyn Iterator<Item = Result<(Bytes, Row), RequestError>> + 'a>;

/// The stored rows of one vnode of one table. They must not change during an evaluation.
///
/// The evaluator encodes subkeys with [`meridian_crdt::typed::Subkey::to_bytes`].
#[expect(clippy::missing_errors_doc, reason = "every error means that a row cannot be read")]
pub trait Snapshot {
    /// A located key.
    type Key: Clone;

    /// Locates a key, or refuses one that belongs to another vnode.
    fn locate(&self, key: &[u8]) -> Result<Self::Key, RequestError>;

    /// The vnode's clock.
    fn clock(&self) -> &VnodeClock;

    /// One row, masked entries included. A missing row is empty.
    fn row(&self, key: &Self::Key, subkey: &[u8]) -> Result<Row, RequestError>;

    /// As [`Self::row`], but an [outline](meridian_crdt::summary) will do. If the merged value with
    /// an ID is wanted, it must have that.
    #[doc(hidden)]
    fn outline(
        &self,
        key: &Self::Key,
        subkey: &[u8],
        _merged: Option<u64>,
    ) -> Result<Row, RequestError> {
        self.row(key, subkey)
    }

    /// The first of a key's subkeys in a range whose row is known to be long, or in `reverse` the last.
    #[doc(hidden)]
    fn long_row(&self, _key: &[u8], _subkeys: &Range<Bytes>, _reverse: bool) -> Option<Bytes> {
        None
    }

    /// The rows below the head row with the subkey `head.0`, from `range.0` up to but excluding
    /// `range.1`. The scan may omit tombstones, and rows that the mask `head.1` or a field's head
    /// row hides entirely.
    fn scan<'a>(
        &'a self,
        key: &Self::Key,
        head: (&[u8], Mask),
        range: (Bound<&[u8]>, Option<&[u8]>),
    ) -> Rows<'a> {
        self.scan_without(key, head, range, DeadRows::Tombstones)
    }

    /// As [`Self::scan`], and may omit these rows.
    fn scan_without<'a>(
        &'a self,
        key: &Self::Key,
        head: (&[u8], Mask),
        range: (Bound<&[u8]>, Option<&[u8]>),
        dead: DeadRows,
    ) -> Rows<'a>;

    /// As [`Self::scan_without`], in descending order and for rows outside map fields.
    fn scan_back<'a>(
        &'a self,
        key: &Self::Key,
        mask: Mask,
        range: &Range<Bytes>,
        dead: DeadRows,
    ) -> Rows<'a>;

    /// Whether a key is known without a scan to have no elements, or none of a kind before `below`.
    fn is_known_empty(&self, _key: &Self::Key, _below: Option<Kind>) -> bool {
        false
    }

    /// The dots that other replicas wrote to an expired key after it had expired.
    fn written_after_expiry(&self, key: &Self::Key, head: &Row) -> Result<DotSet, RequestError>;

    /// The dot of the first delta. The other deltas take the following counters.
    fn first_dot(&self) -> Result<Dot, RequestError>;

    /// A timestamp above all earlier ones.
    fn next_stamp(&mut self) -> Hlc;

    /// Whether this replica has issued a version of the key for `WATCH`.
    fn is_watched(&self, _key: &Self::Key) -> bool {
        false
    }

    /// This replica's datacenter as a writer of streams.
    fn stream_writer(&self) -> StreamWriter {
        StreamWriter::default()
    }

    /// The table's datacenters.
    #[doc(hidden)]
    fn datacenters(&self) -> &dyn Datacenters;

    /// Runs work that can take seconds, during which the replica must keep answering its peers.
    #[doc(hidden)]
    fn run_long(work: &mut dyn FnMut())
    where
        Self: Sized,
    {
        work();
    }

    /// A random number.
    fn random(&mut self) -> u64;

    /// The number of a key's stored elements of one kind, if it is known without a scan.
    fn cached_count(&self, key: &Self::Key, kind: Kind) -> Option<Tally>;

    /// Opens an index of a key's stored members, without earlier edits. Returns false if the index
    /// must be built first.
    fn open_index(
        &mut self,
        key: &Self::Key,
        kind: Kind,
        selection: &Selection,
    ) -> Result<bool, RequestError>;

    /// Opens an index without members.
    fn open_empty_index(&mut self, key: &Self::Key, kind: Kind, selection: &Selection);

    /// Adds a member to an open index, or removes it. The edit ends with the evaluation.
    fn edit_index(&mut self, key: &Self::Key, kind: Kind, member: Element, is_present: bool);

    /// Selects from an open index. `named` is the member that the selection names, if it exists.
    /// Returns `None` if the index is partial and lacks the selected range.
    fn select(
        &mut self,
        key: &Self::Key,
        selection: (Kind, &Selection),
        named: Option<&Element>,
    ) -> Option<Selected>;

    /// The subkey of a row of the key that is likely to be live.
    fn witness(&self, key: &Self::Key) -> Option<Bytes>;

    /// Suggests a row for [`Self::witness`] in later evaluations.
    fn set_witness(&mut self, key: &Self::Key, subkey: &[u8]);
}
