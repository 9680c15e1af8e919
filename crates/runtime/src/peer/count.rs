//! How many elements a key has in this node's store, for its own readers and for other nodes.

use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::message::{CountRequest, KeyCount, Refusal, ReplicaReply};
use meridian_crdt::typed::{Kind, Selection, Span};
use meridian_store::Counted;
use meridian_types::{ReadClass, RowName, TableDef};

use super::Asker;
use crate::node::Inner;
use crate::serve::MAX_ARRANGED;

impl Inner {
    /// Answers with a count: the first one of a key looks at all its rows.
    pub(super) fn count_asked(self: &Arc<Self>, asker: Asker, request: CountRequest) {
        let Ok(permit) = Arc::clone(&self.served.blocking).try_acquire_owned() else {
            return self.answer(asker, ReplicaReply::Refused(Refusal::Overloaded));
        };
        self.spawn(move |inner| async move {
            let reply = inner.count_here(request).await;
            inner.answer(asker, reply.map_or_else(ReplicaReply::Refused, ReplicaReply::Counted));
            drop(permit);
        });
    }

    /// What this node counts, as durable as the reader needs it.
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
                let counted = self.off_thread(move |inner| {
                    let counted = inner.store.count(&table, &key, inner.host.wall());
                    counted.map_err(|error| inner.refusal(&error))
                });
                counted.await.map_err(|given_up| Refusal::Storage(given_up.to_string()))??
            }
        };
        let Counted { kind, expires, elements, clock, selected } = counted;
        self.admit_read(keyspace, vnode, epoch, class)?;
        if !self.answers(keyspace, vnode, class) {
            return Err(Refusal::Rebuilding);
        }
        if class != ReadClass::One {
            self.settled(&self.store.latest()).await?;
        }
        Ok(KeyCount { kind, expires, elements, clock, selected })
    }

    /// The first time the order of the members has to be found.
    async fn select_here(
        self: &Arc<Self>,
        table: &Arc<TableDef>,
        key: &Bytes,
        kind: Kind,
        selection: &Selection,
    ) -> Result<Counted, Refusal> {
        for _ in 0..MAX_ARRANGED {
            let counted = self.store.select(table, key, (kind, selection), self.host.wall());
            if let Some(counted) = counted.map_err(|error| self.refusal(&error))? {
                return Ok(counted);
            }
            // Nothing that a part of them would do for.
            let whole = Selection { span: Span::All, reversed: false, skip: 0, count: 0 };
            self.arrange(table, key, kind, &whole).await?;
        }
        Err(Refusal::Overloaded)
    }
}
