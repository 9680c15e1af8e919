//! Checks that `cargo run` and every `cargo test -p` share their compiled dependencies, that
//! the product's include no test support, and that the SDK's include no part of the server.

use std::collections::BTreeSet;

use meridian_sample::one_in;

use crate::house::{cargo, rooms};

/// Its manifest is copied into users' projects, so it cannot depend on `meridian-features`.
const STANDALONE: &str = "meridian-merge-guest";

/// The crates that a selection of packages compiles, each with its features.
fn compiled(selection: &[&str]) -> BTreeSet<String> {
    let tree = ["tree", "--locked", "--offline", "--prefix", "none", "--format", "{p} [{f}]"];
    // Without a target, the tree merges a build dependency with its linked twin.
    let crates = cargo(&[&tree[..], &["--target", "host-tuple"], selection].concat());
    crates.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// The crates that a selection links, which leaves out those that only macros and build scripts use.
fn linked(selection: &[&str]) -> BTreeSet<String> {
    compiled(&[selection, &["-e", "no-build,no-proc-macro"]].concat())
}

#[test]
fn every_package_builds_with_the_same_features() {
    let (workspace, packages) = (compiled(&["--workspace"]), rooms());
    let linked_somewhere = linked(&["--workspace"]);
    let tests = packages.keys().filter(|name| *name != STANDALONE).map(|name| vec!["-p", name]);
    let programs = [vec!["-e", "no-dev"], vec!["-p", "meridian-examples", "-e", "no-dev"]];
    let mut needed = BTreeSet::new();
    for selection in one_in(6, tests).into_iter().chain(programs) {
        let own = compiled(&selection);
        // A crate that only macros and build scripts use is compiled with other flags.
        let other_flags = &(&own - &linked(&selection)) & &linked_somewhere;
        for rebuilt in own.difference(&workspace).chain(&other_flags) {
            let name = rebuilt.split('[').next().unwrap();
            needed.extend(workspace.iter().filter(|it| it.starts_with(name)));
        }
    }
    assert!(needed.is_empty(), "compiled twice; add to crates/features/Cargo.toml: {needed:#?}");
}

#[test]
fn the_product_cannot_pause_tokios_clock() {
    let can_pause = |selection: &[&str]| {
        compiled(selection).iter().any(|it| it.starts_with("tokio v") && it.contains("test-util"))
    };
    assert!(can_pause(&["--workspace"]), "the feature has another name");
    assert!(!can_pause(&["-p", "meridian", "-e", "no-dev"]));
    for recipe in ["Dockerfile", "build-deb", "build-pgo"] {
        let path = format!("{}/../crates/meridian/packaging/{recipe}", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(path).unwrap();
        assert!(text.contains("cargo build --locked -p meridian "), "{recipe} builds more");
    }
}

#[test]
fn the_sdk_does_not_compile_the_server() {
    let shared = ["base", "client", "client-wire", "crdt", "service", "tls", "types"];
    let (sdk, ours) = (compiled(&["-p", "meridian-client", "-e", "no-dev"]), rooms());
    let names = sdk.iter().filter_map(|it| it.split(' ').next());
    let used = BTreeSet::from_iter(names.filter(|it| ours.contains_key(*it)).map(str::to_owned));
    assert_eq!(used, shared.map(|name| format!("meridian-{name}")).into());
}
