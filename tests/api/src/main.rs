//! Records the Rust API of a release, or checks that the libraries still offer every recorded one.
//! `tests/api/README.md` gives the rules.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line program")]

mod facts;
mod libraries;
mod listing;
mod names;
mod roots;
mod rules;
mod signature;
mod surface;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use meridian_features as _;

use crate::libraries::Libraries;
use crate::listing::Listing;
use crate::roots::Roots;
use crate::surface::Surface;

const USAGE: &str = "run one of these in the repository's root:
  meridian-api-check check JSON_DIRECTORY
  meridian-api-check record JSON_DIRECTORY RELEASE";
const RELEASES: &str = "tests/release";
const LIST: &str = "rust.txt";

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error:#}");
    ExitCode::FAILURE
}

fn run() -> Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["check", json] => check(&Libraries::open(json)?, &Roots::read()?),
        ["record", json, release] => record(&Libraries::open(json)?, &Roots::read()?, release),
        _ => bail!(USAGE),
    }
}

fn record(libraries: &Libraries, roots: &Roots, release: &str) -> Result<()> {
    let file = Path::new(RELEASES).join(release).join(LIST);
    ensure!(!file.exists(), "{} exists, and a release's list never changes", file.display());
    let listing = Surface::list(libraries, roots, &Listing::default())?;
    fs::write(&file, listing.to_string())
        .with_context(|| format!("cannot write {}", file.display()))?;
    println!("recorded {} items in {}", listing.items.len(), file.display());
    Ok(())
}

fn check(libraries: &Libraries, roots: &Roots) -> Result<()> {
    let mut files = BTreeSet::new();
    for release in fs::read_dir(RELEASES).with_context(|| format!("cannot list {RELEASES}"))? {
        files.extend(Some(release?.path().join(LIST)).filter(|file| file.exists()));
    }
    ensure!(!files.is_empty(), "no directory in {RELEASES} has a {LIST}");

    let (mut violations, mut all_released) = (BTreeSet::new(), Listing::default());
    for file in &files {
        let released =
            Listing::read(file).with_context(|| format!("cannot read {}", file.display()))?;
        println!("checking the {} items of {}", released.items.len(), file.display());
        violations.extend(rules::breaks(&released, &Surface::list(libraries, roots, &released)?));
        all_released.items.extend(released.items);
    }
    let current = Surface::list(libraries, roots, &all_released)?;
    violations.extend(rules::new_exhaustive_types(&all_released, &current));

    for violation in &violations {
        println!("{violation}");
    }
    ensure!(violations.is_empty(), "the Rust API breaks the rules of tests/api/README.md");
    Ok(())
}
