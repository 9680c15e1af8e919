//! The command line as scripts see it: exit codes, and errors that say how to mend what is wrong.

use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Output, Stdio};

fn meridian(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_meridian"))
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .expect("the binary runs")
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn wrong_usage_is_exit_code_2() {
    assert_eq!(meridian(&["frobnicate"]).status.code(), Some(2));
    assert_eq!(meridian(&["put", "only.a-table"]).status.code(), Some(2));
}

#[test]
fn an_error_shortens_the_argument_that_it_quotes() {
    let long = "x".repeat(20_000);
    for (arguments, code) in [
        (&["get", "a.b", "k", "--consistency", &long][..], 2),
        (&["chaos", "check", &long], 1),
        (&["chaos", "check", &long, "--json"], 1),
    ] {
        let output = meridian(arguments);
        let errors = errors(&output);
        assert!(errors.len() < 3_000 && errors.contains("x[...]x"), "{} bytes", errors.len());
        assert_eq!(output.status.code(), Some(code), "{errors}");
    }
}

#[test]
fn a_node_that_cannot_be_reached_is_exit_code_3() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path().to_str().unwrap();
    // Port 1 is privileged and nobody listens there.
    let output = meridian(&["get", "a.b", "c", "--address", "127.0.0.1:1", "--data", folder]);
    assert_eq!(output.status.code(), Some(3), "{}", errors(&output));
    assert!(errors(&output).contains("127.0.0.1:1"), "{}", errors(&output));
}

#[test]
fn a_configuration_error_names_key_file_and_what_is_allowed() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("node.toml");
    std::fs::write(&file, "[storage]\nsync = \"sometimes\"\n").unwrap();
    let output = meridian(&["server", "--config", file.to_str().unwrap()]);
    assert_ne!(output.status.code(), Some(0));
    let errors = errors(&output);
    for part in ["storage.sync", "node.toml", "always"] {
        assert!(errors.contains(part), "{part} is missing in: {errors}");
    }
}

#[test]
fn the_reference_and_completions_are_printed() {
    for arguments in [&["completions", "bash"][..], &["config", "reference"], &["--version"]] {
        let output = meridian(arguments);
        assert!(output.status.success(), "{arguments:?}: {}", errors(&output));
        assert!(!output.stdout.is_empty());
    }
}

#[test]
fn completions_end_quietly_when_their_reader_has_gone() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = Command::new(env!("CARGO_BIN_EXE_meridian"));
    let output = command.args(["completions", "bash"]).stdout(writer).output().unwrap();
    assert_eq!((output.status.code(), errors(&output).as_str()), (Some(0), ""));
}

/// What two runs in one process share (a seeded hasher, an address) would hide between them.
#[test]
fn a_seed_is_the_same_history_in_two_processes() {
    let trace = |seed| {
        let arguments = ["chaos", "sim", "--seeds", seed, "--until", "4s", "--verbose"];
        let output = meridian(&arguments);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let line = text.lines().find(|line| line.starts_with("trace ")).map(str::to_owned);
        line.unwrap_or_else(|| panic!("{text} {}", errors(&output)))
    };
    let first = trace("7");
    assert_eq!(first, trace("7"));
    assert_ne!(first, trace("8"));
}

#[test]
fn the_lists_of_scenarios_set_regression_tests_apart() {
    for (mode, default, regression) in
        [("sim", "mixed", "jepsen-late-hint"), ("run", "partition", "truncated-files")]
    {
        let text = String::from_utf8(meridian(&["chaos", mode, "--list"]).stdout).unwrap();
        let (ours, for_users) = text.split_once("For users:").unwrap();
        let listed = answer(&meridian(&["chaos", mode, "--list", "--json"]));
        for (name, group, part) in [(default, "user", for_users), (regression, "regression", ours)]
        {
            let entry = listed.as_array().unwrap().iter().find(|it| it["name"] == name);
            assert_eq!(entry.unwrap()["group"], group);
            assert!(part.contains(&format!(" {name} ")), "{name}: {text}");
        }
    }
}

fn example(name: &str) -> String {
    format!("{}/../../examples/merge/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn answer(output: &Output) -> serde_json::Value {
    let text = String::from_utf8_lossy(&output.stdout);
    serde_json::from_str(&text).unwrap_or_else(|why| panic!("{why}: {text} {}", errors(output)))
}

#[test]
fn a_merge_function_that_breaks_a_law_is_exit_code_1_and_two_values_say_why() {
    let wrong = example("newest-wrong.wat");
    let told = meridian(&["merge", "test", &wrong]);
    assert_eq!(told.status.code(), Some(1));
    let text = String::from_utf8_lossy(&told.stdout);
    assert!(text.contains("not commutative") && text.contains("merge(b, a) ="), "{text}");
    assert!(errors(&told).contains("--as resolver"), "{}", errors(&told));

    let told = answer(&meridian(&["merge", "test", &wrong, "--json"]));
    assert_eq!(told["counterexample"]["law"], "commutative");
    assert_eq!(told["counterexample"]["values"].as_array().map(Vec::len), Some(2));
    assert!(meridian(&["merge", "test", &wrong, "--as", "resolver"]).status.success());
    assert!(meridian(&["merge", "test", &example("newest.wat")]).status.success());
}

#[test]
fn own_samples_are_tried_and_golden_ones_must_come_out_to_the_byte() {
    let folder = tempfile::tempdir().unwrap();
    let case = folder.path().join("paid-twice");
    std::fs::create_dir(&case).unwrap();
    std::fs::write(folder.path().join("long"), "a +1\nb +2\nc +3\n").unwrap();
    for (name, value) in [("one", "a +1\n"), ("two", "b +2\n"), ("merged", "a +1\nb +2\n")] {
        std::fs::write(case.join(name), value).unwrap();
    }
    let samples = folder.path().to_str().unwrap();
    let test = ["merge", "test", &example("ledger.wat"), "--samples", samples, "--json"];
    let told = answer(&meridian(&test));
    assert_eq!((&told["passed"], &told["golden"]), (&true.into(), &1.into()), "{told}");

    std::fs::write(case.join("merged"), "a +1\n").unwrap();
    let refused = meridian(&test);
    assert_eq!(refused.status.code(), Some(1));
    assert!(answer(&refused)["why"].as_str().unwrap().contains("paid-twice"));

    std::fs::write(case.join("merged"), "a +1\nb +2").unwrap();
    assert!(errors(&meridian(&test)).contains("only in its final line end"));
    std::fs::remove_file(case.join("merged")).unwrap();
    std::fs::write(case.join("odd-one"), "?").unwrap();
    assert!(errors(&meridian(&test)).contains("odd-one"));
}

#[test]
fn merge_functions_are_tried_out_and_looked_into() {
    let merged = meridian(&["merge", "run", "deep-merge-json", r#"{"a":1}"#, r#"{"b":2}"#]);
    assert_eq!(merged.stdout, b"{\"a\":1,\"b\":2}\n");
    let told = answer(&meridian(&["merge", "inspect", &example("newest.wat"), "--json"]));
    assert_eq!(told["blake3"].as_str().map(str::len), Some(64), "{told}");
    assert!(told["fuel"].as_u64().is_some_and(|fuel| fuel > 0), "{told}");
    let unknown = meridian(&["merge", "run", "no-such-function", "a"]);
    assert_eq!(unknown.status.code(), Some(1));
    assert!(errors(&unknown).contains("merge builtins"), "{}", errors(&unknown));
}

#[test]
fn rules_are_tested_and_run_without_a_compiler() {
    let rules = example("profile.json");
    assert_eq!(answer(&meridian(&["merge", "test", &rules, "--json"]))["passed"], true);
    let siblings = [r#"{"best_score":9007199254740993}"#, r#"{"best_score":2,"badges":["a"]}"#];
    let merged = meridian(&["merge", "run", &rules, siblings[0], siblings[1]]);
    assert_eq!(merged.stdout, b"{\"badges\":[\"a\"],\"best_score\":9007199254740993}\n");
    let refused = meridian(&["merge", "test", &rules, "--sample", r#"{"age":1}"#]);
    assert!(String::from_utf8_lossy(&refused.stdout).contains("`age` has no rule"));
    let source = meridian(&["merge", "test", &example("metadata.ts")]);
    assert!(errors(&source).contains("not a compiled module"), "{}", errors(&source));
    let folder = tempfile::tempdir().unwrap();
    let script = folder.path().join("merge.cjs");
    std::fs::write(&script, "exports.merge = (all) => all[0];").unwrap();
    let common = meridian(&["merge", "test", script.to_str().unwrap()]);
    assert!(errors(&common).contains("pass an ES module"), "{}", errors(&common));
}

#[test]
fn a_new_merge_project_overwrites_nothing_and_needs_a_valid_name() {
    let folder = tempfile::tempdir().unwrap();
    let new = |name: &str| meridian(&["merge", "new", folder.path().join(name).to_str().unwrap()]);
    assert!(new("cart").status.success());
    let source = folder.path().join("cart/src/lib.rs");
    std::fs::write(&source, "edited").unwrap();
    assert!(errors(&new("cart")).contains("already exists"));
    assert_eq!(std::fs::read_to_string(source).unwrap(), "edited");
    for name in ["Cart", "2nd", "a\"b", "max"] {
        assert_eq!(new(name).status.code(), Some(1), "{name}");
        assert!(!folder.path().join(name).exists(), "{name}");
    }
}

#[test]
fn completions_and_the_server_obey_json() {
    let printed = answer(&meridian(&["completions", "bash", "--json"]));
    assert!(printed["script"].as_str().unwrap().contains("complete -F"));

    let folder = tempfile::tempdir().unwrap();
    let config = "cluster.secret = '0123456789abcdef'\n\
                  listen = { resp = 'off', rest = 'off', grpc = '127.0.0.1:0' }";
    std::fs::write(folder.path().join("node.toml"), config).unwrap();
    let mut command = command_in(&folder, "server --json --stop-with-input --config node.toml");
    let mut server = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stream = BufReader::new(server.stderr.take().unwrap());
    // Input that ends during the start would stop the server without a log.
    let mut log = String::new();
    stream.read_line(&mut log).unwrap();
    stream.read_line(&mut log).unwrap();
    drop(server.stdin.take());
    stream.read_to_string(&mut log).unwrap();
    server.wait().unwrap();
    assert!(log.lines().count() > 1, "{log}");
    assert!(log.lines().all(|it| serde_json::from_str::<serde_json::Value>(it).is_ok()), "{log}");
}

/// A command line in a directory that has no development cluster, so that it reaches no node.
fn command_in(folder: &tempfile::TempDir, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_meridian"));
    command.args(line.split(' ')).current_dir(folder).env_clear().env("MERIDIAN_DEV", "none");
    command
}

fn run_in(folder: &tempfile::TempDir, line: &str) -> Output {
    command_in(folder, line).stdin(Stdio::null()).output().expect("the binary runs")
}

#[test]
fn an_option_that_cannot_apply_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("rows"), r#"{"id":1}"#).unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    for (line, code, text) in [
        ("backup create dir --s3-endpoint http://HOST", 3, "--s3-endpoint has no effect unless"),
        ("restore dir --s3-endpoint http://HOST", 1, "warning: --s3-endpoint has no effect"),
        ("export a.b --token t --password p", 3, "--password has no effect with --token"),
        ("export a.b --password-file rows --password p", 3, "no effect with --password-file"),
        ("chaos sim --schedule --report out", 0, "--report has no effect with --schedule"),
        ("chaos run --list --keep out", 0, "--keep has no effect with --list"),
        ("chaos run --schedule -- true", 0, "the application has no effect with --schedule"),
        ("chaos sim --list --seeds 1 --json", 0, r#"{"warning":"--seeds has no effect"#),
        ("chaos run missing.toml --tls", 1, "--tls has no effect without --cluster"),
        ("chaos measure startup --downtime 1s", 0, "--downtime has no effect on the selected"),
        ("import rows --redis-password p", 2, "--redis-password has no effect on a file"),
        ("import rows --delete-stale", 2, "--delete-stale applies only to a Redis URL"),
        ("import rows --table a.b --key id --redis-ca rows", 3, "--redis-ca has no effect"),
        ("table create a.b --on-merge-error lww", 3, "--on-merge-error has no effect"),
        ("bench --theta 0.5 --protocol grpc", 3, "--theta has no effect"),
        ("import rows --redis-cert rows --redis-key rows", 2, "--redis-cert has no effect"),
        ("import rows --table a.b --key id --format json --no-quotes", 3, "--no-quotes has no"),
        ("import rows --table a.b --separator ;", 1, "no effect without a CSV file and --key"),
        ("import redis://HOST --key id", 2, "apply only to files"),
        ("import redis://HOST --format csv", 2, "apply only to files"),
        ("import redis://HOST --header-line 1", 2, "apply only to files"),
        ("import redis://HOST --backslashes literal", 2, "apply only to files"),
        ("import redis://HOST --encoding utf-8 --consistency one", 1, "--encoding has no effect"),
        ("import redis://HOST --create-table lww", 2, "needs a typed table"),
        ("import redis://HOST --consistency one", 1, "is imported at local-quorum"),
        ("import redis://HOST --redis-ca rows", 2, "certificates need a rediss:// URL"),
    ] {
        let output = run_in(&folder, &line.replace("HOST", &address));
        assert!(
            output.status.code() == Some(code) && errors(&output).contains(text),
            "{line}: {output:?}"
        );
    }
    assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 1, "a command wrote a file");
    for line in ["chaos sim --list --json", "chaos sim --schedule --seeds 1 --until 5s"] {
        assert_eq!(errors(&run_in(&folder, line)), "", "{line}");
    }
}
