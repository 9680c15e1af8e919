//! Maintains a datacenter's layout chain between changes.
//!
//! The first change may replace a dead node, but bootstrapping needs all nodes, so it happens
//! early. An acceptor that lost its disk cannot vote until a later version names its new
//! incarnation, so it has the same layouts decided again before others fail too. So does an
//! acceptor whose group cannot tolerate another failure while other nodes are available. If a
//! majority lost their disks together, new acceptors are named as soon as every node of the cluster
//! is up ([`super::recovery`]).

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use meridian_topology::DcLayouts;
use meridian_types::WriteId;

use super::LayoutChain;
use super::bootstrap::{Confirmation, founders};

/// How often the chain is checked.
const LOOK_EVERY_MS: u64 = 3_000;

/// The number of checks between two polls of the acceptors' incarnations.
const LOOKS_A_QUESTION: u32 = 10;

/// The check interval before bootstrap. It is short, because a node that dies before then blocks
/// the bootstrap.
const BEGIN_EVERY_MS: u64 = 500;

/// The time limit of a bootstrap.
const BEGIN_MS: u64 = 5_000;

impl LayoutChain {
    /// Runs until the node stops.
    pub(crate) async fn maintain(self: Arc<Self>) {
        for look in 1..u32::MAX {
            let has_begun = self.cluster.layouts().of(self.env.dc()).is_some();
            self.env.pause(if has_begun { LOOK_EVERY_MS } else { BEGIN_EVERY_MS }).await;
            let known = self.cluster.layouts().of(self.env.dc()).cloned();
            let (me, life) = (self.env.id(), self.registers.life());
            match known {
                // Removed nodes must not continue the chain among themselves.
                _ if self.cluster.is_removed() => {}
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

    /// Bootstraps the chain if all nodes are up and this node is responsible.
    async fn begin_early(self: &Arc<Self>) {
        let is_first = founders(self.cluster.initial_topology(), self.env.dc()).first()
            == Some(&self.env.id());
        let mut all = self.cluster.initial_topology().nodes_in(self.env.dc());
        if !is_first || !all.all(|node| self.cluster.is_alive(node.id)) {
            return;
        }
        let deadline = self.env.now().plus(BEGIN_MS);
        if let Err(error) = self.begin_layouts(Confirmation::Remote, deadline).await {
            tracing::debug!(%error, "cannot bootstrap the datacenter's layout acceptors yet");
        }
    }

    /// Replaces the acceptors if a majority has returned without its votes.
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

    /// Decides the same layouts again, because each decree names the next acceptors.
    async fn name_acceptors_again(self: &Arc<Self>, why: &str) {
        let id = WriteId(self.env.fresh_uuid());
        let same = |now: &DcLayouts| Ok::<_, Infallible>(now.clone());
        if let Err(error) = self.decide_layouts(id, same).await {
            tracing::warn!(%error, "{why}");
        }
    }
}
