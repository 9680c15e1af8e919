//! Gives the backup library the CLI's connection.

use meridian_backup::{CallError, Connection};
use meridian_client::ClientError;
use meridian_client::operations::AdminOperation;
use meridian_service::{Outcome, Request};

use crate::cli::connect::{ConnectArgs, Session};
use crate::cli::output::Failure;
use crate::cli::retry::BULK_TIMEOUT;

pub(super) struct Cluster(Session);

impl Cluster {
    pub(super) async fn open(mut connect: ConnectArgs) -> Result<Self, Failure> {
        connect.default_timeout(BULK_TIMEOUT);
        connect.open().await.map(Self)
    }
}

impl Connection for Cluster {
    async fn call(&self, request: Request) -> Result<Outcome, CallError> {
        Box::pin(self.0.call(request)).await.map_err(call_error)
    }

    async fn admin<O: AdminOperation>(&self, request: &O) -> Result<O::Response, CallError> {
        Box::pin(self.0.admin(None, request)).await.map_err(call_error)
    }

    async fn admin_on<O: AdminOperation>(
        &self,
        node: &str,
        request: &O,
    ) -> Result<O::Response, CallError> {
        Box::pin(self.0.admin(Some(node), request)).await.map_err(call_error)
    }
}

fn call_error(failure: Failure) -> CallError {
    let is_retryable = match &failure {
        // The code and effect of one request would misdescribe the whole command.
        Failure::Request(error) => {
            return CallError { message: error.to_string(), is_retryable: error.is_retryable() };
        }
        Failure::Other(error) => {
            matches!(error.downcast_ref::<ClientError>(), Some(ClientError::NoAnswer { .. }))
        }
        other => matches!(other, Failure::Unreachable(_) | Failure::Unknown(_)),
    };
    CallError { message: failure.to_string(), is_retryable }
}
