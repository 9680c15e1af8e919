//! Checks that changing any configuration key changes the settings that a subsystem is started with.
//! A key that is parsed and then dropped fails this test.

use meridian_options::{Default, KEYS, Key, Kind, Options, Sources};

use crate::server::{doors_options, node_options, pipeline_order, start_settings};

const PEERS: &str = "cluster.topology=three-node node.name=local-1 \
    peers.local-1=a:1 peers.local-2=b:1 peers.local-3=c:1";
const JOINING: &str =
    "cluster.topology=one-node node.name=new node.join_as=local/a/8 peers.local-1=a:1";
const SEEDED: &str = "node.name=new node.datacenter=a node.rack=a cluster.seeds=seed:1";
const TLS: &str = "tls.cert_file=c tls.key_file=k tls.ca_file=a";
const OPEN_CLIENTS: &str = "listen.rest=10.0.0.1:1";
const OPEN_INTERNODE: &str = "cluster.topology=one-node internode.listen=10.0.0.1:1";

const TOPOLOGY: &str = "name = 'x'\nabout = 'x'\nreplication = { x = 1 }\n\
    datacenters = [{ name = 'x', nodes = [{ name = 'x', rack = 'x' }] }]";

/// The settings of all subsystems, as text.
fn settings(context: &str, change: Option<(&str, &str)>) -> Result<String, String> {
    let load = |flags: Vec<(&str, &str)>| {
        let flags = flags.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        let environment = vec![("MERIDIAN_CLUSTER__SECRET".into(), "0123456789abcdef".into())];
        Options::load(&Sources { file: None, environment, flags }).map_err(|it| it.to_string())
    };
    let context = context.split_whitespace().filter_map(|setting| setting.split_once('='));
    let loaded = load(context.chain(change).collect())?;
    let options = &loaded.options;
    let translated = (
        node_options(options).unwrap(),
        doors_options(options),
        pipeline_order(&loaded),
        loaded.keyspace_events(),
    );
    // The L2 options hide their password when they are printed.
    let direct = (options.node.worker_threads, start_settings(options), &options.l2.redis_password);
    // These sections count only as translated. The others, such as `tls`, are handed over whole.
    let Options {
        node,
        cluster,
        peers,
        links,
        doors,
        storage,
        replication,
        forgetting,
        verification,
        limits,
        ..
    } = load(Vec::new())?.options;
    let whole = Options {
        node,
        cluster,
        peers,
        links,
        doors,
        storage,
        replication,
        forgetting,
        verification,
        limits,
        ..options.clone()
    };
    Ok(format!("{translated:?} {direct:?} {whole:?}"))
}

/// The other settings that a key needs in order to matter.
fn context(key: &str) -> &'static str {
    match key {
        "node.name" => PEERS,
        "node.join_as" => JOINING,
        "node.datacenter" | "node.rack" | "cluster.seeds" | "internode.advertise" => SEEDED,
        "listen.allow_unauthenticated" | "listen.allow_open_listeners" => OPEN_CLIENTS,
        "internode.allow_unauthenticated" => OPEN_INTERNODE,
        _ if key.starts_with("tls.") => TLS,
        _ => "",
    }
}

/// A valid value that is not the default.
fn other_value(key: &Key, secret_file: &str) -> String {
    match (key.path, key.kind, key.default) {
        ("node.name", ..) => "local-2".to_owned(),
        ("node.join_as", ..) => "local/a/9".to_owned(),
        ("cluster.topology", ..) => TOPOLOGY.to_owned(),
        ("listen.resp_keyspace_events", ..) => "Ex".to_owned(),
        ("telemetry.level", ..) => "debug".to_owned(),
        ("limits.key_bytes", ..) => "100".to_owned(),
        ("telemetry.otlp_endpoint", ..) => "http://127.0.0.1:1".to_owned(),
        ("cluster.seeds" | "listen.resp_cluster_announced" | "l2.redis" | "l2.memcached", ..)
        | (_, Kind::Address | Kind::Switchable, _) => "127.0.0.1:1".to_owned(),
        (_, Kind::Path, _) => secret_file.to_owned(),
        (_, Kind::Number { max, .. }, Default::Number(n)) => {
            (if n < max { n + 1 } else { n - 1 }).to_string()
        }
        (_, Kind::Number { .. }, Default::Unset) => "77".to_owned(),
        (_, Kind::Bool, Default::Bool(default)) => (!default).to_string(),
        (_, Kind::Word(words), default) => {
            words.iter().copied().find(|word| *word != default.to_string()).unwrap().to_owned()
        }
        _ => "another-rather-long-text".to_owned(),
    }
}

#[test]
fn every_key_reaches_its_subsystem() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "a secret from a file").unwrap();
    let secret_file = file.path().to_str().unwrap();
    let cases = KEYS.iter().map(|key| (key.path, context(key.path), other_value(key, secret_file)));
    let mut wrong = Vec::new();
    for (key, context, value) in cases.chain([("peers.local-2", PEERS, "other:1".to_owned())]) {
        let before = settings(context, None);
        assert!(before == settings(context, None), "the settings must print deterministically");
        // The effect of an opt-out is that a refused configuration is accepted.
        let is_opt_out = [OPEN_CLIENTS, OPEN_INTERNODE].contains(&context);
        match (before, settings(context, Some((key, &value)))) {
            (Err(_), Ok(_)) if is_opt_out => {}
            (Ok(before), Ok(after)) if before != after => {}
            (Ok(_), Ok(_)) => wrong.push(format!("{key} has no effect")),
            (_, Err(error)) | (Err(error), _) => wrong.push(format!("{key}: {error}")),
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
