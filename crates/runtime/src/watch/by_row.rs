//! Delivers the changed rows of a partition or Redis stream.
//!
//! All changes of a key come from one snapshot, so together they hold only whole batches. If they
//! need several events, the replica keeps the snapshot between the fetches.

use std::ops::Range;

use bytes::{Buf, Bytes};
use meridian_service::{KeyChange, WatchedState};
use meridian_store::VnodeView;
use meridian_types::{Millis, RingPosition};

use super::entries::Entries;
use super::items::{ChangedItems, Items};
use super::source::{Changed, RESPONSE_BYTES};
use crate::read::RowError;

/// The position of a page that continues a key.
pub(super) struct Within {
    /// The id under which the replica keeps the snapshot.
    pub(super) lease: u64,
    /// The position of the key, which starts again if the snapshot is gone.
    pub(super) start: Bytes,
}

impl Within {
    /// No stored key starts with it, because a zero after the token is always escaped.
    const PREFIX: &[u8] = b"\0\0\0\0\0\0\0\0\0\x7f";

    pub(super) fn encode(&self) -> Bytes {
        [Self::PREFIX, &self.lease.to_be_bytes(), &self.start].concat().into()
    }

    pub(super) fn decode(position: &Bytes) -> Option<Self> {
        let mut start = position.slice_ref(position.strip_prefix(Self::PREFIX)?);
        Some(Self { lease: start.try_get_u64().ok()?, start })
    }
}

/// How a key's rows become events.
pub(super) enum Rows {
    Items(Items),
    Entries(Box<Entries>),
}

/// The delivery of one key.
pub(super) struct Delivery {
    pub(super) key: RingPosition,
    rows: Rows,
    /// The subkeys that are left.
    left: Range<Bytes>,
    has_begun: bool,
}

impl Delivery {
    pub(super) fn new(key: RingPosition, rows: Rows) -> Self {
        let left = match rows {
            Rows::Items(_) => VnodeView::SUBKEYS,
            Rows::Entries(_) => Entries::subkeys(),
        };
        Self { key, rows, left, has_begun: false }
    }

    pub(super) fn skip(&mut self) {
        self.left.end.clear();
    }

    pub(super) fn is_done(&self) -> bool {
        self.left.is_empty()
    }

    /// Reads the next page. Returns its events, and when one of its items expires next.
    pub(super) fn next(
        &mut self,
        view: &VnodeView,
    ) -> Result<(Vec<Changed>, Option<Millis>), RowError> {
        if self.is_done() {
            return Ok((Vec::new(), None));
        }
        let page = match &self.rows {
            Rows::Items(items) => items.page((view, &self.key), &self.left)?,
            Rows::Entries(it) => view.rows(&self.key, &self.left, it.is_reset, RESPONSE_BYTES)?,
        };
        self.left.start = page.next.unwrap_or_else(|| self.left.end.clone());
        let (key, is_done, has_begun) = (self.key.key.clone(), self.is_done(), self.has_begun);
        let flag = |is_set: bool, flag| if is_set { flag } else { 0 };
        let flags = flag(!is_done, KeyChange::PARTIAL) | flag(has_begun, KeyChange::CONTINUED);
        let (events, next_expiry) = match &mut self.rows {
            Rows::Items(items) => {
                let ([whole, deltas], next_expiry) = items.read((view, &self.key), &page.rows)?;
                let function = items.function();
                let has_deltas = !deltas.is_empty();
                let has_whole = !whole.is_empty() || is_done && has_begun && !has_deltas;
                let event = |items, is_delta, more: u64| {
                    Changed::Items(ChangedItems {
                        key: key.clone(),
                        items,
                        flags: flags | more,
                        is_delta,
                        function,
                    })
                };
                let whole =
                    has_whole.then(|| event(whole, false, flag(has_deltas, KeyChange::PARTIAL)));
                let deltas =
                    has_deltas.then(|| event(deltas, true, flag(has_whole, KeyChange::CONTINUED)));
                (Vec::from_iter(whole.into_iter().chain(deltas)), next_expiry)
            }
            Rows::Entries(entries) => {
                let (is_reset, mut state) = (entries.is_reset, entries.read(&page.rows)?);
                state.count = flags | flag(is_reset && !has_begun, KeyChange::RESET);
                let is_needed = state.elements.len() > 1 || is_done;
                let change =
                    KeyChange { key, state: WatchedState::Typed(state), merge_fault: None };
                (Vec::from_iter(is_needed.then_some(Changed::Key(change))), None)
            }
        };
        self.has_begun |= !events.is_empty();
        Ok((events, next_expiry))
    }
}
