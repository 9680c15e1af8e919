//! This replica's [fences](meridian_coordinator::key_fence) on LWW keys.

use std::pin::pin;
use std::sync::Arc;

use futures::future::{Either, select};
use meridian_coordinator::key_fence::{self, EarlierPuts, KeyFences};
use meridian_types::{Hlc, Millis, TableId};
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::env::{Env, Striped};

/// A restart loses the fences. Those were at most this far ahead, with the skew that clocks may have.
const LOST_FENCE_MS: u64 = 3_000;

#[derive(Default)]
struct Stripe {
    fences: KeyFences,
    /// Wakes those that wait for a put to close.
    closed: Option<Arc<Notify>>,
}

/// The fences of all keys, and the puts that they wait for.
pub(crate) struct Fences {
    env: Arc<Env>,
    stripes: Striped<Stripe>,
}

/// Keeps later fences of its key waiting until it is dropped.
pub(crate) struct OpenPut {
    fences: Arc<Fences>,
    hash: u64,
    pub(crate) put: key_fence::OpenPut,
}

impl Drop for OpenPut {
    fn drop(&mut self) {
        let mut stripe = self.fences.stripes.lock(self.hash);
        stripe.fences.close(&self.put);
        let closed = stripe.closed.take();
        drop(stripe);
        closed.inspect(|it| it.notify_waiters());
    }
}

/// The puts that must close before a replica reports its writes of a fenced key.
pub(crate) struct AwaitedPuts {
    fences: Arc<Fences>,
    hash: u64,
    puts: EarlierPuts,
}

impl AwaitedPuts {
    /// Returns whether all were closed in time.
    pub(crate) async fn wait(self, until: Millis) -> bool {
        loop {
            let closed = {
                let mut stripe = self.fences.stripes.lock(self.hash);
                if stripe.fences.have_ended(self.puts) {
                    return true;
                }
                Arc::clone(stripe.closed.get_or_insert_default()).notified_owned()
            };
            if let Either::Right(_) = select(pin!(closed), self.fences.env.sleep(until)).await {
                return false;
            }
        }
    }
}

impl Fences {
    pub(crate) fn new(env: Arc<Env>, is_first_start: bool) -> Self {
        let stripes = Striped::<Stripe>::default();
        if !is_first_start {
            let lost = Hlc::new(env.wall().plus(LOST_FENCE_MS), 0);
            stripes.each().for_each(|mut stripe| stripe.fences.raise_all(lost));
        }
        Self { env, stripes }
    }

    pub(crate) fn open(self: &Arc<Self>, table: TableId, key: &[u8]) -> OpenPut {
        let hash = hash_of(table, key);
        OpenPut { put: self.stripes.lock(hash).fences.open(hash), fences: Arc::clone(self), hash }
    }

    /// Raises the fence of a key, and returns the puts to wait for, if there are any.
    pub(crate) fn raise(
        self: &Arc<Self>,
        table: TableId,
        key: &[u8],
        fence: Hlc,
    ) -> Option<AwaitedPuts> {
        let hash = hash_of(table, key);
        let fences = &mut self.stripes.lock(hash).fences;
        let puts = fences.raise(hash, fence);
        (!fences.have_ended(puts)).then(|| AwaitedPuts { fences: Arc::clone(self), hash, puts })
    }
}

fn hash_of(table: TableId, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, table.0.into())
}
