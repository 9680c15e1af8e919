//! `merge new`: writes a project for a merge function.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::{Args, ValueEnum};
use meridian_merge::builtin;
use meridian_types::key::check_function_name;
use serde_json::json;

use crate::cli::output::{Failure, Output};
use crate::shell;

#[derive(Debug, Args)]
pub(super) struct NewArgs {
    /// Directory to create. Its last part is the function's name.
    name: PathBuf,
    /// Language of the project.
    #[arg(long, value_enum, ignore_case = true, default_value = "rust")]
    lang: Language,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Language {
    Javascript,
    Typescript,
    Rust,
    Assemblyscript,
}

struct Template {
    /// The file that the user edits.
    source: &'static str,
    /// The directory with the project's own copy of the guest library.
    library: Option<&'static str>,
    /// The built module, in which `{{crate}}` is the name with underscores.
    module: &'static str,
    build: &'static [&'static str],
    files: &'static [(&'static str, &'static str)],
}

macro_rules! guest {
    ($path:literal) => {
        include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../merge-guest/", $path))
    };
}

const JAVASCRIPT: Template = Template {
    source: "merge.js",
    library: None,
    module: "merge.js",
    build: &[],
    files: &[
        ("README.md", guest!("templates/javascript/README.md.in")),
        ("package.json", guest!("templates/javascript/package.json.in")),
        ("merge.js", guest!("templates/javascript/merge.js")),
    ],
};

const TYPESCRIPT: Template = Template {
    source: "merge.ts",
    library: None,
    module: "build/{{crate}}.js",
    build: &["npm install", "npm run build"],
    files: &[
        (".gitignore", "/build\n/node_modules\n"),
        ("README.md", guest!("templates/javascript/README.md.in")),
        ("package.json", guest!("templates/typescript/package.json.in")),
        ("merge.ts", guest!("templates/typescript/merge.ts")),
    ],
};

const RUST: Template = Template {
    source: "src/lib.rs",
    library: Some("meridian-merge-guest"),
    module: "target/wasm32-unknown-unknown/release/{{crate}}.wasm",
    build: &[
        "rustup target add wasm32-unknown-unknown",
        "cargo build --release --target wasm32-unknown-unknown",
    ],
    files: &[
        (".gitignore", "/target\n"),
        ("README.md", guest!("templates/README.md.in")),
        ("Cargo.toml", guest!("templates/rust/Cargo.toml.in")),
        ("src/lib.rs", guest!("templates/rust/lib.rs")),
        ("meridian-merge-guest/Cargo.toml", guest!("Cargo.toml")),
        ("meridian-merge-guest/src/lib.rs", guest!("src/lib.rs")),
    ],
};

const ASSEMBLYSCRIPT: Template = Template {
    source: "assembly/merge.ts",
    library: Some("meridian"),
    module: "build/{{crate}}.wasm",
    build: &["npm install", "npm run build"],
    files: &[
        (".gitignore", "/build\n/node_modules\n"),
        ("README.md", guest!("templates/README.md.in")),
        ("package.json", guest!("templates/assemblyscript/package.json.in")),
        ("tsconfig.json", guest!("templates/assemblyscript/tsconfig.json.in")),
        ("assembly/merge.ts", guest!("templates/assemblyscript/merge.ts")),
        ("meridian/entry.ts", guest!("assemblyscript/entry.ts")),
        ("meridian/error.ts", guest!("assemblyscript/error.ts")),
        ("meridian/index.ts", guest!("assemblyscript/index.ts")),
        ("meridian/json.ts", guest!("assemblyscript/json.ts")),
        ("meridian/log.ts", guest!("assemblyscript/log.ts")),
        ("meridian/parse.ts", guest!("assemblyscript/parse.ts")),
        ("meridian/text.ts", guest!("assemblyscript/text.ts")),
    ],
};

pub(super) fn create(args: &NewArgs, output: Output) -> Result<(), Failure> {
    let folder = &args.name;
    let name = function_name(folder)?;
    let template = match args.lang {
        Language::Javascript => &JAVASCRIPT,
        Language::Typescript => &TYPESCRIPT,
        Language::Rust => &RUST,
        Language::Assemblyscript => &ASSEMBLYSCRIPT,
    };
    if folder.exists() && !fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_none()) {
        let why = format!("{} already exists; nothing was written", folder.display());
        return Err(Failure::No(why));
    }
    let module = template.module.replace("{{crate}}", &name.replace('-', "_"));
    let test = shell::command("merge test", &[&module], &[]);
    let commands = Vec::from_iter(template.build.iter().copied().chain([test.as_str()]));
    for (path, text) in template.files {
        let text = text
            .replace("{{name}}", name)
            .replace("{{module}}", &module)
            .replace("{{source}}", template.source)
            .replace("{{library}}", template.library.unwrap_or_default())
            .replace("{{commands}}", &commands.join("\n"));
        let path = folder.join(path);
        fs::create_dir_all(path.parent().unwrap_or(folder))
            .and_then(|()| fs::write(&path, text))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    let (directory, source) = (folder.display().to_string(), template.source);
    output.answer(
        &json!({ "directory": directory, "source": source, "module": module, "commands": commands }),
        format_args!(
            "created {directory}; edit {source}, then run in that directory:\n\n  {}",
            commands.join("\n  ")
        ),
    )
}

/// The name must suit the catalog, Cargo and npm.
fn function_name(folder: &Path) -> Result<&str, Failure> {
    let name = folder.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let why = if let Err(why) = check_function_name(name) {
        why.to_string()
    } else if !name.starts_with(|first: char| first.is_ascii_lowercase()) {
        format!("the name `{name}` must start with a letter")
    } else if builtin(name).is_some_and(|it| it.is_reserved())
        || Some(name.replace('_', "-").as_str()) == RUST.library
    {
        format!("the name `{name}` is reserved; choose another")
    } else {
        return Ok(name);
    };
    Err(Failure::No(why))
}
