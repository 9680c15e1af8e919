//! `meridian man`: manual pages from the help texts.

use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, Command};
use serde_json::json;

use super::output::{Failure, Output};

#[derive(Debug, Args)]
pub(super) struct ManArgs {
    /// Directory for the pages, such as /usr/local/share/man/man1. It is created if necessary.
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

pub(super) fn run(args: &ManArgs, root: Command, output: Output) -> Result<(), Failure> {
    let (folder, name) = (&args.folder, args.folder.display().to_string());
    std::fs::create_dir_all(folder)
        .and_then(|()| clap_mangen::generate_to(root, folder))
        .with_context(|| format!("cannot write manual pages to {name}"))?;
    output.answer(&json!({ "directory": name }), format_args!("wrote manual pages to {name}"))
}
