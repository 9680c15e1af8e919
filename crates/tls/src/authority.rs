//! A certificate authority in a directory, and the certificates that it issues.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use rustls::pki_types::ServerName;
use time::OffsetDateTime;

use crate::certificate::NODE_URI;
use crate::pem::PemFile;
use crate::{CertificateInfo, TlsError};

const DAY: u64 = 86_400;

/// The default validity of a CA: ten years.
pub const CA_VALIDITY: Duration = Duration::from_secs(3_650 * DAY);

/// The default validity of a node or client certificate: one year.
pub const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(365 * DAY);

const MAX_VALIDITY: Duration = Duration::from_secs(36_500 * DAY);

/// Certificates are backdated, so that hosts with slower clocks accept them at once.
const BACKDATED: Duration = Duration::from_secs(3_600);

/// The limit of an X.509 common name.
const MAX_NAME_BYTES: usize = 64;

/// Part of every node certificate, so that tools on the node's own host can connect.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A certificate authority, stored as `ca.crt` and `ca.key`.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
    not_after: OffsetDateTime,
}

/// A new certificate and its private key.
pub struct Issued {
    certificate: String,
    key: String,
}

impl Authority {
    /// The name of the CA's certificate file.
    pub const CERTIFICATE_FILE: &str = "ca.crt";
    /// The name of the CA's key file.
    pub const KEY_FILE: &str = "ca.key";

    /// Creates a CA in a directory, which is created if necessary.
    ///
    /// # Errors
    /// The directory already holds a CA, which is never overwritten, or cannot be written.
    pub fn create(dir: &Path, valid_for: Duration) -> Result<Self, TlsError> {
        let [certificate_path, key_path] = Self::paths(dir);
        if let Some(existing) = [&certificate_path, &key_path].into_iter().find(|it| it.exists()) {
            return Err(TlsError::Invalid(format!(
                "{} already exists; create the new CA in another directory",
                existing.display()
            )));
        }
        let key = KeyPair::generate().map_err(TlsError::invalid)?;
        // Distinct subjects keep the old and the new CA apart during a rotation.
        let tail = key.public_key_raw().iter().rev().take(4);
        let id = hex::encode(Vec::from_iter(tail.copied()));
        let mut params = params(&format!("Meridian CA {id}"), Vec::new(), valid_for)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key).map_err(TlsError::invalid)?.pem();
        Issued { certificate, key: key.serialize_pem() }.write(&certificate_path, &key_path)?;
        Self::open(dir)
    }

    /// Opens the CA in a directory.
    ///
    /// # Errors
    /// A file is missing or malformed, or the first certificate in `ca.crt` is not that of the key.
    pub fn open(dir: &Path) -> Result<Self, TlsError> {
        let [certificate_path, key_path] = Self::paths(dir);
        let (file, key_file) = (PemFile::read(&certificate_path)?, PemFile::read(&key_path)?);
        file.with_key(&key_file)?;
        let first = CertificateInfo::of_file(&file)?.into_iter().next().filter(|it| it.is_ca);
        let first = first.ok_or_else(|| file.error("it is not a CA certificate"))?;
        let key = KeyPair::from_pem(&String::from_utf8_lossy(&key_file.bytes))
            .map_err(|_unsupported| key_file.error("expected a key in PKCS #8 format"))?;
        let certificate = String::from_utf8_lossy(&file.bytes).into_owned();
        Ok(Self {
            issuer: Issuer::from_ca_cert_pem(&certificate, key).map_err(|why| file.error(why))?,
            certificate,
            not_after: OffsetDateTime::from_unix_timestamp(first.not_after)
                .map_err(|why| file.error(why))?,
        })
    }

    /// Opens the CA in a directory, or creates one that is valid for [`CA_VALIDITY`].
    ///
    /// # Errors
    /// As [`Self::open`] and [`Self::create`].
    pub fn open_or_create(dir: &Path) -> Result<Self, TlsError> {
        match Self::paths(dir).iter().any(|path| path.exists()) {
            true => Self::open(dir),
            false => Self::create(dir, CA_VALIDITY),
        }
    }

    /// The content of `ca.crt`, which nodes and clients must trust.
    #[must_use]
    pub fn certificate_pem(&self) -> &str {
        &self.certificate
    }

    /// Issues a node's certificate. `hosts` are the DNS names and IP addresses that clients connect
    /// to; the loopback addresses are always added. No certificate outlives its CA.
    ///
    /// # Errors
    /// The name, a host or the validity is invalid, or the CA has expired.
    pub fn issue_node(
        &self,
        name: &str,
        hosts: &[String],
        valid_for: Duration,
    ) -> Result<Issued, TlsError> {
        check_name(name)?;
        let mut all: Vec<String> = Vec::new();
        for host in hosts.iter().map(String::as_str).chain(LOOPBACK) {
            if ServerName::try_from(host.strip_prefix("*.").unwrap_or(host)).is_err() {
                return Err(TlsError::Invalid(format!(
                    "invalid host {host:?}; expected a DNS name or an IP address, without a port"
                )));
            }
            if !all.iter().any(|known| known == host) {
                all.push(host.to_owned());
            }
        }
        let mut params = params(name, all, valid_for)?;
        let uri = format!("{NODE_URI}{name}").try_into().map_err(TlsError::invalid)?;
        params.subject_alt_names.push(SanType::URI(uri));
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        self.issue(params)
    }

    /// Issues a certificate that client listeners accept and internode listeners refuse.
    ///
    /// # Errors
    /// The name or the validity is invalid, or the CA has expired.
    pub fn issue_client(&self, name: &str, valid_for: Duration) -> Result<Issued, TlsError> {
        check_name(name)?;
        self.issue(params(name, Vec::new(), valid_for)?)
    }

    fn issue(&self, mut params: CertificateParams) -> Result<Issued, TlsError> {
        if self.not_after < OffsetDateTime::now_utc() {
            return Err(TlsError::invalid("the CA has expired; create a new one"));
        }
        params.not_after = params.not_after.min(self.not_after);
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().map_err(TlsError::invalid)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(TlsError::invalid)?;
        Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem() })
    }

    fn paths(dir: &Path) -> [PathBuf; 2] {
        [Self::CERTIFICATE_FILE, Self::KEY_FILE].map(|name| dir.join(name))
    }
}

impl Issued {
    /// Writes both files, replacing each atomically. Only the owner can read the key.
    ///
    /// # Errors
    /// A file or its directory cannot be written.
    pub fn write(&self, certificate: &Path, key: &Path) -> Result<(), TlsError> {
        for (path, text, mode) in [(key, &self.key, 0o600), (certificate, &self.certificate, 0o644)]
        {
            replace(path, text, mode)
                .map_err(|cause| TlsError::Write { path: path.to_owned(), cause })?;
        }
        Ok(())
    }
}

fn replace(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir)?;
    }
    let temporary = path.with_added_extension("new");
    // A leftover file would keep its own permissions.
    if temporary.exists() {
        fs::remove_file(&temporary)?;
    }
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    let mut file = options.write(true).create_new(true).open(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&temporary, path)
}

fn params(
    name: &str,
    hosts: Vec<String>,
    valid_for: Duration,
) -> Result<CertificateParams, TlsError> {
    if valid_for > MAX_VALIDITY {
        return Err(TlsError::invalid("a certificate can be valid for at most 36500 days"));
    }
    let mut params = CertificateParams::new(hosts).map_err(TlsError::invalid)?;
    let now = OffsetDateTime::now_utc();
    (params.not_before, params.not_after) = (now - BACKDATED, now + valid_for);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}

/// Names become part of URIs and file names.
fn check_name(name: &str) -> Result<(), TlsError> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.chars().all(is_plain) {
        return Ok(());
    }
    Err(TlsError::Invalid(format!(
        "invalid name {name:?}; use 1 to {MAX_NAME_BYTES} letters, digits, `-`, `_` or `.`"
    )))
}
