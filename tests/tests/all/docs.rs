//! The documentation cites only pages, headings and files that exist.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

/// A word that starts with one of these is a path from the repository root.
const TOP_LEVEL: [&str; 8] =
    [".ci/", "chaos/", "crates/", "dc-topology/", "docs/", "examples/", "proto/", "tests/"];

/// A word that ends with one of these names a file in the repository, even without a directory.
const SOURCE_SUFFIXES: [&str; 5] = [".rs", ".proto", ".md", ".wat", ".ts"];

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// The files with one of the extensions, except build output and hidden directories.
fn files(directory: &Path, extensions: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        if entry.file_type().unwrap().is_dir() {
            if !name.starts_with('.') && !["target", "node_modules"].contains(&name.as_str()) {
                found.extend(files(&path, extensions));
            }
        } else if path.extension().is_some_and(|it| extensions.iter().any(|wanted| it == *wanted)) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// The anchors that GitHub gives to the headings of a page.
fn anchors(page: &Path) -> BTreeSet<String> {
    let text = fs::read_to_string(page).unwrap_or_default();
    let (mut anchors, mut heading) = (BTreeSet::new(), String::new());
    for event in Parser::new_ext(&text, Options::ENABLE_TABLES) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(part) | Event::Code(part) => heading.push_str(&part),
            Event::End(TagEnd::Heading(_)) => {
                let mut slug = heading.to_lowercase().replace(' ', "-");
                slug.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
                let (mut anchor, mut repeats) = (slug.clone(), 0);
                while !anchors.insert(anchor) {
                    repeats += 1;
                    anchor = format!("{slug}-{repeats}");
                }
            }
            _ => {}
        }
    }
    anchors
}

/// Whether `path#anchor` exists, seen from `directory`.
fn resolves(directory: &Path, target: &str) -> bool {
    match target.split_once('#') {
        Some((path, anchor)) => anchors(&directory.join(path)).contains(anchor),
        None => directory.join(target).exists(),
    }
}

/// The words of a text that could be paths. Patterns and placeholders are left out.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric() && !"/._-#*<>{}$".contains(letter))
        .filter(|word| !word.contains(['*', '<', '>', '{', '}', '$']))
        .map(|word| word.trim_end_matches('.'))
}

/// The broken links of a Markdown page, and the missing paths in its code spans and blocks.
fn broken_in_page(root: &Path, page: &Path) -> Vec<String> {
    let (text, directory) = (fs::read_to_string(page).unwrap(), page.parent().unwrap());
    let is_cited = |word: &&str| {
        TOP_LEVEL.iter().any(|top| word.starts_with(top))
            || SOURCE_SUFFIXES.iter().any(|suffix| word.ends_with(suffix) && word != suffix)
    };
    let is_missing = |word: &&str| !resolves(root, word) && !resolves(directory, word);
    let (mut broken, mut in_block) = (Vec::new(), false);
    for event in Parser::new_ext(&text, Options::ENABLE_TABLES) {
        let code = match event {
            Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                let exists = match dest_url.strip_prefix('#') {
                    Some(anchor) => anchors(page).contains(anchor),
                    None => dest_url.contains(':') || resolves(directory, &dest_url),
                };
                broken.extend((!exists).then(|| dest_url.to_string()));
                continue;
            }
            Event::Start(Tag::CodeBlock(_)) | Event::End(TagEnd::CodeBlock) => {
                in_block = !in_block;
                continue;
            }
            Event::Text(code) if in_block => code,
            Event::Code(code) | Event::Html(code) => code,
            _ => continue,
        };
        broken.extend(words(&code).filter(is_cited).filter(is_missing).map(str::to_owned));
    }
    broken
}

/// The missing pages and decision records that a source file cites.
fn broken_in_source(root: &Path, source: &Path) -> Vec<String> {
    let text = fs::read_to_string(source).unwrap();
    let records = files(&root.join("docs/adr"), &["md"]);
    let has_record = |number: &str| {
        let prefix = format!("{number}-");
        records.iter().any(|path| path.file_name().unwrap().to_string_lossy().starts_with(&prefix))
    };
    let is_number = |word: &str| word.len() == 4 && word.bytes().all(|it| it.is_ascii_digit());
    let (mut broken, mut previous) = (Vec::new(), "");
    for word in words(&text).filter(|word| !word.is_empty()) {
        let exists = match word.strip_prefix("docs/adr/") {
            Some(number) if is_number(number) => has_record(number),
            _ if previous == "ADR" && is_number(word) => has_record(word),
            _ => {
                !TOP_LEVEL.iter().any(|top| word.starts_with(top))
                    || !(word.starts_with("docs/") || word.contains(".md"))
                    || resolves(root, word)
            }
        };
        broken.extend((!exists).then(|| word.to_owned()));
        previous = word;
    }
    broken
}

fn assert_none_broken(paths: &[PathBuf], check: fn(&Path, &Path) -> Vec<String>) {
    let root = repository();
    let mut broken = Vec::new();
    for path in paths {
        let name = path.strip_prefix(&root).unwrap().display();
        broken.extend(check(&root, path).iter().map(|target| format!("{name}: {target}")));
    }
    assert!(broken.is_empty(), "these do not exist:\n{}", broken.join("\n"));
}

#[test]
fn pages_link_to_and_cite_only_what_exists() {
    let pages = files(&repository(), &["md"]);
    assert!(pages.contains(&repository().join("docs/reference/cli.md")));
    assert_none_broken(&pages, broken_in_page);
}

#[test]
fn sources_cite_only_pages_that_exist() {
    let mut sources = files(&repository(), &["rs", "proto", "toml", "py", "ts", "wat"]);
    // This file cites missing pages on purpose.
    sources.retain(|path| !path.ends_with(file!()));
    assert!(sources.contains(&repository().join("proto/meridian/v1/client.proto")));
    assert_none_broken(&sources, broken_in_source);
}

#[test]
fn each_kind_of_broken_reference_is_found() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path();
    let write = |name: &str, text: &str| {
        fs::write(root.join(name), text).unwrap();
        root.join(name)
    };
    fs::create_dir_all(root.join("docs/adr")).unwrap();
    write("docs/adr/0001-a.md", "# Rule 1: `put`, get\n## Twice\n## Twice\n```\n# Code\n```\n");

    let page = write(
        "docs/page.md",
        "# Top\n[a](#top) [a](adr/) [a](https://example.com/a) `docs/adr` `docs/*.md` `.rs`\n\
         [a](adr/0001-a.md#rule-1-put-get) [a](adr/0001-a.md#twice-1)\n\
         [b](#bottom) [b](gone.md) [b](adr/0001-a.md#code) `crates/gone` `peer.rs`\n\
         ```sh\ntests/gone --flag\n```\n",
    );
    let broken =
        ["#bottom", "gone.md", "adr/0001-a.md#code", "crates/gone", "peer.rs", "tests/gone"];
    assert_eq!(broken_in_page(root, &page), broken);

    let source = write(
        "lib.rs",
        "// See docs/page.md. Also (`docs/page.md#top`), docs/adr/0001 and ADR 0001.\n\
         // Not docs/gone.md, docs/page.md#bottom, docs/adr/0002, ADR 0003 or tests/gone.md.\n",
    );
    let broken = ["docs/gone.md", "docs/page.md#bottom", "docs/adr/0002", "0003", "tests/gone.md"];
    assert_eq!(broken_in_source(root, &source), broken);
}
