//! Compiles the files that `proto/client-files.txt` lists, without a system protoc.
#![allow(
    clippy::disallowed_methods,
    reason = "a build script is told by Cargo's environment where to write"
)]

use std::error::Error;
use std::fmt::Write;
use std::path::{Path, PathBuf};

use protox::prost::Message;
use protox::prost_reflect::prost_types::FileDescriptorProto;
use protox::prost_reflect::prost_types::method_options::IdempotencyLevel;

const CLIENT_FILES: &str = include_str!("proto/client-files.txt");
const OPERATIONS: &str = "meridian/v1/operations.proto";

fn main() -> Result<(), Box<dyn Error>> {
    // A link to the repository's directory, which `cargo package` replaces with a copy.
    let root = Path::new("proto");
    let files = Vec::from_iter(CLIENT_FILES.lines().map(|name| root.join(name)));
    for file in &files {
        println!("cargo::rerun-if-changed={}", file.display());
    }

    let mut generated = protox::compile(&files, [root])?;
    if generated.file.len() != files.len() {
        return Err("a file in proto/client-files.txt imports one that is not listed there".into());
    }
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let operations = generated.file.iter_mut().find(|file| file.name() == OPERATIONS);
    let operations = operations.ok_or("operations.proto is missing")?;
    std::fs::write(out.join("operations.rs"), implement_operations(operations)?)?;
    std::fs::write(out.join("operations.bin"), operations.encode_to_vec())?;
    // A generated server trait would gain a required method with every operation.
    operations.service.clear();

    let mut builder = tonic_prost_build::configure();
    for message in &operations.message_type {
        let path = format!(".meridian.v1.{}", message.name());
        builder = builder
            .type_attribute(&path, "#[derive(serde::Serialize, serde::Deserialize)]")
            .message_attribute(&path, "#[serde(default, deny_unknown_fields)]");
    }
    builder.bytes(".").btree_map(".").emit_rerun_if_changed(false).compile_fds(generated)?;
    Ok(())
}

/// Generates the part of `src/operations.rs` that lists the messages and RPCs.
fn implement_operations(file: &FileDescriptorProto) -> Result<String, std::fmt::Error> {
    let (mut code, mut names) = (String::new(), Vec::new());
    for message in &file.message_type {
        writeln!(code, "pub use crate::v1::{};", message.name())?;
    }
    for rpc in file.service.iter().flat_map(|service| &service.method) {
        let [request, response] =
            [rpc.input_type(), rpc.output_type()].map(|it| it.trim_start_matches(".meridian.v1."));
        let level = rpc.options.as_ref().map(|options| options.idempotency_level());
        let (name, read_only) = (rpc.name(), level == Some(IdempotencyLevel::NoSideEffects));
        writeln!(code, "impl AdminOperation for {request} {{")?;
        writeln!(code, "    const NAME: &'static str = {name:?};")?;
        writeln!(code, "    const READ_ONLY: bool = {read_only};")?;
        writeln!(code, "    type Response = {response};\n}}")?;
        names.push(name);
    }
    writeln!(code, "/// The names of all operations.\npub const NAMES: &[&str] = &{names:?};")?;
    Ok(code)
}
