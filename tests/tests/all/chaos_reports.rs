//! `meridian chaos check`, and the files that it and `meridian chaos sim` write.

use std::fs;
use std::io;
use std::process::{Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;

const LOST_UPDATE: &str = include_str!("../../chaos/lost-update.jsonl");

/// Markup, and characters that XML and EDN must escape, as they are written inside a JSON string.
const HOSTILE: &str = r#"</title><script>x()</script><img src=x>\"'&\\\u0001"#;

const SCENARIO: &str = r#"
name = "small"
about = "a short partition"
topology = "three-dc"
vnodes = 4
sim = "8s"
heal = "30s"
table = [{ name = "typed", policy = "typed" }, { name = "lww", policy = "lww" }]
# A new cluster serves all its keys only once every replica has answered, so the cut comes later.
fault = [{ at = "5s", for = "2s", from = "eu", to = "*", kind = "cut" }]

[workload]
clients = 6
keys = 1
pause = "60ms"
deadline = "1s"
mix = { string-commands = 2, transaction = 1, get = 1 }

[expect]
that = ["LOCAL_QUORUM stays 99.9 % available in every DC", "converges within 10 s"]
"#;

/// A directory in which commands run.
struct Folder(TempDir);

impl Folder {
    fn with(name: &str, contents: impl AsRef<[u8]>) -> Self {
        let folder = Self(TempDir::new().unwrap());
        fs::write(folder.0.path().join(name), contents).unwrap();
        folder
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join(name)).unwrap()
    }

    /// Returns the exit code and everything that was printed.
    fn chaos(&self, arguments: &[&str]) -> (i32, String) {
        let mut command = Command::new(meridian_tests::binary().unwrap());
        let output = command.arg("chaos").args(arguments).current_dir(&self.0).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code().unwrap(), text)
    }

    /// The document as Chromium built it; `None` if Chromium is not installed.
    fn render(&self, name: &str) -> Option<String> {
        let shell = "chromium-headless-shell";
        let has_shell = Command::new(shell).arg("--version").output().is_ok();
        let output = Command::new(if has_shell { shell } else { "chromium" })
            .args([
                "--headless",
                "--no-sandbox",
                "--disable-gpu",
                "--disable-background-networking",
            ])
            .arg(format!("--user-data-dir={}", self.0.path().join("profile").display()))
            .args(["--dump-dom", &format!("file://{}", self.0.path().join(name).display())])
            .stdin(Stdio::null())
            .output();
        if output.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            meridian_tests::skip(&format!("rendering {name}"), "chromium is not installed")
                .unwrap();
            return None;
        }
        let output = output.unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Some(String::from_utf8(output.stdout).unwrap())
    }
}

fn check(history: impl AsRef<[u8]>) -> (i32, String) {
    Folder::with("h.jsonl", history).chaos(&["check", "h.jsonl"])
}

fn repaired() -> String {
    LOST_UPDATE.replace("[[0,4]]", "[[0,5]]")
}

#[test]
fn the_exit_code_is_the_verdict() {
    let (code, text) = check(LOST_UPDATE);
    assert_eq!(code, 1, "{text}");
    assert!(text.contains("an acknowledged update is never lost"), "{text}");
    assert!(text.contains("eu-1 LOCAL_QUORUM: UPDATE {c0.0}0 i0 -> ok"), "{text}");
    assert_eq!(check(repaired()).0, 0);
    let (code, text) =
        check(repaired().replace(r#"{"end":{"#, r#"{"end":{"incomplete":"Ctrl-C","#));
    assert_eq!(code, 2, "{text}");
    let folder = Folder::with("h.jsonl", repaired());
    let (code, text) = folder.chaos(&["check", "h.jsonl", "--expect", "converges within 1s"]);
    assert!(code == 1 && text.contains("converged after 1.5 s"), "{text}");
}

#[test]
fn a_bad_history_is_reported_with_its_line() {
    for (good, bad, error) in [
        (r#""version":1"#, r#""version":2"#, "line 1: the format has version 2"),
        (r#""kind""#, r#""type""#, "line 2: column 23: unknown field `type`"),
        ("2001000", "1", "line 3: `ended_us` (1) is before"),
        (r#"["done"]"#, "[]", "line 3: 1 commands have 0 replies"),
        (r#""update":2"#, r#""update":3"#, "line 4: UPDATE has an invalid number"),
        (r#""node":"us-1""#, r#""node":"us-9""#, r#"line 5: node "us-9" is not declared"#),
        (r#"{"lag""#, "{:index", "line 6: this is EDN"),
        ("5500000}}", "55", "line 8: column"),
        (LOST_UPDATE.lines().last().unwrap(), "", "line 9: the `end` record is missing"),
        (LOST_UPDATE, "", "line 1: the file is empty"),
    ] {
        let (code, text) = check(LOST_UPDATE.replacen(good, bad, 1));
        assert!(code == 1 && text.contains(&format!("h.jsonl: {error}")), "{error}: {text}");
    }
    assert!(check(b"\x1f\x8b\x08\0").1.contains("line 1: the file is not UTF-8"));
}

#[test]
fn a_history_may_have_a_byte_order_mark_crlf_and_blank_lines() {
    let (code, text) = check(format!("\u{feff}{}", repaired().replace('\n', "\r\n\r\n")));
    assert_eq!(code, 0, "{text}");
}

#[test]
fn outputs_are_checked_before_anything_is_written() {
    let folder = Folder::with("h.jsonl", LOST_UPDATE);
    for (arguments, error) in [
        (&["check", "h.jsonl", "--report", "./h.jsonl"][..], "would overwrite the history"),
        (&["check", "h.jsonl", "--junit", "a", "--edn", "./a"], "named for two outputs"),
        (&["sim", "--seeds", "1", "--report", "missing/a"], "cannot write missing/a"),
        (&["sim", "--seeds", "1..2", "--report", "a"], "require a single seed"),
    ] {
        let (code, text) = folder.chaos(arguments);
        assert!(code == 1 && text.contains(error), "{text}");
    }
    assert_eq!(folder.read("h.jsonl"), LOST_UPDATE);
    assert_eq!(fs::read_dir(&folder.0).unwrap().count(), 1);
}

#[test]
fn reports_show_the_proof_and_escape_what_the_history_contains() {
    let names = ["lost-update", "carts", "timeout", "eu <-> us cut", "eu-1", "us"];
    let history = names.iter().fold(LOST_UPDATE.to_owned(), |text, name| {
        text.replace(&format!("\"{name}\""), &format!("\"{name}{HOSTILE}\""))
    });
    let folder = Folder::with("h.jsonl", history);
    let (code, text) =
        folder.chaos(&["check", "h.jsonl", "--report", "r.html", "--junit", "j", "--edn", "e"]);
    assert_eq!(code, 1, "{text}");
    let junit = folder.read("j");
    assert!(junit.contains(r#"failures="1" errors="0""#), "{junit}");
    assert!(junit.contains("&lt;img src=x&gt;&quot;&apos;&amp;"), "{junit}");
    assert!(!junit.contains("<script") && !junit.contains('\u{1}'), "{junit}");
    let edn = folder.read("e");
    let count = |part| edn.matches(part).count();
    assert_eq!([":invoke", ":ok, ", ":info", ":nemesis"].map(count), [4, 3, 3, 2], "{edn}");
    assert!(edn.contains(r#"<img src=x>\"'&\\"#), "{edn}");
    let Some(page) = folder.render("r.html") else { return };
    assert!(page.contains(r#"class="badge fail">fail<"#), "{page}");
    assert!(!page.contains("<script") && !page.contains("<img"), "{page}");
    for name in names {
        let shown = format!("{name}</title><script>").replace('<', "&lt;").replace('>', "&gt;");
        assert!(page.contains(&shown), "{name}: {page}");
    }
    let proof = page.split("<details>").next().unwrap();
    assert_eq!(proof.matches("call proof").count(), 2, "{proof}");
}

#[test]
fn a_simulated_run_is_reported_and_its_saved_history_passes() {
    let folder = Folder::with("s.toml", SCENARIO);
    let sim = ["sim", "--scenario", "s.toml", "--seeds", "1"];
    let (code, text) =
        folder.chaos(&[&sim[..], &["--history", "h", "--report", "r.html"]].concat());
    assert_eq!(code, 0, "{text}");
    let (code, text) = folder.chaos(&["check", "h", "--json", "--history", "again"]);
    assert_eq!(code, 0, "{text}");
    assert!(folder.read("h") == folder.read("again"), "reading and writing changed the history");
    let results: Value = serde_json::from_str(&text).unwrap();
    let checks = results["checks"].as_array().unwrap();
    assert!(checks.iter().any(|it| it["name"] == "atomicity" && it["table"] == "typed"), "{text}");
    assert!(checks.iter().any(|it| it["name"] == "converges within 10s"), "{text}");
    let Some(page) = folder.render("r.html") else { return };
    for part in ["QUORUM availability", "LOCAL_QUORUM latency", "Lag in eu", "time to converge"] {
        assert!(page.contains(part), "{part}");
    }
    let charts = page.matches("<figure>").count();
    assert_eq!((charts, page.matches(r#"<rect class="fault""#).count()), (11, 11));
    assert!(!["NaN", "src=", "href=", "url("].iter().any(|it| page.contains(it)), "{page}");
}

#[test]
fn an_unmet_expectation_fails_a_simulated_run() {
    let folder = Folder::with("s.toml", SCENARIO.replace("LOCAL_QUORUM stays", "QUORUM stays"));
    let (code, text) = folder.chaos(&["sim", "--scenario", "s.toml", "--seeds", "1"]);
    assert_eq!(code, 1, "{text}");
    assert!(text.contains("expected that QUORUM stays 99.9% available"), "{text}");
}

#[test]
fn a_history_that_was_not_judged_is_inconclusive_in_every_output() {
    let weak = LOST_UPDATE.replace("LOCAL_QUORUM", "ONE").replace(r#"1,"us":1"#, r#"3,"us":3"#);
    let folder = Folder::with("h", weak);
    let (code, text) = folder.chaos(&["check", "h", "--report", "r.html", "--junit", "j"]);
    assert!(code == 2 && text.contains("exempt"), "{text}");
    for output in [text, folder.read("r.html"), folder.read("j")] {
        assert!(output.contains("`visibility` judged 0 of 1 operations"), "{output}");
    }
    assert!(folder.read("r.html").contains("Unjudged"));
    let text = folder.chaos(&["check", "h", "--json"]).1;
    let results: Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
    let coverage = &results["checks"][0]["coverage"];
    assert!(coverage["judged"] == 0 && coverage["unjudged"] == 1, "{text}");
}

#[test]
fn a_simulation_below_a_quorum_is_inconclusive_unless_the_scenario_expects_it() {
    let scenario = "name = 'weak'\nabout = 'ONE'\ntopology = 'three-node'\nvnodes = 4\nsim = '3s'\n\
        heal = '30s'\ntable = [{ name = 't' }]\n\
        [workload]\nclients = 2\nkeys = 1\npause = '60ms'\ndeadline = '1s'\n\
        mix = { get = 1, put = 1 }\nreads = { ONE = 1 }\n";
    let sim = |expect: &str| {
        let folder = Folder::with("s.toml", format!("{scenario}{expect}"));
        folder.chaos(&["sim", "--scenario", "s.toml", "--seeds", "1", "--json"])
    };
    let (code, text) = sim("");
    assert!(code == 2 && text.contains("`regular` judged 0 of"), "{text}");
    let (code, text) = sim("[expect]\nunjudged = ['regular', 'monotonic']");
    assert_eq!(code, 0, "{text}");
    let results: Value = serde_json::from_str(&text).unwrap();
    assert!(results["checked"]["monotonic"]["coverage"]["unjudged"].as_u64() > Some(0), "{text}");
}
