//! Reads PEM files.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{Error, RootCertStore};

use crate::TlsError;

/// Several times the size of a system's CA bundle.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Named explicitly, so that a program's choice of a default provider does not matter.
#[expect(deprecated, reason = "ring lacks post-quantum key exchange, which the manual states")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// The content of a file at one moment. It may hold a key, so it has no `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct PemFile {
    pub(crate) path: PathBuf,
    pub(crate) bytes: Vec<u8>,
}

impl PemFile {
    pub(crate) fn read(path: &Path) -> Result<Self, TlsError> {
        let unreadable = |cause: io::Error| TlsError::Read { path: path.to_owned(), cause };
        // Opening a pipe could block for ever.
        let metadata = fs::metadata(path).map_err(unreadable)?;
        if !metadata.is_file() || metadata.len() > MAX_FILE_BYTES {
            return Err(TlsError::file(path, "expected a regular file of at most 1 MiB"));
        }
        let mut bytes = Vec::new();
        let file = File::open(path).map_err(unreadable)?;
        file.take(MAX_FILE_BYTES).read_to_end(&mut bytes).map_err(unreadable)?;
        Ok(Self { path: path.to_owned(), bytes })
    }

    /// At least one certificate.
    pub(crate) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        match CertificateDer::pem_slice_iter(&self.bytes).collect::<Result<Vec<_>, _>>() {
            Ok(found) if found.is_empty() => Err(self.error("it contains no PEM certificate")),
            Ok(found) => Ok(found),
            Err(_malformed) => Err(self.error("it is truncated or not valid PEM")),
        }
    }

    pub(crate) fn roots(&self) -> Result<Arc<RootCertStore>, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates()? {
            roots.add(certificate).map_err(|error| self.error(error))?;
        }
        Ok(Arc::new(roots))
    }

    /// This file's certificate chain with its private key.
    pub(crate) fn with_key(&self, key: &Self) -> Result<Arc<CertifiedKey>, TlsError> {
        let chain = self.certificates()?;
        let private = PrivateKeyDer::from_pem_slice(&key.bytes)
            .map_err(|_malformed| key.error("it contains no unencrypted PEM private key"))?;
        let certified = CertifiedKey::from_der(chain, private, &provider());
        certified.map(Arc::new).map_err(|error| match error {
            Error::InconsistentKeys(_) => {
                key.error(format!("it is not the key of {}", self.path.display()))
            }
            Error::InvalidCertificate(_) => self.error(error),
            _ => key.error(error),
        })
    }

    pub(crate) fn error(&self, why: impl ToString) -> TlsError {
        TlsError::file(&self.path, why)
    }
}
