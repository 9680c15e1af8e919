//! TLS with real processes: `dev --secure`, rotation and client certificates.

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use meridian_tests::sockets::{http, resp};
use meridian_tests::{PATIENCE, Server, binary, eventually};
use meridian_tls::{CertificateInfo, Connector, TlsOptions};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Runs a command line in a directory, and returns its exit code and all of its output.
pub(crate) fn run(dir: &Path, line: &str) -> (i32, String) {
    let mut command = Command::new(binary().unwrap());
    command.args(line.split(' ')).current_dir(dir).env("MERIDIAN_TIMEOUT", "1m");
    let output = command.stdin(Stdio::null()).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code().unwrap(), text)
}

#[track_caller]
pub(crate) fn expect(dir: &Path, line: &str, code: i32, text: &str) {
    let result = run(dir, line);
    assert!(result.0 == code && result.1.contains(text), "{line}: {result:?}");
}

async fn prints(dir: &Path, line: &str, text: &str) -> Result<()> {
    let printed = eventually(text, async || run(dir, line).1.contains(text)).await;
    printed.with_context(|| run(dir, line).1)
}

/// `meridian dev`, whose nodes stop when it is killed.
pub(crate) struct Dev(Child);

impl Dev {
    /// Returns it with the RESP, REST and gRPC addresses of the first node.
    pub(crate) async fn start(dir: &Path, flags: &str) -> Result<(Self, [String; 3])> {
        let log = File::create(dir.join("dev.log"))?;
        let mut command = Command::new(binary()?);
        command
            .args(["dev", "--secure", "--ports", "auto"])
            .args(flags.split(' '))
            .current_dir(dir);
        let dev = Self(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?);
        let ready = prints(dir, "dev status --json", r#""ready":true"#).await;
        ready.with_context(|| fs::read_to_string(dir.join("dev.log")).unwrap_or_default())?;
        let status: Value = serde_json::from_str(&run(dir, "dev status --json").1)?;
        let address = |protocol| status["nodes"][0][protocol].as_str().unwrap().to_owned();
        Ok((dev, ["resp", "rest", "grpc"].map(address)))
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secure_cluster_serves_every_protocol_and_rotates_its_ca() -> Result<()> {
    let home = tempfile::tempdir()?;
    let dir = home.path();
    let (_dev, [redis, rest, grpc]) = Dev::start(dir, "--topology three-node").await?;
    // Unfinished handshakes hold nobody up.
    let _stalled = [&redis, &rest, &grpc].map(|address| {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(&[0x16]).map(|()| stream).unwrap()
    });
    fs::write(dir.join("rows.jsonl"), "{\"id\":\"a\",\"city\":\"Bern\"}\n")?;
    expect(dir, "import rows.jsonl --table geo.cities --key id", 0, "");
    expect(dir, "get geo.cities a --consistency all", 0, "Bern");
    for protocol in ["resp --pipeline 4", "rest", "grpc"] {
        let load = "--clients 2 --requests 16 --keys 2 --value-bytes 300000 --warmup 1ms --json";
        expect(dir, &format!("bench --protocol {protocol} {load}"), 0, r#""errors":0"#);
    }

    assert!(resp(&redis, &["PING"])?.contains("requires TLS"));
    let (status, _, body) = http(&rest, "GET /health/live", "")?;
    assert_eq!((status, body.as_str()), (400, "this listener requires TLS\n"));
    expect(dir, &format!("bench --data elsewhere --address {redis}"), 1, "requires TLS");
    expect(dir, "status --data elsewhere", 3, "no development cluster is running in elsewhere");
    let status = |flags: &str| format!("status --data elsewhere --address {grpc}{flags}");
    expect(dir, &status(""), 3, "requires TLS; pass --tls-ca");
    expect(dir, "cert ca --dir new", 0, "new/ca.crt");
    expect(dir, &status(" --tls-ca new/ca.crt"), 3, "not signed by a trusted CA");
    expect(dir, "status --tls-server-name db.example", 3, "not valid for name");

    let certs = dir.join(".meridian-dev/certs");
    fs::write(certs.join("node-local-2.crt"), "damaged")?;
    prints(dir, "doctor --json", "the previous TLS certificates are still in use").await?;
    // One step instead of three, so the links are down until all nodes have the new files.
    for node in ["local-1", "local-2", "local-3"] {
        let valid_for = if node == "local-3" { "5d" } else { "365d" };
        expect(dir, &format!("cert node {node} --dir new --valid-for {valid_for}"), 0, "wrote");
    }
    expect(dir, "cert node local-1 --dir new", 1, "pass --force");
    expect(dir, "cert show new/node-local-1.crt --json", 0, r#""nodes":["local-1"]"#);
    for file in fs::read_dir(dir.join("new"))? {
        let file = file?;
        fs::copy(file.path(), certs.join(file.file_name()))?;
    }
    prints(dir, &status(" --tls-ca new/ca.crt"), "local-3").await?;
    prints(dir, "doctor --json", "node-local-3.crt expires at").await?;
    expect(dir, "dev kill local-2", 0, "");
    expect(dir, "dev start local-2", 0, "is up");
    prints(dir, "get geo.cities a --consistency all", "Bern").await?;
    expect(dir, "dev stop", 0, "all nodes stopped cleanly");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_can_require_a_client_certificate_and_a_password() -> Result<()> {
    let home = tempfile::tempdir()?;
    let dir = home.path();
    let flags = "--topology one-node --set tls.require_client_cert=true --set listen.password=a-long-password";
    let (_dev, [_, _, grpc]) = Dev::start(dir, flags).await?;
    fs::write(dir.join("password"), "a-long-password\n")?;
    expect(dir, "cert client app --dir .meridian-dev/certs", 0, "client-app.key");
    let certs = ".meridian-dev/certs";
    let put =
        format!("put redis.db0 k v --data elsewhere --address {grpc} --tls-ca {certs}/ca.crt");
    expect(dir, &put, 3, "the server requires a client certificate");
    let put = format!("{put} --tls-cert {certs}/client-app.crt --tls-key {certs}/client-app.key");
    expect(dir, &put, 1, "password");
    expect(dir, &format!("{put} --password-file password"), 0, "");
    let check = "config check --config .meridian-dev/local-1/node.toml --set tls.ca_file=password";
    let files = format!(
        "--set tls.cert_file={certs}/client-app.crt --set tls.key_file={certs}/client-app.key"
    );
    expect(dir, &format!("{check} {files}"), 1, "not a certificate of node local-1");
    expect(dir, "dev stop", 0, "all nodes stopped cleanly");
    Ok(())
}

/// Sends a request, and returns all that arrives until the node closes the connection.
async fn exchange(client: &Connector, address: &str, request: &str) -> Result<String> {
    let socket = tokio::net::TcpStream::connect(address).await?;
    let (mut stream, mut reply) = (client.connect(address, socket).await?, String::new());
    stream.write_all(request.as_bytes()).await?;
    let read = tokio::time::timeout(PATIENCE, stream.read_to_string(&mut reply)).await;
    read.context("the connection stays open")??;
    Ok(reply)
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_expiry_is_reported_and_ends_a_clients_access() -> Result<()> {
    let home = tempfile::tempdir()?;
    let dir = home.path();
    for what in ["ca --valid-for 9d", "node local-1 --valid-for 1d", "client ops"] {
        expect(dir, &format!("cert {what} --dir ."), 0, "");
    }
    let config = "cluster.secret = '0123456789abcdef'\n[tls]\nrequire_client_cert = true\n\
        cert_file = 'node-local-1.crt'\nkey_file = 'node-local-1.key'\nca_file = 'ca.crt'";
    fs::write(dir.join("node.toml"), config)?;
    let node = Server::start(dir).await?;
    let client = |name: &str| {
        let [cert, key] = ["crt", "key"].map(|it| dir.join(format!("client-{name}.{it}")));
        let options = TlsOptions::default().with_ca_file(dir.join("ca.crt"));
        Connector::new(&options.with_certificate(cert, key), None)
    };
    let get = async |path: &str| {
        exchange(&client("ops")?, &node.rest, &format!("GET {path} HTTP/1.0\r\n\r\n")).await
    };
    for (key, file) in [("cert_file", "node-local-1.crt"), ("ca_file", "ca.crt")] {
        let health = get("/health").await?;
        assert!(health.contains(&format!("{file} expires at")), "{health}");
        let at = CertificateInfo::read(&dir.join(file))?[0].not_after;
        let series = format!("certificate_expiry_timestamp_seconds{{file=\"{key}\"}} {at}\n");
        eventually(&series, async || get("/metrics").await.is_ok_and(|it| it.contains(&series)))
            .await?;
    }
    assert!(get("/health/ready").await?.contains(r#""ready":true"#));

    // On a busy machine, a certificate can expire before its first use.
    let mut seconds = [2, 8, 30].into_iter();
    let brief = loop {
        let seconds = seconds.next().context("no subscription began and ended")?;
        expect(dir, &format!("cert client brief --dir . --force --valid-for {seconds}s"), 0, "");
        let brief = client("brief")?;
        if exchange(&brief, &node.resp, "SUBSCRIBE news\r\n")
            .await
            .is_ok_and(|it| it.contains("news"))
        {
            break brief;
        }
    };
    // The connector resumes its session if the node lets it.
    assert!(exchange(&brief, &node.resp, "QUIT\r\n").await.is_err());
    let login = "--tls-ca ca.crt --tls-cert client-ops.crt --tls-key client-ops.key";
    let doctor = format!("doctor --json --address {} {login}", node.grpc);
    prints(dir, &doctor, "on a client port was refused: the certificate has expired").await
}
