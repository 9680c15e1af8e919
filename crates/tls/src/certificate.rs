//! What a certificate says about its holder.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;

use time::OffsetDateTime;
use x509_parser::extensions::GeneralName;

use crate::TlsError;
use crate::pem::PemFile;

/// A URI subject alternative name with this prefix names a node.
pub(crate) const NODE_URI: &str = "meridian://node/";

/// The nodes that a certificate identifies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeNames(Vec<String>);

impl NodeNames {
    /// Whether the certificate identifies this node.
    #[must_use]
    pub fn contains(&self, node: &str) -> bool {
        self.0.iter().any(|name| name == node)
    }

    /// All names; empty unless it is a node certificate.
    #[must_use]
    pub fn as_slice(&self) -> &[String] {
        &self.0
    }
}

impl fmt::Display for NodeNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.join(", ").escape_debug())
    }
}

/// The fields of a certificate that matter to an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CertificateInfo {
    /// The holder's distinguished name.
    pub subject: String,
    /// The signer's distinguished name.
    pub issuer: String,
    /// Whether it can sign certificates.
    pub is_ca: bool,
    /// The nodes that it identifies.
    pub nodes: NodeNames,
    /// The DNS names and IP addresses under which clients accept it.
    pub hosts: Vec<String>,
    /// The end of its validity, in seconds since the Unix epoch.
    pub not_after: i64,
}

impl CertificateInfo {
    /// Reads every certificate of a PEM file.
    ///
    /// # Errors
    /// The file is unreadable or malformed, or holds no certificate.
    pub fn read(path: &Path) -> Result<Vec<Self>, TlsError> {
        Self::of_file(&PemFile::read(path)?)
    }

    pub(crate) fn of_file(file: &PemFile) -> Result<Vec<Self>, TlsError> {
        let all: Option<_> = file.certificates()?.iter().map(|der| Self::parse(der)).collect();
        all.ok_or_else(|| file.error("it contains a malformed certificate"))
    }

    pub(crate) fn parse(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let (mut nodes, mut hosts) = (Vec::new(), Vec::new());
        let names = certificate.subject_alternative_name().ok()?;
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            match name {
                GeneralName::URI(uri) => nodes.extend(uri.strip_prefix(NODE_URI).map(Into::into)),
                GeneralName::DNSName(host) => hosts.push((*host).to_owned()),
                GeneralName::IPAddress(octets) => hosts.extend(ip(octets).map(|ip| ip.to_string())),
                _ => {}
            }
        }
        Some(Self {
            subject: certificate.subject().to_string(),
            issuer: certificate.issuer().to_string(),
            is_ca: certificate.is_ca(),
            nodes: NodeNames(nodes),
            hosts,
            not_after: certificate.validity().not_after.timestamp(),
        })
    }

    /// [`Self::not_after`] in RFC 3339 format.
    #[must_use]
    pub fn expiry(&self) -> String {
        let at = OffsetDateTime::from_unix_timestamp(self.not_after);
        let at = at.unwrap_or(OffsetDateTime::UNIX_EPOCH);
        format!("{}T{:02}:{:02}:{:02}Z", at.date(), at.hour(), at.minute(), at.second())
    }
}

fn ip(octets: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from)).ok()
}
