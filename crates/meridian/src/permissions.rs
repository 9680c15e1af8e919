//! Keeps a node's data and its backups private to their user and group.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::Mode;
use rustix::process::umask;

/// Denies other users all access to the files that this process creates, and to existing folders
/// of data, which earlier releases made world-readable. Their parent may be shared.
/// Call this before creating files.
pub(crate) fn restrict(parent: &Path, folders: &[&str]) {
    let denied = Mode::WGRP | Mode::RWXO;
    umask(umask(denied) | denied);
    for folder in folders.iter().map(|name| parent.join(name)) {
        if let Err(error) = close_to_others(&folder)
            && error.kind() != io::ErrorKind::NotFound
        {
            let path = folder.display();
            tracing::warn!(%error, %path, "cannot deny other users access to the data");
        }
    }
}

fn close_to_others(folder: &Path) -> io::Result<()> {
    let mode = fs::metadata(folder)?.permissions().mode();
    match mode & 0o007 {
        0 => Ok(()),
        _ => fs::set_permissions(folder, fs::Permissions::from_mode(mode & !0o007)),
    }
}
