//! Requests at `SERIAL` and `LOCAL_SERIAL`, each on one key.

use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::majority::check_serial_available;
use meridian_crdt::{Actor, Context, ContextToken, Dot, TokenError, TokenScope};
use meridian_register::{Group, KeyError, Operation, Outcome, Scope};
use meridian_service::{
    CallContext, Condition, Delete, Effect, Expiry, Get, GetOutcome, Put, PutItem, PutOutcome,
    ReadValue, RequestError, Touch, TouchOutcome,
};
use meridian_store::Store;
use meridian_types::{ConsistencyLevel, Epoch, Incarnation, NodeId, WriteId};

use super::resolve::{Resolver, new_end};
use crate::cluster::{ClusterView, TableRef};
use crate::env::Env;
use crate::net::Rpc;
use crate::paxos::{Cell, Edit, Make, Proposer, SerialError, SerialKey};

/// The register that a consistency level addresses; `None` for levels that address ordinary rows.
pub(super) fn scope_of(level: ConsistencyLevel) -> Option<Scope> {
    match level {
        ConsistencyLevel::Serial => Some(Scope::Cluster),
        ConsistencyLevel::LocalSerial => Some(Scope::Datacenter),
        _ => None,
    }
}

/// The target of a serial request.
struct Asked {
    table: Arc<TableRef>,
    key: SerialKey,
    level: ConsistencyLevel,
}

/// The result of a serial write.
struct Written {
    applied: bool,
    /// The current value, if the write was refused.
    found: Option<Cell>,
    revision: u64,
}

/// Serves requests at `SERIAL` and `LOCAL_SERIAL`.
pub(crate) struct SerialOps {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    proposer: Arc<Proposer>,
    resolver: Arc<Resolver>,
}

impl SerialOps {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        proposer: Arc<Proposer>,
        resolver: Arc<Resolver>,
    ) -> Self {
        Self { env, store, cluster, rpc, proposer, resolver }
    }

    pub(super) async fn serial_get(
        self: &Arc<Self>,
        context: &CallContext,
        get: Get,
        scope: Scope,
    ) -> Result<GetOutcome, RequestError> {
        let Get { table, key, consistency, with_context } = get;
        self.env.options().limits.check_key(&key)?;
        let asked = self.serial_key(self.cluster.table(&table)?, key, (scope, consistency))?;
        let read = self.proposer.decide(context, &asked.key, Operation::<Edit>::Read).await;
        let (value, revision) = match read.map_err(|error| self.serial_error(&asked, error))? {
            Outcome::Read { value, revision } | Outcome::Refused { current: value, revision } => {
                (value, revision)
            }
            Outcome::Written { revision } => (None, revision),
        };
        let cell = self.visible_cell(value.as_ref())?;
        let shown = cell.map(|Cell { stamp, expires, value }| ReadValue { value, stamp, expires });
        let context = with_context.then(|| self.seal_revision(&asked, revision));
        Ok(GetOutcome { values: shown.into_iter().collect(), context })
    }

    pub(super) async fn serial_put(
        self: &Arc<Self>,
        context: &CallContext,
        put: Put,
        scope: Scope,
    ) -> Result<PutOutcome, RequestError> {
        let Put { table, item, condition, consistency, with_context } = put;
        let table = self.resolver.check_write(&table, &item)?;
        let PutItem { key, value, expiry, context: seen, write_id } = item;
        let now = self.env.wall();
        let expires = new_end(expiry, &table, now);
        let make = value.map_or(Make::Nothing, |value| Make::Put { value, expires });
        let asked = self.serial_key(table, key, (scope, consistency))?;
        let seen = seen.map(|token| self.open_revision(&asked, &token)).transpose()?;
        let edit = Edit { now, condition, seen, make };
        let stamp = edit.stamp();
        let written = self.serial_write(context, &asked, edit, write_id).await?;
        let existed = match condition {
            None => None,
            Some(Condition::Present) if written.applied => Some(true),
            Some(Condition::Absent) if written.applied => Some(false),
            Some(_) => Some(written.found.is_some()),
        };
        let context = with_context.then(|| self.seal_revision(&asked, written.revision));
        let stamp = if written.applied { stamp } else { <_>::default() };
        Ok(PutOutcome { applied: written.applied, existed, context, stamp })
    }

    pub(super) async fn serial_delete(
        self: &Arc<Self>,
        context: &CallContext,
        delete: Delete,
        scope: Scope,
    ) -> Result<PutOutcome, RequestError> {
        let Delete { table, key, context: seen, write_id, consistency, report_existed } = delete;
        self.env.options().limits.check_key(&key)?;
        let asked = self.serial_key(self.cluster.table(&table)?, key, (scope, consistency))?;
        let seen = seen.map(|token| self.open_revision(&asked, &token)).transpose()?;
        // Deleting an absent key writes nothing.
        let (now, condition) = (self.env.wall(), Some(Condition::Present));
        let edit = Edit { now, condition, seen, make: Make::Nothing };
        let stamp = edit.stamp();
        let written = self.serial_write(context, &asked, edit, write_id).await?;
        let existed = written.applied || written.found.is_some();
        let applied = written.applied || !existed;
        let existed = report_existed.then_some(existed);
        Ok(PutOutcome { applied, existed, context: None, stamp })
    }

    pub(super) async fn serial_touch(
        self: &Arc<Self>,
        context: &CallContext,
        touch: Touch,
        scope: Scope,
    ) -> Result<TouchOutcome, RequestError> {
        let Touch { table, key, expiry, consistency } = touch;
        self.env.options().limits.check_key(&key)?;
        let asked = self.serial_key(self.cluster.table(&table)?, key, (scope, consistency))?;
        let expires = match expiry {
            Expiry::At(at) => Some(at),
            Expiry::Never | Expiry::TableDefault | Expiry::Keep => None,
        };
        let (now, make) = (self.env.wall(), Make::Touch { expires });
        let edit = Edit { now, condition: None, seen: None, make };
        let written = self.serial_write(context, &asked, edit, None).await?;
        let existed = written.applied || written.found.is_some();
        Ok(TouchOutcome { existed, changed: written.applied })
    }

    async fn serial_write(
        self: &Arc<Self>,
        context: &CallContext,
        asked: &Asked,
        change: Edit,
        id: Option<WriteId>,
    ) -> Result<Written, RequestError> {
        let id = id.unwrap_or_else(|| WriteId(self.env.fresh_uuid()));
        let operation = Operation::Write { id, tried: None, change };
        let done = self.proposer.decide(context, &asked.key, operation).await;
        match done.map_err(|error| self.serial_error(asked, error))? {
            Outcome::Written { revision } => Ok(Written { applied: true, found: None, revision }),
            Outcome::Refused { current: value, revision } | Outcome::Read { value, revision } => {
                let found = self.visible_cell(value.as_ref())?;
                Ok(Written { applied: false, found, revision })
            }
        }
    }

    fn serial_key(
        &self,
        table: Arc<TableRef>,
        key: Bytes,
        (scope, level): (Scope, ConsistencyLevel),
    ) -> Result<Asked, RequestError> {
        self.rpc.check_room()?;
        let row = self.store.row_key(&table.def, key);
        let replicas = table.keyspace.placement.replicas(row.vnode);
        let since = |dc| replicas.ownership(dc).map_or(Epoch(0), |it| it.held.since);
        let (acceptors, epoch): (Vec<NodeId>, _) = match scope {
            Scope::Datacenter => (replicas.in_dc(self.env.dc()).to_vec(), since(self.env.dc())),
            Scope::Cluster => {
                // The sum differs after every layout change, provided that no two are concurrent.
                let epochs = replicas.per_dc().map(|(dc, _)| since(dc).0);
                (replicas.all().to_vec(), Epoch(epochs.sum()))
            }
        };
        if acceptors.is_empty() {
            let why = "needs replicas in the coordinator's datacenter, but this keyspace has none \
                 there; use SERIAL or connect to another datacenter";
            return Err(RequestError::Level { level, why });
        }
        if acceptors.len() > Group::MAX {
            let why = "supports at most 64 replicas per key; use LOCAL_SERIAL";
            return Err(RequestError::Level { level, why });
        }
        Ok(Asked { table, key: SerialKey { row, scope, epoch, acceptors }, level })
    }

    fn visible_cell(&self, value: Option<&Bytes>) -> Result<Option<Cell>, RequestError> {
        let cell = value.map(Cell::from_bytes).transpose();
        let cell = cell.map_err(|damage| {
            let (why, effect) = (format!("corrupt Paxos value: {damage}"), Effect::NotApplied);
            RequestError::Storage { why, effect }
        })?;
        let now = self.env.wall();
        Ok(cell.filter(|cell| cell.is_visible(now)))
    }

    fn serial_error(&self, asked: &Asked, error: SerialError) -> RequestError {
        let level = asked.level;
        let write = match error {
            SerialError::Key(KeyError::Unavailable) => {
                let SerialKey { acceptors, scope, .. } = &asked.key;
                let dc =
                    (*scope == Scope::Datacenter).then(|| self.cluster.dc_name_of(self.env.id()));
                let is_alive = |node| self.cluster.is_alive(node);
                if let Err(unavailable) = check_serial_available(level, dc, acceptors, is_alive) {
                    return unavailable;
                }
                false
            }
            SerialError::Key(KeyError::StaleEpoch { .. }) | SerialError::Founding(_) => false,
            SerialError::Key(KeyError::Unknown { .. } | KeyError::Forgotten) => true,
        };
        let why = match error {
            SerialError::Founding(error) => self.cluster.describe_founding(error),
            SerialError::Key(error) => error.to_string(),
        };
        RequestError::Failed { level, acks: Vec::new(), why, write }
    }

    /// Encodes a register's revision as a causal context with one dot. The token is sealed for a
    /// separate key, so row contexts and register contexts are not interchangeable.
    fn seal_revision(&self, asked: &Asked, revision: u64) -> Bytes {
        let mut context = Context::default();
        context.insert(Dot::new(REVISIONS, revision.saturating_add(1)));
        self.resolver.seal(&asked.table, &sealed_key(&asked.key), &context)
    }

    fn open_revision(&self, asked: &Asked, token: &[u8]) -> Result<u64, RequestError> {
        let key = sealed_key(&asked.key);
        let scope = TokenScope { table: asked.table.def.id, key: &key };
        let context = ContextToken::open(self.resolver.token_key(), scope, token)?;
        let mut actors = context.dots().actors();
        let counters = actors.find(|(actor, _)| *actor == REVISIONS).map(|(_, counters)| counters);
        let revision = counters.and_then(|counters| counters.highest().checked_sub(1));
        revision.ok_or(RequestError::Context(TokenError::OtherKey))
    }
}

/// The actor of revision dots. No node has this id.
const REVISIONS: Actor = Actor { node: NodeId(u32::MAX), incarnation: Incarnation(0) };

fn sealed_key(key: &SerialKey) -> Vec<u8> {
    [&b"register\0"[..], &[key.scope as u8], &key.row.key].concat()
}
