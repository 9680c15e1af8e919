//! Shows, pauses and resumes this node's hinted handoff.

use std::sync::Arc;

use meridian_service::{CallContext, Effect, RequestError};
use meridian_wire::operations::{
    GetHintsRequest, HintsResponse, PauseHintsRequest, ResumeHintsRequest,
};

use crate::cluster::ClusterView;
use crate::env::{Env, Spawner, spawner};
use crate::hints::{Handoff, HandoffPause, Hints};

/// Serves the operations on hinted handoff.
pub(crate) struct HintAdmin {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) handoff: Arc<Handoff>,
    pub(crate) pause: Arc<HandoffPause>,
}

impl HintAdmin {
    pub(crate) async fn get(
        self: Arc<Self>,
        _context: CallContext,
        _request: GetHintsRequest,
    ) -> Result<HintsResponse, RequestError> {
        Ok(self.response())
    }

    pub(crate) async fn pause(
        self: Arc<Self>,
        _context: CallContext,
        _request: PauseHintsRequest,
    ) -> Result<HintsResponse, RequestError> {
        self.set_paused(true).await?;
        Ok(self.response())
    }

    pub(crate) async fn resume(
        self: Arc<Self>,
        _context: CallContext,
        _request: ResumeHintsRequest,
    ) -> Result<HintsResponse, RequestError> {
        self.set_paused(false).await?;
        self.handoff.retry_now();
        Ok(self.response())
    }

    async fn set_paused(self: &Arc<Self>, paused: bool) -> Result<(), RequestError> {
        let set = self.try_off_thread(move |this| this.pause.set(paused, this.env.wall()));
        set.await.map_err(|why| RequestError::Storage { why, effect: Effect::Unknown })
    }

    fn response(&self) -> HintsResponse {
        let name = |node| self.cluster.name_of(node).to_owned();
        let pending = self.hints.counts().into_iter().map(|(node, hints)| (name(node), hints));
        let (node, paused) = (name(self.env.id()), self.pause.is_paused());
        HintsResponse { node, paused, pending: pending.collect() }
    }
}

spawner!(HintAdmin);
