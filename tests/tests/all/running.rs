//! What a service manager relies on: signals, probes, secret files and private data.

use std::fs::{self, Permissions};
use std::future::ready;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use meridian_tests::sockets::{http, resp};
use meridian_tests::{Cluster, Server, eventually};
use rustix::process::{Pid, Signal, kill_process};

const SECRET: &str = "cluster.secret = '0123456789abcdef'\n";

fn configure(folder: &Path, text: &str) {
    fs::write(folder.join("node.toml"), text).unwrap();
}

fn hang_up(server: &Server) {
    kill_process(Pid::from_child(&server.process), Signal::HUP).unwrap();
}

/// The files and directories that other users may access.
fn open_to_others(path: &Path) -> Vec<PathBuf> {
    let inside = fs::read_dir(path).into_iter().flatten();
    let mut found: Vec<_> = inside.flat_map(|it| open_to_others(&it.unwrap().path())).collect();
    let is_open = fs::metadata(path).is_ok_and(|it| it.permissions().mode() & 0o007 != 0);
    found.extend(is_open.then(|| path.to_owned()));
    found
}

#[tokio::test]
async fn sighup_reloads_the_log_level_and_names_the_keys_that_need_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    configure(folder.path(), SECRET);
    let server = Server::start(folder.path()).await.unwrap();

    configure(folder.path(), &format!("{SECRET}telemetry.level = 'verbose'"));
    hang_up(&server);
    let refusal = server.logged("cannot reload").await.unwrap();
    assert!(refusal.contains("node.toml:2: `telemetry.level`"), "{refusal}");

    let other = SECRET.replace('0', "x");
    configure(folder.path(), &format!("{other}telemetry.level = 'warning'\ngc.interval_s = 5"));
    hang_up(&server);
    let warning = server.logged("need a restart").await.unwrap();
    assert!(warning.contains(r#""keys":"cluster.secret, gc.interval_s""#), "{warning}");
    assert!(!server.log().contains("reloaded the configuration"), "that line has the level info");

    configure(folder.path(), SECRET);
    hang_up(&server);
    server.logged("reloaded the configuration").await.unwrap();
    assert_eq!(resp(&server.resp, &["SET", "k", "v"]).unwrap(), "+OK");
    assert!(server.stop().unwrap().success());
}

#[tokio::test]
async fn sighup_replaces_the_password_but_never_removes_it() {
    let folder = tempfile::tempdir().unwrap();
    let set_password = |text: &str| fs::write(folder.path().join("password"), text).unwrap();
    set_password("the first long password\n");
    configure(folder.path(), &format!("{SECRET}listen.password_file = 'password'"));
    let server = Server::start(folder.path()).await.unwrap();
    let accepts = |password| resp(&server.resp, &["AUTH", password]).unwrap() == "+OK";
    assert!(accepts("the first long password"));

    set_password("the second long password\n");
    hang_up(&server);
    server.logged("reloaded the configuration").await.unwrap();
    assert!(accepts("the second long password") && !accepts("the first long password"));

    configure(folder.path(), SECRET);
    hang_up(&server);
    let warning = server.logged("need a restart").await.unwrap();
    assert!(warning.contains(r#""keys":"listen.password, listen.password_file""#), "{warning}");
    assert!(resp(&server.resp, &["GET", "k"]).unwrap().starts_with("-NOAUTH"));
}

#[tokio::test]
async fn data_is_private_even_if_an_earlier_release_left_it_open() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("meridian-data");
    configure(folder.path(), SECRET);
    let server = Server::start(folder.path()).await.unwrap();
    assert_eq!(resp(&server.resp, &["SET", "k", "v"]).unwrap(), "+OK");
    assert_eq!(http(&server.rest, "POST /v1/flush", "").unwrap().0, 200);
    assert!(server.stop().unwrap().success());
    assert_eq!(open_to_others(&data), [] as [PathBuf; 0]);

    for name in ["data", "meta"] {
        fs::set_permissions(data.join(name), Permissions::from_mode(0o755)).unwrap();
    }
    let _server = Server::start(folder.path()).await.unwrap();
    assert_eq!(open_to_others(&data), [] as [PathBuf; 0]);
}

#[tokio::test]
async fn a_node_is_ready_only_while_it_reaches_a_local_quorum() {
    let cluster = Cluster::start_with("three-node", &["listen.password=a long password"]);
    let cluster = cluster.await.unwrap();
    let rest = cluster.nodes().unwrap().remove(0).rest;
    let probe = |name| http(&rest, &format!("GET /health/{name}"), "").unwrap();
    let becomes =
        |status| eventually("readiness changes", move || ready(probe("ready").0 == status));
    becomes(200).await.unwrap();

    for node in ["local-2", "local-3"] {
        cluster.meridian(&["dev", "kill", node]).unwrap();
    }
    becomes(503).await.unwrap();
    // The data check fails first, while the last read probe is still cached.
    let has_reason = || probe("ready").2.contains("too few replicas answer reads at LOCAL_QUORUM");
    eventually("the read probe fails", || ready(has_reason())).await.unwrap();
    assert_eq!(probe("live").0, 200);

    cluster.meridian(&["dev", "start", "local-2"]).unwrap();
    becomes(200).await.unwrap();
}

#[tokio::test]
async fn a_wiped_node_is_ready_only_when_the_next_one_can_stop() -> anyhow::Result<()> {
    let cluster = Cluster::start("three-node").await?;
    let (nodes, rows) = (cluster.nodes()?, cluster.folder().join("rows"));
    fs::write(&rows, String::from_iter((0..5_000).map(|id| format!("{{\"id\":{id}}}\n"))))?;
    cluster.meridian(&["import", rows.to_str().unwrap(), "--table", "app.t", "--key", "id"])?;
    cluster.meridian(&["dev", "kill", "local-3"])?;
    fs::remove_dir_all(cluster.folder().join("local-3/data"))?;
    cluster.meridian(&["dev", "start", "local-3"])?;
    let is_ready =
        async || http(&nodes[2].rest, "GET /health/ready", "").is_ok_and(|it| it.0 == 200);
    eventually("the wiped node is ready", is_ready).await?;
    cluster.meridian(&["dev", "kill", "local-2"])?;
    for id in 0..100 {
        let (status, _, body) =
            http(&nodes[0].rest, &format!("GET /v1/kv/app/t/{id}?timeout=30s"), "")?;
        assert_eq!(status, 200, "{body}");
    }
    Ok(())
}

#[tokio::test]
async fn bench_counts_one_failure_in_the_singular() {
    let folder = tempfile::tempdir().unwrap();
    configure(folder.path(), &format!("{SECRET}limits.key_bytes = 1"));
    let server = Server::start(folder.path()).await.unwrap();
    let bench = format!("bench --address {} --clients 1 --requests 1 --warmup 1ms", server.resp);
    crate::tls::expect(folder.path(), &bench, 1, "error: 1 request failed");
}
