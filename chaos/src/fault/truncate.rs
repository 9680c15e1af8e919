//! The `truncate` fault, on a simulated or a real disk.

use std::fmt;
use std::path::Path;

use meridian_vfs::{Fs, IoError, read_all};
use serde::{Deserialize, Serialize};

/// A kind of file of the storage engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum DataFile {
    /// The list of SSTables.
    Manifest,
    /// An SSTable.
    Sstable,
    /// A segment of the WAL.
    Wal,
}

impl DataFile {
    /// Cuts off the second half of the newest such file in a directory. Returns whether there is one.
    ///
    /// # Errors
    /// The file cannot be read or replaced.
    pub fn truncate(self, fs: &dyn Fs, dir: &Path) -> Result<bool, IoError> {
        let names = fs.list(dir)?.into_iter().filter(|it| self.matches(&it.to_string_lossy()));
        for path in names.rev().map(|name| dir.join(name)) {
            let bytes = read_all(fs, &path)?;
            // A segment ends with reserved space.
            if let Some(last) = bytes.iter().rposition(|byte| *byte != 0) {
                let file = fs.create(&path)?;
                file.append(&bytes[..last / 2])?;
                file.sync_data()?;
                return fs.sync_dir(dir).map(|()| true);
            }
        }
        Ok(false)
    }

    fn matches(self, name: &str) -> bool {
        match self {
            Self::Manifest => name == "MANIFEST",
            Self::Sstable => name.ends_with(".sst"),
            Self::Wal => name.starts_with("wal-"),
        }
    }
}

impl fmt::Display for DataFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Manifest => "manifest",
            Self::Sstable => "SSTable",
            Self::Wal => "WAL",
        })
    }
}
