//! Finds the rows of a typed key that a replica may have lost, and has them verified.

use bytes::Bytes;
use meridian_coordinator::message::PageRequest;
use meridian_coordinator::page::PageItem;
use meridian_crdt::typed::{Kind, Part, Subkey};
use meridian_service::{KeyPart, ReadKey, RequestError};
use meridian_types::{RingPosition, RowName};

use super::TypedReads;
use crate::cluster::TableRef;
use crate::load::Budget;
use crate::read::scan::page_request;

impl TypedReads {
    /// Queues the rows behind a read on which its replicas differ. Verification tells a loss from a
    /// write that is on its way. Copying the rows here could give a replica a part of a command.
    pub(super) async fn suspect_lost_rows(
        &self,
        budget: &Budget,
        table: &TableRef,
        read: &ReadKey,
    ) -> Result<(), RequestError> {
        if !self.cluster.may_keep(table.def.keyspace) {
            return Ok(());
        }
        let suspect = |name| self.store.suspect_loss(&self.store.row_key(&table.def, name));
        let prefix = RowName::join(&read.key, b"");
        // They may lie beyond the pages that there is time for.
        named_rows(read).into_iter().chain([prefix.clone()]).for_each(suspect);
        let token = self.cluster.topology().partitioner().token(&read.key).high();
        let Some(segment) = table.keyspace.segments().at(token) else { return Ok(()) };
        let mut next = Some(RingPosition { token, key: prefix.clone() });
        while let Some(after) = next {
            let (rest, level) = page_request(table, segment, read.consistency, after, None);
            let (limit, prefix) = (self.env.options().limits.page_rows, prefix.clone());
            let request = PageRequest { until: token, limit, prefix: prefix.clone(), ..rest };
            let call = budget.left(self.env.now());
            let page = self.read_coordinator.page_of(&call, table, segment, request, level).await?;
            for item in page.items {
                if let PageItem::Differs(position) = item {
                    suspect(position.key);
                }
            }
            next = page.next.filter(|it| it.key.starts_with(&prefix));
        }
        Ok(())
    }
}

/// The rows of the members that a read names.
fn named_rows(ReadKey { key, field, part, .. }: &ReadKey) -> Vec<Bytes> {
    let KeyPart::Members(kind, names) = part else { return Vec::new() };
    let subkey = |name: Bytes| match kind {
        Kind::Map => Subkey { field: Some(name), part: Part::Row(Kind::Value, Bytes::new()) },
        _ => Subkey { field: field.clone(), part: Part::Row(*kind, name) },
    };
    names.iter().map(|name| RowName::join(key, &subkey(name.clone()).to_bytes())).collect()
}
