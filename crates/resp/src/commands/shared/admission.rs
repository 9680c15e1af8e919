//! Limits the transactions across slots that run on this node at a time.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_service::pool::Pool;
use tokio::sync::{Mutex, MutexGuard};
use xxhash_rust::xxh3::xxh3_64;

/// The number of locks that declared keys share.
const TURNS: usize = 1 << 12;

/// The number of runs at a time. Each takes a thread, because a Lua script cannot be suspended.
const THREADS: usize = 16;

pub(crate) struct Admission {
    /// Transactions with a common key would only spoil each other's runs, so they take turns.
    turns: Vec<Mutex<()>>,
    pub(crate) threads: Pool,
}

impl Default for Admission {
    fn default() -> Self {
        Self {
            turns: (0..TURNS).map(|_| Mutex::new(())).collect(),
            threads: Pool::new("transactions across slots", THREADS),
        }
    }
}

impl Admission {
    pub(crate) async fn take_turn(&self, keys: &[Bytes]) -> Vec<MutexGuard<'_, ()>> {
        let mut taken = Vec::new();
        for at in BTreeSet::from_iter(keys.iter().map(|key| (xxh3_64(key) >> 48) as usize % TURNS))
        {
            taken.push(self.turns[at].lock().await);
        }
        taken
    }
}
