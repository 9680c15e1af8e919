//! Finds the newest saved users, so that restoring an earlier state undoes no revocation.

use crate::error::Result;
use crate::manifest::{Folder, Manifest};
use crate::object::Object;
use crate::replacement::supersedes;
use crate::{BackupError, Repository};

/// A continuous backup adds points to its last backup until the next one is complete.
const FOLLOWED_AT_ONCE: usize = 2;

/// A cluster's directory of users at one time.
pub(super) struct SavedUsers {
    pub(super) directory: Object,
    pub(super) as_of_ms: u64,
}

/// The newest users in the backups and recovery points of the cluster that `chosen` is of.
pub(super) async fn newest(
    repository: &Repository,
    chosen: &Manifest,
) -> Result<Option<SavedUsers>> {
    let (cluster, mut newest, mut followed) = (chosen.cluster(), None::<SavedUsers>, 0);
    for id in repository.ids(Folder::Complete).await? {
        let is_later = id > chosen.id;
        let manifest = match repository.read_manifest(Folder::Complete, &id).await {
            Err(error @ BackupError::Damaged { .. }) if is_later && chosen.users.is_some() => {
                let why = "it may hold a revocation; pass --old-users or --skip-users";
                return Err(error.leaving(why));
            }
            Err(BackupError::Damaged { .. }) => continue,
            read => read?,
        };
        let is_related = manifest.cluster().is_same_cluster(&cluster)
            || is_later && supersedes(manifest.predecessor.as_deref(), &chosen.id);
        if !is_related || manifest.source.keyspace.is_some() {
            continue;
        }
        let point = repository.last_intact_point(&manifest).await?;
        let as_of_ms = point.as_ref().map_or(manifest.started_ms, |it| it.started_ms);
        if newest.as_ref().is_none_or(|it| it.as_of_ms < as_of_ms) {
            let directory = match point.and_then(|it| it.users) {
                Some(changed) => Some(repository.write_object(changed.into()).await?),
                None => manifest.users,
            };
            newest = directory.map(|directory| SavedUsers { directory, as_of_ms }).or(newest);
        }
        followed += usize::from(manifest.followed);
        if followed == FOLLOWED_AT_ONCE {
            break;
        }
    }
    Ok(newest)
}
