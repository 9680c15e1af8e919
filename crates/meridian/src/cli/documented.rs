//! Checks that the command lines in the documentation are accepted.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Parser;

use super::Cli;

/// Splits the first command of a line into words, as a shell would. Of the optional arguments in
/// `[a | b]`, the first alternative is used.
fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let (mut optional, mut skips) = (false, false);
    for letter in line.chars() {
        match (quote, letter) {
            (Some(mark), _) if letter == mark => quote = None,
            (None, '\'' | '"') => {
                quote = Some(letter);
                word.get_or_insert_default();
            }
            (None, '(') => quote = Some(')'),
            (None, '#') if word.is_none() => break,
            (None, '[') => optional = true,
            (None, ']') => (optional, skips) = (false, false),
            (None, '|') if optional => skips = true,
            (None, '>') if word.as_deref() == Some("2") => return words,
            (None, '|' | '>' | '<' | '&' | ';') => break,
            (None, ' ') => words.extend(word.take()),
            _ if skips => {}
            _ => word.get_or_insert_default().push(letter),
        }
    }
    words.extend(word);
    words
}

fn markdown_files(directory: &Path, recursive: bool) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if recursive && path.is_dir() {
            files.extend(markdown_files(&path, true));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            files.push(path);
        }
    }
    files
}

#[test]
fn a_line_is_split_as_by_a_shell() {
    let line = r#"meridian put t k "a b" '["c"]' [--x 1 | --y 2] [--z]  # why"#;
    let split = ["meridian", "put", "t", "k", "a b", r#"["c"]"#, "--x", "1", "--z"];
    assert_eq!(words(line), split);
    for rest in ["| jq .a[0] b", "> file", "2>log", "&", "<<EOF", "; ls"] {
        assert_eq!(words(&format!("meridian status {rest}")), ["meridian", "status"]);
    }
}

#[test]
fn every_documented_command_is_accepted() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let (mut found, mut wrong) = (0, Vec::new());
    for (directory, recursive) in [(".", false), ("docs", true), ("examples", true)] {
        for path in markdown_files(&root.join(directory), recursive) {
            let text = fs::read_to_string(&path).unwrap().replace("\\\n", " ");
            let lines = text.lines().map(|line| line.trim().trim_start_matches("$ "));
            for line in lines.filter(|line| line.starts_with("meridian ")) {
                found += 1;
                // clap reports --help and --version as errors that go to standard output.
                let error = Cli::try_parse_from(words(line)).err().filter(clap::Error::use_stderr);
                wrong.extend(error.map(|error| format!("{}: {line}\n{error}", path.display())));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(found > 40, "only {found} commands were found");
}
