//! What a minter does when witnesses refuse the timestamp of a blind put
//! ([`meridian_coordinator::key_fence`]).

use std::sync::Arc;

use meridian_coordinator::PutEvent;
use meridian_coordinator::key_fence::{Obstacle, OrderCheck};
use meridian_coordinator::message::NamedWrite;
use meridian_service::RequestError;
use meridian_types::{Hlc, NodeId};
use tokio::sync::oneshot;

use super::{Offer, Offers};
use crate::coordinate::Candidates;
use crate::env::Spawner;
use crate::net::Call;

/// The error of a put that its witnesses cannot order.
pub(in crate::write::order) const OUTRANKED: RequestError =
    RequestError::Overloaded { queue: "blind puts of one key", limit: 1 };

/// The witnesses that have refused an offer for its timestamp.
#[derive(Default)]
pub(super) struct Outranked {
    pub(super) by: Candidates,
    /// The latest value among them.
    value: Hlc,
    /// Whether the offer cannot be repeated: it has met a fence, or a witness may have stored it.
    pub(super) is_final: bool,
    /// Each ends a task that waits for the silence of another witness.
    watches: Vec<oneshot::Sender<()>>,
}

impl Offer {
    /// Notes that a witness refuses the timestamp. If all do so only for their values, the offer gets
    /// a later one, and the result says that it must be sent again.
    pub(in crate::write) fn is_renewed_after(
        &mut self,
        put: Call,
        witness: NodeId,
        obstacle: Obstacle,
    ) -> bool {
        let (outranked, NamedWrite { row, delta, .. }) = (&mut self.outranked, &mut self.write);
        match obstacle {
            Obstacle::Value(stamp) => outranked.value = stamp.max(outranked.value),
            Obstacle::Fence(fence) => {
                // The key's next puts then go to the leader without an offer.
                drop(self.offers.fences.raise(row.table, &row.key, fence));
                outranked.is_final = true;
            }
        }
        outranked.by.push(witness);
        self.witnesses.retain(|it| *it != witness);
        if !self.witnesses.is_empty() {
            let watch = |node: &NodeId| self.offers.give_up_if_silent(put, *node);
            outranked.watches.extend(self.witnesses.iter().map(watch));
            return false;
        }
        let later = || self.offers.store.stamp_above(outranked.value, self.offers.env.wall()).ok();
        let Some(stamp) = (!outranked.is_final).then(later).flatten() else { return false };
        assert!(stamp > outranked.value, "a renewed offer is above the values of a majority");
        (delta.entry.stamp, self.attempt.check) = (stamp, OrderCheck::Fence);
        self.witnesses = std::mem::take(outranked).by;
        true
    }

    /// Whether this refusal is news. A copy of the first offer can be refused after the second was sent.
    pub(in crate::write) fn awaits(&self, witness: NodeId, obstacle: Obstacle) -> bool {
        let (Obstacle::Fence(stamp) | Obstacle::Value(stamp)) = obstacle;
        let is_checked = matches!(obstacle, Obstacle::Fence(_))
            || self.attempt.check == OrderCheck::FenceAndValue;
        self.witnesses.contains(&witness) && is_checked && stamp >= self.write.delta.entry.stamp
    }
}

impl Offers {
    /// Keeps a put from waiting for a silent witness, until the result is dropped.
    fn give_up_if_silent(self: &Arc<Self>, put: Call, node: NodeId) -> oneshot::Sender<()> {
        let (watch, ended) = oneshot::channel();
        self.spawn(move |this| async move {
            if this.rpc.unless_silent(node, ended).await.is_none() {
                this.writes.step_put(put, PutEvent::SendRefused { to: node });
            }
        });
        watch
    }
}
