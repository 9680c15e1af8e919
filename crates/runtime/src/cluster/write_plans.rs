//! Caches the write plans of one placement.

use std::sync::{Arc, OnceLock};

use meridian_coordinator::WritePlan;
use meridian_service::RequestError;
use meridian_types::{ConsistencyLevel, NodeId, VnodeId};

/// Vnodes that are this far apart compete for a place.
const PLACES: usize = 1_024;

type Place = OnceLock<(VnodeId, Arc<WritePlan>)>;

/// The first plan of each vnode in which all replicas were alive.
#[derive(Debug, Default)]
pub(crate) struct WritePlans(OnceLock<Box<[Place]>>);

impl WritePlans {
    pub(crate) fn get_or_plan(
        &self,
        (vnode, level): (VnodeId, ConsistencyLevel),
        is_alive: impl Fn(NodeId) -> bool,
        plan: impl FnOnce() -> Result<WritePlan, RequestError>,
    ) -> Result<Arc<WritePlan>, RequestError> {
        let place =
            &self.0.get_or_init(|| vec![Place::new(); PLACES].into())[vnode.0 as usize % PLACES];
        if let Some((planned, known)) = place.get()
            && (*planned, known.level) == (vnode, level)
            && known.replicas.iter().all(|it| it.node == known.leader || is_alive(it.node))
        {
            return Ok(Arc::clone(known));
        }
        let plan = Arc::new(plan()?);
        if plan.replicas.iter().all(|it| it.alive) {
            place.get_or_init(|| (vnode, Arc::clone(&plan)));
        }
        Ok(plan)
    }
}
