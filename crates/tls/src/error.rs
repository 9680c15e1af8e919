//! Errors of certificate files and of handshakes.

use std::io;
use std::path::{Path, PathBuf};

use rustls::{AlertDescription, CertificateError};

/// A certificate or key cannot be loaded or created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {}: {cause}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The system's error.
        cause: io::Error,
    },
    /// A file cannot be written.
    #[error("cannot write {}: {cause}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The system's error.
        cause: io::Error,
    },
    /// A file's content is unusable.
    #[error("cannot use {}: {why}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// An argument or option is invalid.
    #[error("{0}")]
    Invalid(String),
}

impl TlsError {
    pub(crate) fn file(path: &Path, why: impl ToString) -> Self {
        Self::File { path: path.to_owned(), why: why.to_string() }
    }

    pub(crate) fn invalid(why: impl ToString) -> Self {
        Self::Invalid(why.to_string())
    }
}

/// A handshake failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeError {
    /// The other side sent bytes that are not TLS.
    #[error("the other side does not use TLS")]
    NotTls,
    /// One side refused the other's certificate or protocol versions.
    #[error("{0}")]
    Refused(String),
    /// The connection broke.
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for HandshakeError {
    /// Also classifies errors of later reads: a TLS 1.3 client learns only from its first read that
    /// its certificate was refused.
    fn from(error: io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::InvalidMessage(_)) => Self::NotTls,
            Some(refusal) => Self::Refused(describe(refusal)),
            None => Self::Io(error),
        }
    }
}

/// Describes an error without the current time, so that repeated failures have equal messages.
pub(crate) fn describe(error: &rustls::Error) -> String {
    use {AlertDescription as Alert, CertificateError as Invalid};
    let text = match error {
        rustls::Error::InvalidCertificate(invalid) => match invalid {
            Invalid::Expired | Invalid::ExpiredContext { .. } => "the certificate has expired",
            Invalid::NotValidYet | Invalid::NotValidYetContext { .. } => {
                "the certificate is not valid yet; check the clocks"
            }
            Invalid::UnknownIssuer | Invalid::BadSignature => {
                "the certificate is not signed by a trusted CA"
            }
            other => return format!("invalid certificate: {other}"),
        },
        rustls::Error::AlertReceived(Alert::CertificateRequired) => {
            "the server requires a client certificate"
        }
        rustls::Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => {
            "the other side does not trust the CA of our certificate"
        }
        rustls::Error::AlertReceived(Alert::CertificateExpired) => "our certificate has expired",
        other => return other.to_string(),
    };
    text.to_owned()
}
