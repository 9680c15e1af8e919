//! `WATCH`: the keys that the next `EXEC` must find unchanged.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use meridian_types::TableName;

use super::asking::Asking;
use super::error::CommandError;
use super::guard::Guard;
use super::keys::Place;
use super::reply::Reply;

/// Keys of one `WATCH` whose versions are requested at the same time.
const KEYS_AT_ONCE: usize = 64;

/// A watched key.
#[derive(Debug)]
pub(super) struct Watched {
    pub(super) place: Place,
    pub(super) key: Bytes,
    /// Unset until `WATCH` has succeeded.
    guard: OnceLock<Guard>,
    /// Reset when `WATCH` fails, so that the next one asks again.
    is_requested: AtomicBool,
}

impl Watched {
    /// The state that the key had. If `WATCH` failed, the transaction is discarded.
    pub(super) fn guard(&self) -> Result<&Guard, CommandError> {
        self.guard.get().ok_or(CommandError::NoTransaction)
    }
}

/// The watched keys of a connection.
#[derive(Clone, Debug, Default)]
pub(super) struct Watches(BTreeMap<(TableName, Bytes), Arc<Watched>>);

impl Watches {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Watched> {
        self.0.values().map(|watched| &**watched)
    }

    /// Adds keys, up to `limit` in all, and returns those whose guard must be requested.
    pub(super) fn add(
        &mut self,
        place: &Place,
        keys: Vec<Bytes>,
        limit: usize,
    ) -> Result<Vec<Arc<Watched>>, CommandError> {
        if self.0.len() + keys.len() > limit {
            return Err(CommandError::Refused(format!("at most {limit} keys can be watched")));
        }
        let mut added = Vec::new();
        for key in keys {
            let watched = self.0.entry((place.table.clone(), key.clone())).or_insert_with(|| {
                let (place, is_requested) = (place.clone(), AtomicBool::new(false));
                Arc::new(Watched { place, key, guard: OnceLock::new(), is_requested })
            });
            if !watched.is_requested.swap(true, Ordering::Relaxed) {
                added.push(Arc::clone(watched));
            }
        }
        Ok(added)
    }
}

impl Asking<'_> {
    pub(super) async fn watch(&self, keys: &[Arc<Watched>]) -> Result<Reply, CommandError> {
        let guards: Vec<_> = keys.iter().map(|watched| self.watch_key(watched)).collect();
        let guards = futures::stream::iter(guards).buffer_unordered(KEYS_AT_ONCE);
        let result = guards.try_collect::<()>().await;
        for watched in keys.iter().filter(|watched| watched.guard.get().is_none()) {
            watched.is_requested.store(false, Ordering::Relaxed);
        }
        result.map(|()| Reply::OK)
    }

    async fn watch_key(&self, watched: &Watched) -> Result<(), CommandError> {
        let guard = self.guard(&watched.place, &watched.key).await?;
        if guard == Guard::None {
            let why = format!(
                "cannot watch the key: table `{}` does not exist, or the key has no upgraded replica",
                watched.place.table
            );
            return Err(CommandError::Refused(why));
        }
        watched.guard.get_or_init(|| guard);
        Ok(())
    }
}
