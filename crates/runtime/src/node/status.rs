//! The node's public status checks.

use std::time::Duration;

use meridian_health::Assessment;
use meridian_service::Finding;
use meridian_types::DcId;

use super::Node;
use crate::admin::Condition;
use crate::cluster::Peer;
use crate::env::ClockBehind;
use crate::net::Misplaced;
use crate::repair::Verified;

impl Node {
    /// Waits for the first handshakes. Call it before accepting clients. It returns when a link is
    /// up, when every peer has refused or is unreachable, or after two seconds. It then fetches
    /// the users from the linked peers, so that clients meet no revoked or missing credentials.
    ///
    /// # Errors
    /// See [`Misplaced`].
    pub async fn first_contact(&self) -> Result<(), Misplaced> {
        let (identity, discovery) = (&self.subsystems.identity_check, &self.subsystems.discovery);
        futures::future::join(identity.first_contact(), discovery.check_membership()).await.0?;
        let splits = self.store().splits();
        self.subsystems.users.synchronize().await;
        // Peers do not answer a node that has missed a split until it has followed.
        if self.subsystems.finish_split_after(splits).await {
            self.subsystems.users.synchronize().await;
        }
        Ok(())
    }

    /// Why this node must stop, if it must.
    #[must_use]
    pub fn misplaced(&self) -> Option<Misplaced> {
        self.subsystems.identity_check.misplaced()
    }
}

impl Node {
    /// Waits until the node has compared its clock with a peer, or has found none reachable.
    /// Call this before accepting clients.
    ///
    /// # Errors
    /// See [`Self::clock_fault`].
    pub async fn check_clock(&self) -> Result<(), ClockBehind> {
        self.subsystems.clock_poller.check_clock().await
    }

    /// Why the node must stop, if it must. The next start begins another incarnation.
    #[must_use]
    pub fn clock_fault(&self) -> Option<ClockBehind> {
        self.subsystems.env.clock().fault()
    }
}

impl Node {
    /// Why the process must restart, if it must. After a failed WAL write or sync, no claim of
    /// durability can be trusted. A corrupt file is salvaged at the next start.
    ///
    /// A background task that has panicked is also a reason. Exit without [`Self::stop`] then, which
    /// may wait for that task.
    #[must_use]
    pub fn poisoned(&self) -> Option<String> {
        let panic = self.subsystems.env.metrics().panics().fatal();
        panic.or_else(|| self.subsystems.store.must_stop()).or_else(|| self.subsystems.failure())
    }

    /// [`Condition::failure`].
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.subsystems.health.first_failure()
    }

    /// The number of client and internal requests that wait for other nodes.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.subsystems.rpc.in_flight().len()
    }

    /// Hints that are not in the log yet.
    #[must_use]
    pub fn hints_queued(&self) -> usize {
        self.subsystems.hints.queued()
    }

    /// The number of vnodes that differed at the last comparison, summed over all peers.
    #[must_use]
    pub fn differing_vnodes(&self) -> u64 {
        self.subsystems.cluster.peers().iter().map(Peer::differing).sum()
    }

    /// The lag behind each datacenter that shares a keyspace with this one, or `None` if it is unknown.
    /// `LOCAL_QUORUM` reads here see every write that a local quorum there acknowledged longer ago.
    #[must_use]
    pub fn replication_lags(&self) -> Vec<(DcId, Option<Duration>)> {
        let lags = self.subsystems.completeness.lags().into_iter();
        lags.map(|(source, lag)| (source, lag.map(Duration::from_millis))).collect()
    }

    /// The results of verification so far.
    #[must_use]
    pub fn verified(&self) -> Verified {
        self.subsystems.verifier.results.get()
    }

    /// The node's current condition.
    #[must_use]
    pub fn condition(&self) -> Condition {
        self.subsystems.status.condition()
    }

    /// Whether the node is rebuilding vnodes from intact nodes, and does not count towards their
    /// quorums yet. No other node should be stopped meanwhile.
    pub async fn is_catching_up(&self) -> bool {
        self.subsystems.monitor.is_catching_up().await
    }

    /// Everything that the health page and `doctor` report about this node.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        self.assess().findings
    }

    /// Updates the replica counts of [`Self::assess`], which are otherwise about a second old.
    pub async fn refresh_health(&self) {
        self.subsystems.monitor.refresh().await;
    }

    /// The findings, with the measurements that the health checks looked at.
    #[must_use]
    pub fn assess(&self) -> Assessment {
        self.subsystems.monitor.assess()
    }
}
