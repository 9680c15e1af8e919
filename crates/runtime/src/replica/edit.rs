//! What a put, delete or touch does to a key's value, at every consistency level.

use bytes::Bytes;
use meridian_crdt::{Renewal, Row};
use meridian_service::{Condition, ReadValue, RequestError};
use meridian_store::{LocalWrite, WriteContext};
use meridian_types::Millis;

/// A write to a key's value, with the table's default TTL applied.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Edit {
    /// The outer `None` keeps the current deadline.
    Put {
        value: Bytes,
        expires: Option<Option<Millis>>,
    },
    Delete,
    Touch(Option<Millis>),
}

/// An edit that takes effect and no longer depends on the key's values.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Update {
    Put {
        value: Bytes,
        expires: Option<Millis>,
    },
    Delete,
    /// Gives the live values this deadline.
    Renew(Option<Millis>),
}

impl Edit {
    /// Evaluates the edit on a key's live values. `None` means that the key stays as it is.
    /// `merges` says whether clients see several siblings as one value, which has one deadline.
    pub(crate) fn evaluate(
        self,
        condition: Option<Condition>,
        (current, merges): (&[ReadValue], bool),
        now: Millis,
    ) -> Result<Option<Update>, RequestError> {
        if condition.is_some_and(|condition| !condition.holds(!current.is_empty())) {
            return Ok(None);
        }
        Ok(Some(match self {
            Self::Put { value, expires: Some(expires) } => Update::Put { value, expires },
            Self::Put { .. } | Self::Touch(_) if current.len() > 1 && !merges => {
                return Err(RequestError::Siblings { count: current.len() });
            }
            Self::Put { value, .. } => Update::Put { value, expires: last_deadline(current) },
            Self::Delete => Update::Delete,
            Self::Touch(until) if current.iter().all(|it| it.expires == until) => return Ok(None),
            // A deadline in the past deletes, so that no concurrent renewal undoes it.
            Self::Touch(Some(at)) if at <= now => Update::Delete,
            Self::Touch(until) => Update::Renew(until),
        }))
    }
}

impl Update {
    /// The write that applies the update to a row of an LWW or siblings table. `None` means that no
    /// value is left to renew.
    pub(crate) fn into_write(
        self,
        row: &Row,
        context: WriteContext,
        now: Millis,
    ) -> Option<LocalWrite> {
        let (value, expires, context) = match self {
            Self::Put { value, expires } => (Some(value), expires, context),
            Self::Delete => (None, None, context),
            Self::Renew(until) => {
                let (renewal, replaced) = Renewal::of(row, now, until)?;
                (Some(renewal.to_bytes()), Some(Renewal::EXPIRES), WriteContext::Seen(replaced))
            }
        };
        Some(LocalWrite { value, expires, context, ..LocalWrite::default() })
    }
}

/// When the last of these values expires, if all of them do.
pub(crate) fn last_deadline(values: &[ReadValue]) -> Option<Millis> {
    values.iter().try_fold(None, |last, value| Some(last.max(Some(value.expires?))))?
}
