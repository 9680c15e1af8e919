//! Explains a failed gRPC call by detecting that the address is a REST or Redis listener.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Bounds the delay that probing adds to the error of an unresponsive node.
const TIMEOUT: Duration = Duration::from_secs(1);

const MAX_RESPONSE_BYTES: u64 = 4 << 10;

/// Harmless in every protocol: an unknown method in HTTP, and malformed inline commands in RESP.
/// It resembles gRPC so that a proxy serving several protocols on one port routes it like the call.
const REQUEST: &[u8] =
    b"GET /meridian.v1.Probe/Probe HTTP/1.0\r\ncontent-type: application/grpc\r\n\r\n";

/// Returns the protocol served at `address`, if it is recognizably not gRPC.
pub(super) async fn other_protocol(address: &str) -> Option<&'static str> {
    let probe = async {
        let mut stream = TcpStream::connect(address).await.ok()?;
        stream.write_all(REQUEST).await.ok()?;
        let (mut stream, mut response) = (stream.take(MAX_RESPONSE_BYTES), Vec::new());
        while stream.read_buf(&mut response).await.ok()? > 0 {
            if let Some(protocol) = identify(&String::from_utf8_lossy(&response)) {
                return Some(protocol);
            }
        }
        None
    };
    tokio::time::timeout(TIMEOUT, probe).await.ok()?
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
