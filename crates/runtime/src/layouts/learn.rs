//! Learning decrees, in this order:
//!
//! 1. its value is read: what this node cannot read it does not keep;
//! 2. it is durable: a node that acted by a layout comes back with it after a power cut;
//! 3. it is shown to this node's data path;
//! 4. this node acts by it (`changed`);
//! 5. whoever told it is answered, and others are told.
//!
//! One decree at a time, so that step 4 never goes back to an older one.

use std::sync::Arc;

use meridian_register::{
    ChainReply, ChainRequest, Decree, RegisterReply, answer_for_chain as answer,
};
use meridian_store::RegisterError;
use meridian_types::DcId;

use super::{AllLayouts, KnownLayouts, chain_of, dc_of, latest};
use crate::node::Inner;

/// A decree was not learned.
#[derive(Debug, thiserror::Error)]
pub enum LearnError {
    /// This node's memory failed, or the decree says something that this version does not read.
    #[error(transparent)]
    Register(#[from] RegisterError),
    /// This node knows another decree of the same version, or of one before.
    #[error(
        "nodes hold different layouts for one version: they were bootstrapped separately or \
         restored from old data"
    )]
    Contradiction,
    /// The node stops.
    #[error("the node is shutting down")]
    Stopping,
}

impl Inner {
    /// Answers about a datacenter's chain. Blocks for a sync.
    pub(crate) fn answer_for_layouts(
        self: &Arc<Self>,
        chain: &str,
        request: ChainRequest,
    ) -> Result<RegisterReply, RegisterError> {
        let Some(dc) = dc_of(chain, self.topology()) else {
            return Ok(RegisterReply::Failed(format!(
                "layout chain `{chain}` is unknown to this node"
            )));
        };
        if let ChainRequest::Learn(decree) = request {
            return Ok(match self.learn_layouts(dc, decree) {
                Ok(()) => {
                    let version = self.layouts.load().version(dc);
                    RegisterReply::Chain(ChainReply::Knows { version })
                }
                Err(LearnError::Contradiction) => RegisterReply::Chain(ChainReply::Contradicted),
                Err(error) => RegisterReply::Failed(error.to_string()),
            });
        }
        let _acts_by_it = self.layouts.learning.lock();
        let me = (self.id, self.registers.life());
        let answered =
            self.registers.answer_for_chain(chain, |state| answer(me, state.as_ref(), request))?;
        Ok(RegisterReply::Chain(answered))
    }

    /// The answer to somebody who knows as much as this node does, without a look at the disk.
    pub(crate) fn knows_no_later(&self, chain: &str, above: u64) -> Option<RegisterReply> {
        let version = self.layouts.load().version(dc_of(chain, self.topology())?);
        (version <= above).then_some(RegisterReply::Chain(ChainReply::Knows { version }))
    }

    /// Takes a decided decree, from wherever it was heard. Blocks for a sync if it is a later one.
    pub(super) fn learn_layouts(
        self: &Arc<Self>,
        dc: DcId,
        decree: Decree,
    ) -> Result<(), LearnError> {
        let _one_at_a_time = self.layouts.learning.lock();
        let version = decree.version();
        let before = self.layouts.load_full();
        let read = || KnownLayouts::read(self.founders(), dc, &decree).map_err(RegisterError::from);
        let is_later = version > before.version(dc);
        let later = is_later.then(read).transpose().inspect_err(|error| {
            let dc = self.topology().dc_name(dc).unwrap_or("?");
            tracing::error!(dc, version, %error, "cannot decode the new layout version");
        })?;
        let (me, request) = ((self.id, self.registers.life()), ChainRequest::Learn(decree));
        let learned = self
            .registers
            .answer_for_chain(&chain_of(dc), |state| answer(me, state.as_ref(), request));
        let learned = learned.inspect_err(|error| self.note_storage_failure(error))?;
        if learned == ChainReply::Contradicted {
            self.note_failure(LearnError::Contradiction.to_string());
            return Err(LearnError::Contradiction);
        }
        if let Some(mut later) = later {
            if let Some(before) = before.of(dc) {
                let layouts = Arc::unwrap_or_clone(later.layouts);
                later.layouts = Arc::new(layouts.sharing(&before.layouts));
            }
            let mut all = before.0.clone();
            all.insert(dc, later);
            self.layouts.known.store(Arc::new(AllLayouts(all)));
            self.layouts_changed(dc);
            self.layouts.news.notify_one();
        }
        Ok(())
    }

    /// As [`Self::learn_layouts`], from a task.
    pub(super) async fn learn_off_thread(
        self: &Arc<Self>,
        dc: DcId,
        decree: Decree,
    ) -> Result<(), LearnError> {
        let learned = self.off_thread(move |inner| inner.learn_layouts(dc, decree)).await;
        learned.unwrap_or(Err(LearnError::Stopping))
    }

    /// The latest decree of a datacenter that this node remembers.
    pub(super) async fn latest_decree(
        self: &Arc<Self>,
        dc: DcId,
    ) -> Result<Option<Decree>, LearnError> {
        let read = self.off_thread(move |inner| {
            let acts_by_it = inner.layouts.learning.lock();
            let stored = latest(&inner.registers, dc)?;
            let applied = inner.layouts.load().version(dc);
            drop(acts_by_it);
            // A full disk can interrupt learning between storing a decree and applying it.
            if let Some(decree) = stored.as_ref().filter(|decree| decree.version() > applied) {
                inner.learn_layouts(dc, decree.clone())?;
            }
            Ok(stored)
        });
        read.await.unwrap_or(Err(LearnError::Stopping))
    }
}
