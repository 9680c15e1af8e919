//! Serves a watch to an HTTP client for as long as it may read the table and the node runs.

use futures::Stream;
use meridian_service::{RequestError, WatchEvent, WatchStream};
use meridian_types::TableName;

use crate::access::{Principal, permissions};
use crate::front::Front;

/// An open watch and its client.
pub struct ClientWatch {
    front: Front,
    caller: Principal,
    table: TableName,
    events: Box<dyn WatchStream>,
}

impl ClientWatch {
    pub(crate) fn new(
        front: Front,
        caller: Principal,
        table: TableName,
        events: Box<dyn WatchStream>,
    ) -> Self {
        Self { front, caller, table, events }
    }

    /// The events, and finally the error that ended them.
    pub fn into_stream(self) -> impl Stream<Item = Result<WatchEvent, RequestError>> {
        futures::stream::unfold(Some(self), |watch| async move {
            let mut watch = watch?;
            let event = watch.next().await;
            let watch = event.is_ok().then_some(watch);
            Some((event, watch))
        })
    }

    async fn next(&mut self) -> Result<WatchEvent, RequestError> {
        let permission = permissions::read(&self.table);
        let event = tokio::select! {
            biased;
            () = self.front.stopping().cancelled() => Err(RequestError::Stopping),
            event = self.events.next() => event,
            denied = self.front.revoked(&self.caller, permission) => Err(denied),
        }?;
        self.front.authorize(&self.caller, permission).map(|()| event)
    }
}
