//! Reports checks that this machine cannot run.

use std::io::Write;

use anyhow::{Result, ensure};

/// Names a check that cannot run, and the reason.
///
/// # Errors
/// `MERIDIAN_NO_SKIP` is set, as it is in CI.
pub fn skip(what: &str, why: &str) -> Result<()> {
    ensure!(std::env::var_os("MERIDIAN_NO_SKIP").is_none(), "cannot check {what}: {why}");
    // The test harness would hide the output of `eprintln!`.
    Ok(writeln!(std::io::stderr(), "SKIPPED {what}: {why}")?)
}
