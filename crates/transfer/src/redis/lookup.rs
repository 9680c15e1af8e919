//! Asks the source about the keys of the target table, to find those that no import replaces.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_types::crc16::slot;
use redis::{Connection, RedisResult, pipe};

use super::key::Type;
use super::server::{Endpoint, RedisServer};
use crate::error::Result;

/// Looks up keys on their primaries. It never reconnects: a restarted Redis may be empty.
pub struct RedisLookup {
    server: RedisServer,
    /// The primary of each range of slots, by its first slot.
    owners: BTreeMap<u16, Endpoint>,
    connections: BTreeMap<Endpoint, Connection>,
}

impl RedisLookup {
    /// Finds the primaries.
    ///
    /// # Errors
    /// The server cannot be reached, or its cluster lacks slots.
    pub fn open(server: RedisServer) -> Result<Self> {
        let owners = server.slot_ranges()?.into_iter().map(|(node, first, _)| (first, node));
        Ok(Self { owners: owners.collect(), server, connections: BTreeMap::new() })
    }

    /// Whether the source has no key at all.
    ///
    /// # Errors
    /// A node does not answer.
    pub fn is_empty(&self) -> Result<bool> {
        Ok(self.server.count_keys(&BTreeSet::from_iter(self.owners.values().cloned()))? == 0)
    }

    /// The keys that the source lacks, or holds with a type that is not copied.
    ///
    /// # Errors
    /// A node does not answer or refuses a key, for example because its slot is moving.
    pub fn missing(&mut self, keys: Vec<Bytes>) -> Result<Vec<Bytes>> {
        let (mut by_node, mut missing) = (BTreeMap::<Endpoint, Vec<Bytes>>::new(), Vec::new());
        for key in keys {
            if let Some((_, node)) = self.owners.range(..=slot(&key)).next_back() {
                by_node.entry(node.clone()).or_default().push(key);
            }
        }
        for (node, keys) in by_node {
            let types = self.types(&node, &keys).map_err(|it| self.server.failed(&node, &it))?;
            let absent = keys.into_iter().zip(types).filter(|it| Type::named(&it.1).is_none());
            missing.extend(absent.map(|(key, _)| key));
        }
        Ok(missing)
    }

    fn types(&mut self, node: &Endpoint, keys: &[Bytes]) -> RedisResult<Vec<String>> {
        let connection = match self.connections.entry(node.clone()) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(place) => place.insert(self.server.connect(node)?),
        };
        let mut commands = pipe();
        for key in keys {
            commands.cmd("TYPE").arg(&key[..]);
        }
        commands.query(connection)
    }
}
