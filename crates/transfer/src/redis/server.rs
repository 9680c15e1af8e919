//! Connects to the server that a URL names, and finds the primaries of its cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_types::crc16::SLOTS;
use redis::{
    Client, ClientTlsConfig, Connection, ConnectionAddr, ConnectionInfo, IntoConnectionInfo,
    ProtocolVersion, RedisError, RedisResult, TlsCertificates, Value, cmd, from_redis_value,
};

use crate::error::{ReadError, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

const URL_FORM: &str = "invalid Redis URL; use redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], \
                        or rediss:// for TLS, and percent-encode / ? # and % in the password";

/// A host and a port.
pub(super) type Endpoint = (String, u16);

/// The contents of the PEM files for a `rediss://` URL.
#[derive(Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RedisTls {
    /// Replaces the system's CAs.
    pub ca: Option<Vec<u8>>,
    /// The client's certificate chain and private key.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
}

/// A Redis server and its credentials. No message about it contains the password.
#[derive(Clone)]
pub struct RedisServer {
    info: ConnectionInfo,
    tls: RedisTls,
    allows_plaintext_login: fn(&str) -> bool,
}

impl RedisServer {
    /// Whether an argument is meant as a Redis URL, however mistyped. It must then not be printed.
    #[must_use]
    pub fn is_url(text: &str) -> bool {
        let scheme = text.trim_start().split_once(':').map(|it| it.0.to_ascii_lowercase());
        text.contains("://")
            || matches!(scheme.as_deref(), Some("redis" | "rediss" | "valkey" | "valkeys"))
    }

    /// Parses a URL. `password` applies if the URL has none.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn new(url: &str, password: Option<&str>, tls: RedisTls) -> Result<Self> {
        let invalid = || ReadError::Invalid(URL_FORM.to_owned());
        let (_, rest) = url.split_once("://").ok_or_else(invalid)?;
        // The start of such a password would pass for the host and port.
        if rest.rsplit_once('@').is_some_and(|(login, _)| login.contains(['/', '?', '#'])) {
            return Err(invalid());
        }
        let info = url.into_connection_info().ok().ok_or_else(invalid)?;
        match info.addr() {
            ConnectionAddr::TcpTls { insecure: false, .. } => {}
            ConnectionAddr::Tcp(..) if tls == RedisTls::default() => {}
            ConnectionAddr::Tcp(..) => {
                return Err(ReadError::Invalid("certificates need a rediss:// URL".to_owned()));
            }
            _ => return Err(invalid()),
        }
        let mut login = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP2);
        if let (None, Some(password)) = (login.password(), password) {
            login = login.set_password(password);
        }
        let info = info.set_redis_settings(login.set_skip_set_lib_name());
        Ok(Self { info, tls, allows_plaintext_login: |_| false })
    }

    /// Says which addresses may get the password without TLS. By default none may.
    #[must_use]
    pub fn allowing_plaintext_login(self, allows_plaintext_login: fn(&str) -> bool) -> Self {
        Self { allows_plaintext_login, ..self }
    }

    /// The number of the URL's database.
    #[must_use]
    pub fn database(&self) -> i64 {
        self.info.redis_settings().db()
    }

    pub(super) fn seed(&self) -> Endpoint {
        match self.info.addr() {
            ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => {
                (host.clone(), *port)
            }
            _ => Endpoint::default(),
        }
    }

    #[expect(deprecated, reason = "ring lacks post-quantum key exchange, which the manual states")]
    pub(super) fn connect(&self, (host, port): &Endpoint) -> RedisResult<Connection> {
        // The error means that a provider is installed already.
        drop(rustls::crypto::ring::default_provider().install_default());
        if matches!(self.info.addr(), ConnectionAddr::Tcp(..))
            && self.info.redis_settings().password().is_some()
            && !(self.allows_plaintext_login)(&format!("{host}:{port}"))
        {
            let why = "it would get the password in plaintext; use rediss://, or pass \
                       --allow-plaintext-login";
            return Err(std::io::Error::other(why).into());
        }
        let (host, port) = (host.clone(), *port);
        let info = self.info.clone().set_addr(match self.info.addr() {
            ConnectionAddr::Tcp(..) => ConnectionAddr::Tcp(host, port),
            _ => ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None },
        });
        let client = match self.tls.clone() {
            RedisTls { ca: None, identity: None } => Client::open(info)?,
            RedisTls { ca: root_cert, identity } => {
                let client_tls = identity
                    .map(|(client_cert, client_key)| ClientTlsConfig { client_cert, client_key });
                Client::build_with_tls(info, TlsCertificates { client_tls, root_cert })?
            }
        };
        let connection = client.get_connection_with_timeout(CONNECT_TIMEOUT)?;
        connection.set_read_timeout(Some(REPLY_TIMEOUT))?;
        connection.set_write_timeout(Some(REPLY_TIMEOUT))?;
        Ok(connection)
    }

    /// Connects, and asks one node something.
    pub(super) fn ask<T>(
        &self,
        node: &Endpoint,
        ask: impl FnOnce(&mut Connection) -> RedisResult<T>,
    ) -> Result<T> {
        self.connect(node).and_then(|mut it| ask(&mut it)).map_err(|it| self.failed(node, &it))
    }

    pub(super) fn failed(&self, (host, port): &Endpoint, error: &RedisError) -> ReadError {
        let mut why = error.to_string();
        // A server that does not know `AUTH` repeats its arguments.
        if let Some(password) = self.info.redis_settings().password().filter(|it| !it.is_empty()) {
            why = why.replace(password, "***");
        }
        if error.code() == Some("NOAUTH") {
            why += " (put the password in the URL or in REDISCLI_AUTH)";
        }
        // Redis closes the connection at once, so its TLS alert does not always arrive.
        let is_tls = matches!(self.info.addr(), ConnectionAddr::TcpTls { .. });
        let is_closed =
            error.is_io_error() && !error.is_connection_refusal() && !error.is_timeout();
        if is_tls && is_closed && self.tls.identity.is_none() && !why.contains("peer certificate") {
            why += " (if Redis requires a client certificate, pass --redis-cert and --redis-key)";
        }
        ReadError::Invalid(format!("cannot read from Redis at {host}:{port}: {why}"))
    }

    pub(super) fn count_keys(&self, nodes: &BTreeSet<Endpoint>) -> Result<u64> {
        nodes.iter().map(|node| self.ask(node, |it| cmd("DBSIZE").query::<u64>(it))).sum()
    }

    /// A section of `INFO`, as names and values.
    pub(super) fn info(&self, node: &Endpoint, section: &str) -> Result<Vec<(String, String)>> {
        let text: String = self.ask(node, |it| cmd("INFO").arg(section).query(it))?;
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Ok(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// The nodes that hold the keys, each with a range of its slots. A single server has all slots.
    pub(super) fn slot_ranges(&self) -> Result<BTreeSet<(Endpoint, u16, u16)>> {
        let seed = self.seed();
        let info = self.info(&seed, "cluster")?;
        if !info.iter().any(|(name, value)| name == "cluster_enabled" && value == "1") {
            return Ok(BTreeSet::from([(seed, 0, SLOTS - 1)]));
        }
        let rows: Vec<Vec<Value>> = self.ask(&seed, |it| cmd("CLUSTER").arg("SLOTS").query(it))?;
        let ranges = rows.into_iter().filter_map(|row| slot_range(row, &seed.0));
        let ranges: BTreeSet<_> = ranges.collect();
        if ranges.iter().map(|it| (it.1..=it.2).len()).sum::<usize>() != usize::from(SLOTS) {
            let why = "some slots of the Redis Cluster have no primary; repair the cluster first";
            return Err(ReadError::Invalid(why.to_owned()));
        }
        Ok(ranges)
    }
}

/// One row of `CLUSTER SLOTS`. A node that does not know its own address leaves the host empty.
fn slot_range(row: Vec<Value>, seed: &str) -> Option<(Endpoint, u16, u16)> {
    let mut row = row.into_iter();
    let (first, last) = (from_redis_value(row.next()?).ok()?, from_redis_value(row.next()?).ok()?);
    let mut primary = row.next()?.into_sequence().ok()?.into_iter();
    let host: Option<String> = from_redis_value(primary.next()?).ok()?;
    let host = host.filter(|host| !host.is_empty()).unwrap_or_else(|| seed.to_owned());
    Some(((host, from_redis_value(primary.next()?).ok()?), first, last))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_password_is_not_sent_in_plaintext_unless_that_is_allowed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let url = format!("redis://:secret@{}", listener.local_addr().unwrap());
        let server = RedisServer::new(&url, None, RedisTls::default()).unwrap();
        let refusal = server.connect(&server.seed()).err().unwrap().to_string();
        assert!(refusal.contains("--allow-plaintext-login"), "{refusal}");
        assert!(listener.accept().is_err());
    }
}
