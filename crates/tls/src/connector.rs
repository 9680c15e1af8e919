//! A client's side of TLS.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

use crate::pem::{PemFile, provider};
use crate::stream::Peeked;
use crate::{HandshakeError, Stream, TlsError};

/// The TLS settings of a client. By default it trusts the system's CAs and has no certificate.
///
/// The files are read again for each new connection, so renewed certificates need no restart. If
/// they have become unusable, the client keeps their previous content.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    ca_file: Option<PathBuf>,
    certificate: Option<(PathBuf, PathBuf)>,
    server_name: Option<String>,
}

impl TlsOptions {
    /// Trusts only the CAs in this PEM file.
    #[must_use]
    pub fn with_ca_file(self, path: impl Into<PathBuf>) -> Self {
        Self { ca_file: Some(path.into()), ..self }
    }

    /// Presents this certificate to servers that ask for one.
    #[must_use]
    pub fn with_certificate(self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self { certificate: Some((cert.into(), key.into())), ..self }
    }

    /// Expects this name in every server's certificate, instead of the host that was dialed.
    #[must_use]
    pub fn with_server_name(self, name: impl Into<String>) -> Self {
        Self { server_name: Some(name.into()), ..self }
    }
}

/// Performs a client's handshakes. Clones are cheap.
#[derive(Clone)]
pub struct Connector(Arc<Inner>);

struct Inner {
    options: TlsOptions,
    protocol: Option<&'static str>,
    current: Mutex<(Files, Arc<ClientConfig>)>,
}

#[derive(PartialEq, Eq)]
struct Files {
    ca: Option<PemFile>,
    certificate: Option<(PemFile, PemFile)>,
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Connector").field(&self.0.options).finish()
    }
}

impl Connector {
    /// Reads the files. `protocol` is the ALPN name to offer, such as `h2`.
    ///
    /// # Errors
    /// A file or the server name is unusable, or the system trusts no CA.
    pub fn new(options: &TlsOptions, protocol: Option<&'static str>) -> Result<Self, TlsError> {
        options.server_name.as_deref().map(server_name).transpose().map_err(TlsError::Invalid)?;
        let files = Files::read(options)?;
        let config = files.config(protocol)?;
        let current = Mutex::new((files, config));
        Ok(Self(Arc::new(Inner { options: options.clone(), protocol, current })))
    }

    /// Performs the handshake on a socket that is connected to `address`, a `host:port`.
    ///
    /// # Errors
    /// See [`HandshakeError`].
    pub async fn connect<S>(&self, address: &str, socket: S) -> Result<Stream<S>, HandshakeError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = self.0.options.server_name.as_deref().unwrap_or(host.trim_matches(['[', ']']));
        let host = server_name(host).map_err(HandshakeError::Refused)?;
        let connector = TlsConnector::from(self.config());
        Ok(Stream::tls(connector.connect(host, Peeked::new(socket)).await?))
    }

    fn config(&self) -> Arc<ClientConfig> {
        let mut current = self.0.current.lock();
        if let Ok(files) = Files::read(&self.0.options)
            && files != current.0
            && let Ok(config) = files.config(self.0.protocol)
        {
            *current = (files, config);
        }
        Arc::clone(&current.1)
    }
}

impl Files {
    fn read(options: &TlsOptions) -> Result<Self, TlsError> {
        let certificate = match &options.certificate {
            Some((cert, key)) => Some((PemFile::read(cert)?, PemFile::read(key)?)),
            None => None,
        };
        Ok(Self { ca: options.ca_file.as_deref().map(PemFile::read).transpose()?, certificate })
    }

    fn config(&self, protocol: Option<&str>) -> Result<Arc<ClientConfig>, TlsError> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(TlsError::invalid)?
            .with_root_certificates(self.ca.as_ref().map_or_else(system_roots, PemFile::roots)?);
        let mut config = match &self.certificate {
            Some((cert, key)) => {
                let own = SingleCertAndKey::from(cert.with_key(key)?);
                builder.with_client_cert_resolver(Arc::new(own))
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols.extend(protocol.map(Vec::from));
        Ok(Arc::new(config))
    }
}

fn system_roots() -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    match roots.is_empty() {
        true => Err(TlsError::invalid("this system has no trusted CAs; specify a CA file")),
        false => Ok(Arc::new(roots)),
    }
}

fn server_name(host: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(host.to_owned())
        .map_err(|_invalid| format!("{host:?} is neither a DNS name nor an IP address"))
}
