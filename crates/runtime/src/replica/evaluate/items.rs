//! Runs the requests of `items.proto` inside a transaction.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{ContextToken, TokenKey, TokenScope};
use meridian_service::items::{ItemAccess, ItemAction, ItemOperation};
use meridian_service::{RequestError, Slot};
use meridian_types::{ConflictPolicy, Limits, RowName, TableId, TableName};
use meridian_wire::client::{DataOperation, items};
use meridian_wire::v1::{ReadItemsRequest, WriteItemsRequest};
use prost::Message;

use crate::cluster::ClusterView;
use crate::env::Env;

/// Converts the messages, and binds each context to its item.
pub(super) struct ItemPrograms {
    cluster: Arc<ClusterView>,
    limits: Limits,
    token_key: TokenKey,
}

impl ItemPrograms {
    pub(super) fn new(env: &Env, cluster: Arc<ClusterView>) -> Self {
        let token_key = TokenKey::derive(&env.options().secret).accepting(env.accepted_secret());
        Self { cluster, limits: env.options().limits, token_key }
    }

    fn table(&self, name: &TableName) -> Result<(TableId, ConflictPolicy), RequestError> {
        let catalog = self.cluster.catalog();
        let found = catalog.table(name).and_then(|it| Some((it.def.id, it.item_policy?)));
        found.ok_or_else(|| RequestError::UnknownTable(name.clone()))
    }

    pub(super) fn read(
        &self,
        name: &TableName,
        request: Bytes,
        slot: &mut dyn Slot,
    ) -> Result<Bytes, RequestError> {
        let ((table, policy), request) =
            (self.table(name)?, ReadItemsRequest::decode_request(request)?);
        let (partition, reverse) = (request.partition.clone(), request.reverse);
        let operation = ItemOperation::Read(items::read(request, &self.limits)?);
        let access = ItemAccess { partition, policy, operation };
        let outcome = slot.items(&access)?;
        if slot.is_trial() {
            return Ok(Bytes::new());
        }
        let page = items::page(outcome, reverse, &|sort_key, context| {
            let scope = TokenScope { table, key: &RowName::join(&access.partition, sort_key) };
            ContextToken::seal(&self.token_key, scope, context).into_bytes().into()
        });
        Ok(page.encode_to_vec().into())
    }

    pub(super) fn write(
        &self,
        name: &TableName,
        request: Bytes,
        is_restore: bool,
        slot: &mut dyn Slot,
    ) -> Result<Bytes, RequestError> {
        let (table, policy) = self.table(name)?;
        let WriteItemsRequest { partition, writes, .. } =
            WriteItemsRequest::decode_request(request)?;
        let open = |sort_key: &[u8], token: &[u8]| {
            let scope = TokenScope { table, key: &RowName::join(&partition, sort_key) };
            Ok(ContextToken::open(&self.token_key, scope, token)?)
        };
        let writes = writes.into_iter().map(|write| items::write(write, slot.time(), &open));
        let mut writes = writes.collect::<Result<Vec<_>, _>>()?;
        for write in writes.iter_mut().filter(|_| is_restore) {
            if let ItemAction::Put(value, expiry) = &write.action {
                write.action = ItemAction::Restore(value.clone(), *expiry);
            }
        }
        let operation = ItemOperation::Write(writes);
        let outcome = slot.items(&ItemAccess { partition, policy, operation })?;
        Ok(items::written(outcome).encode_to_vec().into())
    }
}
