//! Mutual TLS on links: wraps sockets, and compares certificates with node names.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_tls::{HandshakeError, Mode, NodeNames, NodeTls};
use meridian_wire::causes;

use crate::{LinkProblem, Socket, Sockets};

/// Connects to a node, and returns the names in its verified certificate, or `None` for a plaintext
/// connection. The caller must compare them with the node that it expects.
///
/// In [`Mode::Optional`], a node that does not use TLS is dialed again in plaintext. A node with a
/// bad certificate is not, so that the fault shows before TLS is required.
///
/// # Errors
/// The node cannot be reached, or the handshake fails.
pub async fn connect_peer(
    tls: Option<&NodeTls>,
    sockets: &dyn Sockets,
    address: &str,
) -> Result<(Box<dyn Socket>, Option<NodeNames>), LinkProblem> {
    let not_reached = |why: std::io::Error| LinkProblem::NotReached(causes(&why));
    let socket = sockets.connect(address).await.map_err(not_reached)?;
    let Some(tls) = tls else { return Ok((socket, None)) };
    match tls.connect_peer(socket).await {
        Ok(stream) => {
            let names = stream.peer_nodes();
            Ok((Box::new(stream), names))
        }
        Err(HandshakeError::NotTls) if tls.options().internode == Mode::Optional => {
            Ok((sockets.connect(address).await.map_err(not_reached)?, None))
        }
        Err(HandshakeError::Io(why)) => Err(not_reached(why)),
        Err(refused) => Err(LinkProblem::tls(refused)),
    }
}

/// Checks that a certificate, if the connection has one, belongs to the expected node.
pub(crate) fn check_name(names: Option<&NodeNames>, node: Option<&str>) -> Result<(), String> {
    match names {
        Some(names) if !node.is_some_and(|node| names.contains(node)) => Err(format!(
            "the certificate belongs to {names}, not to {}",
            node.unwrap_or("a member")
        )),
        _ => Ok(()),
    }
}

/// The other side of an accepted connection. Every request carries it as an extension.
#[derive(Clone)]
pub(crate) struct Caller {
    names: Option<NodeNames>,
    admitted: Arc<AtomicBool>,
}

impl Caller {
    /// Performs the TLS handshake, if there is one.
    pub(crate) async fn accept(
        tls: Option<&NodeTls>,
        socket: Box<dyn Socket>,
    ) -> Result<(Box<dyn Socket>, Self), HandshakeError> {
        let caller = |names| Self { names, admitted: Arc::default() };
        let Some(tls) = tls else { return Ok((socket, caller(None))) };
        let stream = tls.accept_peer(socket).await?;
        let caller = caller(stream.peer_nodes());
        Ok((Box::new(stream), caller))
    }

    /// Checks the node that the caller claims to be. Plaintext callers may claim any node.
    pub(crate) fn check(&self, node: Option<&str>) -> Result<(), String> {
        check_name(self.names.as_ref(), node)
    }

    /// Records that a link runs on the connection, which lifts its deadline.
    pub(crate) fn admit(&self) {
        self.admitted.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.admitted.load(Ordering::Relaxed)
    }
}
