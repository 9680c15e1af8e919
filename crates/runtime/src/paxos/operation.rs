//! What a write at a serial level makes of a register's value.

use bytes::Bytes;
use meridian_register::{Change, Next};
use meridian_service::Condition;
use meridian_types::{Hlc, Millis};

use super::cell::Cell;

/// A write: pure, so that every proposer that applies it to one value makes the same of it.
#[derive(Clone, Debug)]
pub(crate) struct Edit {
    /// The writer's wall clock when the request came: expiries are judged by it.
    pub(crate) now: Millis,
    pub(crate) condition: Option<Condition>,
    /// The revision that the writer has read, if it wants to replace that and nothing else.
    pub(crate) seen: Option<u64>,
    pub(crate) make: Make,
}

/// What the value is to be.
#[derive(Clone, Debug)]
pub(crate) enum Make {
    /// This; `None` for its expiry keeps that of the value before.
    Put { value: Bytes, expires: Option<Option<Millis>> },
    /// None.
    Nothing,
    /// The same with another expiry.
    Touch { expires: Option<Millis> },
}

impl Edit {
    pub(crate) fn stamp(&self) -> Hlc {
        Hlc::new(self.now, 0)
    }
}

impl Change for Edit {
    fn next(&self, current: Option<&Bytes>, revision: u64) -> Next {
        // One that cannot be read is nobody's to replace: readers are told of it.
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
