//! What a node tells of itself, as a log in which each key stands once.
//!
//! Every change has a version of its own, and the log is told in the order of versions. So a replica
//! is described by one number: it has everything up to its version. What it lacks is what stands
//! behind it, and any beginning of that may be told alone (van Renesse et al., "Efficient
//! reconciliation and flow control for anti-entropy protocols", 2008).
//!
//! INVARIANT: a replica at version `v` holds every entry of its owner's log up to `v`. What it holds
//! besides is of keys that the owner has changed behind `v`.
//!
//! A deleted key stays in the log, or those who are behind would keep it. To forget it, the owner
//! tells all that holds anew and then [`Change::Swept`]: whatever is at or below that version holds
//! no more. Nobody has to guess when all others have heard of a deletion, and there is no time after
//! which a late one does harm. The same frees a node that starts from what it told before.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::limits::{MAX_COUNT, MAX_DELETED, MAX_FACT_BYTES, MAX_FACTS, MAX_KEYS_HELD};
use crate::message::{Change, Entry};

/// Why a fact is not told. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FactRefused {
    /// It does not fit into a message.
    #[error("a gossip value of {bytes} bytes exceeds the limit of {MAX_FACT_BYTES}")]
    TooLarge {
        /// Bytes of its key and value.
        bytes: usize,
    },
    /// There are as many as a node may have. Delete one first.
    #[error("a node can gossip at most {MAX_FACTS} values")]
    TooMany,
}

/// A key, and its value where it has one.
pub(crate) type Changed = (Arc<str>, Option<Bytes>);

/// The log of one life of a node: the owner's, or a replica of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Facts {
    version: u64,
    log: BTreeMap<u64, Change>,
    keys: BTreeMap<Arc<str>, u64>,
}

impl Facts {
    /// Nothing told yet. An owner's versions begin behind `version`.
    pub(crate) fn new(version: u64) -> Self {
        Self { version, ..Self::default() }
    }

    /// Everything up to this is here.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Bytes> {
        match self.log.get(self.keys.get(key)?)? {
            Change::Set { value, .. } => Some(value),
            Change::Deleted { .. } | Change::Swept { .. } => None,
        }
    }

    /// All that holds, by key.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Bytes)> {
        self.keys.keys().filter_map(|key| Some((key, self.get(key)?)))
    }

    /// What stands behind a version, in order.
    pub(crate) fn behind(&self, version: u64) -> impl Iterator<Item = (u64, &Change)> {
        self.log.range(version.saturating_add(1)..).map(|(&version, change)| (version, change))
    }

    /// Takes a part of the owner's log, which begins behind `after`; which keys changed. What is
    /// known changes nothing, and what would leave a gap is not taken.
    pub(crate) fn learn(&mut self, after: u64, entries: &[Entry], changed: &mut Vec<Changed>) {
        if after > self.version {
            return;
        }
        for entry in entries.iter().filter(|entry| entry.version < MAX_COUNT) {
            if entry.version > self.version {
                self.take(entry, changed);
            }
            if self.keys.len() > MAX_KEYS_HELD {
                // The next entries would leave a gap: the log is told again from its start.
                changed.extend(std::mem::take(self).into_gone());
                return;
            }
        }
    }

    fn take(&mut self, entry: &Entry, changed: &mut Vec<Changed>) {
        self.version = entry.version;
        match &entry.change {
            Change::Set { key, value } => {
                if self.get(key) != Some(value) {
                    changed.push((Arc::clone(key), Some(value.clone())));
                }
                self.put(key, entry);
            }
            Change::Deleted { key } => {
                if self.get(key).is_some() {
                    changed.push((Arc::clone(key), None));
                }
                self.put(key, entry);
            }
            Change::Swept { through } => self.forget(*through, entry, changed),
        }
    }

    fn put(&mut self, key: &Arc<str>, entry: &Entry) {
        if let Some(before) = self.keys.insert(Arc::clone(key), entry.version) {
            self.log.remove(&before);
        }
        self.log.insert(entry.version, entry.change.clone());
    }

    fn forget(&mut self, through: u64, entry: &Entry, changed: &mut Vec<Changed>) {
        let kept = self.log.split_off(&through.saturating_add(1));
        for change in std::mem::replace(&mut self.log, kept).into_values() {
            match change {
                Change::Set { key, .. } => {
                    self.keys.remove(&key);
                    changed.push((key, None));
                }
                Change::Deleted { key } => {
                    self.keys.remove(&key);
                }
                Change::Swept { .. } => {}
            }
        }
        // One is enough: a later one covers what an earlier one does.
        self.log.retain(|_, change| !matches!(change, Change::Swept { .. }));
        self.log.insert(entry.version, entry.change.clone());
    }

    /// The keys that held, with no value: what is left of a life that is over.
    pub(crate) fn into_gone(self) -> impl Iterator<Item = Changed> {
        self.log.into_values().filter_map(|change| match change {
            Change::Set { key, .. } => Some((key, None)),
            Change::Deleted { .. } | Change::Swept { .. } => None,
        })
    }
}

/// What only the owner does.
impl Facts {
    /// Tells a fact. One that is told already changes nothing.
    pub(crate) fn set(&mut self, key: &str, value: Bytes) -> Result<(), FactRefused> {
        let bytes = key.len() + value.len();
        if bytes > MAX_FACT_BYTES {
            return Err(FactRefused::TooLarge { bytes });
        }
        match self.get(key) {
            Some(before) if *before == value => return Ok(()),
            None if self.iter().count() >= MAX_FACTS => return Err(FactRefused::TooMany),
            _ => {}
        }
        self.write(Change::Set { key: key.into(), value });
        Ok(())
    }

    /// Takes a fact back.
    pub(crate) fn delete(&mut self, key: &str) {
        if self.get(key).is_none() {
            return;
        }
        self.write(Change::Deleted { key: key.into() });
        if self.keys.len() - self.iter().count() > MAX_DELETED {
            self.sweep(self.version);
        }
    }

    /// Tells everything anew behind `through`, and that nothing up to there holds.
    pub(crate) fn sweep(&mut self, through: u64) {
        self.version = self.version.max(through);
        let told = self.log.range(..=through).map(|(_, change)| change);
        let holds: Vec<_> = told.filter(|c| matches!(c, Change::Set { .. })).cloned().collect();
        for change in holds {
            self.write(change);
        }
        self.write(Change::Swept { through });
    }

    fn write(&mut self, change: Change) {
        self.take(&Entry { version: self.version.saturating_add(1), change }, &mut Vec::new());
    }
}

#[cfg(test)]
mod tests;
