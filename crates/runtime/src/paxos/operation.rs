//! How a SERIAL write changes a register's value.

use bytes::Bytes;
use meridian_register::{Change, Next};
use meridian_service::{Condition, ReadValue};
use meridian_types::{Hlc, Millis};

use super::cell::Cell;
use crate::replica::{Edit, Update};

/// A write. It is a pure function, so every proposer that applies it to a value gets the same
/// result.
#[derive(Clone, Debug)]
pub(crate) struct CellWrite {
    /// The wall-clock time at which the request arrived; expiry is judged by it.
    pub(crate) now: Millis,
    pub(crate) condition: Option<Condition>,
    /// The revision that the write replaces, if it is conditional.
    pub(crate) seen: Option<u64>,
    pub(crate) edit: Edit,
}

impl CellWrite {
    pub(crate) fn stamp(&self) -> Hlc {
        Hlc::new(self.now, 0)
    }
}

impl Change for CellWrite {
    fn next(&self, current: Option<&Bytes>, revision: u64) -> Next {
        // An unreadable value is not replaced, so that readers report it.
        let Ok(current) = current.map(Cell::from_bytes).transpose() else { return Next::Refuse };
        let current = current.filter(|cell| cell.is_visible(self.now));
        let values = Vec::from_iter(current.clone().map(ReadValue::from));
        let update =
            self.edit.clone().evaluate(self.condition, (&values, false), self.now).ok().flatten();
        let next = match update.filter(|_| self.seen.is_none_or(|seen| seen == revision)) {
            None => return Next::Refuse,
            Some(Update::Delete) => None,
            Some(Update::Put { value, expires }) => {
                Some(Cell { stamp: self.stamp(), expires, value })
            }
            Some(Update::Renew(expires)) => current.map(|cell| Cell { expires, ..cell }),
        };
        Next::Write(next.map(|cell| cell.to_bytes()))
    }
}
