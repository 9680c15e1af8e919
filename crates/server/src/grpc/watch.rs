//! The `Watcher` service.

use std::sync::Arc;

use axum::Router;
use axum::routing::post;
use futures::StreamExt;
use futures::stream::BoxStream;
use meridian_service::{RequestError, Watch};
use meridian_wire::client::status_of;
use meridian_wire::v1;
use prost::Message;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::BoxFuture;
use tonic::server::{Grpc, ServerStreamingService};
use tonic::{Request, Response, Status};

use super::unary::with_id;
use super::{WATCHER, caller, request_id};
use crate::front::Front;

/// The first size of a watch's buffers: enough for the request or checkpoint of one key.
const BUFFER_BYTES: usize = 256;

/// Ready events leave together up to this size.
const WRITE_BYTES: usize = 32 << 10;

type Events = BoxStream<'static, Result<v1::WatchEvent, Status>>;

pub(super) fn add_route(router: Router, front: &Arc<Front>) -> Router {
    let watcher = Watcher(Arc::clone(front));
    let serve = move |request: axum::extract::Request| async move {
        let limit = watcher.0.limits().request_bytes;
        let mut grpc = Grpc::new(SmallBuffers).max_decoding_message_size(limit);
        grpc.server_streaming(watcher, request).await
    };
    router.route(&format!("/{WATCHER}/Watch"), post(serve))
}

#[derive(Clone)]
struct Watcher(Arc<Front>);

impl ServerStreamingService<v1::WatchRequest> for Watcher {
    type Response = v1::WatchEvent;
    type ResponseStream = Events;
    type Future = BoxFuture<Response<Events>, Status>;

    fn call(&mut self, request: Request<v1::WatchRequest>) -> Self::Future {
        Box::pin(open(Arc::clone(&self.0), request))
    }
}

async fn open(
    front: Arc<Front>,
    request: Request<v1::WatchRequest>,
) -> Result<Response<Events>, Status> {
    let context = front.context(request_id(request.metadata())?, None);
    front.continue_trace(&context, |name| Some(request.metadata().get(name)?.as_bytes()));
    let caller = caller(&front, &request)?;
    let status = move |error| with_id(status_of(&error), context.id);
    let watch = decode(request).map_err(status)?;
    let events = front.watch(caller, context, watch).await.map_err(status)?.into_stream();
    Ok(Response::new(events.map(move |event| event.map(Into::into).map_err(status)).boxed()))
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

/// The generated server has two buffers of 8 KiB, which a watch would keep: its key is a part of one.
struct SmallBuffers;

impl Codec for SmallBuffers {
    type Encode = v1::WatchEvent;
    type Decode = v1::WatchRequest;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for SmallBuffers {
    type Item = v1::WatchEvent;
    type Error = Status;

    fn encode(&mut self, event: Self::Item, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.reserve(event.encoded_len());
        event.encode(out).map_err(|why| Status::internal(why.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, WRITE_BYTES)
    }
}

impl Decoder for SmallBuffers {
    type Item = v1::WatchRequest;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Self::Item>, Status> {
        v1::WatchRequest::decode(message).map(Some).map_err(|why| Status::internal(why.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, WRITE_BYTES)
    }
}
