//! Compiles the Lua 5.1 of the `lua-src` crate with the additions in [`PATCHES`].
//!
//! `lua-src` does not expose its sources. This script therefore runs itself with `-E` in `CFLAGS`,
//! which makes `lua-src` write preprocessed C in place of each object file.
#![allow(clippy::disallowed_methods, reason = "Cargo configures a build script by its environment")]

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// Statements of Lua, and what is added after each.
const PATCHES: [(&str, &str); 2] = [
    // Lua interns every string, but hashes at most 32 of its bytes. Strings that differ only in other
    // bytes collide, so creating many of them would take quadratic time.
    (
        "size_t step = (l>>5)+1;",
        "unsigned int meridian_string_hash(const char *, size_t); \
         if (step > 1) h = meridian_string_hash(str, l);",
    ),
    // `lua_getinfo` tells a native function that its caller discards the results.
    ("funcinfo(ar, f);", r#"if (ci && f->c.isC && ci->nresults == 0) ar->what = "C statement";"#),
];

const HASH_FILE: &str = "src/string_hash.c";

fn main() -> Result<(), Box<dyn Error>> {
    if let Some(dir) = env::args_os().nth(1) {
        return lua_src::Build::new().out_dir(dir).try_build(lua_src::Lua51).map(drop);
    }
    println!("cargo::rerun-if-changed={HASH_FILE}");
    let (mut build, mut patched) = (cc::Build::new(), [0; PATCHES.len()]);
    for file in preprocess(&Path::new(&env::var("OUT_DIR")?).join("preprocessed"))? {
        let (mut text, source) = (fs::read_to_string(&file)?, file.with_extension("i"));
        for ((statement, addition), count) in PATCHES.iter().zip(&mut patched) {
            *count += text.matches(statement).count();
            text = text.replace(statement, &format!("{statement} {addition}"));
        }
        fs::write(&source, text)?;
        build.file(source);
    }
    if let Some(((statement, _), count)) = PATCHES.iter().zip(patched).find(|it| it.1 != 1) {
        return Err(
            format!("expected `{statement}` once in Lua, but found it {count} times").into()
        );
    }
    // `mlua` calls the library, but follows it on the linker's command line.
    build.file(HASH_FILE).warnings(false).link_lib_modifier("+whole-archive");
    Ok(build.try_compile("lua")?)
}

/// Writes Lua's preprocessed sources below `dir`, and returns their paths in a stable order.
fn preprocess(dir: &Path) -> Result<Vec<PathBuf>, Box<dyn Error>> {
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    let flags = env::var("CFLAGS").unwrap_or_default() + " -E";
    if !Command::new(env::current_exe()?).arg(dir).env("CFLAGS", flags).status()?.success() {
        return Err("cannot preprocess Lua".into());
    }
    let files = fs::read_dir(dir.join("lib"))?.map(|entry| entry.map(|it| it.path()));
    let mut files = files.collect::<Result<Vec<_>, _>>()?;
    files.retain(|file| file.extension().is_some_and(|it| it == "o"));
    files.sort();
    Ok(files)
}
