//! The key, register and acceptors that a serial request addresses.

use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::majority::check_serial_available;
use meridian_register::{Group, KeyError, Scope};
use meridian_service::{Expiry, RequestError};
use meridian_types::{ConsistencyLevel, Epoch, Millis, NodeId, RowKey};

use super::SerialOps;
use crate::cluster::TableRef;
use crate::command::{Action, ValueCommand};
use crate::paxos::{SerialError, SerialKey};
use crate::replica::Update;

/// The register that a consistency level addresses; `None` for levels without Paxos.
pub(crate) fn scope_of(level: ConsistencyLevel) -> Option<Scope> {
    match level {
        ConsistencyLevel::Serial => Some(Scope::Cluster),
        ConsistencyLevel::LocalSerial => Some(Scope::Datacenter),
        _ => None,
    }
}

/// The level at which the rows of a register's key are read and written.
pub(crate) const fn quorum_of(scope: Scope) -> ConsistencyLevel {
    match scope {
        Scope::Cluster => ConsistencyLevel::Quorum,
        Scope::Datacenter => ConsistencyLevel::LocalQuorum,
    }
}

/// The target of a serial request.
#[derive(Clone)]
pub(crate) struct Target {
    pub(super) table: Arc<TableRef>,
    pub(super) key: SerialKey,
}

const fn level_of(scope: Scope) -> ConsistencyLevel {
    match scope {
        Scope::Cluster => ConsistencyLevel::Serial,
        Scope::Datacenter => ConsistencyLevel::LocalSerial,
    }
}

impl Target {
    pub(super) fn name(&self) -> &Bytes {
        &self.key.row.key
    }

    pub(super) const fn level(&self) -> ConsistencyLevel {
        level_of(self.key.scope)
    }

    pub(in crate::write) const fn quorum(&self) -> ConsistencyLevel {
        quorum_of(self.key.scope)
    }

    pub(super) const fn timeout(&self, write: bool) -> RequestError {
        RequestError::Timeout { level: self.level(), acks: Vec::new(), write }
    }

    /// The command that applies an update to the key.
    pub(super) fn command(&self, update: Update, level: ConsistencyLevel) -> ValueCommand {
        let expiry = |expires: Option<Millis>| expires.map_or(Expiry::Never, Expiry::At);
        let action = match update {
            Update::Put { value, expires } => Action::Put { value, expiry: expiry(expires) },
            Update::Delete => Action::Delete { reports_existed: false },
            Update::Renew(expires) => Action::Touch(expiry(expires)),
        };
        ValueCommand::new(self.table.def.name.clone(), self.name().clone(), level, action)
    }

    /// Reports the error of one step at the client's level. `write` is whether the client's write
    /// may still be applied.
    pub(in crate::write) fn relabel(&self, error: RequestError, write: bool) -> RequestError {
        let level = self.level();
        match error {
            RequestError::Timeout { acks, .. } => RequestError::Timeout { level, acks, write },
            RequestError::Failed { acks, why, .. } => {
                RequestError::Failed { level, acks, why, write }
            }
            RequestError::OwnersChanged { .. } => RequestError::OwnersChanged { level, write },
            other if write => {
                RequestError::Failed { level, acks: Vec::new(), why: other.to_string(), write }
            }
            RequestError::Unavailable { missing, rebuilding, .. } => {
                RequestError::Unavailable { level, missing, rebuilding }
            }
            other => other,
        }
    }
}

impl SerialOps {
    /// The target of a command at a serial level.
    pub(in crate::write) fn target_of(
        &self,
        table: &Arc<TableRef>,
        command: &ValueCommand,
    ) -> Result<Target, RequestError> {
        let scope = scope_of(command.level).unwrap_or(Scope::Cluster);
        self.target(Arc::clone(table), command.key.clone(), scope)
    }

    pub(super) fn target(
        &self,
        table: Arc<TableRef>,
        key: Bytes,
        scope: Scope,
    ) -> Result<Target, RequestError> {
        self.rpc.check_room()?;
        let vnode = self.store.vnode_of(&key);
        let row = RowKey { keyspace: table.def.keyspace, table: table.def.id, vnode, key };
        self.target_of_row(table, row, scope)
    }

    /// The register of a key's separate value. On typed tables it belongs to another vnode, because
    /// the first release placed the key as if it were the name of a row.
    pub(super) fn separate_target(&self, target: &Target) -> Result<Target, RequestError> {
        let row = self.store.row_key(&target.table.def, target.name().clone());
        self.target_of_row(Arc::clone(&target.table), row, target.key.scope)
    }

    fn target_of_row(
        &self,
        table: Arc<TableRef>,
        row: RowKey,
        scope: Scope,
    ) -> Result<Target, RequestError> {
        let level = level_of(scope);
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
        Ok(Target { table, key: SerialKey { row, scope, epoch, acceptors } })
    }

    /// Refuses a request if at most half of its acceptors are alive.
    pub(super) fn check_majority(&self, target: &Target) -> Result<(), RequestError> {
        let SerialKey { acceptors, scope, .. } = &target.key;
        let dc = (*scope == Scope::Datacenter).then(|| self.cluster.dc_name_of(self.env.id()));
        check_serial_available(target.level(), dc, acceptors, |node| self.cluster.is_alive(node))
    }

    pub(super) fn serial_error(&self, target: &Target, error: SerialError) -> RequestError {
        let write = match error {
            SerialError::Contended => return self.contended(target),
            SerialError::Key(KeyError::Unavailable) => {
                if let Err(unavailable) = self.check_majority(target) {
                    return unavailable;
                }
                false
            }
            SerialError::Key(KeyError::StaleEpoch { .. }) | SerialError::Founding(_) => false,
            SerialError::Key(KeyError::Unknown { .. } | KeyError::Forgotten) => true,
        };
        let why = match error {
            SerialError::Founding(error) => self.cluster.describe_founding(error),
            other => other.to_string(),
        };
        RequestError::Failed { level: target.level(), acks: Vec::new(), why, write }
    }
}
