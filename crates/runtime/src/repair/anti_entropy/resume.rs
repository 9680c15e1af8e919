//! The resume points of interrupted pulls.
//!
//! They are kept only in memory. After a restart a pull starts over, but does not transfer the rows
//! that it already has. Resuming saves the peer from scanning those rows again.

use std::collections::BTreeMap;

use meridian_repair::Rest;
use meridian_types::{KeyspaceId, NodeId, VnodeId};
use parking_lot::Mutex;

use super::AntiEntropy;

/// The maximum number of resume points, each of which holds a clock. Other pulls start over.
const MAX_RESUME_POINTS: usize = 1_024;

/// A peer and a vnode.
type Place = (NodeId, KeyspaceId, VnodeId);

/// The current duty cycle of the background threads.
#[derive(Debug, Default)]
pub(crate) struct ResumePoints(Mutex<BTreeMap<Place, Rest>>);

impl AntiEntropy {
    /// Saves the position of an interrupted pull.
    pub(super) fn save_resume_point(&self, place: Place, rest: Rest) {
        let mut rests = self.resume_points.0.lock();
        if rests.len() == MAX_RESUME_POINTS {
            rests.retain(|place, rest| self.is_needed(*place, rest));
        }
        if rests.len() < MAX_RESUME_POINTS {
            rests.insert(place, rest);
        }
    }

    /// Takes the resume point of a pull, if the pull is still needed.
    pub(super) fn take_resume_point(&self, place: Place) -> Option<Rest> {
        let rest = self.resume_points.0.lock().remove(&place)?;
        self.is_needed(place, &rest).then_some(rest)
    }

    /// Whether the pull would bring anything that has not arrived by another route.
    fn is_needed(&self, (_, keyspace, vnode): Place, rest: &Rest) -> bool {
        !rest.clock().is_covered_by(&self.store.clock(keyspace, vnode))
    }
}
