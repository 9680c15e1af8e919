//! Every mutation is switched on by some test, and read by the code whose rule it names.

use std::collections::BTreeSet;
use std::path::Path;

/// The words in the workspace's Rust files, without comments.
#[derive(Default)]
struct Uses {
    /// On the lines that ask whether a rule is broken.
    read: BTreeSet<String>,
    /// On the other lines of tests.
    tested: BTreeSet<String>,
}

impl Uses {
    fn scan(&mut self, path: &Path, is_test: bool) {
        let name = path.file_name().unwrap().to_string_lossy();
        let is_test = is_test || matches!(name.trim_end_matches(".rs"), "tests" | "model");
        if path.is_dir() && !matches!(&*name, "target" | "node_modules") {
            for entry in std::fs::read_dir(path).unwrap() {
                self.scan(&entry.unwrap().path(), is_test);
            }
        } else if path.extension().is_some_and(|it| it == "rs") {
            self.read_file(&std::fs::read_to_string(path).unwrap(), is_test);
        }
    }

    fn read_file(&mut self, text: &str, mut is_test: bool) {
        if !text.contains("Mutation") {
            return;
        }
        for line in text.lines().filter(|line| !line.trim_start().starts_with("//")) {
            is_test |= line == "mod tests {";
            let words = line.split(|c: char| !c.is_alphanumeric()).map(str::to_owned);
            if line.contains("broken(") {
                self.read.extend(words);
            } else if is_test {
                self.tested.extend(words);
            }
        }
    }
}

#[test]
fn every_mutation_is_read_and_tested() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let source = std::fs::read_to_string(root.join("crates/types/src/mutation.rs")).unwrap();
    let variants = source.lines().filter_map(|line| line.strip_prefix("    ")?.strip_suffix(','));
    let names = Vec::from_iter(variants.filter(|name| name.chars().all(char::is_alphanumeric)));
    assert!(!names.is_empty());
    let mut uses = Uses::default();
    for folder in ["chaos", "crates", "dc-topology"] {
        uses.scan(&root.join(folder), false);
    }
    let missing = |words: &BTreeSet<String>| {
        Vec::from_iter(names.iter().copied().filter(|it| !words.contains(*it)))
    };
    assert_eq!(missing(&uses.read), [""; 0], "no code reads these mutations");
    assert_eq!(missing(&uses.tested), [""; 0], "no test sets these mutations");
}
