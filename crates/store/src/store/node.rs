//! The node's identity and the facts in its metadata store.

use bytes::Bytes;
use meridian_crdt::Actor;
use meridian_types::{Incarnation, KeyspaceId, Millis, ModuleId};

use super::Store;
use crate::error::StoreError;

impl Store {
    /// The record of the rates that an operator has set; empty if there is none.
    ///
    /// # Errors
    /// The metadata cannot be read.
    pub fn rates_record(&self) -> Result<Bytes, StoreError> {
        Ok(self.owners.node.metadata().get(RATES_KEY)?.unwrap_or_default())
    }

    /// Replaces that record durably.
    ///
    /// # Errors
    /// The metadata cannot be written.
    pub fn record_rates(&self, record: &[u8]) -> Result<(), StoreError> {
        self.owners.node.save(RATES_KEY, record)
    }

    /// The record from which verification resumes; empty if there is none.
    ///
    /// # Errors
    /// The metadata store cannot be read.
    #[doc(hidden)]
    pub fn verification_record(&self) -> Result<Bytes, StoreError> {
        Ok(self.owners.node.metadata().get(VERIFICATION_KEY)?.unwrap_or_default())
    }

    /// Replaces that record durably.
    ///
    /// # Errors
    /// The metadata store cannot be written; either version may be there after a restart.
    #[doc(hidden)]
    pub fn record_verification(&self, record: &[u8]) -> Result<(), StoreError> {
        self.owners.node.save(VERIFICATION_KEY, record)
    }

    /// The record of the imports that the catalog lacks; empty if there is none.
    ///
    /// # Errors
    /// The metadata store cannot be read.
    #[doc(hidden)]
    pub fn imports_record(&self) -> Result<Bytes, StoreError> {
        Ok(self.owners.node.metadata().get(IMPORTS_KEY)?.unwrap_or_default())
    }

    /// Replaces that record durably.
    ///
    /// # Errors
    /// The metadata store cannot be written; either version may be there after a restart.
    #[doc(hidden)]
    pub fn record_imports(&self, record: &[u8]) -> Result<(), StoreError> {
        self.owners.node.save(IMPORTS_KEY, record)
    }

    /// The actor of the dots that this store mints.
    #[must_use]
    pub fn actor(&self) -> Actor {
        self.owners.node.actor()
    }

    /// The incarnation in which this was first called. It identifies and dates the data
    /// directory, because it outlasts a crash but not the loss of the data.
    ///
    /// # Errors
    /// The metadata store failed.
    pub fn first_incarnation(&self) -> Result<Incarnation, StoreError> {
        let stored = self.owners.node.metadata().get(FIRST_INCARNATION_KEY)?.unwrap_or_default();
        if let Ok(stored) = <[u8; 8]>::try_from(&stored[..]) {
            return Ok(Incarnation(u64::from_be_bytes(stored)));
        }
        let current = self.actor().incarnation;
        self.owners.node.save(FIRST_INCARNATION_KEY, &current.0.to_be_bytes()).map(|()| current)
    }

    /// Records durably when an operator accepted that data of a keyspace is lost.
    ///
    /// # Errors
    /// The metadata store failed; the record may or may not exist.
    pub fn record_accepted_loss(&self, keyspace: KeyspaceId, at: Millis) -> Result<(), StoreError> {
        self.owners.node.save(loss_key(keyspace).as_bytes(), &at.0.to_be_bytes())
    }

    /// The last time that [`Self::record_accepted_loss`] was given for a keyspace.
    ///
    /// # Errors
    /// The metadata store failed.
    pub fn accepted_loss(&self, keyspace: KeyspaceId) -> Result<Option<Millis>, StoreError> {
        let stored = self.owners.node.metadata().get(loss_key(keyspace).as_bytes())?;
        Ok(stored.and_then(|it| Some(Millis(u64::from_be_bytes(*it.first_chunk()?)))))
    }

    /// Records durably that every member supports this protocol version.
    ///
    /// # Errors
    /// The metadata store failed; the record may or may not exist.
    pub fn record_cluster_protocol(&self, protocol: u32) -> Result<(), StoreError> {
        self.owners.node.save(protocol_key(protocol).as_bytes(), b"")
    }

    /// Whether [`Self::record_cluster_protocol`] was called with this version.
    ///
    /// # Errors
    /// The metadata store cannot be read.
    pub fn has_cluster_protocol(&self, protocol: u32) -> Result<bool, StoreError> {
        Ok(self.owners.node.metadata().get(protocol_key(protocol).as_bytes())?.is_some())
    }

    /// Records durably when the last pause of hinted handoff ended; `u64::MAX` while it lasts.
    ///
    /// # Errors
    /// The metadata store failed; the record may or may not have changed.
    pub fn record_handoff_pause(&self, end: Millis) -> Result<(), StoreError> {
        self.owners.node.save(HANDOFF_PAUSE_KEY, &end.0.to_be_bytes())
    }

    /// What [`Self::record_handoff_pause`] recorded last; 0 if it was never called.
    ///
    /// # Errors
    /// The metadata store cannot be read.
    pub fn handoff_pause(&self) -> Result<Millis, StoreError> {
        let stored = self.owners.node.metadata().get(HANDOFF_PAUSE_KEY)?.unwrap_or_default();
        Ok(Millis(<[u8; 8]>::try_from(&stored[..]).map_or(0, u64::from_be_bytes)))
    }

    /// Records durably the time up to which write IDs are not bound to their content.
    ///
    /// # Errors
    /// The metadata store failed; the record may or may not have changed.
    pub fn record_unbound_until(&self, time: Millis) -> Result<(), StoreError> {
        self.owners.node.save(UNBOUND_KEY, &time.0.to_be_bytes())
    }

    /// What [`Self::record_unbound_until`] recorded last.
    ///
    /// # Errors
    /// The metadata store cannot be read.
    pub fn unbound_until(&self) -> Result<Option<Millis>, StoreError> {
        let stored = self.owners.node.metadata().get(UNBOUND_KEY)?;
        Ok(stored.and_then(|it| it[..].try_into().ok()).map(u64::from_be_bytes).map(Millis))
    }

    /// Replaces the encoded user directory durably.
    ///
    /// # Errors
    /// The metadata store cannot be written; either version may be there after a restart.
    pub fn record_users(&self, directory: &[u8]) -> Result<(), StoreError> {
        self.owners.node.save(USERS_KEY, directory)
    }

    /// What [`Self::record_users`] recorded last; empty if it was never called.
    ///
    /// # Errors
    /// The metadata store cannot be read.
    pub fn users(&self) -> Result<Bytes, StoreError> {
        Ok(self.owners.node.metadata().get(USERS_KEY)?.unwrap_or_default())
    }

    /// Durably replaces the encoded list of this node's starts. After an error either may be there.
    ///
    /// # Errors
    /// The metadata store cannot be written; either version may be there after a restart.
    pub fn record_starts(&self, starts: &[u8]) -> Result<(), StoreError> {
        self.owners.node.save(STARTS_KEY, starts)
    }

    /// What [`Self::record_starts`] recorded last. A start empties it unless it can prove that
    /// the previous one lost no write.
    ///
    /// # Errors
    /// The metadata store cannot be read.
    pub fn starts(&self) -> Result<Bytes, StoreError> {
        Ok(self.owners.node.metadata().get(STARTS_KEY)?.unwrap_or_default())
    }

    /// Durably replaces the record of the session positions that this datacenter has reached.
    ///
    /// # Errors
    /// The metadata store cannot be written; either version may be there after a restart.
    #[doc(hidden)]
    pub fn record_reached(&self, record: &[u8]) -> Result<(), StoreError> {
        self.owners.node.save(REACHED_KEY, record)
    }

    /// What [`Self::record_reached`] recorded last; empty if it was never called.
    ///
    /// # Errors
    /// The metadata store cannot be read.
    #[doc(hidden)]
    pub fn reached(&self) -> Result<Bytes, StoreError> {
        Ok(self.owners.node.metadata().get(REACHED_KEY)?.unwrap_or_default())
    }

    /// Stores the package of a merge module durably.
    ///
    /// # Errors
    /// The metadata refuse; the module may be kept or not.
    pub fn keep_module(&self, id: ModuleId, package: &[u8]) -> Result<(), StoreError> {
        self.owners.node.save(module_key(id).as_bytes(), package)
    }

    /// The package of a merge module, if this node has it.
    ///
    /// # Errors
    /// The metadata cannot be read.
    pub fn module(&self, id: ModuleId) -> Result<Option<Bytes>, StoreError> {
        Ok(self.owners.node.metadata().get(module_key(id).as_bytes())?)
    }

    /// Deletes the modules that the catalog does not need. Call it before any module is registered,
    /// because a new one is stored before it enters the catalog.
    ///
    /// # Errors
    /// The metadata refuse; some may be dropped.
    pub fn drop_other_modules(&self) -> Result<(), StoreError> {
        let catalog = self.catalog();
        let needed: Vec<String> = catalog
            .functions()
            .flat_map(|function| function.needed().map(|module| module_key(module.id)))
            .collect();
        for (key, _) in self.owners.node.metadata().scan(MODULE_PREFIX.as_bytes())? {
            if !needed.iter().any(|needed| needed.as_bytes() == key) {
                self.owners.node.metadata().remove(&key)?;
            }
        }
        Ok(())
    }
}

const UNBOUND_KEY: &[u8] = b"cluster/unbound-until";

const HANDOFF_PAUSE_KEY: &[u8] = b"hints/paused-until";

const IMPORTS_KEY: &[u8] = b"node/imports";
const RATES_KEY: &[u8] = b"node/rates";

const VERIFICATION_KEY: &[u8] = b"node/verification";

const REACHED_KEY: &[u8] = b"node/reached";

pub(super) const STARTS_KEY: &[u8] = b"node/starts";

pub(super) const FIRST_INCARNATION_KEY: &[u8] = b"node/first-incarnation";

const USERS_KEY: &[u8] = b"cluster/users";

const MODULE_PREFIX: &str = "merge/module/";

fn module_key(id: ModuleId) -> String {
    format!("{MODULE_PREFIX}{id}")
}

fn loss_key(keyspace: KeyspaceId) -> String {
    format!("node/accepted-loss/{}", keyspace.0)
}

fn protocol_key(protocol: u32) -> String {
    format!("cluster/protocol/{protocol}")
}
