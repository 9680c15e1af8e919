//! How a SERIAL write changes a register's value.

use bytes::Bytes;
use meridian_register::{Change, Next};
use meridian_service::Condition;
use meridian_types::{Hlc, Millis};

use super::cell::Cell;

/// A write. It is a pure function, so every proposer that applies it to a value gets the same
/// result.
#[derive(Clone, Debug)]
pub(crate) struct Edit {
    /// The wall-clock time at which the request arrived; expiry is judged by it.
    pub(crate) now: Millis,
    pub(crate) condition: Option<Condition>,
    /// The revision that the write replaces, if it is conditional.
    pub(crate) seen: Option<u64>,
    pub(crate) make: Make,
}

/// The new value.
#[derive(Clone, Debug)]
pub(crate) enum Make {
    /// This value. An expiry of `None` keeps the previous one.
    Put { value: Bytes, expires: Option<Option<Millis>> },
    /// No value.
    Nothing,
    /// The same value with another expiry.
    Touch { expires: Option<Millis> },
}

impl Edit {
    pub(crate) fn stamp(&self) -> Hlc {
        Hlc::new(self.now, 0)
    }
}

impl Change for Edit {
    fn next(&self, current: Option<&Bytes>, revision: u64) -> Next {
        // An unreadable value is not replaced, so that readers report it.
        let Ok(current) = current.map(Cell::from_bytes).transpose() else { return Next::Refuse };
        let current = current.filter(|cell| cell.is_visible(self.now));
        let holds = match self.condition {
            None => true,
            Some(Condition::Absent) => current.is_none(),
            Some(Condition::Present) => current.is_some(),
        };
        if !holds || self.seen.is_some_and(|seen| seen != revision) {
            return Next::Refuse;
        }
        let stamp = self.stamp();
        let next = match (&self.make, current) {
            (Make::Nothing, _) => None,
            (Make::Put { value, expires }, current) => {
                let kept = || current.and_then(|cell| cell.expires);
                let expires = expires.unwrap_or_else(kept);
                Some(Cell { stamp, expires, value: value.clone() })
            }
            (Make::Touch { expires }, Some(cell)) if cell.expires != *expires => {
                Some(Cell { expires: *expires, ..cell })
            }
            (Make::Touch { .. }, _) => return Next::Refuse,
        };
        Next::Write(next.map(|cell| cell.to_bytes()))
    }
}
