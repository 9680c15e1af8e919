//! `meridian chaos run` on real processes, and the link faults of `meridian dev`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use meridian_client::{Client, ClientOptions};
use meridian_tests::{Cluster, Node, Server, binary, eventually};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// A scenario on one node. Tests append tables, a mix and faults.
const ONE_NODE: &str = r#"name = "test"
about = "one node"
topology = "one-node"
vnodes = 4
sim = "4s"
heal = "120s"
[workload]
clients = 8
keys = 1
pause = "10ms"
deadline = "30s"
"#;

const STRINGS: &str = "mix = { string-commands = 1 }\n[[table]]\nname = 't'\npolicy = 'typed'\n";

/// The working directory of a run, which also holds its temporary files.
struct Workspace(TempDir);

struct Ended {
    code: i32,
    /// The JSON answer, or null.
    answer: Value,
    text: String,
}

impl Workspace {
    fn with_scenario(rest: &str) -> Self {
        let workspace = Self(tempfile::tempdir().unwrap());
        fs::create_dir(workspace.0.path().join("tmp")).unwrap();
        workspace.write("test.toml", &format!("{ONE_NODE}{rest}"));
        workspace
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join(name)).unwrap_or_default()
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(binary().unwrap());
        command.args(arguments).current_dir(self.0.path()).stdin(Stdio::null());
        command.env("TMPDIR", self.0.path().join("tmp"));
        command
    }

    fn chaos(&self, arguments: &[&str]) -> Ended {
        let output = self.command(&[&["--json", "chaos"], arguments].concat()).output().unwrap();
        let answer = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(self.is_clean(), "{text}");
        Ended { code: output.status.code().unwrap(), answer, text }
    }

    fn is_clean(&self) -> bool {
        fs::read_dir(self.0.path().join("tmp")).unwrap().next().is_none()
    }
}

impl Ended {
    fn check(&self, name: &str, table: &str) -> &Value {
        let mut checks = self.answer["checks"].as_array().into_iter().flatten();
        let found =
            checks.find(|it| it["name"] == name && it["table"].as_str().unwrap_or("") == table);
        found.unwrap_or_else(|| panic!("no check `{name}` of `{table}`: {}", self.text))
    }
}

#[test]
fn three_nodes_pass_a_partition_a_kill_and_a_pause() {
    let workspace = Workspace::with_scenario("");
    let ended = workspace.chaos(&["run", "smoke", "--history", "h.jsonl", "--report", "r.html"]);
    assert_eq!(ended.code, 0, "{}", ended.text);
    assert!(ended.check("visibility", "typed")["checked"].as_u64() > Some(0));
    for fault in ["local-2,local-3 cut", "local-2 kill", "local-3 pause"] {
        assert!(workspace.read("r.html").contains(fault), "{fault}");
    }
    let again = workspace.chaos(&["check", "h.jsonl"]);
    assert_eq!((again.code, again.check("order", "typed")), (0, ended.check("order", "typed")));
}

#[test]
fn clients_of_healthy_nodes_get_no_error_while_a_disk_hangs() {
    let stall = "[[fault]]\nat = '1s'\nfor = '7s'\nnode = 'local-2'\nkind = 'stall-disk'\n\
                 [expect]\nthat = ['LOCAL_QUORUM succeeds within 30s on healthy nodes']\n";
    let scenario =
        format!("{ONE_NODE}reads.LOCAL_QUORUM = 1\nwrites.LOCAL_QUORUM = 1\n{STRINGS}{stall}");
    let workspace = Workspace::with_scenario("");
    let scenario = scenario.replace("one-node", "three-node").replace("4s", "8s");
    workspace
        .write("test.toml", &scenario.replace("10ms", "100ms").replace("keys = 1", "keys = 8"));
    let ended = workspace.chaos(&["run", "test.toml", "--report", "r.html"]);
    assert_eq!(ended.code, 0, "{}", ended.text);
    assert!(workspace.read("r.html").contains(">1 local-2 stall-disk</text>"));
}

/// Each takes over a minute on nine nodes, so it is in one sample of eight.
#[test]
fn sampled_experiments_that_cannot_be_simulated_pass() {
    for name in meridian_sample::one_in(8, ["network", "redis-streams"]) {
        let ended = Workspace::with_scenario("").chaos(&["run", name]);
        assert_eq!(ended.code, 0, "{name}: {}", ended.text);
    }
}

#[test]
fn a_stream_and_its_group_lose_nothing_in_a_partition() {
    let cut = "[[fault]]\nat = '500ms'\nfor = '2s'\nfrom = 'us'\nto = '*'\nkind = 'cut'\n";
    let workspace = Workspace::with_scenario("");
    let scenario =
        format!("{ONE_NODE}reads.LOCAL_QUORUM = 1\nwrites.LOCAL_QUORUM = 1\n{STRINGS}{cut}");
    let scenario = scenario.replace("string-", "stream-").replace("one-node", "three-dc");
    workspace.write("test.toml", &scenario.replace("10ms", "100ms"));
    let ended = workspace.chaos(&["run", "test.toml", "--history", "h.jsonl"]);
    assert_eq!(ended.code, 0, "{}", ended.text);
    assert!(ended.check("visibility", "t")["checked"].as_u64() > Some(0));
    assert_eq!(workspace.chaos(&["check", "h.jsonl"]).code, 0);
    let refused = workspace.chaos(&["sim", "--scenario", "test.toml"]).text;
    assert!(refused.contains("needs `chaos run`"), "{refused}");
}

#[test]
fn items_indexes_and_bounded_counters_are_checked_from_a_saved_history() {
    let workspace = Workspace::with_scenario(
        "rate = 100\nmix = { items = 1, index-queries = 1, bounded-counters = 1 }\n\
         [[table]]\nname = 'items'\nsort_key = true\n\
         [[table]]\nname = 'indexed'\nindex = true\n\
         [[table]]\nname = 'stock'\npolicy = 'typed'\n",
    );
    let ended = workspace.chaos(&["run", "test.toml", "--history", "h.jsonl"]);
    let again = workspace.chaos(&["check", "h.jsonl"]);
    assert_eq!((ended.code, again.code), (0, 0), "{}{}", ended.text, again.text);
    for table in ["items", "indexed", "stock"] {
        assert!(again.check("visibility", table)["checked"].as_u64() > Some(0), "{table}");
    }
    assert!(workspace.read("h.jsonl").contains("sold-out"));
}

#[test]
fn read_modify_write_loses_updates_on_an_lww_table_only() {
    let workspace = Workspace::with_scenario(
        "mix = { lww-read-modify-write = 1, read-modify-write = 1 }\n\
         rate = 100000\n\
         [[table]]\nname = 'lww'\npolicy = 'lww'\n\
         [[table]]\nname = 'siblings'\npolicy = 'siblings'\n",
    );
    let ended = workspace.chaos(&["run", "test.toml"]);
    assert_eq!(ended.code, 1, "{}", ended.text);
    assert_eq!(ended.check("visibility", "lww")["verdict"], "fail");
    assert_eq!(ended.check("visibility", "siblings")["verdict"], "pass");
}

#[test]
fn a_node_is_upgraded_at_its_first_stop_while_transactions_run() {
    let mix = "bank = 1, cross-slot-bank = 1, write-skew = 1";
    let mut rest = STRINGS.replace("string-commands = 1", mix);
    for at in ["500ms", "3s"] {
        rest += &format!("[[fault]]\nat = '{at}'\nnode = '*'\nkind = 'stop'\n");
    }
    let (workspace, program) = (Workspace::with_scenario(&rest), binary().unwrap());
    for name in ["old", "new"] {
        let exec = format!("exec '{}' \"$@\"", program.display());
        workspace.write(name, &format!("#!/bin/sh\necho {name} >> started\n{exec}\n"));
        fs::set_permissions(workspace.0.path().join(name), fs::Permissions::from_mode(0o700))
            .unwrap();
    }
    let run = |until| {
        let line = format!("run test.toml --upgrade-from ./old --binary ./new --until {until}");
        workspace.chaos(&Vec::from_iter(line.split(' ')))
    };
    assert!(run("100ms").text.contains("needs a `stop` fault"));
    let ended = run("1500ms");
    assert_eq!((ended.code, &*workspace.read("started")), (0, "old\nnew\n"), "{}", ended.text);
    assert!(ended.check("atomicity", "t")["checked"].as_u64() > Some(0));
}

#[test]
fn a_fault_that_a_mode_cannot_inject_is_refused_with_its_line() {
    let workspace = Workspace::with_scenario(&format!(
        "{STRINGS}[[fault]]\nat = '1s'\nnode = '*'\nkind = 'kill'\n\
         [[fault]]\nat = '2s'\nnode = '*'\nkind = 'crash'\n"
    ));
    let ended = workspace.chaos(&["run", "test.toml"]);
    assert_eq!(ended.code, 1);
    assert!(ended.text.contains("test.toml: line 23") && ended.text.contains("is crash"));
    let ended = workspace.chaos(&["sim", "--scenario", "network"]);
    assert!(ended.code == 1 && ended.text.contains("is reset"), "{}", ended.text);
}

#[tokio::test]
async fn an_interrupt_is_inconclusive_and_leaves_nothing_behind() {
    let pause = "[[fault]]\nat = '0s'\nfor = '10m'\nnode = '*'\nkind = 'pause'\n";
    let workspace = Workspace::with_scenario("");
    let long = ONE_NODE.replace("\"4s\"", "\"10m\"").replace("\"30s\"", "\"2s\"");
    workspace.write("test.toml", &format!("{long}{STRINGS}{pause}"));
    let log = fs::File::create(workspace.0.path().join("log")).unwrap();
    let application = "echo $CHAOS_GRPC > address; exec tail -f /dev/null";
    let mut command =
        workspace.command(&["chaos", "run", "test.toml", "--", "sh", "-c", application]);
    let mut run = command.stdout(Stdio::null()).stderr(log).spawn().unwrap();
    let paused = eventually("the node is paused", || async {
        workspace.read("log").contains("fault: local-1 pause")
            && !workspace.read("address").is_empty()
    })
    .await;
    kill_process(Pid::from_child(&run), Signal::INT).unwrap();
    assert_eq!(run.wait().unwrap().code(), Some(2), "{}", workspace.read("log"));
    paused.unwrap();
    assert!(workspace.is_clean() && workspace.read("log").contains("ended: local-1 pause"));
}

#[tokio::test]
async fn a_users_cluster_is_tested_with_their_commands_and_application() {
    let cluster = Cluster::start("one-node").await.unwrap();
    let node = cluster.nodes().unwrap().remove(0);
    let fault = "[[fault]]\nat = '1s'\nfor = '500ms'\nnode = 'local-1'\nkind = 'pause'\n";
    let workspace = Workspace::with_scenario(&format!("{STRINGS}{fault}"));
    let dev = |verb| {
        let (program, data) = (binary().unwrap(), cluster.folder().display());
        format!("'{} dev {verb} $CHAOS_NODE --data {data}'", program.display())
    };
    let file = format!(
        "keyspace = 'trial'\nreplication = {{ local = 1 }}\n\
         [[node]]\nname = 'local-1'\ndatacenter = 'local'\ngrpc = '{}'\nresp = '{}'\n\
         [faults.pause]\nbegin = {}\nend = {}\n",
        node.grpc,
        node.resp,
        dev("pause"),
        dev("resume")
    );
    workspace.write("cluster.toml", &file);
    let application = ["--", "sh", "-c", "echo $CHAOS_RESP_LOCAL > seen; exit 3"];
    let run = ["run", "test.toml", "--cluster", "cluster.toml"];
    let ended = workspace.chaos(&[&run[..], &application].concat());
    assert!(ended.text.contains("local-1 paused") && ended.text.contains("local-1 resumed"));
    assert_eq!(ended.check("visibility", "t")["verdict"], "pass");
    assert_eq!(workspace.read("seen").trim(), node.resp);
    assert!(ended.code == 1 && ended.text.contains("the application failed (exit status: 3)"));

    let client = Client::connect(ClientOptions::new([node.grpc])).await.unwrap();
    let (keyspaces, tables) = client.list_tables().await.unwrap();
    let own = keyspaces.iter().find(|keyspace| keyspace.name == "trial").unwrap();
    assert!(tables.iter().all(|table| table.keyspace != own.id), "{tables:?}");

    workspace.write("cluster.toml", &file.replace("faults.pause", "faults.kill"));
    assert!(workspace.chaos(&run).text.contains("is pause; allowed"));
    workspace
        .write("cluster.toml", &file.replace("local = 1", "eu = 1").replace("'local'", "'eu'"));
    assert!(workspace.chaos(&run).text.contains("leads to local-1 in local"));
}

#[tokio::test]
async fn fault_commands_must_take_effect() {
    let shape = concat!(env!("CARGO_MANIFEST_DIR"), "/chaos/two-nodes.toml");
    let cluster = Cluster::start_with(shape, &["internode.down_after_ms=2000"]).await.unwrap();
    let mut file = "replication = { us = 1, eu = 1 }\n".to_owned();
    for Node { name, datacenter, grpc, resp, .. } in cluster.nodes().unwrap() {
        file += &format!(
            "[[node]]\nname = '{name}'\ndatacenter = '{datacenter}'\n\
             grpc = '{grpc}'\nresp = '{resp}'\n"
        );
    }
    let link = "from = 'us'\nto = 'eu'";
    let faults = [
        ("slow", format!("{link}\nby = '400ms'"), "slow us eu --by $CHAOS_BY", "heal"),
        ("lossy", format!("{link}\nppm = 10000"), "lossy us eu --percent 1", "heal"),
        ("partition", link.to_owned(), "partition $CHAOS_FROM $CHAOS_TO", "heal --wait"),
        ("kill", "node = 'eu-1'".to_owned(), "kill $CHAOS_NODE", "start $CHAOS_NODE"),
    ];
    let workspace = Workspace::with_scenario("");
    // The faults begin `step` milliseconds apart.
    let run = |program: &str, step: usize| {
        let mut scenario = format!("{ONE_NODE}{STRINGS}").replace("\"4s\"", "\"1s\"");
        let (mut file, data) = (file.clone(), cluster.folder().display());
        for (nth, (kind, keys, begin, end)) in faults.iter().enumerate() {
            let at = 500 + nth * step;
            scenario += &format!("[[fault]]\nat = '{at}ms'\nkind = '{kind}'\n{keys}\n");
            let dev = |verb| format!("'{program} dev {verb} --data {data}'");
            file += &format!("[faults.{kind}]\nbegin = {}\nend = {}\n", dev(begin), dev(end));
        }
        workspace.write("test.toml", &scenario);
        workspace.write("cluster.toml", &file);
        workspace.chaos(&["run", "test.toml", "--cluster", "cluster.toml", "--history", "h.jsonl"])
    };

    let ended = run("true", 0);
    assert_eq!(ended.code, 2, "{}", ended.text);
    for missing in [
        "`eu-1 kill` had no effect: eu-1 kept answering",
        "`us-1 <-> eu-1 cut` had no effect: us-1 still reaches eu-1",
        "0s)` had no effect: a round trip from us-1 to eu-1",
    ] {
        assert!(ended.text.contains(missing), "{missing}: {}", ended.text);
    }
    assert_eq!(workspace.chaos(&["check", "h.jsonl"]).code, 2);

    let ended = run(binary().unwrap().to_str().unwrap(), 100);
    assert_eq!(ended.code, 0, "{}", ended.text);
    assert_eq!(ended.check("faults", "")["detail"], "3 of 4 observed; cannot be verified: lossy");
}

#[tokio::test]
async fn a_users_cluster_may_require_tls_and_a_password() {
    let workspace = Workspace::with_scenario("");
    workspace.write("test.toml", &format!("{ONE_NODE}{STRINGS}").replace("\"4s\"", "\"1s\""));
    for command in [&["cert", "ca"][..], &["cert", "node", "local-1"]] {
        assert!(workspace.command(command).output().unwrap().status.success());
    }
    workspace.write("secret", "0123456789abcdef\n");
    workspace.write(
        "node.toml",
        "cluster.secret_file = 'secret'\nlisten.password_file = 'secret'\n[tls]\n\
         ca_file = 'certs/ca.crt'\n\
         cert_file = 'certs/node-local-1.crt'\nkey_file = 'certs/node-local-1.key'\n",
    );
    let server = Server::start(workspace.0.path()).await.unwrap();
    let node = format!("name = 'local-1'\ngrpc = '{}'\nresp = '{}'", server.grpc, server.resp);
    let file = format!("replication = {{ local = 1 }}\n[[node]]\ndatacenter = 'local'\n{node}");
    workspace.write("cluster.toml", &file);
    let run = "run test.toml --cluster cluster.toml --tls-ca certs/ca.crt --password-file secret";
    let ended = workspace.chaos(&Vec::from_iter(run.split(' ')));
    assert_eq!(ended.code, 0, "{}", ended.text);
}

#[test]
fn a_users_merge_function_is_tested_in_both_modes() {
    let table = "[[table]]\nname = 't'\nmerge = { function = 'f.wat', samples = 'samples' }\n";
    let workspace = Workspace::with_scenario(&format!("mix = {{ merge-commands = 1 }}\n{table}"));
    fs::create_dir(workspace.0.path().join("samples")).unwrap();
    for (number, sample) in ["1 Oslo", "2 Bern", "2 Rome", "3 Lima", "3 Kyiv"].iter().enumerate() {
        workspace.write(&format!("samples/{number}"), sample);
    }
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/merge");
    let simulate = ["sim", "--scenario", "test.toml", "--until", "500ms"];
    workspace.write("f.wat", &fs::read_to_string(examples.join("newest.wat")).unwrap());
    let ended = workspace.chaos(&simulate);
    assert!(ended.code == 0 && ended.answer["checked"]["visibility"]["times"].as_u64() > Some(0));
    let ended = workspace.chaos(&["run", "test.toml"]);
    assert_eq!(ended.check("visibility", "t")["verdict"], "pass", "{}", ended.text);

    workspace.write("f.wat", &fs::read_to_string(examples.join("newest-wrong.wat")).unwrap());
    let ended = workspace.chaos(&simulate);
    assert!(ended.code == 1 && ended.text.contains("visibility"), "{}", ended.text);
}

#[test]
fn a_scenario_can_name_a_script_with_its_own_samples() {
    let table = "[[table]]\nname = 't'\nmerge = { function = 'order.js' }\n";
    let workspace = Workspace::with_scenario(&format!("mix = {{ merge-commands = 1 }}\n{table}"));
    workspace.write("order.js", include_str!("../../../examples/merge/order.js"));
    let ended = workspace.chaos(&["sim", "--scenario", "test.toml", "--until", "500ms"]);
    assert_eq!(ended.code, 0, "{}", ended.text);
    assert!(ended.answer["checked"]["visibility"]["times"].as_u64() > Some(0), "{}", ended.text);
}

#[tokio::test]
async fn dev_shows_link_faults_until_they_are_healed() {
    let cluster = Cluster::start("two-dc-uneven").await.unwrap();
    let dev = |arguments: &[&str]| cluster.meridian(&[&["dev"], arguments].concat()).unwrap();
    dev(&["slow", "main", "spare", "--by", "70ms", "--one-way"]);
    dev(&["lossy", "main/@a", "spare", "--percent", "5"]);
    dev(&["narrow", "spare-1", "main", "--bytes-per-second", "100000"]);
    dev(&["partition", "main-1", "spare-2", "--flap", "1s"]);
    dev(&["reset", "main", "*"]);
    let faults = [
        "main -> spare slow (by 70ms, ± 0s)",
        "main-1,main-2 <-> spare lossy (50000 ppm)",
        "spare-1 <-> main narrow (100000 B/s)",
        "main-1 <-> spare-2 cut (flapping)",
    ];
    assert_eq!(dev(&["status"])["faults"], Value::from(faults.to_vec()));
    dev(&["heal", "--wait"]);
    assert_eq!(dev(&["status"])["faults"], Value::Array(Vec::new()));
}
