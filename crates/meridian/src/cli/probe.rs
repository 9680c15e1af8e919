//! Explains a failed gRPC call by detecting a REST or Redis listener, or mismatched TLS settings.

use std::time::Duration;

use meridian_tls::{HandshakeError, REQUIRED_HEADER};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::credentials::Credentials;

/// Bounds the delay that probing adds to the error of an unresponsive node.
const TIMEOUT: Duration = Duration::from_secs(1);

const MAX_RESPONSE_BYTES: u64 = 4 << 10;

/// Harmless in every protocol: an unknown method in HTTP, and malformed inline commands in RESP.
/// It resembles gRPC so that a proxy serving several protocols on one port routes it like the call.
const REQUEST: &[u8] =
    b"GET /meridian.v1.Probe/Probe HTTP/1.0\r\ncontent-type: application/grpc\r\n\r\n";

/// Why no gRPC call can succeed at an address.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    OtherProtocol(&'static str),
    NeedsTls,
    HasNoTls,
    Handshake(String),
}

impl Obstacle {
    pub(super) fn describe(&self, address: &str) -> String {
        match self {
            Self::OtherProtocol(protocol) => format!("{address} is a {protocol} listener"),
            Self::NeedsTls => format!("{address} requires TLS"),
            Self::HasNoTls => format!("{address} does not use TLS"),
            Self::Handshake(why) => format!("the TLS handshake with {address} failed: {why}"),
        }
    }

    /// Continues the description.
    pub(super) fn remedy(&self) -> &'static str {
        match self {
            Self::OtherProtocol(_) => {
                ", but this command uses gRPC; set --address to the node's `listen.grpc` address \
                 (port 9001 by default)"
            }
            Self::NeedsTls => "; pass --tls-ca FILE, or --tls to trust the system's CAs",
            Self::HasNoTls => "; omit the --tls options, or set `tls.clients` on the node",
            Self::Handshake(_) => "; check --tls-ca, --tls-server-name, --tls-cert and --tls-key",
        }
    }
}

/// Returns what keeps gRPC calls from `address`, if that can be recognized.
pub(super) async fn obstacle(address: &str, credentials: &Credentials) -> Option<Obstacle> {
    let probe = async {
        let mut stream = credentials.connect(address).await?;
        // If the server has refused our certificate, the read tells why.
        let _ = stream.write_all(REQUEST).await;
        let (mut stream, mut response) = (stream.take(MAX_RESPONSE_BYTES), Vec::new());
        while stream.read_buf(&mut response).await? > 0 {
            let response = String::from_utf8_lossy(&response);
            if response.lines().any(|line| line == REQUIRED_HEADER) {
                return Ok(Some(Obstacle::NeedsTls));
            }
            if let Some(protocol) = identify(&response) {
                return Ok(Some(Obstacle::OtherProtocol(protocol)));
            }
        }
        Ok(None)
    };
    match tokio::time::timeout(TIMEOUT, probe).await.ok()? {
        Ok(obstacle) => obstacle,
        Err(HandshakeError::NotTls) => Some(Obstacle::HasNoTls),
        Err(HandshakeError::Refused(why)) => Some(Obstacle::Handshake(why)),
        Err(_) => None,
    }
}

fn identify(response: &str) -> Option<&'static str> {
    let mut words = response.split(' ');
    match (words.next()?, words.next()?) {
        ("-ERR" | "-NOAUTH", _) => Some("Redis (RESP)"),
        // Not 503: a gRPC listener at its connection limit also sends a problem document.
        (_, "401" | "404") if response.contains("urn:meridian:error") => Some("REST"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::identify;

    #[test]
    fn a_busy_or_proxied_grpc_listener_is_not_a_wrong_port() {
        let problem = |status| format!("HTTP/1.1 {status}\r\n\r\n{{\"type\":\"urn:meridian:error:");
        assert_eq!(identify(&problem("404 Not Found")), Some("REST"));
        assert_eq!(identify(&problem("503 Service Unavailable")), None);
        assert_eq!(identify("HTTP/1.1 404 Not Found\r\nserver: proxy\r\n\r\n"), None);
        assert_eq!(identify("HTTP/1.0 200 OK\r\ngrpc-status: 12\r\n\r\n"), None);
    }
}
