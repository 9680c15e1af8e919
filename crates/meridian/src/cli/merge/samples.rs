//! A folder of samples.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use meridian_merge::laws::{Golden, Samples};

/// Files in a folder and in those inside it. More are likely the wrong folder.
const MAX_FILES: usize = 10_000;
/// What must become of the siblings beside it.
const MERGED: &str = "merged";

/// Reads a folder: files are values, to the byte; folders hold siblings, in the order of their names.
pub(in crate::cli) fn read(folder: &Path) -> anyhow::Result<Samples> {
    let mut samples = Samples::default();
    for path in list(folder)? {
        if path.is_dir() {
            read_case(&path, &mut samples)?;
        } else {
            samples.values.push(value(&path)?);
        }
    }
    Ok(samples)
}

fn read_case(folder: &Path, samples: &mut Samples) -> anyhow::Result<()> {
    let (mut siblings, mut merged) = (Vec::new(), None);
    for path in list(folder)? {
        let is_merged = path.file_name().is_some_and(|name| name == MERGED);
        let value = value(&path)?;
        if is_merged { merged = Some(value) } else { siblings.push(value) }
    }
    ensure!(!siblings.is_empty(), "sample directory {} contains no siblings", folder.display());
    match merged {
        None => samples.values.extend(siblings),
        Some(merged) => {
            let name = folder.file_name().unwrap_or(folder.as_os_str());
            let name = name.to_string_lossy().into_owned();
            samples.golden.push(Golden { name, siblings, merged });
        }
    }
    Ok(())
}

/// The first file of a folder of samples that holds this value.
pub(super) fn file_of(folder: &Path, wanted: &[u8]) -> Option<PathBuf> {
    let files = |path: PathBuf| list(&path).unwrap_or_else(|_not_a_folder| vec![path]);
    let mut files = list(folder).ok()?.into_iter().flat_map(files);
    files.find(|path| value(path).is_ok_and(|value| value == wanted))
}

/// What a folder holds, by name. Hidden files are not the user's samples.
fn list(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries =
        std::fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    let mut paths = Vec::new();
    for entry in entries.take(MAX_FILES + 1) {
        let entry = entry.with_context(|| format!("cannot read {}", folder.display()))?;
        if !entry.file_name().to_string_lossy().starts_with('.') {
            paths.push(entry.path());
        }
    }
    ensure!(paths.len() <= MAX_FILES, "{} contains more than {MAX_FILES} files", folder.display());
    paths.sort();
    Ok(paths)
}

fn value(path: &Path) -> anyhow::Result<Bytes> {
    let read = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(read.into())
}
