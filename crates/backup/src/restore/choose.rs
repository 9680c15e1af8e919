//! Finds the backup to restore. It refuses to guess where a wrong choice would lose data.

use super::Selection;
use crate::chunk::undamaged;
use crate::error::Result;
use crate::manifest::{Folder, Manifest, began_after};
use crate::points::show_time;
use crate::replacement::supersedes;
use crate::{BackupError, Repository};

/// The search for the backup that comes closest to a time without passing it, or for the newest.
pub(super) struct Search<'a> {
    pub(super) repository: &'a Repository,
    pub(super) selection: &'a Selection,
    pub(super) at: Option<u64>,
}

impl Search<'_> {
    pub(super) async fn choose(&self, id: Option<&str>) -> Result<Manifest> {
        let mut ids = Vec::from_iter(id.map(str::to_owned));
        if id.is_none() {
            ids = self.repository.ids(Folder::Complete).await?;
            ids.retain(|id| self.at.is_none_or(|at| !began_after(id, at)));
        }
        let (newest, damage) = self.newest(&ids).await?;
        let Some(newest) = newest else { return Err(damage.unwrap_or_else(|| self.not_found(id))) };
        let best = self.followed_further(newest, &ids).await?;
        // A damaged backup may hold a later state, unless the points of this one pass the time.
        if let Some(damage) = damage {
            let last = self.repository.points(&best).await?.pop();
            if last.zip(self.at).is_none_or(|(last, at)| last.finished_ms < at) {
                return Err(damage.leaving(format!("--backup {} restores an older one", best.id)));
            }
        }
        self.check_predecessors(&best, &ids).await.map(|()| best)
    }

    fn not_found(&self, id: Option<&str>) -> BackupError {
        let with_id = id.map(|id| format!(" with the id {id}")).unwrap_or_default();
        let by = self.at.map(|at| format!(" that had finished by {}", show_time(at)));
        self.repository.no_backup(&(self.selection.describe() + &with_id + &by.unwrap_or_default()))
    }

    fn has_finished(&self, manifest: &Manifest) -> bool {
        self.at.is_none_or(|at| manifest.finished_ms.is_some_and(|finished| finished <= at))
    }

    /// The newest intact backup with the selection, and the error of a newer, damaged manifest.
    async fn newest(&self, ids: &[String]) -> Result<(Option<Manifest>, Option<BackupError>)> {
        let (mut partial, mut damage) = (None::<Manifest>, None);
        for id in ids {
            let manifest = match self.repository.read_manifest(Folder::Complete, id).await {
                Err(error @ BackupError::Damaged { .. }) => {
                    damage = damage.or(partial.is_none().then_some(error));
                    continue;
                }
                Ok(manifest) if !self.has_finished(&manifest) => continue,
                other => other?,
            };
            let keyspace = &manifest.source.keyspace;
            if let Some(newest) = partial.as_ref().filter(|it| it.source.keyspace != *keyspace) {
                return Err(BackupError::Refused(format!(
                    "the newest backup, {}, holds only one keyspace, and older ones hold others; \
                     choose with --backup or --keyspace",
                    newest.id
                )));
            } else if keyspace.is_some() && *self.selection == Selection::Everything {
                partial.get_or_insert(manifest);
            } else if self.selection.is_in(&manifest) {
                return Ok((Some(manifest), damage));
            }
        }
        Ok((partial, damage))
    }

    /// The manifest, if it is intact and has the selection by the time.
    async fn candidate(&self, id: &str) -> Result<Option<Manifest>> {
        let manifest = undamaged(self.repository.read_manifest(Folder::Complete, id).await)?;
        Ok(manifest.filter(|it| self.has_finished(it) && self.selection.is_in(it)))
    }

    /// A continuous backup goes on with its own backup while later ones are taken.
    async fn followed_further(&self, newest: Manifest, ids: &[String]) -> Result<Manifest> {
        let (at, mut newest_time) = (self.at.unwrap_or(u64::MAX), None);
        for id in ids.iter().filter(|id| **id < newest.id) {
            let Some(older) = self.candidate(id).await?.filter(|it| it.followed) else { continue };
            if newest_time.is_none() {
                newest_time = Some(self.repository.saved_until(&newest, at).await?);
            }
            let is_further = Some(self.repository.saved_until(&older, at).await?) > newest_time;
            if *self.selection != Selection::Everything
                || older.source.keyspace == newest.source.keyspace
            {
                return Ok(if is_further { with_definitions_of(older, newest) } else { newest });
            }
            if is_further {
                return Err(BackupError::Refused(format!(
                    "the recovery points of {} are later than the newest backup, {}, but hold \
                     other keyspaces; choose with --backup or --keyspace",
                    older.id, newest.id
                )));
            }
        }
        Ok(newest)
    }

    /// Refuses the backup of a replacement while that of a lost cluster has the selection too.
    async fn check_predecessors(&self, chosen: &Manifest, ids: &[String]) -> Result<()> {
        let flags = |it: &Manifest| {
            let at = if it.followed && self.at.is_none() { " --at now" } else { "" };
            format!("`--backup {}{at}`", it.id)
        };
        let (mut predecessor, mut lost) = (chosen.predecessor.clone(), Vec::new());
        for id in ids {
            if !supersedes(predecessor.as_deref(), id)
                && let Some(older) = self.candidate(id).await?
            {
                lost.push(flags(&older));
                predecessor = older.predecessor;
            }
        }
        if lost.is_empty() {
            return Ok(());
        }
        Err(BackupError::Refused(format!(
            "the newest backup may lack earlier data, because the cluster's disks are new or it has \
             accepted a loss; pass {} for the earlier data, or {} for the newest",
            lost.join(" or "),
            flags(chosen)
        )))
    }
}

/// The users and merge functions of the later backup are newer than those of the followed one.
fn with_definitions_of(mut followed: Manifest, later: Manifest) -> Manifest {
    followed.users = later.users.or(followed.users);
    followed.functions.retain(|own| later.functions.iter().all(|it| it.name != own.name));
    followed.functions.extend(later.functions);
    followed
}
