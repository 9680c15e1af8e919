//! Asking a node's REST door whether it is there.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1::handshake;
use hyper::{Request, header};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use crate::cli::credentials::Credentials;

/// How long one question may take.
const PATIENCE: Duration = Duration::from_secs(2);

/// Most bytes of an answer that are read.
const MAX_ANSWER: usize = 4 << 20;

/// What a health page said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Health {
    /// The HTTP status.
    status: u16,
    body: Bytes,
}

impl Health {
    /// Somebody answers; a door that asks for a password answers as well.
    pub(super) fn lives(&self) -> bool {
        matches!(self.status, 200 | 401)
    }

    /// What is wrong, as the page says; nothing where all is well or nothing is said.
    pub(super) fn complaint(&self) -> Option<String> {
        let page: Value = serde_json::from_slice(&self.body).ok()?;
        // The status of a refusal, such as 401, is a number and says nothing about the node.
        if page.get("status")?.as_str()? == "ok" {
            return None;
        }
        let reasons = page.as_object()?.iter().filter_map(|(check, said)| {
            let reason = said.get("reason")?.as_str().filter(|reason| !reason.is_empty())?;
            Some(format!("{check}: {reason}"))
        });
        Some(reasons.collect::<Vec<_>>().join("; "))
    }

    /// Whether some of what is wrong may pass by itself. A full disk, a dead cache server or an
    /// expiring certificate does not.
    pub(super) fn may_pass(&self) -> bool {
        let page: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        let mut checks = page.as_object().into_iter().flatten();
        checks.any(|(check, said)| {
            !["capacity", "performance"].contains(&check.as_str())
                && said.get("status").is_some_and(|status| status != "ok")
                && !said["reason"].as_str().is_some_and(|it| it.starts_with("certificate "))
        })
    }
}

/// A page of a REST door; `None` where nobody answers.
pub(super) async fn ask(
    address: SocketAddr,
    page: &str,
    credentials: &Credentials,
) -> Option<Health> {
    timeout(PATIENCE, get(address, page, credentials)).await.ok()?
}

async fn get(address: SocketAddr, page: &str, credentials: &Credentials) -> Option<Health> {
    let stream = credentials.connect(&address.to_string()).await.ok()?;
    let mut request = Request::get(page).header(header::HOST, address.to_string());
    if let Some(authorization) = credentials.security().authorization().ok()? {
        request = request.header(header::AUTHORIZATION, authorization);
    }
    exchange(stream, request.body(Empty::new()).ok()?).await
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Empty<Bytes>>,
) -> Option<Health> {
    let (mut sender, connection) = handshake(TokioIo::new(stream)).await.ok()?;
    // It ends when the sender and the response are dropped.
    tokio::spawn(connection);
    let response = sender.send_request(request).await.ok()?;
    let status = response.status().as_u16();
    let body = Limited::new(response.into_body(), MAX_ANSWER).collect().await.ok()?;
    Some(Health { status, body: body.to_bytes() })
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Asks a server that sends `answer` and closes the connection.
    async fn answered(answer: &str) -> Option<Health> {
        let (client, mut server) = tokio::io::duplex(4_096);
        let serve = async move {
            server.read_u8().await.unwrap();
            server.write_all(answer.as_bytes()).await.unwrap();
        };
        tokio::join!(exchange(client, Request::new(Empty::new())), serve).0
    }

    #[tokio::test]
    async fn a_degraded_node_lives_and_says_why() {
        let page = r#"{"status":"degraded","node":{"status":"ok","reason":""},
            "cluster":{"status":"degraded","reason":"3 of 8 nodes cannot be reached"}}"#;
        let health = answered(&format!("HTTP/1.1 200 OK\r\n\r\n{page}")).await.unwrap();
        assert!(health.lives());
        assert_eq!(health.complaint().unwrap(), "cluster: 3 of 8 nodes cannot be reached");
        assert!(health.may_pass());
        let full = r#"{"status":"degraded","node":{"status":"ok","reason":""},
            "capacity":{"status":"degraded","reason":"make room"}}"#;
        let full = answered(&format!("HTTP/1.1 200 OK\r\n\r\n{full}")).await.unwrap();
        assert!(full.complaint().is_some() && !full.may_pass());
        let well = answered("HTTP/1.1 200 OK\r\n\r\n{\"status\":\"ok\"}").await.unwrap();
        assert!(well.lives() && well.complaint().is_none());
    }

    #[tokio::test]
    async fn what_is_no_answer_is_none() {
        assert!(!answered("HTTP/1.1 503 Service Unavailable\r\n\r\nno").await.unwrap().lives());
        assert!(answered("HTTP/1.1 401 Unauthorized\r\n\r\n").await.unwrap().lives());
        assert_eq!(answered("SSH-2.0").await, None);
        assert_eq!(answered("HTTP/1.1 20\r\n\r\n").await, None);
    }
}
