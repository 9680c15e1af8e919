//! Checks that `cargo run` and every `cargo test -p` share their compiled dependencies.

use std::collections::BTreeSet;

use crate::house::{cargo, rooms};

/// Its manifest is copied into users' projects, so it cannot depend on `meridian-features`.
const STANDALONE: &str = "meridian-merge-guest";

/// The crates that a selection of packages compiles, each with its features.
fn compiled(selection: &[&str]) -> BTreeSet<String> {
    let tree = ["tree", "--locked", "--offline", "--prefix", "none", "--format", "{p} [{f}]"];
    let crates = cargo(&[&tree, selection].concat());
    crates.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn every_package_builds_with_the_same_features() {
    let (workspace, packages) = (compiled(&["--workspace"]), rooms());
    let tests = packages.keys().filter(|name| *name != STANDALONE).map(|name| vec!["-p", name]);
    let programs = ["meridian", "meridian-examples"].map(|name| vec!["-p", name, "-e", "no-dev"]);
    for selection in tests.chain(programs) {
        let own = compiled(&selection);
        let rebuilt: Vec<_> =
            own.difference(&workspace).filter_map(|it| it.split('[').next()).collect();
        let needed = workspace.iter().filter(|it| rebuilt.iter().any(|name| it.starts_with(name)));
        assert!(
            rebuilt.is_empty(),
            "{selection:?} compiles crates again; add to crates/features/Cargo.toml: {:#?}",
            Vec::from_iter(needed)
        );
    }
}
