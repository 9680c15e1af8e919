//! The messages of `watch.proto`.

use meridian_service::{
    Checkpoint, GetOutcome, KeyChange, MergeFailure, RequestError, Watch, WatchEvent, WatchedKeys,
    WatchedState,
};
use meridian_types::TableNameError;

use super::Malformed;
use crate::v1;
use crate::v1::key_change::State;
use crate::v1::watch_event::Event;
use crate::v1::watch_request::Keys;

/// How `watch.proto` marks a delta of a key, and one of items.
const DELTA_CONTEXT: &[u8] = b"delta";
const DELTA_FLAG: u64 = 8;

impl v1::WatchRequest {
    /// The metadata that asks for deltas, with the value `true`.
    pub const DELTAS: &str = "meridian-watch-deltas";
}

impl v1::KeyChange {
    /// Encodes the change of a [`WatchEvent::Delta`].
    #[doc(hidden)]
    #[must_use]
    pub fn delta(change: KeyChange) -> Self {
        let mut change = Self::from(change);
        match &mut change.state {
            Some(State::Plain(plain)) => plain.context = Some(DELTA_CONTEXT.into()),
            Some(State::Typed(items)) => items.count |= DELTA_FLAG,
            Some(State::Deleted(_)) | None => {}
        }
        change
    }

    /// Whether the values must be merged into the watcher's copy, instead of replacing it.
    #[must_use]
    pub fn is_delta(&self) -> bool {
        match &self.state {
            Some(State::Plain(plain)) => plain.context.as_deref() == Some(DELTA_CONTEXT),
            Some(State::Typed(items)) => items.count & DELTA_FLAG != 0,
            Some(State::Deleted(_)) | None => false,
        }
    }
}

impl From<Watch> for v1::WatchRequest {
    fn from(watch: Watch) -> Self {
        let keys = Some(match watch.keys {
            WatchedKeys::Key(key) => Keys::Key(key),
            WatchedKeys::Prefix(prefix) => Keys::Prefix(prefix),
        });
        Self {
            table: watch.table.into(),
            keys,
            cursor: watch.cursor,
            // A node of an earlier release ignores the request for deltas, and sends whole values.
            initial: watch.initial || watch.deltas,
            expiries: watch.expiries || watch.deltas,
        }
    }
}

impl TryFrom<v1::WatchRequest> for Watch {
    type Error = RequestError;

    fn try_from(request: v1::WatchRequest) -> Result<Self, RequestError> {
        let table = request.table.parse().map_err(|why: TableNameError| {
            RequestError::InvalidArgument { what: "table", why: why.to_string() }
        })?;
        let keys = match request.keys {
            Some(Keys::Key(key)) => WatchedKeys::Key(key),
            Some(Keys::Prefix(prefix)) => WatchedKeys::Prefix(prefix),
            None => WatchedKeys::ALL,
        };
        let mut watch = Self::new(table, keys);
        (watch.cursor, watch.initial) = (request.cursor, request.initial);
        watch.expiries = request.expiries;
        Ok(watch)
    }
}

impl From<KeyChange> for v1::KeyChange {
    fn from(KeyChange { key, state, merge_fault }: KeyChange) -> Self {
        let state = Some(match state {
            WatchedState::Deleted => State::Deleted(true),
            WatchedState::Plain(values) => {
                State::Plain(GetOutcome { values, context: None }.into())
            }
            WatchedState::Typed(outcome) => State::Typed(outcome.into()),
        });
        let merge_fault =
            merge_fault.map(|it| v1::FailedMerge { function: it.function, reason: it.reason });
        Self { key, state, merge_fault }
    }
}

impl TryFrom<v1::KeyChange> for KeyChange {
    type Error = Malformed;

    fn try_from(change: v1::KeyChange) -> Result<Self, Malformed> {
        let v1::KeyChange { key, state, merge_fault } = change;
        let state = match state.ok_or(Malformed { what: "state of a key" })? {
            State::Deleted(_) => WatchedState::Deleted,
            State::Plain(got) => WatchedState::Plain(GetOutcome::from(got).values),
            State::Typed(read) => WatchedState::Typed(read.try_into()?),
        };
        let merge_fault = merge_fault.map(|it| MergeFailure::new(&it.function, &key, &it.reason));
        Ok(Self { key, state, merge_fault })
    }
}

impl From<WatchEvent> for v1::WatchEvent {
    fn from(event: WatchEvent) -> Self {
        let event = Some(match event {
            WatchEvent::Change(change) => Event::Change(change.into()),
            WatchEvent::Delta(change) => Event::Change(v1::KeyChange::delta(change)),
            WatchEvent::Checkpoint(Checkpoint { cursor, initial_done }) => {
                Event::Checkpoint(v1::Checkpoint { cursor, initial_done })
            }
            _ => Event::Heartbeat(true),
        });
        Self { event }
    }
}

/// An event of an unknown kind counts as a heartbeat.
impl TryFrom<v1::WatchEvent> for WatchEvent {
    type Error = Malformed;

    fn try_from(event: v1::WatchEvent) -> Result<Self, Malformed> {
        Ok(match event.event {
            Some(Event::Change(change)) if change.is_delta() => Self::Delta(change.try_into()?),
            Some(Event::Change(change)) => Self::Change(change.try_into()?),
            Some(Event::Checkpoint(v1::Checkpoint { cursor, initial_done })) => {
                Self::Checkpoint(Checkpoint { cursor, initial_done })
            }
            Some(Event::Heartbeat(_)) | None => Self::Heartbeat,
        })
    }
}
