//! Serves a watch to an HTTP client for as long as it may read the table and the node runs.

use futures::Stream;
use meridian_service::{RequestError, WatchEvent, WatchStream};
use meridian_types::TableName;
use tokio::sync::watch::Receiver;

use crate::access::{Principal, permissions};
use crate::front::Front;

/// An open watch and its client.
pub(crate) struct ClientWatch {
    front: Front,
    caller: Principal,
    table: TableName,
    events: Box<dyn WatchStream>,
    users_changed: Receiver<()>,
}

impl ClientWatch {
    pub(crate) fn new(
        front: Front,
        caller: Principal,
        table: TableName,
        events: Box<dyn WatchStream>,
    ) -> Self {
        let users_changed = front.authenticator().changes();
        Self { front, caller, table, events, users_changed }
    }

    /// The events, and finally the error that ended them.
    pub(crate) fn into_stream(self) -> impl Stream<Item = Result<WatchEvent, RequestError>> {
        futures::stream::unfold(Some(self), |watch| async move {
            let mut watch = watch?;
            let event = watch.next().await;
            let watch = event.is_ok().then_some(watch);
            Some((event, watch))
        })
    }

    async fn next(&mut self) -> Result<WatchEvent, RequestError> {
        loop {
            let event = tokio::select! {
                biased;
                () = self.front.stopping().cancelled() => return Err(RequestError::Stopping),
                Ok(()) = self.users_changed.changed() => None,
                event = self.events.next() => Some(event?),
            };
            // A token that expires changes no user, and is noticed at the next heartbeat.
            if !self.front.authenticator().renew(&mut self.caller, || self.front.now()) {
                let why = "the login of this watch was revoked or has expired";
                return Err(RequestError::forbidden(why.to_owned()));
            }
            self.caller.check(permissions::read(&self.table))?;
            if let Some(event) = event {
                return Ok(event);
            }
        }
    }
}
