//! The time before which this node holds no undelivered write.
//!
//! An ANY write or a logged batch keeps its timestamp however long it waits. An LWW tombstone with
//! a later timestamp must still be there when the write arrives, so collectors ask every node.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_repair::message::{RepairReply, RepairRequest};
use meridian_store::{Store, StoreError};
use meridian_types::{Hlc, Millis, NodeId};
use parking_lot::Mutex;

use crate::env::{Env, millis};
use crate::net::Rpc;

const ASK_TIMEOUT_MS: u64 = 10_000;

/// A log of undelivered writes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PendingLog {
    Intents,
    Batches,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    /// The timestamps of the writes that are on their way into a log.
    logging: BTreeSet<Hlc>,
    /// The result of the last complete scan of each log.
    intents: Millis,
    batches: Millis,
}

/// Follows the scans that deliver this node's pending writes.
pub(crate) struct PendingFloor {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) state: Mutex<State>,
}

impl PendingFloor {
    /// Issues the timestamp of a write that is about to be logged. [`Self::logged`] must follow.
    pub(crate) fn begin_logging(&self, now: Millis) -> Result<Hlc, StoreError> {
        let mut state = self.state.lock();
        let stamp = self.store.tick(now)?;
        state.logging.insert(stamp);
        Ok(stamp)
    }

    /// Notes that a scan will find the write from now on, or that logging it has failed.
    pub(crate) fn logged(&self, stamp: Hlc) {
        self.state.lock().logging.remove(&stamp);
    }

    /// The earliest time of a write that a scan which begins now may miss.
    pub(crate) fn begin_scan(&self) -> Millis {
        let now = self.env.wall();
        self.state.lock().logging.first().map_or(now, |stamp| stamp.millis().min(now))
    }

    /// Records the earlier of [`Self::begin_scan`] and the oldest write that a complete scan found.
    pub(crate) fn end_scan(&self, log: PendingLog, oldest: Millis) {
        let mut state = self.state.lock();
        match log {
            PendingLog::Intents => state.intents = oldest,
            PendingLog::Batches => state.batches = oldest,
        }
    }

    /// The floor of another node.
    pub(super) async fn ask(rpc: &Arc<Rpc>, node: NodeId) -> Option<Millis> {
        match rpc.ask_repair(node, RepairRequest::PendingSince, ASK_TIMEOUT_MS).await? {
            RepairReply::PendingSince(floor) => Some(floor),
            _ => None,
        }
    }

    /// The floor. Its margin covers a clock that steps back and batches from other clocks.
    pub(crate) fn since(&self) -> Millis {
        let margin = millis(self.env.options().forgetting.max_skew).max(1);
        let state = self.state.lock();
        Millis(state.intents.min(state.batches).0.saturating_sub(margin))
    }
}
