//! Pulls that broke off, for those that go on with them.
//!
//! Only in memory: after a start of this node a pull begins anew, but what came is here, and so is
//! asked for no more. What a pull goes on for is the peer's work, which has looked at all rows before.

use std::collections::BTreeMap;

use meridian_repair::Rest;
use meridian_types::{KeyspaceId, NodeId, VnodeId};
use parking_lot::Mutex;

use super::AntiEntropy;

/// Most pulls that are remembered, each with a clock; others begin anew.
const MAX_RESUME_POINTS: usize = 1_024;

/// A vnode, and whom it was pulled from.
type Place = (NodeId, KeyspaceId, VnodeId);

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct ResumePoints(Mutex<BTreeMap<Place, Rest>>);

impl AntiEntropy {
    /// A pull has broken off.
    pub(super) fn save_resume_point(&self, place: Place, rest: Rest) {
        let mut rests = self.resume_points.0.lock();
        if rests.len() == MAX_RESUME_POINTS {
            rests.retain(|place, rest| self.is_needed(*place, rest));
        }
        if rests.len() < MAX_RESUME_POINTS {
            rests.insert(place, rest);
        }
    }

    /// What is left of a pull, if it is needed still.
    pub(super) fn take_resume_point(&self, place: Place) -> Option<Rest> {
        let rest = self.resume_points.0.lock().remove(&place)?;
        self.is_needed(place, &rest).then_some(rest)
    }

    /// Whether something that it would bring did not come by another way.
    fn is_needed(&self, (_, keyspace, vnode): Place, rest: &Rest) -> bool {
        !rest.clock().is_covered_by(&self.store.clock(keyspace, vnode))
    }
}
