//! Opens the TLS connections of a gRPC channel.

use std::pin::Pin;
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use meridian_tls::{Connector, HandshakeError, Stream};
use tokio::net::TcpStream;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;

pub(crate) struct TlsDialer {
    pub(crate) address: String,
    pub(crate) connector: Connector,
}

impl Service<Uri> for TlsDialer {
    type Response = TokioIo<Stream<TcpStream>>;
    type Error = HandshakeError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let (address, connector) = (self.address.clone(), self.connector.clone());
        Box::pin(async move {
            let socket = TcpStream::connect(&address).await?;
            socket.set_nodelay(true)?;
            Ok(TokioIo::new(connector.connect(&address, socket).await?))
        })
    }
}
