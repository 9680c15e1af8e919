//! The certificates of a development cluster.

use std::path::{Path, PathBuf};

use anyhow::Result;
use meridian_tls::{Authority, CERTIFICATE_VALIDITY, Mode, NodeTlsOptions, TlsOptions};
use serde::{Deserialize, Serialize};

use crate::shell;

/// Issues a node's certificate, and returns the settings that make the node use it. The CA is kept
/// over restarts, so that clients can go on trusting it.
pub(super) fn secure_node(folder: &Path, node: &str) -> Result<Vec<(String, String)>> {
    let dir = folder.join("certs");
    let [cert, key] = ["crt", "key"].map(|extension| dir.join(format!("node-{node}.{extension}")));
    let authority = Authority::open_or_create(&dir)?;
    authority.issue_node(node, &[], CERTIFICATE_VALIDITY)?.write(&cert, &key)?;
    let ca = dir.join(Authority::CERTIFICATE_FILE);
    let settings = [("tls.cert_file", cert), ("tls.key_file", key), ("tls.ca_file", ca)];
    Ok(settings.map(|(key, path)| (key.to_owned(), path.display().to_string())).into())
}

/// The files that a client of the cluster needs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ClientFiles {
    pub(super) ca_file: Option<PathBuf>,
    /// A node's certificate and key, if clients must present a certificate.
    pub(super) certificate: Option<(PathBuf, PathBuf)>,
}

impl ClientFiles {
    /// `None` if the node's client listeners do not use TLS.
    pub(super) fn of(node: Option<NodeTlsOptions>) -> Option<Self> {
        let node = node.filter(|node| node.clients != Mode::Off)?;
        // Commands may run in another directory.
        let absolute = |path: PathBuf| std::path::absolute(&path).unwrap_or(path);
        let own = (absolute(node.cert_file), absolute(node.key_file));
        let certificate = node.require_client_cert.then_some(own);
        Some(Self { ca_file: node.ca_file.map(absolute), certificate })
    }

    pub(super) fn options(&self) -> TlsOptions {
        let mut options = TlsOptions::default();
        if let Some(ca) = &self.ca_file {
            options = options.with_ca_file(ca);
        }
        if let Some((cert, key)) = &self.certificate {
            options = options.with_certificate(cert, key);
        }
        options
    }

    /// The flags of `curl` and `redis-cli`, each with a leading space.
    pub(super) fn flags(&self) -> String {
        let ca = self.ca_file.iter().map(|ca| ("--cacert", ca));
        let own =
            self.certificate.iter().flat_map(|(cert, key)| [("--cert", cert), ("--key", key)]);
        ca.chain(own)
            .map(|(flag, path)| format!(" {flag} {}", shell::quote(path.display())))
            .collect()
    }
}
