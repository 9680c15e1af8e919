//! The spans of clients' requests.

use meridian_service::{CallContext, RequestError};
use meridian_telemetry::{Level, Operation, TraceSpan, Tracer};

/// The W3C header, and gRPC metadata field, that names the client's span.
pub(crate) const TRACEPARENT: &str = "traceparent";

/// The span of a request, if the request is sampled.
pub(crate) struct RequestSpan(Option<Box<TraceSpan>>);

impl RequestSpan {
    pub(crate) fn start(
        tracer: &Tracer,
        context: &CallContext,
        operation: Operation,
        level: Level,
    ) -> Self {
        let mut span = tracer.start(context.id.0.as_u128(), operation.name());
        if let Some(span) = &mut span {
            span.attributes.push(("meridian.request_id", context.id.to_string()));
            span.attributes.push(("meridian.consistency", level.name().to_owned()));
        }
        Self(span)
    }

    /// Records only the kind of an error, because its message may quote a key.
    pub(crate) fn end(self, tracer: &Tracer, error: Option<&RequestError>) {
        if let Some(span) = self.0 {
            tracer.finish(*span, error.map(|error| error.code().name));
        }
    }
}
