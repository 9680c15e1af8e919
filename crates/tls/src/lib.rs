//! TLS for Meridian's listeners, internode links and clients, and the certificates that they use.
//!
//! - [`NodeTls`] holds a node's certificate, reloads it, and performs the node's handshakes.
//! - [`Connector`] performs a client's handshakes.
//! - [`Authority`] issues certificates.
//!
//! A certificate identifies a node by the URI subject alternative name `meridian://node/NAME`.
//! Internode handshakes ignore host names, so a node keeps its certificate when it moves.
//!
//! No handshake has a timeout of its own; callers set one.
#![deny(missing_docs)]

mod authority;
mod certificate;
mod configs;
mod connections;
mod connector;
mod error;
mod node;
mod pem;
mod refusals;
mod secret;
mod stream;
#[cfg(test)]
mod tests;

pub use authority::{Authority, CA_VALIDITY, CERTIFICATE_VALIDITY, Issued};
pub use certificate::{CertificateInfo, NodeNames};
pub use connector::{Connector, TlsOptions};
pub use error::{HandshakeError, TlsError};
pub use node::{Mode, NodeTls, NodeTlsOptions, TlsStatus};
pub use refusals::Remote;
pub use secret::read_secret;
pub use stream::Stream;

/// The HTTP header line with which a listener that requires TLS refuses a plaintext request.
pub const REQUIRED_HEADER: &str = "meridian-tls: required";
