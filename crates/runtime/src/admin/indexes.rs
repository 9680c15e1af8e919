//! Creates, drops and lists secondary indexes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use meridian_coordinator::majority::Datacenters;
use meridian_service::{CallContext, Outcome, RequestError};
use meridian_store::Store;
use meridian_types::catalog::Version;
use meridian_types::{Catalog, CatalogError, NodeId, TableSettings};
use meridian_wire::operations::{
    AdminOperation, CreateIndexRequest, DropIndexRequest, IndexStatus, ListIndexesRequest,
    ListIndexesResponse, SchemaChanged,
};

use super::Schema;
use super::table_settings::{check_indexes, table_name};
use crate::cluster::ClusterView;
use crate::env::Env;
use crate::net::Rpc;

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps the definitions in the settings of their tables.
pub(crate) struct IndexAdmin {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) schema: Arc<Schema>,
}

impl IndexAdmin {
    pub(crate) async fn create(
        self: Arc<Self>,
        context: CallContext,
        request: CreateIndexRequest,
    ) -> Result<SchemaChanged, RequestError> {
        let CreateIndexRequest { table, name, field, if_not_exists, .. } = request;
        let table = table_name(&table)?;
        let set = BTreeMap::from([(setting(&name, Some(&field))?, field.clone())]);
        let mut altered = Catalog::clone(&self.store.catalog());
        if altered.table_settings(&table).indexed_field(&name).is_none() {
            refuse_dotless_expression(&name, &field)?;
        }
        altered.alter_table_settings(&table, &set, &[], Version::default());
        check_indexes(&self.cluster, &table, &altered)?;
        let define = |catalog: &mut Catalog, version| {
            if catalog.table_settings(&table).indexed_field(&name).is_some() {
                return Err(CatalogError::Exists(name.clone()));
            }
            catalog.alter_table_settings(&table, &set, &[], version);
            Ok(None)
        };
        let outcome =
            self.schema.define(&context, if_not_exists, Datacenters::Most, define).await?;
        let response = SchemaChanged { changed: outcome == Outcome::Created { new: true } };
        match self.cluster.known_table(&table)?.settings.indexed_field(&name) {
            Some(other) if other != field && !response.changed => {
                Err(invalid(format!("`{name}` exists on the field `{other}`; drop it first")))
            }
            _ => Ok(response),
        }
    }

    pub(crate) async fn drop_index(
        self: Arc<Self>,
        context: CallContext,
        request: DropIndexRequest,
    ) -> Result<SchemaChanged, RequestError> {
        let table = self.cluster.known_table(&table_name(&request.table)?)?;
        let (reset, existed) = ([setting(&request.name, None)?], AtomicBool::new(false));
        // Also if this node knows no such index, because its catalog may be out of date.
        let define = |catalog: &mut Catalog, version| {
            let changed =
                catalog.alter_table_settings(&table.def.name, &BTreeMap::new(), &reset, version);
            existed.fetch_or(changed, Ordering::Relaxed);
            Ok(None)
        };
        self.schema.define(&context, false, Datacenters::Most, define).await?;
        let response = SchemaChanged { changed: existed.into_inner() };
        if !response.changed && !request.if_exists {
            return Err(table.no_such_index(&request.name));
        }
        Ok(response)
    }

    pub(crate) async fn list(
        self: Arc<Self>,
        context: CallContext,
        request: ListIndexesRequest,
    ) -> Result<ListIndexesResponse, RequestError> {
        let table = self.cluster.known_table(&table_name(&request.table)?)?;
        let asks_peers = !request.local && table.settings.indexes().next().is_some();
        let peers = Vec::from_iter(self.cluster.others().map(|it| it.id).filter(|_| asks_peers));
        let asks =
            Vec::from_iter(peers.iter().map(|node| self.ask(context, *node, request.clone())));
        let answers = Vec::from_iter(join_all(asks).await.into_iter().zip(peers));
        let name_of = |node| self.cluster.name_of(node).to_owned();
        let mut response = ListIndexesResponse::default();
        for (name, field) in table.settings.indexes() {
            let own = self.store.index_state(table.def.id, field).unwrap_or_default();
            let theirs = answers.iter().filter_map(|(answer, node)| {
                let same = answer.as_ref()?.iter().find(|it| it.name == name && it.field == field);
                Some(same.map_or((*node, 0, 0), |it| (*node, it.percent, it.not_json)))
            });
            let (mut status, mut nodes) = (IndexStatus::default(), 0);
            for (node, percent, not_json) in
                theirs.chain([(self.env.id(), own.percent, own.not_json)])
            {
                status.building.extend((percent < 100).then(|| name_of(node)));
                status.percent += percent;
                status.not_json += not_json;
                nodes += 1;
            }
            status.building.sort();
            (status.ready, status.percent) = (status.building.is_empty(), status.percent / nodes);
            (status.name, status.field) = (name.to_owned(), field.to_owned());
            response.indexes.push(status);
        }
        let silent = answers.iter().filter(|(answer, _)| answer.is_none());
        response.unreachable = silent.map(|(_, node)| name_of(*node)).collect();
        Ok(response)
    }

    async fn ask(
        &self,
        mut context: CallContext,
        node: NodeId,
        mut request: ListIndexesRequest,
    ) -> Option<Vec<IndexStatus>> {
        (request.local, context.timeout) = (true, PEER_TIMEOUT.min(context.timeout / 2));
        match self.rpc.forward_operation(&context, node, &request.to_call(None), true).await {
            Ok(reply) => Some(ListIndexesRequest::decode_response(reply).ok()?.indexes),
            Err(RequestError::UnknownTable(_)) => Some(Vec::new()),
            Err(_) => None,
        }
    }
}

/// The name of the setting that defines an index.
fn setting(index: &str, field: Option<&str>) -> Result<String, RequestError> {
    let name = [TableSettings::INDEX_PREFIX, index].concat();
    TableSettings::check(&name, field).map_err(|why| invalid(why.to_string()))?;
    Ok(name)
}

const fn invalid(why: String) -> RequestError {
    RequestError::InvalidArgument { what: "index", why }
}

/// As a plain path, `tags[]` would name one member and match nothing.
fn refuse_dotless_expression(name: &str, field: &str) -> Result<(), RequestError> {
    let is_suspect = field.contains("[]") || field.contains(',') || field.ends_with(" desc");
    if field.starts_with('.') || !is_suspect {
        return Ok(());
    }
    Err(invalid(format!(
        "each path of an expression starts with a dot, as in `.tags[], .age desc`; for a member \
         that has this very name, give the table the setting `index.{name}`"
    )))
}
