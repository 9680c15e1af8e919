//! Compares a backup's users and merge functions with the cluster's.

use meridian_merge_wasm::Package;
use meridian_service::{FunctionView, MergeFunctions, ModuleState, Outcome, Request};
use meridian_wire::operations::ExportUsersRequest;

use crate::error::Result;
use crate::job::retry;
use crate::manifest::{Function, Manifest};
use crate::object::Object;
use crate::{CallError, Connection, Repository};

pub(crate) async fn list_functions(cluster: &impl Connection) -> Result<Vec<FunctionView>> {
    match retry(|| cluster.call(Request::MergeFunctions(MergeFunctions::List))).await? {
        Outcome::Functions(functions) => Ok(functions),
        _ => Err(CallError::unexpected().into()),
    }
}

impl Function {
    pub(crate) async fn read(&self, repository: &Repository) -> Result<Package> {
        let bytes = repository.read_objects(&[self.package]).await?;
        Package::from_bytes(&bytes)
            .map_err(|why| repository.damaged(&self.package.hash.file(), why))
    }

    /// Whether this is the active version of a cluster's function.
    pub(crate) async fn is_active(
        &self,
        function: &FunctionView,
        from: &Repository,
    ) -> Result<bool> {
        let id = blake3::hash(&self.read(from).await?.wasm);
        Ok(function.modules.iter().any(|it| it.state == ModuleState::Active && id == it.id.0))
    }
}

/// Whether a restore of the backup would bring back other merge functions.
pub(crate) async fn has_old_functions(
    cluster: &impl Connection,
    repository: &Repository,
    backup: &Manifest,
) -> Result<bool> {
    if !backup.functions.is_empty() {
        for function in list_functions(cluster).await? {
            if let Some(saved) = backup.functions.iter().find(|it| it.name == function.name)
                && !saved.is_active(&function, repository).await?
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// The cluster's directory of users, as a continuous backup last saw it.
#[derive(Default)]
pub(crate) struct FollowedUsers {
    /// `None` until the backup's directory has been read.
    known: Option<String>,
    has_changed: bool,
}

impl FollowedUsers {
    /// Asks the cluster, and returns whether the users have changed since the last call.
    pub(crate) async fn update(
        &mut self,
        cluster: &impl Connection,
        repository: &Repository,
        backup: &Manifest,
    ) -> Result<bool> {
        if backup.source.keyspace.is_some() {
            return Ok(false);
        }
        if let (None, Some(saved)) = (&self.known, backup.users) {
            self.known = Some(repository.read_users(saved).await?);
        }
        let present = cluster.admin(&ExportUsersRequest::default()).await?;
        let is_new = self.known.as_ref().map_or(present.users > 0, |it| *it != present.directory);
        if is_new {
            *self = Self { known: Some(present.directory), has_changed: true };
        }
        Ok(is_new)
    }

    /// The directory, if it has changed since the backup.
    pub(crate) fn changed(&self) -> Option<&String> {
        self.known.as_ref().filter(|_| self.has_changed)
    }
}

impl Repository {
    pub(crate) async fn read_users(&self, users: Object) -> Result<String> {
        let directory = String::from_utf8(self.read_objects(&[users]).await?.into());
        directory.map_err(|why| self.damaged(&users.hash.file(), why))
    }
}
