//! Compares a backup's users and merge functions with the cluster's. Recovery points hold neither.

use meridian_merge_wasm::Package;
use meridian_service::{FunctionView, MergeFunctions, ModuleState, Outcome, Request};
use meridian_wire::operations::ExportUsersRequest;

use crate::error::Result;
use crate::job::retry;
use crate::manifest::{Function, Manifest};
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

/// Whether a restore of the backup would bring back other users or merge functions.
pub(crate) async fn are_outdated(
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
    if backup.source.keyspace.is_some() {
        return Ok(false);
    }
    let present = cluster.admin(&ExportUsersRequest::default()).await?;
    Ok(match backup.users {
        Some(saved) => repository.read_objects(&[saved]).await? != present.directory,
        None => present.users > 0,
    })
}
