//! Asks somebody whether something is meant that cannot be taken back.

use std::fmt::Display;
use std::io::{BufRead, IsTerminal};

use anyhow::{Context, anyhow};

use super::output::{Failure, say};

/// Says what will be, and goes on when the name is typed. `what` is what has the name.
pub(super) fn confirm(will_be: impl Display, what: &str, name: &str) -> Result<(), Failure> {
    let input = std::io::stdin();
    if !input.is_terminal() {
        return Err(anyhow!("cannot ask for confirmation without a terminal; pass --yes").into());
    }
    say(format_args!("{will_be}\nType the {what} name to confirm:"));
    let mut typed = String::new();
    input.lock().read_line(&mut typed).context("cannot read standard input")?;
    if typed.trim() == name {
        return Ok(());
    }
    Err(anyhow!("the name did not match; nothing was changed").into())
}
