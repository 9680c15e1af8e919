//! Follows "Enable TLS on a running cluster" in `docs/tls.md` while clients write.

use std::fs;
use std::io::{Write, stdout};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use meridian_tests::release::items::register_functions;
use meridian_tests::release::{Load, Servers};
use meridian_tests::sockets::resp;
use meridian_tests::{Node, binary, older_binary};
use meridian_tls::{Connector, TlsOptions};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::tls::{expect, run};

/// The clients of the load speak plaintext to a tunnel. It connects with TLS once it is told to, and
/// then closes its older connections, as a reconfigured client would.
async fn tunnel(target: &str, tls: watch::Receiver<Option<Connector>>) -> Result<String> {
    let (listener, target) = (TcpListener::bind("127.0.0.1:0").await?, target.to_owned());
    let address = listener.local_addr()?.to_string();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (target, mut tls) = (target.clone(), tls.clone());
            let connector = tls.borrow_and_update().clone();
            tokio::spawn(async move {
                tokio::select! {
                    // The client sees a failure as a closed connection.
                    _ended = forward(client, &target, connector) => {}
                    _switched = tls.changed() => {}
                }
            });
        }
    });
    Ok(address)
}

async fn forward(mut client: TcpStream, target: &str, tls: Option<Connector>) -> Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    match tls {
        Some(tls) => {
            copy_bidirectional(&mut client, &mut tls.connect(target, server).await?).await?
        }
        None => copy_bidirectional(&mut client, &mut server).await?,
    };
    Ok(())
}

/// Replaces the `[tls]` section of a node's configuration.
fn configure(dir: &Path, name: &str, modes: &str) -> Result<()> {
    let file = dir.join(format!("{name}.toml"));
    let text = fs::read_to_string(&file)?;
    let base = text.split("[tls]").next().unwrap_or_default();
    let files = format!("cert_file = 'certs/node-{name}.crt'\nkey_file = 'certs/node-{name}.key'");
    Ok(fs::write(file, format!("{base}[tls]\n{files}\nca_file = 'certs/ca.crt'\n{modes}\n"))?)
}

async fn restart_each(servers: &mut Servers, load: &Load, modes: &str) -> Result<()> {
    for (index, Node { name, .. }) in servers.nodes.clone().iter().enumerate() {
        configure(servers.folder(), name, modes)?;
        servers.stop(index).await?;
        load.wait_for_writes_without(index).await?;
        servers.start(&binary()?).await?;
    }
    load.wait_for_every_item().await
}

/// `tests/release/upgrade` runs this test with the release as the older binary.
#[tokio::test(flavor = "multi_thread")]
async fn a_plaintext_cluster_gets_mutual_tls_by_rolling_restarts_under_load() -> Result<()> {
    let mut servers = Servers::configure("", None)?;
    migrate(&mut servers).await.with_context(|| servers.logs())
}

async fn migrate(servers: &mut Servers) -> Result<()> {
    let (dir, direct) = (servers.folder().to_owned(), servers.nodes.clone());
    let (switch, tls) = watch::channel(None);
    for Node { resp, rest, grpc, .. } in &mut servers.nodes {
        for address in [resp, rest, grpc] {
            *address = tunnel(address, tls.clone()).await?;
        }
    }
    servers.start(&older_binary()?).await?;
    register_functions(&older_binary()?, &direct[0])?;
    let load = Load::start(&servers.nodes, "load").await?;
    load.wait_for_every_item().await?;

    expect(&dir, "cert ca --dir certs", 0, "");
    for Node { name, .. } in &direct {
        expect(&dir, &format!("cert node {name} --host 127.0.0.1 --dir certs"), 0, "");
    }
    let doctor = format!("doctor --json --address {} --tls-ca certs/ca.crt", direct[0].grpc);
    expect(&dir, &doctor, 3, "does not use TLS");
    restart_each(servers, &load, "internode = 'optional'\nclients = 'optional'").await?;
    let findings = run(&dir, &doctor).1;
    for finding in ["tls.internode is optional", "tls.clients is optional"] {
        ensure!(findings.contains(finding) && !findings.contains("handshake"), findings);
    }

    let options = TlsOptions::default().with_ca_file(dir.join("certs/ca.crt"));
    switch.send(Some(Connector::new(&options, None)?))?;
    restart_each(servers, &load, "").await?;
    let findings = run(&dir, &doctor).1;
    ensure!(!findings.contains("is optional") && !findings.contains("handshake"), findings);
    for node in &direct {
        ensure!(resp(&node.resp, &["PING"])?.contains("requires TLS"), "{}", node.name);
    }
    let verified = load.stop_and_check_all().await?;
    writeln!(stdout(), "enabled TLS; verified all {verified} acknowledged writes")?;
    Ok(())
}
