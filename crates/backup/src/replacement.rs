//! Keeps the backups of an empty replacement from superseding those of the cluster that was lost.
//!
//! The first backup of a cluster names the last one before it as its *predecessor*, and later
//! backups inherit that. A prune does not count them against the predecessor's, and a restore does
//! not choose between the two. Restoring the last state leaves a receipt, which ends this.
//! A cluster also counts as a replacement when it has lost every replica of one keyspace, or an
//! operator has accepted a loss in one, or has created it again.

use std::collections::BTreeMap;
use std::time::SystemTime;

use futures::TryStreamExt;
use serde::{Deserialize, Serialize};

use crate::Repository;
use crate::chunk::undamaged;
use crate::error::Result;
use crate::identity::Incarnations;
use crate::manifest::{Folder, Manifest, new_id, to_json};

pub(crate) const RECEIPTS: &str = "restored";

/// Says that a cluster has received the data of a backup of another one.
#[derive(Serialize, Deserialize)]
pub(crate) struct Receipt {
    pub(crate) target: Incarnations,
    /// `None` for all keyspaces.
    pub(crate) keyspace: Option<String>,
    /// That of the restored backup.
    pub(crate) predecessor: Option<String>,
}

/// Whether a backup with this predecessor continues the data of the older backup `id`.
pub(crate) fn supersedes(predecessor: Option<&str>, id: &str) -> bool {
    predecessor < Some(id)
}

impl Repository {
    pub(crate) async fn write_receipt(&self, backup: &str, receipt: &Receipt) -> Result<()> {
        let file = format!("{RECEIPTS}/{backup}-{}", new_id(SystemTime::now())?);
        self.write_checked(&file, to_json(receipt)?.as_bytes()).await
    }

    /// The intact receipts by their names, which begin with the id of the restored backup.
    pub(crate) async fn receipts(&self) -> Result<BTreeMap<String, Receipt>> {
        let mut receipts = BTreeMap::new();
        for file in self.list(RECEIPTS).try_collect::<Vec<_>>().await? {
            let body = undamaged(self.read_checked(file.location.as_ref()).await)?.flatten();
            if let Some(receipt) = body.and_then(|it| serde_json::from_slice(&it).ok()) {
                receipts.insert(file.location.filename().unwrap_or_default().to_owned(), receipt);
            }
        }
        Ok(receipts)
    }

    /// The id of a backup that has a later state of the same data than the restored one.
    pub(crate) async fn later_state(&self, restored: &Manifest) -> Result<Option<String>> {
        let cluster = restored.cluster();
        for id in self.ids(Folder::Complete).await? {
            let other = undamaged(self.read_manifest(Folder::Complete, &id).await)?;
            let Some(other) = other.filter(|it| it.source.keyspace == restored.source.keyspace)
            else {
                continue;
            };
            let theirs = other.cluster();
            if theirs.is_same_cluster(&cluster)
                && !theirs.is_replacement(&cluster)
                && self.saved_until(&other, u64::MAX).await? > restored.started_ms
            {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }

    /// Finds the predecessor of a backup that has not read any rows yet.
    pub(crate) async fn predecessor_of(&self, new: &Manifest) -> Result<Option<String>> {
        let (cluster, keyspace) = (new.cluster(), &new.source.keyspace);
        let covers = |other: &Option<String>| other.is_none() || other == keyspace;
        let (ids, mut predecessor) = (self.ids(Folder::Complete).await?, None);
        for id in &ids {
            let older = undamaged(self.read_manifest(Folder::Complete, id).await)?;
            let Some(older) = older else { continue };
            let (theirs, is_covered) = (older.cluster(), covers(&older.source.keyspace));
            if theirs.is_other_cluster(&cluster) {
                if is_covered || keyspace.is_none() {
                    predecessor.get_or_insert(older.id);
                }
            } else if is_covered && theirs.is_known() {
                let is_lost = cluster.with_losses_since(older.started_ms).is_replacement(&theirs);
                // Another cluster may have written here since, and its backups must stay too.
                predecessor =
                    predecessor.max(if is_lost { Some(older.id) } else { older.predecessor });
                break;
            }
        }
        if ids.last().is_none_or(|oldest| supersedes(predecessor.as_deref(), oldest)) {
            return Ok(None);
        }
        for receipt in self.receipts().await?.into_values() {
            if covers(&receipt.keyspace) && !cluster.is_replacement(&receipt.target) {
                predecessor = predecessor.min(receipt.predecessor);
            }
        }
        Ok(predecessor)
    }
}
