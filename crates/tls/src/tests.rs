use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use rustls::pki_types::UnixTime;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use crate::configs::{Configs, Files};
use crate::*;

type Handshake = Result<Stream<DuplexStream>, HandshakeError>;

struct Ca(Authority, TempDir);

impl Ca {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self(Authority::open_or_create(dir.path()).unwrap(), dir)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.1.path().join(name)
    }

    fn write(&self, name: &str, issued: Result<Issued, TlsError>) -> (PathBuf, PathBuf) {
        let (cert, key) = (self.path(&format!("{name}.crt")), self.path(&format!("{name}.key")));
        issued.unwrap().write(&cert, &key).unwrap();
        (cert, key)
    }

    fn node(&self, name: &str) -> NodeTlsOptions {
        let hosts = ["db.example".to_owned()];
        let (cert, key) = self.write(name, self.0.issue_node(name, &hosts, CERTIFICATE_VALIDITY));
        NodeTlsOptions::new(name, cert, key, Some(self.path("ca.crt")))
    }

    fn trusted(&self) -> TlsOptions {
        TlsOptions::default().with_ca_file(self.path("ca.crt"))
    }

    fn client(&self) -> TlsOptions {
        let (cert, key) = self.write("app", self.0.issue_client("app", CERTIFICATE_VALIDITY));
        self.trusted().with_certificate(cert, key)
    }
}

fn load(options: &NodeTlsOptions) -> NodeTls {
    NodeTls::load(options).unwrap()
}

fn error<T, E: ToString>(result: Result<T, E>) -> String {
    result.err().unwrap().to_string()
}

async fn link(from: &NodeTls, to: &NodeTls) -> (Handshake, Handshake) {
    let (near, far) = duplex(1 << 16);
    tokio::join!(from.connect_peer(near), to.accept_peer(far))
}

async fn call(client: &TlsOptions, address: &str, node: &NodeTls) -> (Handshake, Handshake) {
    let (near, far) = duplex(4 << 10);
    let connector = Connector::new(client, None).unwrap();
    tokio::join!(connector.connect(address, near), node.accept_client(far))
}

#[tokio::test]
async fn nodes_learn_each_others_names_and_refuse_other_certificates() {
    let (ca, other) = (Ca::new(), Ca::new());
    let (a, b) = (load(&ca.node("a")), load(&ca.node("b")));
    let (dialed, accepted) = link(&a, &b).await;
    assert_eq!(dialed.unwrap().peer_nodes().unwrap().as_slice(), ["b"]);
    assert_eq!(accepted.unwrap().peer_nodes().unwrap().as_slice(), ["a"]);

    // It trusts both CAs, so only the other side can refuse.
    let foreign = other.node("a");
    fs::write(other.path("ca.crt"), [other.0.certificate_pem(), ca.0.certificate_pem()].concat())
        .unwrap();
    let foreign = load(&foreign);
    assert!(error(link(&foreign, &b).await.1).contains("not signed by a trusted CA"));
    assert!(error(link(&b, &foreign).await.0).contains("not signed by a trusted CA"));
    for (node, why) in [(&b, "not signed by a trusted CA"), (&foreign, "does not trust the CA")] {
        let refusals = node.status().refusals;
        assert!(matches!(&refusals[..], [(Remote::Node, it)] if it.contains(why)), "{refusals:?}");
    }

    for (client, why) in [(ca.client(), "does not name a node"), (ca.trusted(), "no certificates")]
    {
        let (near, far) = duplex(1 << 16);
        let connector = Connector::new(&client, None).unwrap();
        let (_, accepted) =
            tokio::join!(connector.connect("localhost:1", near), b.accept_peer(far));
        assert!(error(accepted).contains(why));
    }
}

#[tokio::test]
async fn plaintext_peers_are_accepted_only_while_tls_is_optional() {
    let ca = Ca::new();
    for mode in [Mode::Off, Mode::Optional, Mode::Required] {
        let mut node = ca.node("a");
        node.internode = mode;
        let (mut near, far) = duplex(64);
        near.write_all(b"PRI").await.unwrap();
        drop(near);
        match load(&node).accept_peer(far).await {
            Ok(mut stream) => {
                let mut read = String::new();
                stream.read_to_string(&mut read).await.unwrap();
                assert_eq!((read.as_str(), mode == Mode::Required), ("PRI", false));
            }
            Err(error) => {
                assert!(matches!((error, mode), (HandshakeError::NotTls, Mode::Required)))
            }
        }
    }
}

#[tokio::test]
async fn clients_check_the_host_and_nodes_check_client_certificates() {
    let ca = Ca::new();
    let mut options = ca.node("a");
    let node = load(&options);
    for address in ["db.example:1", "127.0.0.1:1", "[::1]:1"] {
        assert!(call(&ca.trusted(), address, &node).await.0.unwrap().is_tls());
    }
    assert!(error(call(&ca.trusted(), "10.0.0.1:1", &node).await.0).contains("not valid for name"));
    assert!(
        call(&ca.trusted().with_server_name("db.example"), "10.0.0.1:1", &node).await.0.is_ok()
    );
    assert!(error(call(&Ca::new().trusted(), "localhost:1", &node).await.0).contains("trusted CA"));

    options.require_client_cert = true;
    let node = load(&options);
    assert!(call(&ca.client(), "localhost:1", &node).await.1.is_ok());
    let (client, server) = call(&ca.trusted(), "localhost:1", &node).await;
    assert!(server.is_err());
    let refusal = client.unwrap().read_u8().await.map_err(HandshakeError::from);
    assert_eq!(error(refusal), "the server requires a client certificate");
}

#[tokio::test]
async fn written_data_is_sent_while_the_writer_waits_in_a_read() {
    let ca = Ca::new();
    let (client, server) = call(&ca.trusted(), "localhost:1", &load(&ca.node("a"))).await;
    let (mut client, mut server) = (client.unwrap(), server.unwrap());
    // More than the socket holds, and less than rustls buffers.
    let reply = vec![7; 32 << 10];
    server.write_all(&reply).await.unwrap();
    let read_and_leave = async move { client.read_exact(&mut vec![0; 32 << 10]).await };
    let mut rest = Vec::new();
    let both = async { tokio::join!(read_and_leave, server.read_to_end(&mut rest)) };
    let (read, end) = tokio::time::timeout(Duration::from_secs(60), both).await.unwrap();
    assert_eq!((read.unwrap(), end.unwrap()), (reply.len(), 0));
}

#[tokio::test]
async fn a_reload_takes_good_files_and_keeps_the_old_ones_otherwise() {
    let (ca, next) = (Ca::new(), Ca::new());
    let options = ca.node("a");
    let node = load(&options);
    assert!(!node.reload().unwrap());
    let (cert, key) = (&options.cert_file, &options.key_file);
    let issue = |ca: &Ca, name| ca.0.issue_node(name, &[], CERTIFICATE_VALIDITY).unwrap();
    let damages: [(&dyn Fn(), &str); 5] = [
        (&|| fs::write(cert, "-----BEGIN CERTIFICATE-----\nMII").unwrap(), "truncated"),
        (&|| fs::remove_file(cert).unwrap(), "cannot read"),
        (&|| issue(&ca, "a").write(cert, &ca.path("other.key")).unwrap(), "not the key of"),
        (&|| issue(&ca, "b").write(cert, key).unwrap(), "not a certificate of node a"),
        (&|| issue(&next, "a").write(cert, key).unwrap(), "not signed by a trusted CA"),
    ];
    let trusted = ca.trusted();
    for (damage, why) in damages {
        damage();
        assert!(error(node.reload()).contains(why), "{why}");
        assert!(node.status().reload_error.unwrap().contains(why));
        assert!(call(&trusted, "localhost:1", &node).await.0.is_ok());
    }
    let connector = Connector::new(&trusted, None).unwrap();
    fs::write(ca.path("ca.crt"), next.0.certificate_pem()).unwrap();
    assert!(node.reload().unwrap());
    assert_eq!(node.status().reload_error, None);
    let (near, far) = duplex(1 << 16);
    let (client, _) = tokio::join!(connector.connect("localhost:1", near), node.accept_client(far));
    assert!(client.is_ok(), "the client has also read the new CA file");
}

#[test]
fn the_authority_protects_keys_and_checks_its_input() {
    let ca = Ca::new();
    let options = ca.node("a");
    for key in [ca.path("ca.key"), options.key_file] {
        assert_eq!(fs::metadata(key).unwrap().permissions().mode() & 0o777, 0o600);
    }
    let [info] = &CertificateInfo::read(&options.cert_file).unwrap()[..] else { panic!() };
    assert_eq!(info.hosts, ["db.example", "localhost", "127.0.0.1", "::1"]);
    assert!(error(Authority::create(ca.1.path(), CA_VALIDITY)).contains("already exists"));
    assert!(error(ca.0.issue_client("../x", CA_VALIDITY)).contains("invalid name"));
    assert!(error(ca.0.issue_node("a", &["a:1".into()], CA_VALIDITY)).contains("invalid host"));
    assert!(error(ca.0.issue_client("x", Duration::MAX)).contains("at most"));
    let (long, _) = ca.write("long", ca.0.issue_client("long", 2 * CA_VALIDITY));
    let end = |path: PathBuf| CertificateInfo::read(&path).unwrap()[0].not_after;
    assert_eq!(end(long), end(ca.path("ca.crt")));
}

#[tokio::test]
async fn open_connections_survive_a_renewal_and_end_when_their_ca_is_removed() {
    let (ca, next) = (Ca::new(), Ca::new());
    let mut options = ca.node("a");
    options.require_client_cert = true;
    let (a, b) = (load(&options), load(&ca.node("b")));
    let (dialed, _b_accepted) = link(&a, &b).await;
    let (_b_dialed, accepted) = link(&b, &a).await;
    let (_client, served) = call(&ca.client(), "localhost:1", &a).await;
    let mut streams = [dialed, accepted, served].map(Result::unwrap);

    ca.write("a", next.0.issue_node("a", &[], CERTIFICATE_VALIDITY));
    let both = [ca.0.certificate_pem(), next.0.certificate_pem()].concat();
    for (trusted, stays) in [(both.as_str(), true), (next.0.certificate_pem(), false)] {
        fs::write(ca.path("ca.crt"), trusted).unwrap();
        assert!(a.reload().unwrap());
        for stream in &mut streams {
            assert_eq!(stream.write_u8(1).await.is_ok(), stays);
        }
    }
    assert!(error(streams[0].read_u8().await).contains("no longer accepted"));
}

#[test]
fn expiry_ends_the_connections_of_clients_and_nodes() {
    let ca = Ca::new();
    let options = ca.node("a");
    let load = || Arc::new(Configs::new(Files::read(&options).unwrap(), &options).unwrap());
    let chain = pem::PemFile::read(&options.cert_file).unwrap().certificates().unwrap();
    let (open, configs) = (connections::Connections::default(), load());
    let mut both =
        [Remote::Client, Remote::Node].map(|it| open.add(it, chain.clone(), configs.clone()));
    let later = Duration::from_secs(UnixTime::now().as_secs()) + 2 * CERTIFICATE_VALIDITY;
    for configs in [configs, load()] {
        open.verify(&configs, UnixTime::since_unix_epoch(later));
        let cx = &mut Context::from_waker(Waker::noop());
        assert_eq!(both.each_mut().map(|it| it.check(cx).is_ok()), [false, false]);
    }
}

#[tokio::test]
async fn a_renewed_node_reopens_its_expiring_links_one_at_a_time() {
    let ca = Ca::new();
    let options = ca.node("a");
    ca.write("a", ca.0.issue_node("a", &[], Duration::from_secs(1_800)));
    let (a, b) = (load(&options), load(&ca.node("b")));
    let ((dialed, _b_accepted), (_b_dialed, accepted)) = (link(&a, &b).await, link(&b, &a).await);
    let mut streams = vec![dialed.unwrap(), accepted.unwrap()];
    let open_after_reload = async |streams: &mut [Stream<DuplexStream>]| {
        a.reload().unwrap();
        let mut open = 0;
        for stream in streams {
            open += usize::from(stream.write_u8(1).await.is_ok());
        }
        open
    };
    assert_eq!(open_after_reload(&mut streams).await, 2);
    ca.node("a");
    assert_eq!(open_after_reload(&mut streams).await, 1);
    let (reopened, _b_accepted) = link(&a, &b).await;
    streams.push(reopened.unwrap());
    for _ in 0..2 {
        assert_eq!(open_after_reload(&mut streams).await, 1);
    }
}
