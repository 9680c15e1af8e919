//! Logs a connection in, and ends its login when the credential is revoked.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use meridian_auth::{DEFAULT_USER, Level};
use tokio_util::sync::CancellationToken;

use super::clients::Client;
use super::command::{Hello, channel_permission};
use super::error::CommandError;
use super::execute::Executor;
use super::reply::Reply;
use super::session::Session;
use crate::access::Principal;
use crate::front::Front;

/// The credentials of `AUTH` or `HELLO`. Later commands wait until they are checked.
pub(super) struct Login {
    pub(super) user: Option<Bytes>,
    pub(super) secret: Bytes,
    /// What `HELLO` changes if the login succeeds.
    pub(super) hello: Option<Hello>,
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Login").finish_non_exhaustive()
    }
}

impl Login {
    /// Checks the credentials. A failure leaves the session as it was.
    pub(super) async fn run(
        self,
        front: &Front,
        peer: IpAddr,
        session: &mut Session,
    ) -> Result<Reply, CommandError> {
        let authenticator = front.authenticator();
        if self.user.is_none() && authenticator.anonymous(peer).is_some() {
            return Err(CommandError::NoPassword);
        }
        let user = self.user.as_deref().unwrap_or(DEFAULT_USER.as_bytes());
        let principal = authenticator.login(peer, (user, &self.secret), front.now()).await?;
        session.principal = Some(principal);
        Ok(self.hello.map_or(Reply::OK, |hello| hello.apply(session)))
    }
}

/// Updates a connection's roles, and returns whether it may stay open.
pub(super) fn renew(front: &Front, principal: &mut Principal, has_subscriptions: bool) -> bool {
    front.authenticator().renew(principal, || front.now())
        && (!has_subscriptions || principal.allows(channel_permission(&front.options, Level::Read)))
}

/// Closes idle connections when their credentials are revoked. Busy ones check for themselves.
pub(super) async fn close_revoked(executor: Arc<Executor>, stopping: CancellationToken) {
    let mut changes = executor.front.authenticator().changes();
    while let Some(Ok(())) = stopping.run_until_cancelled(changes.changed()).await {
        let is_revoked = |client: &Client| {
            let principal = client.principal.clone();
            principal.is_some_and(|mut it| !renew(&executor.front, &mut it, client.listens))
        };
        executor.clients.dismiss(|_, client| is_revoked(client));
    }
}
