//! Collects new files in a temporary directory, so that an invalid input leaves none behind.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

/// Files that [`Self::commit`] moves to a target directory. Otherwise they are deleted.
pub(super) struct Staging {
    folder: TempDir,
    target: PathBuf,
}

impl Staging {
    /// Creates the target directory if necessary, for its owner only.
    pub(super) fn new(target: &Path) -> Result<Self> {
        let folder = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(target)
            .and_then(|()| tempfile::Builder::new().prefix(".init").tempdir_in(target))
            .with_context(|| format!("cannot write to {}", target.display()))?;
        Ok(Self { folder, target: target.to_owned() })
    }

    pub(super) fn path(&self) -> &Path {
        self.folder.path()
    }

    pub(super) fn write(&self, name: impl AsRef<Path>, text: &str) -> Result<()> {
        self.create(name.as_ref(), text, 0o644)
    }

    pub(super) fn write_secret(&self, name: impl AsRef<Path>, text: &str) -> Result<()> {
        self.create(name.as_ref(), text, 0o600)
    }

    fn create(&self, name: &Path, text: &str, mode: u32) -> Result<()> {
        let path = self.path().join(name);
        let write = || {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            let mut file =
                OpenOptions::new().write(true).create_new(true).mode(mode).open(&path)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        write().with_context(|| format!("cannot write {}", self.target.join(name).display()))
    }

    /// Moves the files and directories to the target, unless one of them exists there.
    pub(super) fn commit(self) -> Result<()> {
        let names = fs::read_dir(self.path())?.map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<Result<Vec<_>>>()?;
        names.sort();
        for path in names.iter().map(|name| self.target.join(name)) {
            let is_free = path.symlink_metadata().is_err();
            ensure!(is_free, "{} already exists; nothing was written", path.display());
        }
        for name in names {
            let (from, to) = (self.path().join(&name), self.target.join(&name));
            // Neither call replaces data that has appeared since the check.
            let moved =
                if from.is_dir() { fs::rename(&from, &to) } else { fs::hard_link(&from, &to) };
            moved.with_context(|| format!("cannot create {}", to.display()))?;
        }
        Ok(())
    }
}
