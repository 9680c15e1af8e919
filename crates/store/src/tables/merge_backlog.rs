//! The marks of an index whose rows wait to be merged.
//!
//! The tree has them too, but finding them there means passing a tombstone for each recent write.

use std::collections::BTreeSet;

use bytes::Bytes;

const MAX_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(crate) struct MergeBacklog {
    marks: BTreeSet<Bytes>,
    bytes: usize,
    /// The function whose marks are not due.
    function: Option<u64>,
    /// Whether a mark was left out since the last scan of the tree began.
    has_gaps: bool,
    /// Where the running scan continues.
    pub(crate) scan_from: Option<Bytes>,
}

impl MergeBacklog {
    pub(crate) const fn marks(&self) -> &BTreeSet<Bytes> {
        &self.marks
    }

    /// Whether it has every mark that is due under this function.
    pub(crate) fn is_complete(&self, function: u64) -> bool {
        self.function == Some(function) && !self.has_gaps && self.scan_from.is_none()
    }

    /// Starts a scan at `first` if one is needed and none is running. Returns whether it did.
    pub(crate) fn start_scan(&mut self, function: u64, first: Bytes) -> bool {
        if self.function != Some(function) {
            *self = Self { function: Some(function), has_gaps: true, ..Self::default() };
        }
        let starts = self.has_gaps && self.scan_from.is_none();
        if starts {
            (self.has_gaps, self.scan_from) = (false, Some(first));
        }
        starts
    }

    pub(crate) fn insert(&mut self, mark: Bytes) {
        let bytes = self.bytes + size(&mark);
        if bytes > MAX_BYTES {
            self.has_gaps = true;
        } else if self.marks.insert(mark) {
            self.bytes = bytes;
        }
    }

    pub(crate) fn remove(&mut self, mark: &Bytes) {
        if self.marks.remove(mark) {
            self.bytes -= size(mark);
        }
    }
}

fn size(mark: &[u8]) -> usize {
    2 * size_of::<Bytes>() + mark.len()
}
