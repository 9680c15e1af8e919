use std::fs;
use std::path::PathBuf;

use meridian_topology::Shape;
use proptest::prelude::*;

use super::*;

const SECRET: &str = "0123456789abcdef0123";

fn file(text: &str) -> (tempfile::TempDir, Sources) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("node.toml");
    fs::write(&path, text).unwrap();
    (folder, Sources { file: Some(path), ..Sources::default() })
}

fn error(text: &str) -> String {
    let (folder, sources) = file(text);
    let error = Options::load(&sources).expect_err("must be refused").to_string();
    error.replace(&format!("{}/", folder.path().display()), "")
}

fn with_secret(rest: &str) -> String {
    format!("[cluster]\nsecret = \"{SECRET}\"\n{rest}")
}

fn three_node() -> String {
    with_secret(
        "topology = \"three-node\"\n[node]\nname = \"local-1\"\n[peers]\n\
         local-2 = \"10.0.0.2:5001\"\nlocal-3 = \"c.example.net:5001\"\n",
    )
}

#[test]
fn one_node_needs_a_secret_only() {
    let (_folder, sources) = file(&with_secret(""));
    let Loaded { options, .. } = Options::load(&sources).unwrap();
    assert_eq!(options.node.name, "local-1");
    assert_eq!(options.links.listen, None);
    assert_eq!(options.doors.resp, Some("127.0.0.1:7001".parse().unwrap()));
    assert_eq!(options.limits.sizes, meridian_types::Limits::DEFAULT);
    assert!(matches!(options.storage.sync, SyncPolicy::Every { writes: 1_000, .. }));
    assert_eq!(options.node.data_dir, PathBuf::from("meridian-data"));
}

#[test]
fn the_environment_wins_over_the_file_and_flags_over_both() {
    let (_folder, mut sources) = file(&with_secret("[limits]\nkey_bytes = 10\nvalue_bytes = 11\n"));
    let pair = |a: &str, b: &str| (a.to_owned(), b.to_owned());
    sources.environment = vec![
        pair("MERIDIAN_LIMITS__VALUE_BYTES", "22"),
        pair("MERIDIAN_LIMITS__BATCH_KEYS", "23"),
        pair("MERIDIAN_ADDRESS", "not a key: one underscore"),
        pair("PATH", "/bin"),
    ];
    sources.flags = vec![pair("limits.batch_keys", "33"), pair("listen.grpc", "off")];
    let Loaded { options, effective } = Options::load(&sources).unwrap();
    let sizes = options.limits.sizes;
    assert_eq!((sizes.key_bytes, sizes.value_bytes, sizes.batch_keys), (10, 22, 33));
    assert_eq!(options.doors.grpc, None);
    let of = |key: &str| effective.iter().find(|one| one.key == key).unwrap();
    assert!(matches!(&of("limits.key_bytes").origin, Origin::File { line: 4, .. }));
    assert_eq!(
        of("limits.value_bytes").origin,
        Origin::Environment("MERIDIAN_LIMITS__VALUE_BYTES".into())
    );
    assert_eq!(of("limits.batch_keys").origin, Origin::Flag);
    assert_eq!(of("limits.page_rows").origin, Origin::Default);
    assert_eq!(of("cluster.secret").value, "(hidden)");
}

#[test]
fn a_cluster_names_its_peers() {
    let (_folder, sources) = file(&three_node());
    let Loaded { options, effective } = Options::load(&sources).unwrap();
    let peers: Vec<_> = options.peers.values().map(String::as_str).collect();
    assert_eq!(peers, ["10.0.0.2:5001", "c.example.net:5001"]);
    assert_eq!(effective.last().unwrap().key, "peers.local-3");
    assert_eq!(options.links.listen, Some("127.0.0.1:5001".parse().unwrap()));
}

#[test]
fn a_peer_with_a_hyphen_is_set_from_the_environment() {
    let (_folder, mut sources) = file(&three_node());
    assert_eq!(keys::variable("peers.local-3"), "MERIDIAN_PEERS__LOCAL_3");
    let set = |n| (format!("MERIDIAN_PEERS__LOCAL_{n}"), format!("host{n}:5001"));
    sources.environment = vec![set(2), set(3)];
    let peers = Options::load(&sources).unwrap().options.peers;
    assert_eq!(Vec::from_iter(peers.into_values()), ["host2:5001", "host3:5001"]);
}

#[test]
fn errors_name_key_file_line_and_what_is_allowed() {
    check_errors(&[
        (
            with_secret("[storage]\nsync = \"sometimes\"\n"),
            "node.toml:4: `storage.sync` is \"sometimes\"; allowed: every, always, os",
        ),
        (
            with_secret("[storage]\nsync_writes = \"many\"\n"),
            "node.toml:4: `storage.sync_writes` is \"many\"; allowed: 1 to 10000000 writes",
        ),
        (
            with_secret("[storage]\nworkers = 0\n"),
            "node.toml:4: `storage.workers` is 0; allowed: 1 to 64 threads",
        ),
        (
            with_secret("[storage]\nworkers = -3\n"),
            "node.toml:4: `storage.workers` is -3; allowed: 1 to 64 threads",
        ),
        (
            with_secret("[storage]\nworkers = [1]\n"),
            "node.toml:4: `storage.workers` is not a string, integer or boolean; allowed: 1 to 64 \
             threads",
        ),
        (
            with_secret("[storage]\nfsync = true\n"),
            "node.toml:4: unknown key `storage.fsync`; valid keys in [storage]: sync, \
             sync_interval_ms, sync_writes, memory_mb, row_cache_mb, block_cache_mb, memtable_mb, \
             memtables_mb, wal_segment_mb, compaction_mb_per_s, workers",
        ),
        (
            with_secret("[disk]\nsize = 1\n"),
            "node.toml:4: unknown key `disk.size`; valid sections: node, cluster, internode, \
             listen, tls, storage, l2, replication, gc, verification, backup, health, telemetry, limits, peers",
        ),
        (
            "name = 1\n".to_owned(),
            "node.toml:1: unknown key `name`; valid sections: node, cluster, internode, listen, \
             tls, storage, l2, replication, gc, verification, backup, health, telemetry, limits, peers",
        ),
        (
            with_secret("[listen]\nresp = \"7001\"\n"),
            "node.toml:4: `listen.resp` is \"7001\"; allowed: IP:port, such as 127.0.0.1:7001, or off",
        ),
        (
            with_secret("[replication]\ndefault_consistency = \"MOST\"\n"),
            "node.toml:4: `replication.default_consistency` is \"MOST\"; allowed: ANY, ONE, \
             LOCAL_ONE, TWO, THREE, QUORUM, LOCAL_QUORUM, EACH_QUORUM, ALL",
        ),
    ]);
}

#[test]
fn errors_between_keys_name_both() {
    check_errors(&[
        (
            with_secret("[internode]\nkeep_alive_ms = 2000\n"),
            "default: `internode.down_after_ms` is 3000, but `internode.keep_alive_ms` is 2000; \
             down_after_ms must be at least twice that, so that one lost probe does not mark a \
             node down",
        ),
        (
            "[cluster]\nsecret = \"short\"\n".to_owned(),
            "node.toml:2: `cluster.secret` is (hidden), 5 characters long; allowed: at \
             least 16 characters",
        ),
        (
            "[cluster]\nsecret = word\n".to_owned(),
            "node.toml:2: string values must be quoted, expected literal string",
        ),
        (
            with_secret("topology = \"two-dc\"\n"),
            &format!("node.toml:3: `cluster.topology`: {}", Shape::named("two-dc").unwrap_err()),
        ),
        (
            with_secret("[node]\nname = \"us-1\"\n"),
            "node.toml:4: `node.name` is \"us-1\"; allowed: local-1",
        ),
        (
            three_node().replace("local-2", "local-9"),
            "node.toml:7: `peers.local-9` is \"10.0.0.2:5001\"; allowed: keys for local-1, \
             local-2, local-3",
        ),
        (
            three_node().replace("10.0.0.2:5001", "10.0.0.2"),
            "node.toml:7: `peers.local-2` is \"10.0.0.2\"; allowed: host:port",
        ),
        (
            three_node().replace("local-2 =", "local-1 =").replace("local-3 =", "# local-3 ="),
            "`cluster.seeds` is not set in node.toml; add seeds = [\"host:port\"] under [cluster], \
             with the internode addresses of a few nodes (or set MERIDIAN_CLUSTER__SEEDS in the \
             environment, or pass --set cluster.seeds=...)",
        ),
    ]);
}

fn check_errors(cases: &[(String, &str)]) {
    for (text, expected) in cases {
        assert_eq!(error(text), *expected);
    }
}

#[test]
fn what_is_missing_says_how_to_set_it() {
    let error = Options::load(&Sources::default()).unwrap_err().to_string();
    assert_eq!(
        error,
        "`cluster.secret` is not set; add secret = \"...\" under [cluster], identical on all \
         nodes; generate one with `head -c 32 /dev/urandom | base64` (or set \
         MERIDIAN_CLUSTER__SECRET in the environment, or pass --set cluster.secret=...)"
    );
}

#[test]
fn what_is_wrong_is_said_before_what_is_missing() {
    let wrong = error("[storage]\nsync = \"sometimes\"\n[cluster]\ntopology = \"three-dc\"\n");
    assert!(wrong.starts_with("node.toml:2: `storage.sync` is"), "{wrong}");
}

#[test]
fn an_open_listener_needs_a_password_or_the_explicit_word() {
    let open = "[listen]\nresp = \"0.0.0.0:7001\"\n";
    let refused = error(&with_secret(open));
    assert!(
        refused.starts_with(
            "node.toml:4: `listen.resp` is 0.0.0.0:7001, but that address is reachable from other \
             machines and no `listen.password` is set"
        ),
        "{refused}"
    );
    for more in ["password = \"p\"\n", "allow_open_listeners = true\n"] {
        let (_folder, sources) = file(&with_secret(&format!("{open}{more}")));
        Options::load(&sources).unwrap();
    }
    let links = three_node().replace("[peers]", "[internode]\nlisten = \"10.0.0.1:5001\"\n[peers]");
    assert!(error(&links).contains("`internode.listen` is 10.0.0.1:5001, but"));
}

#[test]
fn cluster_clients_are_told_an_address_that_leads_somewhere() {
    let doors = |more: &str| with_secret(&format!("[listen]\npassword = \"p\"\n{more}"));
    let everywhere = "resp_cluster = \"0.0.0.0:6001\"\n";
    let missing = error(&doors(everywhere));
    let text = "`listen.resp_cluster_announced` is not set in node.toml; `listen.resp_cluster` is a \
         wildcard address";
    assert!(missing.starts_with(text), "{missing}");
    let announced = |to: &str| doors(&format!("{everywhere}resp_cluster_announced = \"{to}\"\n"));
    let bad = error(&announced("10.0.0.1"));
    assert!(bad.ends_with("`listen.resp_cluster_announced` is \"10.0.0.1\"; allowed: host:port"));
    for (text, port) in [(announced("a.example.net:6001"), Some(6_001)), (doors(""), None)] {
        let (_folder, sources) = file(&text);
        let options = Options::load(&sources).unwrap().options;
        assert_eq!(options.doors.resp_cluster.map(|at| at.port()), port);
    }
}

#[test]
fn paths_in_a_file_are_seen_from_the_file() {
    let (folder, sources) =
        file(&with_secret("topology = \"mine.toml\"\n[node]\ndata_dir = \"here\"\n"));
    let missing = Options::load(&sources).unwrap_err().to_string();
    assert!(missing.contains("cannot read") && missing.ends_with("mine.toml"), "{missing}");
    fs::write(folder.path().join("mine.toml"), "name = \"x\"").unwrap();
    let bad = Options::load(&sources).unwrap_err().to_string();
    assert!(
        bad.contains("node.toml:3: `cluster.topology` (") && bad.contains("mine.toml)"),
        "{bad}"
    );
    let shape = "name = \"mine\"\nabout = \"\"\n[replication]\na = 1\n[[datacenters]]\nname = \
                 \"a\"\nnodes = [{ name = \"a-1\", rack = \"r\" }]\n";
    fs::write(folder.path().join("mine.toml"), shape).unwrap();
    let options = Options::load(&sources).unwrap().options;
    assert_eq!(options.node.data_dir, folder.path().join("here"));
    assert_eq!(options.cluster.shape.name(), "mine");
}

#[test]
fn the_extension_of_a_topology_file_matches_in_any_case() {
    let (_folder, sources) = file(&with_secret("topology = \"MINE.TOML\"\n"));
    let missing = Options::load(&sources).unwrap_err().to_string();
    assert!(missing.contains("cannot read the topology file"), "{missing}");
}

#[test]
fn a_shape_may_stand_in_the_file_itself() {
    let text = with_secret(
        "topology = \"\"\"\nname = \"mine\"\nabout = \"\"\n[replication]\na = 1\n[[datacenters]]\n\
         name = \"a\"\nnodes = [{ name = \"a-1\", rack = \"r\" }]\n\"\"\"\n",
    );
    let (_folder, sources) = file(&text);
    assert_eq!(Options::load(&sources).unwrap().options.node.name, "a-1");
}

#[test]
fn secrets_are_nowhere() {
    let (_folder, sources) = file(&with_secret("[listen]\npassword = \"hunter2hunter2\"\n"));
    let loaded = format!("{:?}", Options::load(&sources).unwrap());
    assert!(!loaded.contains(SECRET) && !loaded.contains("hunter2"), "{loaded}");
}

/// The typed sections and the table of keys are two lists of the same keys.
#[test]
fn the_table_of_keys_is_complete() {
    let raw = serde_json::to_value(raw::Raw::default()).unwrap();
    let mut typed: Vec<String> = Vec::new();
    for (section, keys) in raw.as_object().unwrap() {
        typed.extend(keys.as_object().unwrap().keys().map(|key| format!("{section}.{key}")));
    }
    let mut listed: Vec<String> = KEYS.iter().map(|key| key.path.to_owned()).collect();
    typed.sort();
    listed.sort();
    assert_eq!(typed, listed);
}

#[test]
fn the_reference_page_is_current() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/configuration.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(page, reference()).unwrap();
    }
    let written = fs::read_to_string(page).unwrap_or_default();
    assert!(
        written == reference(),
        "docs/reference/configuration.md is out of date; run `UPDATE_DOCS=1 cargo test -p \
         meridian-options --lib reference`"
    );
}

#[test]
fn the_example_of_the_reference_page_loads() {
    let page = reference();
    let (example, _) = page.split_once("```toml\n").unwrap().1.split_once("```").unwrap();
    let (_folder, sources) = file(example);
    assert_eq!(Options::load(&sources).unwrap().options.discovery.seeds.len(), 2);
}

/// Sets keys through the file, the environment and flags in turn; returns the three results.
fn in_each_layer(keys: &[(&str, &str)]) -> [String; 3] {
    let text: String = keys.iter().map(|(key, value)| format!("{key} = {value:?}\n")).collect();
    let (_folder, from_file) = file(&text);
    let named = |name: fn(&str) -> String| {
        keys.iter().map(|(key, value)| (name(key), (*value).to_owned())).collect()
    };
    [
        from_file,
        Sources { environment: named(keys::variable), ..Sources::default() },
        Sources { flags: named(str::to_owned), ..Sources::default() },
    ]
    .map(|sources| match Options::load(&sources) {
        Ok(loaded) => format!("{:?}", loaded.options),
        Err(error) => error.to_string(),
    })
}

#[test]
fn every_layer_gives_the_same_options() {
    let [file, environment, flags] = in_each_layer(&[
        ("cluster.secret", SECRET),
        ("node.name", "local-4"),
        ("peers.local-1", "a:1"),
        ("peers.local-2", "b:1"),
        ("peers.local-3", "c:1"),
        ("listen.resp", "127.0.0.1:7777"),
        ("internode.listen", "127.0.0.1:5555"),
        ("gc.interval_s", "77"),
        ("cluster.topology", "three-node"),
        ("node.join_as", "local/rack-9/44"),
    ]);
    for part in [":7777", ":5555", "77s", "three-node", "rack-9"] {
        for options in [&file, &environment, &flags] {
            assert!(options.contains(part), "{part}: {options}");
        }
    }
}

#[test]
fn every_layer_refuses_an_unknown_name_and_lists_the_valid_ones() {
    for (key, valid) in [("doors.resp", "listen"), ("node.joins", "join_as")] {
        for error in in_each_layer(&[("cluster.secret", SECRET), (key, "x")]) {
            assert!(error.contains(&format!("unknown key `{key}`")), "{error}");
            assert!(error.contains(valid), "{error}");
        }
    }
}

#[test]
fn errors_quote_the_key_and_hide_a_password() {
    assert!(error("[listen]\nresp = \"x\"").starts_with("node.toml:2: `listen.resp` is \"x\""));
    assert!(error("[listen]\npassword = []").contains("`listen.password` is (hidden)"));
    assert!(
        error("[listen]\nx = 1").contains("unknown key `listen.x`; valid keys in [listen]: resp")
    );
}

proptest! {
    #[test]
    fn arbitrary_files_are_options_or_an_error(text in "(\\[(node|listen|cluster|peers)\\]\n)?\\PC{0,60}\n?[a-z.]{0,9} ?= ?\\PC{0,20}") {
        let (_folder, sources) = file(&text);
        let _ = Options::load(&sources);
    }
}

#[test]
fn a_key_limit_above_that_of_the_store_is_refused() {
    let limit = |bytes| file(&with_secret(&format!("[limits]\nkey_bytes = {bytes}")));
    let most = Options::load(&limit(4_096).1).unwrap().options.limits.sizes.key_bytes;
    assert_eq!(most, meridian_types::Limits::DEFAULT.key_bytes);
    let refused = Options::load(&limit(4_097).1).unwrap_err().to_string();
    assert!(refused.contains("`limits.key_bytes` is 4097; allowed: 1 to 4096"), "{refused}");
}
