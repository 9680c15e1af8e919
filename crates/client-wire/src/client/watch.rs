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
            initial: watch.initial,
            expiries: watch.expiries,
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
            Some(Event::Change(change)) => Self::Change(change.try_into()?),
            Some(Event::Checkpoint(v1::Checkpoint { cursor, initial_done })) => {
                Self::Checkpoint(Checkpoint { cursor, initial_done })
            }
            Some(Event::Heartbeat(_)) | None => Self::Heartbeat,
        })
    }
}
