//! `WATCH`: a transaction that is done only if nobody has written its key since the client looked.
//!
//! That needs one answer to who was first, which only the register of a key has. So the level is
//! `SERIAL` or `LOCAL_SERIAL`, and the transaction is one write of the one key that is watched.

use std::sync::Arc;

use bytes::Bytes;
use meridian_service::{Expiry, Get, Outcome, Put, PutItem, PutOutcome, Request};
use meridian_types::ConsistencyLevel;
use parking_lot::Mutex;

use super::action::{Shape, Work};
use super::asking::Asking;
use super::error::CommandError;
use super::keys::Place;
use super::reply::Reply;
use super::transaction::Together;

/// A watched key, and what was seen of it.
#[derive(Debug)]
pub(super) struct Watched {
    place: Place,
    key: Bytes,
    /// Nothing before the read, and where it failed.
    seen: Mutex<Option<Seen>>,
}

/// A key as a read has shown it.
#[derive(Debug)]
struct Seen {
    context: Option<Bytes>,
    had_value: bool,
}

fn refused<T>(why: &str) -> Result<T, CommandError> {
    Err(CommandError::Refused(why.to_owned()))
}

impl Watched {
    pub(super) fn new(place: Place, key: Bytes) -> Result<Arc<Self>, CommandError> {
        if !matches!(place.level, ConsistencyLevel::Serial | ConsistencyLevel::LocalSerial) {
            return refused(
                "WATCH requires a serial consistency level: first send `CONSISTENCY \
                 LOCAL_SERIAL` (this datacenter) or `CONSISTENCY SERIAL` (all datacenters)",
            );
        }
        Ok(Arc::new(Self { place, key, seen: Mutex::new(None) }))
    }

    pub(super) fn key(&self) -> &Bytes {
        &self.key
    }

    pub(super) fn is_same(&self, place: &Place, key: &[u8]) -> bool {
        self.place.table == place.table && self.place.level == place.level && self.key == key
    }

    /// The write of this key that a transaction is.
    pub(super) fn guard(self: Arc<Self>, together: Together) -> Result<Together, CommandError> {
        let write = match together {
            Together::Alone(work) => *work,
            _ => return refused(ONE_WRITE),
        };
        let item = match write {
            Work::Ask(Request::Put(put), Shape::Done) => put.item,
            Work::Delete { mut keys, .. } if keys.len() == 1 => PutItem {
                key: keys.pop().unwrap_or_default(),
                value: None,
                expiry: Expiry::Never,
                context: None,
                write_id: None,
            },
            _ => return refused(ONE_WRITE),
        };
        if item.key != self.key {
            return refused(ONE_WRITE);
        }
        Ok(Together::Guarded(self, item))
    }
}

const ONE_WRITE: &str = "after WATCH, a transaction must be a single SET (without NX or XX) or DEL of the watched \
     key; nothing was written";

impl Asking<'_> {
    /// Looks at the key: from here on nobody else may write it.
    pub(super) async fn watch(&self, watched: &Watched) -> Result<Reply, CommandError> {
        let Watched { place, key, seen } = watched;
        let get = Get {
            table: place.table.clone(),
            key: key.clone(),
            consistency: place.level,
            with_context: true,
        };
        let Outcome::Got(got) = self.call(Request::Get(get)).await? else {
            return Err(CommandError::OtherOutcome);
        };
        *seen.lock() = Some(Seen { context: got.context, had_value: !got.values.is_empty() });
        Ok(Reply::OK)
    }

    /// Writes the key if it is as it was seen; null if it is not.
    pub(super) async fn write_guarded(
        &self,
        watched: &Watched,
        item: PutItem,
    ) -> Result<Reply, CommandError> {
        let seen = watched.seen.lock().take();
        let Some(Seen { context, had_value }) = seen else {
            return Err(CommandError::NoTransaction);
        };
        // Nobody has written it since, so what was seen is what is deleted.
        let done = match item.value {
            Some(_) => Reply::OK,
            None => Reply::Integer(had_value.into()),
        };
        let put = Put {
            table: watched.place.table.clone(),
            item: PutItem { context, ..item },
            condition: None,
            consistency: watched.place.level,
            with_context: false,
        };
        match self.call(Request::Put(put)).await? {
            Outcome::Put(PutOutcome { applied: false, .. }) => Ok(Reply::NullArray),
            Outcome::Put(_) => Ok(Reply::Array(vec![done])),
            _ => Err(CommandError::OtherOutcome),
        }
    }
}
