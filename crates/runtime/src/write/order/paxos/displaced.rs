//! Keeps the values that the conversion of a separate value displaces, in a companion table.

use std::sync::Arc;

use futures::future::{BoxFuture, try_join_all};
use meridian_register::Scope;
use meridian_service::{CallContext, CreateTable, ReadValue, RequestError};
use meridian_types::{ConflictPolicy, ConsistencyLevel, TableDef, TableName, TableOptions};
use xxhash_rust::xxh3::xxh3_64;

use super::SerialOps;
use super::convert::AGAIN_MS;
use super::round::corrupt;
use super::target::Target;
use crate::command::unexpected_reply;
use crate::load::Budget;
use crate::paxos::{SerialKey, separate_value};
use crate::replica::Update;
use crate::write::order::vote::refused;
use crate::write::route::Dispatcher;

/// The length of the slash and the hash that end a key of a companion table.
const SUFFIX_BYTES: usize = 17;

/// The call from a conversion up to the schema.
pub(crate) trait TableCreator: Send + Sync {
    fn create(
        self: Arc<Self>,
        context: CallContext,
        create: CreateTable,
    ) -> BoxFuture<'static, Result<(), RequestError>>;
}

/// Writes the companion tables.
pub(crate) struct DisplacedValues {
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) schema: Arc<dyn TableCreator>,
}

/// The name of a table's companion. The ID keeps shortened names apart.
pub(crate) fn companion_of(table: &TableDef) -> Option<TableName> {
    let name = format!("{:.29}-displaced-{:08x}", table.name.table(), table.id.0);
    TableName::new(table.name.keyspace(), &name).ok()
}

impl SerialOps {
    pub(super) fn displaced(&self) -> Result<Arc<DisplacedValues>, RequestError> {
        self.displaced.get().and_then(std::sync::Weak::upgrade).ok_or(RequestError::Stopping)
    }
}

impl DisplacedValues {
    /// Saves every value that could be lost when `serial` replaces the values `found` in the rows.
    /// Without `found`, the key holds a collection, which stays. `false` means that the caller must
    /// read the rows again.
    pub(super) fn save<'a>(
        &'a self,
        budget: &'a Budget,
        target: &'a Target,
        found: Option<&'a [ReadValue]>,
        serial: &'a ReadValue,
    ) -> BoxFuture<'a, Result<bool, RequestError>> {
        Box::pin(async move {
            let Some(found) = found else {
                return self.put(budget, target, serial).await.map(|()| true);
            };
            let differs =
                |it: &&ReadValue| it.value != serial.value || it.expires != serial.expires;
            // Another register may convert concurrently, and either copy may then win. Whichever
            // conversion looks first finds the other's value, and saves both.
            let others = self.other_serial_values(budget, target).await?;
            let mut values = Vec::from_iter(others.iter().filter(differs));
            values.extend((!values.is_empty()).then_some(serial));
            if !self.is_all(budget, target, found).await? {
                self.dispatcher.env.pause(AGAIN_MS).await;
                return Ok(false);
            }
            values.extend(found.iter().filter(differs));
            for value in values {
                self.put(budget, target, value).await?;
            }
            Ok(true)
        })
    }

    /// Whether no replica has more than a quorum has shown. The read repairs those that lag.
    async fn is_all(
        &self,
        budget: &Budget,
        target: &Target,
        found: &[ReadValue],
    ) -> Result<bool, RequestError> {
        let key = (&target.table, target.name());
        match self.dispatcher.reads.stored(budget, key, ConsistencyLevel::All, None).await {
            Ok(values) => Ok(values == found),
            Err(RequestError::Mistyped(_)) => Ok(false),
            Err(RequestError::Unavailable { rebuilding, .. }) if !rebuilding.is_empty() => {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// The key's separate values at the other serial level and in the other datacenters.
    async fn other_serial_values(
        &self,
        budget: &Budget,
        target: &Target,
    ) -> Result<Vec<ReadValue>, RequestError> {
        let serial = &self.dispatcher.serial;
        let own = serial.separate_target(target)?.key;
        let replicas = target.table.keyspace.placement.replicas(own.row.vnode);
        let local = replicas.per_dc().map(|(_, nodes)| (Scope::Datacenter, nodes));
        let groups = local.chain([(Scope::Cluster, replicas.all())]);
        let others = groups.filter(|(scope, nodes)| *scope != own.scope || *nodes != own.acceptors);
        let others = Vec::from_iter(others.map(|(scope, nodes)| SerialKey {
            scope,
            acceptors: nodes.to_vec(),
            ..own.clone()
        }));
        let read = async |key: &SerialKey| {
            let state = serial.proposer.highest_vote(key, budget.deadline()).await;
            let state = state.ok_or_else(|| refused(target.level(), "a replica is down"))?;
            separate_value(&state, serial.env.wall()).map_err(corrupt)
        };
        let mut reads = Vec::new();
        for key in &others {
            reads.push(read(key));
        }
        Ok(try_join_all(reads).await?.into_iter().flatten().collect())
    }

    /// Stores a value durably. Its key ends with a hash, so a repeat changes nothing.
    async fn put(
        &self,
        budget: &Budget,
        target: &Target,
        value: &ReadValue,
    ) -> Result<(), RequestError> {
        let Dispatcher { env, cluster, .. } = &*self.dispatcher;
        let name = companion_of(&target.table.def).ok_or_else(unexpected_reply)?;
        if cluster.table(&name).is_err() {
            let options = TableOptions { policy: ConflictPolicy::Lww, ..TableOptions::default() };
            let create = CreateTable { name: name.clone(), options, if_not_exists: true };
            Arc::clone(&self.schema).create(budget.left(env.now()), create).await?;
        }
        let (key, ReadValue { value, expires, .. }) = (target.name(), value.clone());
        let parts = [xxh3_64(key), xxh3_64(&value), expires.unwrap_or_default().0];
        let suffix = format!("/{:016x}", xxh3_64(parts.map(u64::to_be_bytes).as_flattened()));
        let room = env.options().limits.key_bytes.saturating_sub(SUFFIX_BYTES);
        let mut put = target.command(Update::Put { value, expires }, target.level());
        put.key = [&key[..key.len().min(room)], suffix.as_bytes()].concat().into();
        (put.table, put.write_id) = (name.clone(), Some(env.fresh_write_id()));
        self.dispatcher.propose(*budget, &cluster.table(&name)?, put).await.map(drop)
    }
}
