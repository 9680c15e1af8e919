//! Builds the indexes of large collections on the blocking pool.

use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::message::Refusal;
use meridian_crdt::typed::{Kind, Selection};
use meridian_types::TableDef;

use super::Replica;
use crate::env::Spawner;

impl Replica {
    /// Builds the order of a key's members, or without a selection their count, if it is not cached.
    /// Scans take turns, because a second one of the same key would void the first.
    pub(crate) async fn arrange(
        self: &Arc<Self>,
        table: &Arc<TableDef>,
        key: &Bytes,
        kind: Kind,
        selection: Option<Selection>,
    ) -> Result<(), Refusal> {
        let turn = Arc::clone(&self.arranging).lock_owned().await;
        let (table, key) = (Arc::clone(table), key.clone());
        let arranged = self.off_thread(move |this| {
            // The job continues after the caller has gone, so that a retry finds its result.
            let _turn = turn;
            let arranged = match selection {
                Some(selection) => this.store.arrange(&table, &key, kind, &selection),
                None => this.store.cache_count(&table, &key, kind, this.env.wall()),
            };
            arranged.map_err(|error| this.refusal(&error))
        });
        arranged.await.map_err(|aborted| Refusal::Storage(aborted.to_string()))?
    }

    /// Starts [`Self::arrange`] without waiting for it, unless an index is being built already.
    pub(crate) fn arrange_soon(
        self: &Arc<Self>,
        table: &Arc<TableDef>,
        key: Bytes,
        (kind, selection): (Kind, Selection),
    ) {
        let Ok(turn) = Arc::clone(&self.arranging).try_lock_owned() else { return };
        let table = Arc::clone(table);
        self.block(move |this| {
            // The next request that needs the index reports an unreadable row.
            drop(this.store.arrange(&table, &key, kind, &selection));
            drop(turn);
        });
    }
}
