//! Counts the elements of a key in the local store, for this node and its peers.

use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::message::{CountRequest, KeyCount, Refusal};
use meridian_crdt::typed::{Kind, Selection, Span};
use meridian_store::Counted;
use meridian_types::{ReadClass, RowName, TableDef};

use super::Replica;
use crate::env::Spawner;

/// How often one request rebuilds a key's member order when other keys evict it.
pub(crate) const MAX_ARRANGED: usize = 8;

impl Replica {
    /// Counts locally, and waits for the durability that the read class requires.
    pub(crate) async fn count_here(
        self: &Arc<Self>,
        request: CountRequest,
    ) -> Result<KeyCount, Refusal> {
        let CountRequest { head, class, epoch, seen, select } = request;
        let (keyspace, vnode) = (head.keyspace, head.vnode);
        if let Some(seen) = &seen
            && !self.wait_for_seen(keyspace, vnode, seen, self.session_wait()).await
        {
            return Err(Refusal::Behind);
        }
        let table = self.store.table(head.table).ok_or(Refusal::UnknownTable(head.table))?;
        let (key, _) = RowName::split(&head.key).ok_or_else(|| {
            Refusal::Malformed("the count request has an invalid row name".to_owned())
        })?;
        let counted = match select {
            Some((kind, selection)) => self.select_here(&table, &key, kind, &selection).await?,
            None => {
                let counted = self.off_thread(move |this| {
                    let counted = this.store.count(&table, &key, this.env.wall());
                    counted.map_err(|error| this.refusal(&error))
                });
                counted.await.map_err(|aborted| Refusal::Storage(aborted.to_string()))??
            }
        };
        let Counted { kind, expires, elements, clock, selected } = counted;
        self.admit_read(keyspace, vnode, epoch, class)?;
        if !self.is_eligible(keyspace, vnode, class) {
            return Err(Refusal::Rebuilding);
        }
        if class != ReadClass::One {
            self.committed(&self.store.latest()).await?;
        }
        Ok(KeyCount { kind, expires, elements, clock, selected })
    }

    /// Selects members by rank or score. The first call on a key builds its member order.
    async fn select_here(
        self: &Arc<Self>,
        table: &Arc<TableDef>,
        key: &Bytes,
        kind: Kind,
        selection: &Selection,
    ) -> Result<Counted, Refusal> {
        for _ in 0..MAX_ARRANGED {
            let counted = self.store.select(table, key, (kind, selection), self.env.wall());
            if let Some(counted) = counted.map_err(|error| self.refusal(&error))? {
                return Ok(counted);
            }
            // Selects everything, so that a partial order does not suffice.
            let whole = Selection { span: Span::All, reversed: false, skip: 0, count: 0 };
            self.arrange(table, key, kind, &whole).await?;
        }
        Err(Refusal::Overloaded)
    }

    /// Builds the order of a key's members if it is not cached, which reads all of them.
    pub(crate) async fn arrange(
        self: &Arc<Self>,
        table: &Arc<TableDef>,
        key: &Bytes,
        kind: Kind,
        selection: &Selection,
    ) -> Result<(), Refusal> {
        let turn = Arc::clone(&self.arranging).lock_owned().await;
        let (table, key, selection) = (Arc::clone(table), key.clone(), selection.clone());
        let arranged = self.off_thread(move |this| {
            // The job continues after the caller has gone, so that a retry finds its result.
            let _turn = turn;
            let arranged = this.store.arrange(&table, &key, kind, &selection);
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
