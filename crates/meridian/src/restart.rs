//! Restarts a node in its own process, so that a bad block needs no supervisor.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// The file that the previous restart was for.
const RESTARTED_FOR: &str = "_MERIDIAN_RESTARTED_FOR";

/// Runs the program again, whose start salvages `file`. The node must have stopped. Returns if that
/// is impossible, or has already failed to help.
pub(crate) fn to_salvage(file: &Path) {
    if std::env::var_os(RESTARTED_FOR).is_some_and(|last| last == file) {
        return;
    }
    tracing::error!(file = %file.display(), "restarting to salvage a corrupt file");
    let arguments = std::env::args_os().skip(1);
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program).args(arguments).env(RESTARTED_FOR, file).exec(),
        Err(error) => error,
    };
    tracing::error!(%error, "cannot restart");
}
