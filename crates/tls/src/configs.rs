//! Turns a node's files into rustls configurations, after checking that others will accept them.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig, SignatureScheme,
};
use time::OffsetDateTime;

use crate::certificate::NODE_URI;
use crate::error::describe;
use crate::pem::{PemFile, provider};
use crate::{CertificateInfo, Mode, NodeTlsOptions, TlsError};

/// The content of a node's files.
#[derive(PartialEq, Eq)]
pub(crate) struct Files {
    certificate: PemFile,
    key: PemFile,
    ca: Option<PemFile>,
}

/// Everything that is derived from one version of the files.
pub(crate) struct Configs {
    pub(crate) files: Files,
    pub(crate) clients: Arc<ServerConfig>,
    /// `None` if internode TLS is off.
    pub(crate) internode: Option<Internode>,
    /// Verifies the certificates of clients and of nodes that dial; `None` if neither needs one.
    verifier: Option<Arc<dyn ClientCertVerifier>>,
    /// The chain that this node presents.
    pub(crate) own_chain: Vec<CertificateDer<'static>>,
    /// The certificate that expires first in each file.
    pub(crate) first_to_expire: Vec<(PathBuf, CertificateInfo)>,
}

pub(crate) struct Internode {
    pub(crate) accept: Arc<ServerConfig>,
    pub(crate) dial: Arc<ClientConfig>,
}

impl Files {
    pub(crate) fn read(options: &NodeTlsOptions) -> Result<Self, TlsError> {
        Ok(Self {
            certificate: PemFile::read(&options.cert_file)?,
            key: PemFile::read(&options.key_file)?,
            ca: options.ca_file.as_deref().map(PemFile::read).transpose()?,
        })
    }

    fn roots(&self) -> Result<Arc<RootCertStore>, TlsError> {
        let missing = || TlsError::invalid("verifying certificates requires a CA file");
        self.ca.as_ref().ok_or_else(missing)?.roots()
    }
}

impl Configs {
    pub(crate) fn new(files: Files, options: &NodeTlsOptions) -> Result<Self, TlsError> {
        let own = files.certificate.with_key(&files.key)?;
        let own_chain = own.cert.clone();
        let chain = CertificateInfo::of_file(&files.certificate)?;
        let leaf = chain.first().ok_or_else(|| files.certificate.error("it is empty"))?;
        if leaf.not_after < OffsetDateTime::now_utc().unix_timestamp() {
            let why = format!("the certificate expired at {}", leaf.expiry());
            return Err(files.certificate.error(why));
        }
        let internode = match options.internode {
            Mode::Off => None,
            _ if leaf.nodes.contains(&options.node) => Some(internode(&files, &own)?),
            _ => {
                return Err(files.certificate.error(format!(
                    "it is not a certificate of node {node}: it lacks the URI subject alternative \
                     name {NODE_URI}{node}; issue one with `meridian cert node {node}`",
                    node = options.node
                )));
            }
        };
        let verifies = options.require_client_cert || internode.is_some();
        let verifier = verifies.then(|| client_verifier(files.roots()?)).transpose()?;
        let of_clients = verifier.clone().filter(|_| options.require_client_cert);
        let mut clients = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(TlsError::invalid)?
            .with_client_cert_verifier(
                of_clients.unwrap_or_else(WebPkiClientVerifier::no_client_auth),
            )
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        clients.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        if options.require_client_cert {
            disable_resumption(&mut clients);
        }
        let mut first_to_expire = Vec::new();
        for file in [&files.certificate].into_iter().chain(&files.ca) {
            let first = CertificateInfo::of_file(file)?.into_iter().min_by_key(|it| it.not_after);
            first_to_expire.extend(first.map(|first| (file.path.clone(), first)));
        }
        Ok(Self {
            files,
            clients: Arc::new(clients),
            internode,
            verifier,
            own_chain,
            first_to_expire,
        })
    }

    /// Verifies the chain of an open connection. Every node also dials, so its certificate is
    /// valid as a client's.
    pub(crate) fn verify(&self, chain: &[CertificateDer<'_>], at: UnixTime) -> Result<(), Error> {
        let given = self.verifier.as_ref().zip(chain.split_first());
        let (verifier, (leaf, intermediates)) = given.ok_or(Error::NoCertificatesPresented)?;
        verifier.verify_client_cert(leaf, intermediates, at).map(drop)
    }
}

/// A resumed session skips the verification of the certificate, which may have expired since.
fn disable_resumption(config: &mut ServerConfig) {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
}

fn internode(files: &Files, own: &Arc<CertifiedKey>) -> Result<Internode, TlsError> {
    let roots = files.roots()?;
    let of_dialers = client_verifier(Arc::clone(&roots))?;
    let algorithms = provider().signature_verification_algorithms;
    let of_listeners = ChainVerifier { roots, algorithms };
    if let Some((leaf, intermediates)) = own.cert.split_first() {
        let now = UnixTime::now();
        let as_dialer = of_dialers.verify_client_cert(leaf, intermediates, now);
        as_dialer.and_then(|_| of_listeners.verify(leaf, intermediates, now)).map_err(|error| {
            let why = describe(&error);
            files.certificate.error(format!("nodes with this CA file would refuse it: {why}"))
        })?;
    }
    let resolver = Arc::new(SingleCertAndKey::from(Arc::clone(own)));
    let mut accept = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(TlsError::invalid)?
        .with_client_cert_verifier(of_dialers)
        .with_cert_resolver(resolver.clone());
    disable_resumption(&mut accept);
    let mut dial = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(TlsError::invalid)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(of_listeners))
        .with_client_cert_resolver(resolver);
    dial.resumption = Resumption::disabled();
    Ok(Internode { accept: Arc::new(accept), dial: Arc::new(dial) })
}

fn client_verifier(roots: Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let builder = WebPkiClientVerifier::builder_with_provider(roots, provider());
    builder.build().map_err(TlsError::invalid)
}

/// Verifies everything but the host name. The dialer checks the node name after the handshake,
/// before it sends any data.
#[derive(Debug)]
struct ChainVerifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ChainVerifier {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let (leaf, algorithms) = (ParsedCertificate::try_from(leaf)?, self.algorithms.all);
        verify_server_cert_signed_by_trust_anchor(
            &leaf,
            &self.roots,
            intermediates,
            now,
            algorithms,
        )
    }
}

impl ServerCertVerifier for ChainVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(leaf, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
