//! Removes the temporary files that killed commands leave in a directory.
//!
//! `object_store` writes `NAME#1` and renames it. It neither lists nor deletes such names.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::Repository;
use crate::error::Result;
use crate::lease::{LOCKS, VALID_FOR};
use crate::manifest::Folder;
use crate::object::OBJECTS;
use crate::replacement::RECEIPTS;
use crate::repository::storage_error;
use crate::restore::CHECKPOINTS;

/// A temporary file and its size.
pub(crate) struct Temporary {
    path: PathBuf,
    pub(crate) bytes: u64,
}

impl Temporary {
    /// Lists the temporary files. While a prune holds its lock, all of them are abandoned.
    pub(crate) async fn list(repository: &Repository) -> Result<Vec<Self>> {
        let Some(root) = repository.directory().map(Path::to_owned) else { return Ok(Vec::new()) };
        let walk = tokio::task::spawn_blocking(move || {
            let mut found = Vec::new();
            find(&root.join(LOCKS), &mut found)?;
            find(&root.join(crate::points::POINTS), &mut found)?;
            // Commands write their locks and recovery points at any time.
            found.retain(Self::is_old);
            for folder in
                [OBJECTS, CHECKPOINTS, RECEIPTS, Folder::Complete.name(), Folder::Incomplete.name()]
            {
                find(&root.join(folder), &mut found)?;
            }
            Ok(found)
        });
        let found = walk.await.unwrap_or_else(|aborted| Err(io::Error::other(aborted)));
        found.map_err(|why| storage_error("list", repository.location().to_owned(), why))
    }

    fn is_old(&self) -> bool {
        let modified = self.path.metadata().and_then(|metadata| metadata.modified());
        modified.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > VALID_FOR))
    }

    pub(crate) async fn delete(&self) -> Result<()> {
        let deleted = if_present(tokio::fs::remove_file(&self.path).await);
        deleted
            .map(drop)
            .map_err(|why| storage_error("delete", self.path.display().to_string(), why))
    }
}

fn find(folder: &Path, found: &mut Vec<Temporary>) -> io::Result<()> {
    for entry in if_present(std::fs::read_dir(folder))?.into_iter().flatten() {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            find(&entry.path(), found)?;
        } else if entry.file_name().to_str().is_some_and(is_temporary)
            && let Some(metadata) = if_present(entry.metadata())?
        {
            found.push(Temporary { path: entry.path(), bytes: metadata.len() });
        }
    }
    Ok(())
}

fn is_temporary(name: &str) -> bool {
    let number = name.split_once('#').map_or("", |(_, number)| number);
    !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
