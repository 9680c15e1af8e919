//! Generates the internode messages, and the descriptors of all files in `proto/meridian/v1`.
#![allow(
    clippy::disallowed_methods,
    reason = "a build script is told by Cargo's environment where to write"
)]

use std::error::Error;
use std::path::{Path, PathBuf};

use protox::prost::Message;

/// `meridian-client-wire` generates these, and `v1` re-exports their types.
const CLIENT_FILES: &str = include_str!("proto/client-files.txt");

fn main() -> Result<(), Box<dyn Error>> {
    // A link to the repository's directory, which `cargo package` replaces with a copy.
    let root = Path::new("proto");
    let contracts = root.join("meridian/v1");
    println!("cargo::rerun-if-changed={}", contracts.display());

    let mut files = Vec::new();
    for entry in std::fs::read_dir(&contracts)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "proto") {
            println!("cargo::rerun-if-changed={}", path.display());
            files.push(path);
        }
    }
    // The order of a directory is the file system's; the generated code must not depend on it.
    files.sort();

    let mut descriptors = protox::compile(&files, [root])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let mut generated = descriptors.clone();
    let mut builder = tonic_prost_build::configure();
    for file in &mut generated.file {
        if CLIENT_FILES.lines().any(|name| name == file.name()) {
            file.service.clear();
            let messages = file.message_type.iter().map(|it| it.name());
            for name in messages.chain(file.enum_type.iter().map(|it| it.name())) {
                builder = builder
                    .extern_path(format!(".meridian.v1.{name}"), format!("crate::v1::{name}"));
            }
        }
    }
    builder
        .bytes(".")
        .btree_map(".")
        .extern_path(".meridian.v1.Frame", "crate::link::Frame")
        .emit_rerun_if_changed(false)
        .compile_fds(generated)?;

    // Reflection shows names and numbers; comments stay in the files.
    for file in &mut descriptors.file {
        file.source_code_info = None;
    }
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    Ok(())
}
