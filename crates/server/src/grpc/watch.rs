//! The `Watcher` service.

use futures::StreamExt;
use futures::stream::BoxStream;
use meridian_service::{RequestError, Watch};
use meridian_wire::client::status_of;
use meridian_wire::v1;
use meridian_wire::v1::watcher_server::Watcher;
use tonic::{Request, Response, Status};

use super::unary::with_id;
use super::{Desk, caller, request_id};

#[tonic::async_trait]
impl Watcher for Desk {
    type WatchStream = BoxStream<'static, Result<v1::WatchEvent, Status>>;

    async fn watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let context = self.front.context(request_id(request.metadata())?, None);
        self.front.continue_trace(&context, |name| Some(request.metadata().get(name)?.as_bytes()));
        let caller = caller(&self.front, &request)?;
        let status = move |error| with_id(status_of(&error), context.id);
        let watch = decode(request).map_err(status)?;
        let events = self.front.watch(caller, context, watch).await.map_err(status)?.into_stream();
        Ok(Response::new(events.map(move |event| event.map(Into::into).map_err(status)).boxed()))
    }
}

fn decode(request: Request<v1::WatchRequest>) -> Result<Watch, RequestError> {
    let (what, (metadata, _, request)) = (v1::WatchRequest::DELTAS, request.into_parts());
    let mut watch = Watch::try_from(request)?;
    if let Some(value) = metadata.get(what) {
        let invalid = || RequestError::InvalidArgument {
            what,
            why: "it must be `true` or `false`".to_owned(),
        };
        watch.deltas = value.to_str().ok().and_then(|it| it.parse().ok()).ok_or_else(invalid)?;
    }
    Ok(watch)
}
