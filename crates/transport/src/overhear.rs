//! Listens for discovery requests before a node has links, to learn whether members call it.

use std::net::SocketAddr;

use futures::stream::{FuturesUnordered, StreamExt};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use meridian_wire::v1::discovery_server::{Discovery, DiscoveryServer};
use meridian_wire::v1::{DiscoveryEnvelope, DiscoveryRequest};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tonic::codegen::Service;
use tonic::{Request, Response, Status};

use crate::DiscoveryClient;
use crate::discovery::{MAX_REQUEST_BYTES, authenticate};
use crate::tls::Caller;

/// Further connections wait in the kernel's queue.
const MAX_CONNECTIONS: usize = 256;

impl DiscoveryClient {
    /// Waits for the first request at this address that carries the cluster's secret. The caller is
    /// told to try again, and the address is free afterwards.
    ///
    /// # Errors
    /// The address cannot be bound, or no connection can be accepted.
    pub async fn overhear(&self, address: SocketAddr) -> std::io::Result<DiscoveryRequest> {
        let listener = TcpListener::bind(address).await?;
        let ((heard, mut requests), mut connections) = (mpsc::channel(1), FuturesUnordered::new());
        loop {
            tokio::select! {
                Some(request) = requests.recv() => return Ok(request),
                accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => {
                    connections.push(self.serve(accepted?.0, heard.clone()));
                }
                Some(_ended) = connections.next() => {}
            }
        }
    }

    async fn serve(&self, socket: TcpStream, heard: mpsc::Sender<DiscoveryRequest>) -> Option<()> {
        let (socket, caller) = Caller::accept(self.tls.as_ref(), Box::new(socket)).await.ok()?;
        let listener = Overhearer { client: self.clone(), caller, heard };
        let server = DiscoveryServer::new(listener).max_decoding_message_size(MAX_REQUEST_BYTES);
        let service = service_fn(move |request| server.clone().call(request));
        let builder = http2::Builder::new(TokioExecutor::new());
        builder.serve_connection(TokioIo::new(socket), service).await.ok()
    }
}

/// Serves one connection.
struct Overhearer {
    client: DiscoveryClient,
    caller: Caller,
    heard: mpsc::Sender<DiscoveryRequest>,
}

#[tonic::async_trait]
impl Discovery for Overhearer {
    async fn exchange(
        &self,
        request: Request<DiscoveryEnvelope>,
    ) -> Result<Response<DiscoveryEnvelope>, Status> {
        let asked = authenticate(&self.client.profile, &self.caller, request.get_ref())?;
        // Only the first request is wanted.
        drop(self.heard.try_send(asked));
        Err(Status::unavailable("the node is starting"))
    }
}
