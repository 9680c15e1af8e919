//! Learns decrees. Each goes through these steps in order:
//!
//! 1. It is decoded. The node does not store what it cannot read.
//! 2. It is made durable, so that a node that acted on a layout still has it after a power cut.
//! 3. It is published to the data path.
//! 4. The node acts on it (the [`ChangeObserver`](super::ChangeObserver)).
//! 5. The sender gets its reply, and peers are told.
//!
//! Decrees are learned one at a time, so step 4 never returns to an older one.

use std::sync::Arc;

use meridian_register::{
    ChainReply, ChainRequest, Decree, FoundingRequest, RegisterReply, answer_for_chain as answer,
    answer_for_vnode,
};
use meridian_store::{RegisterError, Registers};
use meridian_types::DcId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::observer::ObserverSlot;
use crate::cluster::{ClusterView, KnownLayouts, chain_of, dc_of, stored_decree};
use crate::env::{Env, Health, Spawner, spawner};

/// A decree was not learned.
#[derive(Debug, thiserror::Error)]
pub enum LearnError {
    /// The Paxos storage failed, or this release cannot read the decree.
    #[error(transparent)]
    Register(#[from] RegisterError),
    /// This node knows a conflicting decree of the same or an earlier version.
    #[error(
        "nodes hold different layouts for one version: they were bootstrapped separately or \
         restored from old data"
    )]
    Contradiction,
    /// The node is stopping.
    #[error("the node is shutting down")]
    Stopping,
}

/// Votes on layout decrees, and stores and applies the decided ones.
pub(crate) struct LayoutLearner {
    pub(crate) env: Arc<Env>,
    pub(crate) registers: Arc<Registers>,
    pub(crate) observer: Arc<ObserverSlot>,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    /// Held while a decree is stored and applied.
    pub(crate) learning: Mutex<()>,
    /// Notified when a newer decree has been applied.
    pub(crate) news: Notify,
}

impl LayoutLearner {
    /// Answers about a datacenter's chain. Blocks for a sync.
    pub(super) fn answer_for_layouts(
        self: &Arc<Self>,
        chain: &str,
        request: ChainRequest,
    ) -> Result<RegisterReply, RegisterError> {
        let Some(dc) = dc_of(chain, self.cluster.topology()) else {
            return Ok(RegisterReply::Failed(format!(
                "layout chain `{chain}` is unknown to this node"
            )));
        };
        if let ChainRequest::Learn(decree) = request {
            return Ok(match self.learn_layouts(dc, decree) {
                Ok(()) => {
                    let version = self.cluster.layouts().version(dc);
                    RegisterReply::Chain(ChainReply::Knows { version })
                }
                Err(LearnError::Contradiction) => RegisterReply::Chain(ChainReply::Contradicted),
                Err(error) => RegisterReply::Failed(error.to_string()),
            });
        }
        let _acts_by_it = self.learning.lock();
        let me = (self.env.id(), self.registers.life());
        let answered =
            self.registers.answer_for_chain(chain, |state| answer(me, state.as_ref(), request))?;
        Ok(RegisterReply::Chain(answered))
    }

    /// The reply to a node that already knows the latest version, without reading the disk.
    pub(super) fn knows_no_later(&self, chain: &str, above: u64) -> Option<RegisterReply> {
        let version = self.cluster.layouts().version(dc_of(chain, self.cluster.topology())?);
        (version <= above).then_some(RegisterReply::Chain(ChainReply::Knows { version }))
    }

    /// Learns a decided decree from any source. Blocks for a sync if it is new.
    fn learn_layouts(self: &Arc<Self>, dc: DcId, decree: Decree) -> Result<(), LearnError> {
        let _one_at_a_time = self.learning.lock();
        let version = decree.version();
        let before = self.cluster.layouts_snapshot();
        let read = || {
            KnownLayouts::read(self.cluster.initial_topology(), dc, &decree)
                .map_err(RegisterError::from)
        };
        let is_later = version > before.version(dc);
        let later = is_later.then(read).transpose().inspect_err(|error| {
            let dc = self.cluster.topology().dc_name(dc).unwrap_or("?");
            tracing::error!(dc, version, %error, "cannot decode the new layout version");
        })?;
        let (me, request) = ((self.env.id(), self.registers.life()), ChainRequest::Learn(decree));
        let learned = self
            .registers
            .answer_for_chain(&chain_of(dc), |state| answer(me, state.as_ref(), request));
        let learned = learned.inspect_err(|error| self.health.note_storage_error(error))?;
        if learned == ChainReply::Contradicted {
            self.health.note_failure(LearnError::Contradiction.to_string());
            return Err(LearnError::Contradiction);
        }
        if let Some(mut later) = later {
            if let Some(before) = before.of(dc) {
                let layouts = Arc::unwrap_or_clone(later.layouts);
                later.layouts = Arc::new(layouts.sharing(&before.layouts));
            }
            self.cluster.set_layouts(dc, later);
            if let Some(observer) = self.observer.get() {
                observer.layouts_changed(dc);
            }
            self.news.notify_one();
        }
        Ok(())
    }

    /// As [`Self::learn_layouts`], from a task.
    pub(super) async fn learn_off_thread(
        self: &Arc<Self>,
        dc: DcId,
        decree: Decree,
    ) -> Result<(), LearnError> {
        let learned = self.off_thread(move |this| this.learn_layouts(dc, decree)).await;
        learned.unwrap_or(Err(LearnError::Stopping))
    }

    /// The latest decree of a datacenter that this node remembers.
    pub(super) async fn latest_decree(
        self: &Arc<Self>,
        dc: DcId,
    ) -> Result<Option<Decree>, LearnError> {
        let read = self.off_thread(move |this| {
            let acts_by_it = this.learning.lock();
            let stored = stored_decree(&this.registers, dc)?;
            let applied = this.cluster.layouts().version(dc);
            drop(acts_by_it);
            // A full disk can interrupt learning between storing a decree and applying it.
            if let Some(decree) = stored.as_ref().filter(|decree| decree.version() > applied) {
                this.learn_layouts(dc, decree.clone())?;
            }
            Ok(stored)
        });
        read.await.unwrap_or(Err(LearnError::Stopping))
    }

    /// Answers a bootstrap request for a datacenter's chain. Blocks for a sync.
    pub(super) fn answer_about_beginning(
        &self,
        chain: &str,
        request: FoundingRequest,
    ) -> Result<RegisterReply, RegisterError> {
        let Some(dc) = dc_of(chain, self.cluster.topology()) else {
            return Ok(RegisterReply::Failed(format!(
                "layout chain `{chain}` is unknown to this node"
            )));
        };
        // No decree may be learned between the check and the agreement.
        let _learns_nothing = self.learning.lock();
        if dc == self.env.dc() && matches!(request, FoundingRequest::Begin(_)) {
            self.cluster.note_founding();
        }
        let request = match request {
            FoundingRequest::Agree(_) if self.cluster.layouts().of(dc).is_some() => {
                FoundingRequest::Look
            }
            request => request,
        };
        let me = (self.env.id(), self.registers.life());
        let answer = |agreed: Option<_>| answer_for_vnode(me, agreed.as_ref(), request);
        self.registers.change_beginning(chain, answer).map(RegisterReply::Founding)
    }

    /// Waits until this node has applied a newer decree.
    pub(super) async fn new_decree(&self) {
        self.news.notified().await;
    }
}

spawner!(LayoutLearner);
