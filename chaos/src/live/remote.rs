//! A client's connection to one real node.

use std::time::Duration;

use meridian_client::{Client, ClientError, ClientOptions, DataRequest};
use meridian_service::{CallContext, Effect, Outcome, Request};
use meridian_topology::NodeInfo;
use meridian_types::{DcId, NodeId};

use super::{Access, Endpoints, SetupError, resp};
use crate::history::{Command, Failure, Reply};
use crate::sim::Micros;
use crate::workload::commands::{Connection, Target};
use crate::workload::failure;

/// The request was not sent, so another node can take it.
pub(super) const NOT_REACHED: Failure = Failure { effect: Effect::NotApplied, code: "not reached" };

/// The time limit of schema changes. Every node tests a merge function before accepting it.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);

/// A node that does not answer a probe within this time counts as stopped.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// See the module.
pub(super) struct Remote {
    pub(super) id: NodeId,
    pub(super) name: String,
    pub(super) dc: DcId,
    /// Never retries: each call in the history is one request.
    pub(super) grpc: Client,
    /// Retries, with a long timeout.
    pub(super) setup: Client,
    /// Never retries, and has a short timeout.
    pub(super) probe: Client,
    pub(super) resp: resp::Pool,
}

impl Remote {
    pub(super) fn new(
        node: &NodeInfo,
        endpoints: &Endpoints,
        access: &Access,
        timeout: Micros,
    ) -> Result<Self, SetupError> {
        let client = |timeout, attempts| {
            let options =
                ClientOptions { timeout, attempts, ..ClientOptions::new([&endpoints.grpc]) };
            // The history records which node coordinated each request.
            let client =
                Client::builder(options).security(&access.security()).endpoints_only().build();
            client.map_err(|error| SetupError::Request {
                action: "create a client".to_owned(),
                node: node.name.clone(),
                source: Box::new(error),
            })
        };
        Ok(Self {
            id: node.id,
            name: node.name.clone(),
            dc: node.dc,
            grpc: client(Duration::from_micros(timeout.0), 1)?,
            setup: client(SETUP_TIMEOUT, 3)?,
            probe: client(PROBE_TIMEOUT, 1)?,
            resp: resp::Pool::new(&endpoints.resp, access)?,
        })
    }
}

impl Connection for Remote {
    async fn send(&self, _: CallContext, request: Request) -> Result<Outcome, Failure> {
        self.grpc.call(request).await.map_err(|error| failure_of(&error))
    }

    async fn send_data<O: DataRequest>(
        &self,
        _: &Target,
        request: O,
    ) -> Result<O::Response, Failure> {
        self.grpc.data(request).await.map_err(|error| failure_of(&error))
    }

    /// gRPC has no transactions, so this sends `MULTI`.
    async fn transaction(
        &self,
        target: &Target,
        commands: &[Command],
    ) -> Result<Vec<Reply>, Failure> {
        self.resp.run(target, commands).await
    }
}

fn failure_of(error: &ClientError) -> Failure {
    match error {
        ClientError::Request(error) => failure(error),
        ClientError::NotReached { .. } => NOT_REACHED,
        ClientError::NoAnswer { effect, .. } => Failure { effect: *effect, ..Failure::NO_REPLY },
        ClientError::Malformed { effect, .. } => {
            Failure { effect: *effect, code: "malformed reply" }
        }
        _ => Failure { effect: error.effect(), code: "refused" },
    }
}
