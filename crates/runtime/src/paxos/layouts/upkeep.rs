//! What a datacenter's chain needs when nobody changes its layouts: to begin, and to keep its acceptors.
//!
//! The first change may be the replacement of a dead node, and a beginning needs all of them; so it does
//! not wait for that change. And an acceptor that lost its disk votes on nothing until a later version
//! names it with its new memory; so it has the same layouts decided once more, before others lose theirs.
//! So does an acceptor that sees that none may be lost any more while other nodes could take part. And where most of them
//! lost their disks at the same time, others are named as soon as every node of the cluster is there ([`super::recovery`]).

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use meridian_topology::DcLayouts;
use meridian_types::WriteId;

use super::LayoutChain;
use super::bootstrap::founders;

/// How often it is looked whether the chain needs something.
const LOOK_EVERY_MS: u64 = 3_000;

/// After how many looks it is asked whether acceptors still remember what they voted for.
const LOOKS_A_QUESTION: u32 = 10;

/// The same before it has begun: a node that dies before that cannot be done without.
const BEGIN_EVERY_MS: u64 = 500;

/// How long the beginning of a chain may take.
const BEGIN_MS: u64 = 5_000;

impl LayoutChain {
    /// Runs until the node stops.
    pub(crate) async fn maintain(self: Arc<Self>) {
        for look in 1_u32.. {
            let has_begun = self.cluster.layouts().of(self.env.dc()).is_some();
            self.env.pause(if has_begun { LOOK_EVERY_MS } else { BEGIN_EVERY_MS }).await;
            let known = self.cluster.layouts().of(self.env.dc()).cloned();
            let (me, life) = (self.env.id(), self.registers.life());
            match known {
                None => self.begin_early().await,
                Some(_) if look % LOOKS_A_QUESTION == 0 => self.check_acceptor_quorum().await,
                Some(known) if known.acceptors.contains(me) && !known.acceptors.names(me, life) => {
                    let why = "this node lost its Paxos state for the datacenter's layouts and cannot vote \
                         on them";
                    self.name_acceptors_again(why).await;
                }
                Some(known) if self.may_spare_more(&known).await => {
                    let why = "the datacenter's layout acceptors cannot tolerate another failure";
                    self.name_acceptors_again(why).await;
                }
                Some(_) => {}
            }
        }
    }

    /// Has the chain begin if all nodes are there, and if that is up to this one.
    async fn begin_early(self: &Arc<Self>) {
        let is_first = founders(self.cluster.initial_topology(), self.env.dc()).first()
            == Some(&self.env.id());
        let mut all = self.cluster.initial_topology().nodes_in(self.env.dc());
        if !is_first || !all.all(|node| self.cluster.is_alive(node.id)) {
            return;
        }
        let deadline = self.env.now().plus(BEGIN_MS);
        if let Err(error) = self.begin_layouts(deadline).await {
            tracing::debug!(%error, "cannot bootstrap the datacenter's layout acceptors yet");
        }
    }

    /// Has others decide if most acceptors have come back without what they had voted.
    async fn check_acceptor_quorum(self: &Arc<Self>) {
        let nobody = BTreeSet::new();
        if self.who_recovers(&nobody) != Some(self.env.id())
            || self.can_decide_without(&nobody).await
        {
            return;
        }
        if let Err(error) = self.recover_layouts(&nobody).await {
            tracing::warn!(
                %error,
                "cannot recover the datacenter's layout acceptors; layout changes are blocked"
            );
        }
    }

    /// Has the layouts decided once more as they are: each decision names who decides next.
    async fn name_acceptors_again(self: &Arc<Self>, why: &str) {
        let id = WriteId(self.env.fresh_uuid());
        let same = |now: &DcLayouts| Ok::<_, Infallible>(now.clone());
        if let Err(error) = self.decide_layouts(id, same).await {
            tracing::warn!(%error, "{why}");
        }
    }
}
