//! Controls the development cluster.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
// Shares the build of third-party crates with the server. An application needs no such line.
use meridian_features as _;

/// Runs `meridian dev ...` with the binary that is in the directory of this one.
pub(crate) fn dev(arguments: &[&str]) -> Result<()> {
    let meridian = std::env::current_exe()?.with_file_name("meridian");
    let status = Command::new(&meridian).arg("dev").args(arguments).stdout(Stdio::null()).status();
    let status = status.with_context(|| format!("{} does not exist", meridian.display()))?;
    ensure!(status.success(), "`meridian dev {}` failed", arguments.join(" "));
    Ok(())
}
