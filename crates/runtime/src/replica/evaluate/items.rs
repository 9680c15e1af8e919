//! Runs reads and writes of items inside a transaction.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_command::items::{Read, Write, WriteAction};
use meridian_crdt::typed::items::SortRange;
use meridian_crdt::{Context, ContextToken, TokenKey, TokenScope};
use meridian_service::items::{ItemAccess, ItemAction, ItemOperation, ItemRead};
use meridian_service::{RequestError, Slot};
use meridian_types::{ConflictPolicy, RowName, TableId, TableName};
use meridian_wire::client::{bounds, items};
use meridian_wire::v1::WriteItemsResponse;
use prost::Message;

use super::index_limit::IndexedPuts;
use crate::cluster::TableRef;
use crate::replica::{Replica, is_lattice};

/// The writes to one partition.
#[derive(Clone, Copy)]
pub(super) struct ItemBatch<'a> {
    pub(super) partition: &'a Bytes,
    pub(super) writes: &'a [Write],
    pub(super) is_restore: bool,
}

/// Resolves the commands, and binds each context to its item.
pub(super) struct ItemPrograms {
    replica: Arc<Replica>,
    token_key: TokenKey,
}

/// Authenticates the context of an item.
pub(crate) fn open_item_context(
    key: &TokenKey,
    (table, partition, sort_key): (TableId, &[u8], &[u8]),
    token: &[u8],
) -> Result<Context, RequestError> {
    let scope = TokenScope { table, key: &RowName::join(partition, sort_key) };
    Ok(ContextToken::open(key, scope, token)?)
}

impl ItemPrograms {
    pub(super) fn new(replica: Arc<Replica>) -> Self {
        let env = &replica.env;
        let token_key = TokenKey::derive(&env.options().secret).accepting(env.accepted_secret());
        Self { replica, token_key }
    }

    fn table(&self, name: &TableName) -> Result<(Arc<TableRef>, ConflictPolicy), RequestError> {
        let catalog = self.replica.cluster.catalog();
        let found = catalog.table(name).and_then(|it| Some((Arc::clone(it), it.item_policy?)));
        found.ok_or_else(|| RequestError::UnknownTable(name.clone()))
    }

    pub(super) fn read(
        &self,
        name: &TableName,
        read: &Read,
        slot: &mut dyn Slot,
    ) -> Result<Bytes, RequestError> {
        let ((table, policy), partition) = (self.table(name)?, read.partition.clone());
        let operation = ItemOperation::Read(read.resolve(&self.replica.env.options().limits)?);
        let access =
            ItemAccess { partition, policy, is_folded: false, deletes_each_item: false, operation };
        let outcome = slot.items(&access)?;
        if slot.is_trial() {
            return Ok(Bytes::new());
        }
        let next = outcome.last.as_ref().map(|last| read.cursor_after(last));
        // An LWW item has no siblings for a context to select, so that is a condition on its version.
        let versioned =
            outcome.items.iter().filter(|_| read.with_context && policy == ConflictPolicy::Lww);
        let versions = BTreeMap::from_iter(versioned.map(|it| (it.sort_key.clone(), it.version)));
        let page = items::page(outcome, next, &|sort_key, context| {
            let scope = TokenScope {
                table: table.def.id,
                key: &RowName::join(&access.partition, sort_key),
            };
            let token = ContextToken::seal(&self.token_key, scope, context);
            versions
                .get(sort_key)
                .into_iter()
                .copied()
                .fold(token, ContextToken::with_version)
                .into_bytes()
                .into()
        });
        Ok(page.encode_to_vec().into())
    }

    /// Writes a batch that is a whole program, and encodes its reply.
    pub(super) fn run_write(
        &self,
        name: &TableName,
        batch: ItemBatch<'_>,
        slot: &mut dyn Slot,
    ) -> Result<Bytes, RequestError> {
        // A backup must restore, however its items are grouped.
        let checked = batch.writes.iter().filter(|_| !batch.is_restore);
        let puts = IndexedPuts::of(&self.replica, name, checked.map(|it| (batch.partition, it)));
        let done = self.write(name, batch, slot)?;
        if done.applied && !slot.is_trial() {
            puts.map_or(Ok(()), IndexedPuts::check)?;
        }
        Ok(done.encode_to_vec().into())
    }

    pub(super) fn write(
        &self,
        name: &TableName,
        ItemBatch { partition, writes, is_restore }: ItemBatch<'_>,
        slot: &mut dyn Slot,
    ) -> Result<WriteItemsResponse, RequestError> {
        let (table, policy) = self.table(name)?;
        for write in writes {
            if let WriteAction::DeleteRange(range) = &write.action {
                let (typed, now) = ([&range.typed_start, &range.typed_end], slot.time());
                bounds::check_delete(&range.resolve()?, typed, now, &mut |span| {
                    ends(slot, partition, policy, &span)
                })?;
            }
        }
        let open = |sort_key: &[u8], token: &[u8]| {
            open_item_context(&self.token_key, (table.def.id, partition, sort_key), token)
        };
        let writes = writes.iter().map(|write| write.resolve(slot.time(), &open));
        let mut writes = writes.collect::<Result<Vec<_>, _>>()?;
        for write in writes.iter_mut().filter(|_| is_restore) {
            if let ItemAction::Put(value, expiry) = &write.action {
                write.action = ItemAction::Restore(value.clone(), *expiry);
            }
        }
        let is_folded = is_lattice(&self.replica.env, &self.replica.store, &table.def);
        let access = ItemAccess {
            partition: partition.clone(),
            policy,
            is_folded,
            // An index merges a row's siblings without looking at range tombstones.
            deletes_each_item: table.def.options.merge.is_some()
                && table.settings.indexes().next().is_some(),
            operation: ItemOperation::Write(writes),
        };
        slot.items(&access).map(items::written)
    }
}

/// The first and the last sort key of a partition within a span, or none.
fn ends(
    slot: &mut dyn Slot,
    partition: &Bytes,
    policy: ConflictPolicy,
    span: &SortRange,
) -> Result<Vec<Bytes>, RequestError> {
    let mut found = Vec::new();
    for reverse in [false, true] {
        let mut rest = Some(span.clone()).filter(|it| !it.is_empty());
        let item = loop {
            let Some(range) = rest else { return Ok(found) };
            let read = ItemRead { range, reverse, limit: 1, ..ItemRead::default() };
            let mut page = slot.items(&ItemAccess {
                partition: partition.clone(),
                policy,
                is_folded: false,
                deletes_each_item: false,
                operation: ItemOperation::Read(read),
            })?;
            if let Some(item) = page.items.pop() {
                break item;
            }
            // A page of deleted items is empty.
            rest = page.last.map(|last| span.within(&SortRange::beyond(last, reverse)));
        };
        found.push(item.sort_key);
    }
    Ok(found)
}
