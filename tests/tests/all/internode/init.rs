//! A cluster with mutual TLS that runs on the files of `meridian init` alone.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use meridian_tests::{binary, eventually};

use super::servers::{Server, host};

const TOPOLOGY: &str = "name = 'shop'\nabout = ''\nvnodes_per_node = 8\n[replication]\nus = 2\n\
    [[datacenters]]\nname = 'us'\nnodes = [{ name = 'us-1', rack = 'a' }, { name = 'us-2', rack = 'b' }]\n";

/// Runs a command in `folder`, and returns its output as the value or as the error.
fn meridian(folder: &Path, line: &str) -> Result<String> {
    let output = Command::new(binary()?).args(line.split(' ')).current_dir(folder).output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "{line}: {text}");
    Ok(text)
}

fn start(folder: &Path, node: &str, settings: &[String]) -> Result<Server> {
    let config = folder.join(format!("out/{node}/meridian.toml"));
    let config = ["--config", config.to_str().context("a UTF-8 path")?];
    let settings = settings.iter().flat_map(|setting| ["--set", setting]);
    let patience = ["--set", "cluster.seed_timeout_s=60"];
    Server::spawn(config.into_iter().chain(patience).chain(settings), Default::default())
}

#[test]
fn init_protects_secrets_and_never_overwrites() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (folder, out) = (folder.path(), folder.path().join("out"));
    let refusal = |line| meridian(folder, line).unwrap_err().to_string();
    for (line, expected) in [
        ("init out --topology three-node --host local-9=a", "unknown node"),
        ("init out --topology three-node --host local-1=a --host local-2=a", "the same address"),
        ("init out --topology three-node --host local-3=a/b", "a/b"),
        ("init out --topology three-node --seed nowhere", "cluster.seeds"),
        ("init out --add n --datacenter d --rack r", "a directory that `init` wrote"),
    ] {
        ensure!(refusal(line).contains(expected), "{}", refusal(line));
    }
    ensure!(fs::read_dir(&out)?.count() == 0, "a refused command left files behind");

    meridian(folder, "init out --topology three-node")?;
    let secrets = ["cluster.secret", "client.password", "ca.key", "local-2/node.key"];
    for name in secrets.into_iter().chain(["local-2/cluster.secret", "local-2/client.password"]) {
        ensure!(fs::metadata(out.join(name))?.permissions().mode() & 0o777 == 0o600, "{name}");
    }
    let contents = || secrets.map(|name| fs::read(out.join(name)).unwrap());
    let before = contents();
    for line in ["init out --topology three-node", "init out --add local-2 --datacenter d --rack r"]
    {
        ensure!(refusal(line).contains("already exists"), "{}", refusal(line));
    }
    ensure!(refusal("init out --add ../x --datacenter d --rack r").contains("invalid node name"));
    ensure!(contents() == before && !out.join("local-2/ca.key").exists());

    meridian(folder, "init plain --topology one-node --no-tls")?;
    for config in ["out/local-2", "plain/local-1"] {
        meridian(folder, &format!("config check --config {config}/meridian.toml"))?;
    }
    Ok(())
}

/// Follows "Replace the CA" in `docs/tls.md`.
#[test]
fn init_adds_a_node_after_the_ca_is_replaced() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (folder, out) = (folder.path(), folder.path().join("out"));
    meridian(folder, "init out --topology three-node")?;
    meridian(folder, "cert ca --dir new")?;
    for file in ["ca.crt", "ca.key"] {
        fs::copy(folder.join("new").join(file), out.join(file))?;
    }
    meridian(folder, "init out --add local-4 --datacenter local --rack a")?;
    ensure!(fs::read(out.join("local-4/ca.crt"))? == fs::read(folder.join("new/ca.crt"))?);
    meridian(folder, "config check --config out/local-4/meridian.toml").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secure_cluster_forms_grows_and_follows_a_move() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let folder = folder.path();
    fs::write(folder.join("shop.toml"), TOPOLOGY)?;
    let hosts = format!("--host us-1={} --host us-2={}", host(1), host(2));
    meridian(folder, &format!("init out --topology shop.toml --data-dir data {hosts}"))?;
    for (name, number) in [("eu-1", 3), ("eu-2", 4)] {
        let host = host(number);
        meridian(
            folder,
            &format!("init out --add {name} --datacenter eu --rack a --host {name}={host}"),
        )?;
    }
    let on = |number, line: &str| {
        let credentials = "--tls-ca out/ca.crt --password-file out/client.password --timeout 1m";
        meridian(folder, &format!("{line} --address {}:9001 {credentials}", host(number)))
    };
    let shows = async |number, line: &str, expected: &str| {
        let is_shown = async || on(number, line).is_ok_and(|text| text.contains(expected));
        eventually(expected, is_shown).await.with_context(|| format!("{:?}", on(number, line)))
    };
    let us_1 = start(folder, "us-1", &[])?;
    let _us_2 = start(folder, "us-2", &[])?;
    let eu_1 = start(folder, "eu-1", &[])?;
    shows(1, "status", "2 of 2 nodes alive").await.with_context(|| us_1.log())?;
    shows(1, "nodes", "waiting").await.with_context(|| eu_1.log())?;

    let error = on(1, "layout join eu-1 --commit").unwrap_err().to_string();
    ensure!(error.contains("--new-datacenter"), "{error}");
    on(1, "layout join eu-1 --new-datacenter --commit")?;
    shows(3, "status", "3 of 3 nodes alive").await.with_context(|| eu_1.log())?;

    // The secret alone does not admit a node, with no certificate or with one from another CA.
    meridian(folder, "init other --topology shop.toml")?;
    meridian(folder, "init other --add eu-2 --datacenter eu --rack a")?;
    let foreign =
        |key: &str, file: &str| format!("tls.{key}={}/other/eu-2/{file}", folder.display());
    let quick = "cluster.seed_timeout_s=1".to_owned();
    let plaintext = vec!["tls.internode=off".to_owned(), quick.clone()];
    let files = [("cert_file", "node.crt"), ("key_file", "node.key"), ("ca_file", "ca.crt")];
    let other_ca = files.map(|(key, file)| foreign(key, file)).into_iter().chain([quick]).collect();
    for (settings, expected) in [(plaintext, "no seed accepted"), (other_ca, "TLS handshake")] {
        let log = start(folder, "eu-2", &settings)?.fails().await?;
        ensure!(log.lines().last().is_some_and(|error| error.contains(expected)), "{log}");
    }
    ensure!(!on(1, "nodes")?.contains("eu-2"));
    let findings = format!("{:?}", on(1, "doctor --json"));
    ensure!(findings.contains("TLS handshake on the internode port was refused"), findings);

    eu_1.stop().await?;
    let moved = format!("{}:5001", host(5));
    let _eu_1 = start(folder, "eu-1", &[format!("internode.listen={moved}")])?;
    shows(2, "nodes", &moved).await?;
    shows(3, "status", "3 of 3 nodes alive").await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_founder_rebuilds_after_it_has_lost_its_disk() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (folder, [first, second]) = (folder.path(), [host(21), host(22)]);
    meridian(
        folder,
        &format!("init out --topology one-node --data-dir data --host local-1={first}"),
    )?;
    let add = "init out --add local-2 --datacenter local --rack a --host local-2=";
    meridian(folder, &format!("{add}{second}"))?;
    let run = |line: &str| {
        let credentials = "--tls-ca out/ca.crt --password-file out/client.password --timeout 1m";
        meridian(folder, &format!("{line} --address {first}:9001 {credentials}"))
    };
    let shows = async |line: &str, expected: &str| {
        let is_shown = async || run(line).is_ok_and(|text| text.contains(expected));
        eventually(expected, is_shown).await.with_context(|| format!("{:?}", run(line)))
    };
    let founder = start(folder, "local-1", &[])?;
    let newcomer = start(folder, "local-2", &[])?;
    shows("nodes", "waiting").await?;
    run("table create app.notes")?;
    run("put app.notes ann hello")?;
    run("backup create backups")?;
    run("layout join local-2 --commit --wait")?;

    drop(founder);
    fs::remove_dir_all(folder.join("out/local-1/data"))?;
    let founder = start(folder, "local-1", &[])?;
    shows("status", "of 2 nodes").await.with_context(|| founder.log())?;
    shows("get app.notes ann --consistency one", "hello").await?;
    shows("get app.notes ann --consistency all", "hello").await?;

    // No disk of the first backup is left, but its data is.
    shows("backup create backups", "").await?;
    run("restore backups --table app.notes --as app.copy")?;

    // While no member runs, it cannot know of them. Their return must destroy neither history.
    drop((founder, newcomer));
    fs::remove_dir_all(folder.join("out/local-1/data"))?;
    let founder = start(folder, "local-1", &[])?;
    shows("status", "1 of 1 node").await?;
    run("table create app.notes")?;
    run("put app.notes bob meanwhile")?;
    let _member = start(folder, "local-2", &[])?;
    let gives_way = async || founder.log().contains("began a new cluster");
    eventually("the founder notices its earlier cluster", gives_way).await?;
    ensure!(run("put app.notes eve late").is_err() && run("doctor").is_err());
    run("export app.notes meanwhile.jsonl --replicas remaining")?;

    drop(founder);
    fs::remove_dir_all(folder.join("out/local-1/data"))?;
    let _founder = start(folder, "local-1", &[])?;
    shows("get app.notes ann --consistency all", "hello").await?;
    shows("import meanwhile.jsonl --table app.notes", "").await?;
    shows("get app.notes bob --consistency all", "meanwhile").await
}
