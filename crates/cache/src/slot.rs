//! One key's place in the cache.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::cache::Shared;
use crate::server::{Fetched, Server, Stored, Token};
use crate::{Entry, Policy, Unavailable};

/// One key's place in the cache.
pub struct Slot {
    server: Arc<Server>,
    shared: Arc<Shared>,
    name: String,
    policy: Policy,
}

/// What a slot held.
#[derive(Debug, Default)]
pub struct Lookup {
    /// The entry, if there was a valid one.
    pub entry: Option<Entry>,
    /// Allows one write, unless the slot changes first.
    token: Option<Token>,
}

/// What became of a row that was offered to the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offered {
    /// The cache holds it.
    Stored,
    /// The cache holds a newer version, and keeps that.
    Outdated,
    /// The slot changed after the lookup, and was left as it is.
    Conflict,
    /// The row cannot be stored, and the slot is empty now.
    Removed,
}

impl Slot {
    pub(crate) fn new(
        server: Arc<Server>,
        shared: Arc<Shared>,
        name: String,
        policy: Policy,
    ) -> Self {
        Self { server, shared, name, policy }
    }

    /// Fetches the entry. With `lease`, an empty slot gets a placeholder, which an invalidation
    /// removes. Only then can [`Self::offer`] fill it.
    ///
    /// # Errors
    /// The server is down, slow or busy.
    pub async fn lookup(&self, lease: bool) -> Result<Lookup, Unavailable> {
        let Fetched { value, token } = self.server.fetch(&self.name, lease).await?;
        let entry = value.and_then(|value| {
            let entry = self.shared.sealer.open(&self.name, value);
            if entry.is_none() {
                self.shared.damaged.fetch_add(1, Relaxed);
            }
            entry
        });
        Ok(Lookup { entry, token })
    }

    /// Stores a row that was read after `before`, unless the cache has something newer.
    ///
    /// # Errors
    /// The server is down, slow or busy. The row may still be stored.
    pub async fn offer(&self, before: &Lookup, entry: &Entry) -> Result<Offered, Unavailable> {
        let policy = self.policy.conflicts;
        // The read may have asked a replica that lags behind the one that filled the slot.
        if let Some(cached) = before.entry.as_ref().filter(|it| !entry.includes(it, policy)) {
            if cached.includes(entry, policy) {
                return Ok(Offered::Outdated);
            }
            return self.remove().await.map(|()| Offered::Removed);
        }
        let Some(token) = &before.token else { return Ok(Offered::Conflict) };
        let limit = self.shared.entry_bytes;
        let sealed = (entry.value_bytes() <= limit)
            .then(|| self.shared.sealer.seal(&self.name, entry))
            .filter(|sealed| sealed.len() <= limit);
        let ttl = entry.lifetime(self.policy.ttl);
        let stored = match sealed {
            Some(sealed) => self.server.store(&self.name, token, &sealed, ttl).await?,
            None => Stored::Refused,
        };
        match stored {
            Stored::Yes => {
                self.shared.stored.fetch_add(1, Relaxed);
                Ok(Offered::Stored)
            }
            Stored::Conflict => Ok(Offered::Conflict),
            Stored::Refused => {
                self.shared.rejected.fetch_add(1, Relaxed);
                self.server.remove(&self.name).await.map(|()| Offered::Removed)
            }
        }
    }

    /// Removes the entry, and cancels every fill whose lookup came earlier.
    ///
    /// # Errors
    /// The server is down, slow or busy. The entry may still be there.
    pub async fn remove(&self) -> Result<(), Unavailable> {
        self.server.remove(&self.name).await?;
        self.shared.invalidated.fetch_add(1, Relaxed);
        Ok(())
    }
}
