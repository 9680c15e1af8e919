//! Recognises the cluster and the tables of an earlier command.

use std::collections::BTreeSet;

use meridian_service::{ClusterView, NodeView};
use meridian_types::TableDef;
use meridian_wire::operations::{GetTableActivityRequest, GetTableActivityResponse};
use meridian_wire::records::{LOSS_PREFIX, incarnation_name};
use serde::{Deserialize, Serialize};

use crate::Connection;
use crate::error::Result;
use crate::job::retry;

/// How far the clock of a node may be behind that of the machine that takes backups.
const SKEW_MS: u64 = 600_000;

/// Incarnations of a cluster's nodes. Unlike its name or id, they differ in a cluster that was
/// rebuilt from the same configuration. They include that of the oldest data directory that the
/// cluster has had, so they overlap after all disks were replaced in turn. The prefix `KEYSPACE/`
/// marks those of a keyspace's replicas.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Incarnations(BTreeSet<String>);

impl Incarnations {
    /// The current incarnations, which a crash changes.
    pub(crate) fn of(view: &ClusterView) -> Self {
        let name = |node: &NodeView| Some(incarnation_name(node.id, node.incarnation?));
        Self(view.nodes.iter().filter_map(name).collect())
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_same_cluster(&self, other: &Self) -> bool {
        !self.0.is_disjoint(&other.0)
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// The oldest manifests name none.
    pub(crate) fn is_known(&self) -> bool {
        !self.0.is_empty()
    }

    /// Whether both are known, and share no incarnation.
    pub(crate) fn is_other_cluster(&self, other: &Self) -> bool {
        self.is_known() && other.is_known() && !self.is_same_cluster(other)
    }

    /// The keyspaces that both have, but without a common replica, with a new accepted loss, or
    /// because they were dropped and created again.
    pub(crate) fn replaced_keyspaces<'a>(&'a self, earlier: &'a Self) -> BTreeSet<&'a str> {
        let shared = &keyspaces(&self.0) & &keyspaces(&earlier.0);
        let losses = self.0.difference(&earlier.0).filter(|it| time_of_loss(it).is_some());
        let intact = &keyspaces(self.0.intersection(&earlier.0)) - &keyspaces(losses);
        let is_replaced = |it: &&str| !intact.contains(it) || self.has_recreated(it, earlier);
        shared.into_iter().filter(is_replaced).collect()
    }

    /// Whether the keyspace of this name is another one than it was.
    pub(crate) fn has_recreated(&self, keyspace: &str, earlier: &Self) -> bool {
        let (ours, theirs) = (self.ids_of(keyspace), earlier.ids_of(keyspace));
        !ours.is_empty() && !theirs.is_empty() && ours.is_disjoint(&theirs)
    }

    /// The ids that a keyspace of this name has had. Older nodes report none.
    fn ids_of(&self, keyspace: &str) -> BTreeSet<&str> {
        let entries = self.0.iter().filter_map(|it| it.strip_prefix(keyspace)?.strip_prefix('/'));
        // The id follows the two parts of an incarnation.
        entries.filter_map(|it| it.splitn(3, '-').nth(2)).collect()
    }

    /// Whether all nodes differ from the earlier ones, or some keyspace has been replaced.
    pub(crate) fn is_replacement(&self, earlier: &Self) -> bool {
        self.is_other_cluster(earlier) || !self.replaced_keyspaces(earlier).is_empty()
    }

    /// Leaves out the losses before a time. A backup lacks those of a node that did not answer it.
    pub(crate) fn with_losses_since(&self, since_ms: u64) -> Self {
        let is_recent =
            |it: &&String| time_of_loss(it).is_none_or(|at| at >= since_ms.saturating_sub(SKEW_MS));
        Self(self.0.iter().filter(is_recent).cloned().collect())
    }
}

fn time_of_loss(entry: &str) -> Option<u64> {
    entry.rsplit_once('/')?.1.strip_prefix(LOSS_PREFIX)?.parse().ok()
}

fn keyspace_of(incarnation: &str) -> Option<&str> {
    Some(incarnation.rsplit_once('/')?.0)
}

fn keyspaces<'a>(incarnations: impl IntoIterator<Item = &'a String>) -> BTreeSet<&'a str> {
    incarnations.into_iter().filter_map(|it| keyspace_of(it)).collect()
}

/// What the nodes that answer say about themselves, and about one keyspace or all.
pub(crate) struct Survey {
    /// Includes the first incarnation of each data directory, which outlasts a crash.
    pub(crate) directories: Incarnations,
    /// A keyspace in which the other nodes may be acknowledging quorum writes.
    pub(crate) silent_keyspace: Option<String>,
}

impl Survey {
    pub(crate) async fn take(cluster: &impl Connection, keyspace: Option<&str>) -> Result<Self> {
        let request = GetTableActivityRequest::default();
        Ok(Self::of(keyspace, &retry(|| cluster.admin(&request)).await?))
    }

    pub(crate) fn of(keyspace: Option<&str>, activity: &GetTableActivityResponse) -> Self {
        let is_wanted = |name: &str| keyspace.is_none_or(|it| it == name);
        let replicas = activity.replica_incarnations.iter();
        let replicas = replicas.filter(|it| keyspace_of(it).is_some_and(is_wanted));
        let directories = activity.incarnations.iter().chain(replicas).cloned().collect();
        let silent_keyspace = activity.silent_keyspaces.iter().find(|it| is_wanted(it)).cloned();
        Self { directories: Incarnations(directories), silent_keyspace }
    }
}

/// Distinguishes a table from a truncated or altered one of the same cluster. The built-in Redis
/// tables have the same identity in every cluster.
pub(crate) fn identity_of(table: &TableDef) -> String {
    format!("{:08x}-{:016x}", table.id.0, table.version.stamp.0)
}

/// Whether two identities are of one table, which may have been altered but not truncated.
pub(crate) fn is_same_table(one: &str, other: &str) -> bool {
    one.split('-').next() == other.split('-').next()
}
