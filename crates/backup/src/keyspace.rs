//! Prepares the keyspace that a restore or an import writes to, and keeps its residency.

use std::collections::BTreeMap;

use meridian_service::{ClusterView, CreateKeyspace, Request};
use meridian_wire::operations::{GetResidencyRequest, SetResidencyRequest};

use crate::connection::{describe_cluster, list_tables};
use crate::error::Result;
use crate::job::retry;
use crate::{BackupError, Connection};

/// The lowest factor whose quorum survives the loss of a node.
const FULL_FACTOR: u8 = 3;

/// Where the source kept a keyspace.
#[derive(Debug)]
pub struct SavedKeyspace<'a> {
    /// Its replication factors.
    pub replication: &'a BTreeMap<String, u8>,
    /// Whether every node held a copy, so that nobody can have chosen more.
    pub was_on_every_node: bool,
    /// The datacenters in which it was resident.
    pub residency: Option<&'a [String]>,
}

/// A keyspace that is to hold the data of a saved one.
#[derive(Debug)]
pub struct TargetKeyspace<'a> {
    /// Its name in the cluster.
    pub name: &'a str,
    /// The saved keyspace.
    pub saved: &'a SavedKeyspace<'a>,
    /// Its replication factors if it is new. If empty, they are derived from the saved ones.
    pub replication: &'a BTreeMap<String, u8>,
}

impl TargetKeyspace<'_> {
    /// Creates the keyspace if it is missing, and makes it resident if the saved one was. `note`
    /// gets a message for each change.
    ///
    /// # Errors
    /// Resident data would be stored elsewhere, or a request failed.
    pub async fn prepare(&self, cluster: &impl Connection, note: impl Fn(String)) -> Result<()> {
        let (name, view) = (self.name, describe_cluster(cluster).await?);
        let (keyspaces, _) = list_tables(cluster).await?;
        let existing = keyspaces.iter().find(|def| def.name == name);
        let replication = match existing {
            Some(def) => def.replicas().clone(),
            None if self.replication.is_empty() => {
                fit_replication(self.saved, |dc| nodes_in(&view, dc))
            }
            None => self.replication.clone(),
        };
        let residency = self.residency(cluster, &view, &replication).await?;
        if existing.is_none() {
            // A single node leaves no choice, so the factor must follow when the cluster grows.
            let is_forced = view.nodes.len() == 1 && self.replication.is_empty();
            let replication = if is_forced { BTreeMap::new() } else { replication };
            let factors: Vec<_> = replication.iter().map(|(dc, n)| format!("{dc}={n}")).collect();
            let described = match factors.is_empty() {
                true => "the cluster's default replication".to_owned(),
                false => format!("replication {}", factors.join(",")),
            };
            let create = CreateKeyspace { name: name.to_owned(), replication, if_not_exists: true };
            retry(|| cluster.call(Request::CreateKeyspace(create.clone()))).await?;
            note(format!("created keyspace {name} with {described}"));
        }
        if let Some(request) = residency {
            retry(|| cluster.admin(&request)).await?;
            note(format!("keyspace {name} is resident in {}", request.datacenters.join(", ")));
        }
        Ok(())
    }

    /// The restriction that a keyspace with these replicas still needs. Resident data moves to other
    /// datacenters only if the operator has named them.
    async fn residency(
        &self,
        cluster: &impl Connection,
        view: &ClusterView,
        replicas: &BTreeMap<String, u8>,
    ) -> Result<Option<SetResidencyRequest>> {
        let (name, Some(saved)) = (self.name, self.saved.residency) else { return Ok(None) };
        let present = retry(|| cluster.admin(&GetResidencyRequest {})).await?.keyspaces;
        if present.iter().any(|it| it.keyspace == name) {
            return Ok(None);
        }
        if replicas.is_empty() || !replicas.keys().all(|dc| saved.contains(dc)) {
            return Err(BackupError::Refused(format!(
                "the data for keyspace {name} is resident in {}, but would be stored elsewhere; to \
                 choose its datacenters, first create the keyspace with --replication and --resident",
                saved.join(", ")
            )));
        }
        let datacenters = saved.iter().filter(|dc| nodes_in(view, dc) > 0).cloned().collect();
        Ok(Some(SetResidencyRequest { keyspace: name.to_owned(), datacenters, anywhere: false }))
    }
}

pub(crate) fn nodes_in(view: &ClusterView, dc: &str) -> u8 {
    view.nodes.iter().filter(|node| node.datacenter == dc).count().try_into().unwrap_or(u8::MAX)
}

/// The source's replication factors, fitted to the sizes of the datacenters. If the cluster lacks
/// one of them, the result is empty, which selects the cluster's default.
fn fit_replication(
    saved: &SavedKeyspace<'_>,
    nodes_in: impl Fn(&str) -> u8,
) -> BTreeMap<String, u8> {
    let least = if saved.was_on_every_node { FULL_FACTOR } else { 1 };
    let fit = |(dc, &factor): (&String, &u8)| {
        Some((dc.clone(), nodes_in(dc).min(factor.max(least)))).filter(|(_, factor)| *factor > 0)
    };
    let used = saved.replication.iter().filter(|(_, factor)| **factor > 0);
    used.map(fit).collect::<Option<_>>().unwrap_or_default()
}
