//! A new user's scenario: its defaults, the words that `sim` and `run` share, and how a failure reads.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

const GUIDE: &str = include_str!("../../../docs/chaos.md");

const ONE_NODE: &str = "topology = 'one-node'\nvnodes = 4\nsim = '1s'\nworkload.deadline = '30s'\n";

struct Folder(TempDir);

impl Folder {
    fn with(files: &[(&str, &str)]) -> Self {
        let folder = TempDir::new().unwrap();
        for (name, text) in files {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        Self(folder)
    }

    /// Returns everything that was printed.
    fn chaos(&self, line: &str, code: i32) -> String {
        let mut command = Command::new(meridian_tests::binary().unwrap());
        command.arg("chaos").args(line.split(' ')).current_dir(&self.0);
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {text}");
        text
    }

    fn junit(&self) -> String {
        fs::read_to_string(self.0.path().join("j.xml")).unwrap()
    }
}

fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn the_first_scenario_of_the_guide_is_five_lines_and_passes() {
    let scenario = GUIDE.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
    assert_eq!(scenario.lines().count(), 5);
    let text = Folder::with(&[("carts.toml", scenario)]).chaos("sim carts.toml", 0);
    assert_contains(&text, &["carts: 1 passed", "visibility"]);
    assert!(!text.contains("trace") && !text.contains("numbers"), "{text}");
}

#[test]
fn sim_and_run_take_the_same_words() {
    let fault = "fault = [{ kind = 'partition', from = '#1', to = '*', at = '5s', for = '1s' }]";
    let folder = Folder::with(&[
        ("t/s.toml", &format!("topology = 'two.toml'\n{fault}")),
        ("t/two.toml", include_str!("../../chaos/two-nodes.toml")),
    ]);
    for mode in ["sim", "run"] {
        let schedule = |words| folder.chaos(&format!("{mode} {words} --schedule"), 0);
        let own = schedule("t/s.toml --seed 1..2");
        assert_contains(&own, &["seed 2", "us-1", "eu-1", "cut"]);
        assert_eq!(schedule("--scenario t/s.toml --seeds 1..2 --topology t/two.toml"), own);
        assert_contains(&schedule("t/s.toml --topology two-dc-uneven"), &["spare"]);
        let refused = folder.chaos(&format!("{mode} t/s.toml --topology none.toml"), 1);
        assert_contains(&refused, &["cannot read topology file none.toml"]);
    }
}

#[test]
fn several_seeds_give_one_junit_file() {
    let folder = Folder::with(&[("s.toml", &format!("{ONE_NODE}table = [{{ name = 't' }}]"))]);
    let suites = [r#"<testsuite name="s.seed-3""#, r#"name="s.seed-4""#, r#"name="s.all-seeds""#];
    for mode in ["sim", "run"] {
        folder.chaos(&format!("{mode} s.toml --seeds 3..4 --junit j.xml"), 0);
        let junit = folder.junit();
        assert_contains(&junit, &suites);
        assert!(!junit.contains("<failure") && !junit.contains("<error"), "{junit}");
        fs::remove_file(folder.0.path().join("j.xml")).unwrap();
        let refused = folder.chaos(&format!("{mode} s.toml --seeds 1..20000 --junit j.xml"), 1);
        assert_contains(&refused, &["at most 10000 seeds"]);
    }
}

#[test]
fn a_failed_seed_does_not_end_a_series_of_real_runs() {
    let folder = Folder::with(&[("s.toml", &format!("{ONE_NODE}table = [{{ name = 't' }}]"))]);
    // Only the first run can create the directory.
    let text = folder.chaos("run s.toml --seeds 1..3 --junit j.xml -- mkdir once", 1);
    assert_contains(&text, &["2 of 3 seeds failed: --seed 2, --seed 3"]);
    assert_contains(&folder.junit(), &["name=\"verdict\">\n      <failure message=\"2 of 3 seeds"]);
    assert_contains(&folder.junit(), &["--seed 3\n\nreplay: "]);
}

#[test]
fn a_failure_names_the_table_key_function_and_values() {
    let table = "table = [{ name = 'homes', merge = { function = 'f.wat', samples = 'in' } }]";
    let folder = Folder::with(&[
        ("s.toml", &format!("{ONE_NODE}{table}")),
        ("f.wat", include_str!("../../../examples/merge/newest-wrong.wat")),
        ("in/1", "2 Bern"),
        ("in/2", "2 Rome"),
    ]);
    let text = folder.chaos("sim s.toml --junit j.xml --topology three-node --until 500ms", 1);
    for text in [&text, &folder.junit()] {
        let parts = ["table homes (merge function f.wat), key {c", " local-", "`2 ", "merge test"];
        assert_contains(text, &parts);
    }
    assert_contains(&text, &["--seeds 1 --topology three-node"]);
    assert!(!text.contains("trace"), "{text}");
}
