//! Compiles the QuickJS of the `rquickjs-sys` crate with `src/meter.h` and [`PATCHES`]
//! (`docs/adr/0128-javascript-merge-functions.md`).

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

// Only its C sources are used.
use rquickjs_sys as _;

const SOURCES: [&str; 4] = ["quickjs.c", "libregexp.c", "libunicode.c", "dtoa.c"];

/// How `quickjs.h` states the version that the pinned `rquickjs-sys` has.
const VERSION: &str =
    "#define QJS_VERSION_MAJOR 0\n#define QJS_VERSION_MINOR 18\n#define QJS_VERSION_PATCH 0\n";

/// A text that occurs once in `quickjs.c`, and its replacement.
const PATCHES: [(&str, &str); 7] = [
    // Collisions cost steps, so a hash must not depend on where the heap is.
    ("hash32(1 + (uintptr_t)proto)", "hash32(1 + METER_OFFSET(proto))"),
    ("((uint64_t)(uintptr_t)proto >> 32)", "((uint64_t)METER_OFFSET(proto) >> 32)"),
    ("hash_uintptr((uintptr_t)p)", "hash_uintptr(METER_OFFSET(p))"),
    ("u.u64 = (uintptr_t)JS_VALUE_GET_PTR(key);", "u.u64 = METER_OFFSET(JS_VALUE_GET_PTR(key));"),
    // `new Date()`, `Date()` and `Date.now()`.
    ("val = date_now();", r#"return JS_ThrowTypeError(ctx, "a merge function has no clock");"#),
    (
        "return js_int64(date_now());",
        r#"return JS_ThrowTypeError(ctx, "a merge function has no clock");"#,
    ),
    // `Atomics.wait` would block the thread.
    ("#define CONFIG_ATOMICS\n", "\n"),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=src/meter.h");
    println!("cargo::rerun-if-changed=src/sandbox.c");
    let (original, out) =
        (find_sources()?, PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR")?));
    let mut build = cc::Build::new();
    for name in SOURCES {
        let mut text = fs::read_to_string(original.join(name))?;
        if name == "quickjs.c" {
            text = patch(text)?;
        }
        fs::write(out.join(name), format!("#include \"meter.h\"\n{}", count_frames(&text)))?;
        build.file(out.join(name));
    }
    build.file("src/sandbox.c");
    build.include("src").include(&original).define("_GNU_SOURCE", None).define("NDEBUG", None);
    // Arithmetic must give the same results on every processor.
    build.flag("-ffp-contract=off").flag("-fsigned-char").flag("-fwrapv");
    Ok(build.flag("-U_FORTIFY_SOURCE").flag("-w").try_compile("meridian_quickjs")?)
}

/// `rquickjs-sys` does not export the path of its sources. It copies them to its own output, which is
/// beside that of this package. Earlier builds may have left other versions there.
fn find_sources() -> Result<PathBuf, Box<dyn Error>> {
    let script = env::current_exe()?;
    let packages = script.ancestors().nth(4).ok_or("the script is in no build directory")?;
    let builds = packages.join("rquickjs-sys");
    let has_sources = |dir: &Path| {
        dir.join("libquickjs.a").is_file()
            && fs::read_to_string(dir.join("quickjs.h")).is_ok_and(|it| it.contains(VERSION))
    };
    let mut dirs = fs::read_dir(builds)?.flatten().map(|it| it.path().join("out"));
    Ok(dirs.find(|dir| has_sources(dir)).ok_or("cannot find the sources of rquickjs-sys")?)
}

fn patch(mut text: String) -> Result<String, String> {
    for (old, new) in PATCHES {
        let count = text.matches(old).count();
        if count != 1 {
            return Err(format!("expected `{old}` once in QuickJS, but found it {count} times"));
        }
        text = text.replace(old, new);
    }
    Ok(text)
}

/// Counts a frame in every function that is not inline. QuickJS's own checks of the stack miss
/// some recursions, such as that of a chain of bound functions.
fn count_frames(text: &str) -> String {
    let (mut counted, mut signature) = (String::new(), String::new());
    for line in text.lines() {
        counted.push_str(line);
        if !signature.is_empty() || line.starts_with(char::is_alphabetic) {
            signature.push_str(line);
        }
        let opens_body = signature.ends_with("){") || signature.ends_with(") {");
        if opens_body
            && !signature.split(' ').any(|word| ["inline", "force_inline"].contains(&word))
        {
            counted.push_str(" METER_FRAME");
        }
        if line.is_empty() || line.ends_with([';', '{', '}', ':']) {
            signature.clear();
        }
        counted.push('\n');
    }
    counted
}
