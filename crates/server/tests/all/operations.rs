//! Admin operations on the REST and gRPC listeners.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_server::{DoorsOptions, Password};
use meridian_service::pool::Holder;
use meridian_service::{
    AdminCall, AdminServing, CallContext, Request, RequestError, Service, Serving,
};
use meridian_wire::operations::{
    AdminOperation, CompactRequest, CompactResponse, NODE, RawCodec, grpc_path,
};
use parking_lot::Mutex;
use serde_json::json;
use tonic::Code;

use crate::common::fake::Fake;
use crate::common::http::ask;
use crate::common::{House, everywhere, open};

const AUTHORIZED: (&str, &str) = ("authorization", "Bearer sesame");

/// Records each call with its timeout, and answers as a compaction would.
#[derive(Default)]
struct Recorder(Mutex<Vec<(AdminCall, Duration)>>);

impl Service for Recorder {
    fn call(&self, _context: CallContext, _request: Request) -> Serving<'_> {
        Box::pin(ready(Err(RequestError::Stopping)))
    }

    fn admin(&self, context: CallContext, call: AdminCall) -> AdminServing<'_> {
        self.0.lock().push((call, context.timeout));
        Box::pin(ready(Ok(response())))
    }
}

fn request() -> CompactRequest {
    CompactRequest { table: "app.kv".to_owned() }
}

fn response() -> Bytes {
    let response = CompactResponse { node: "us-2".to_owned(), disk_bytes_before: 9, disk_bytes: 0 };
    CompactRequest::encode_response(&response)
}

async fn protected() -> (Arc<Recorder>, House) {
    let service = Arc::new(Recorder::default());
    let options =
        DoorsOptions { password: Some(Password::new("sesame".to_owned())), ..everywhere() };
    (Arc::clone(&service), open(service, options).await)
}

async fn grpc(
    house: &House,
    operation: &str,
    metadata: &[(&'static str, &str)],
) -> Result<Bytes, Code> {
    let endpoint = tonic::transport::Endpoint::new(format!("http://{}", house.at.grpc.unwrap()));
    let mut client = tonic::client::Grpc::new(endpoint.unwrap().connect().await.unwrap());
    let mut request = tonic::Request::new(request().to_call(None).request);
    for (name, value) in metadata {
        request.metadata_mut().insert(*name, value.parse().unwrap());
    }
    client.ready().await.unwrap();
    let result = client.unary(request, grpc_path(operation).parse().unwrap(), RawCodec).await;
    result.map(tonic::Response::into_inner).map_err(|status| status.code())
}

#[tokio::test]
async fn rest_and_grpc_pass_on_the_same_call() {
    let (service, house) = protected().await;
    let (rest, headers) = (house.at.rest.unwrap(), [AUTHORIZED, (NODE, "us-2")]);
    let answer =
        ask(rest, "POST", "/v1/compact?timeout=1h", &headers, br#"{"table": "app.kv"}"#).await;
    assert_eq!(answer.json(), json!({ "node": "us-2", "disk_bytes_before": 9, "disk_bytes": 0 }));
    assert!(answer.header("meridian-request-id").is_some());
    assert_eq!(grpc(&house, "Compact", &headers).await, Ok(response()));

    let (mut call, limits) = (request().to_call(Some("us-2".to_owned())), everywhere().limits);
    call.holder = Holder::of("default");
    let expected = [(call.clone(), limits.max_timeout), (call, limits.default_timeout)];
    assert_eq!(*service.0.lock(), expected);
}

#[tokio::test]
async fn unauthenticated_unknown_and_malformed_calls_do_not_reach_the_service() {
    let (service, house) = protected().await;
    let rest = house.at.rest.unwrap();
    assert_eq!(ask(rest, "POST", "/v1/flush", &[], b"").await.status, 401);
    assert_eq!(grpc(&house, "Flush", &[]).await, Err(Code::Unauthenticated));
    assert_eq!(grpc(&house, "Missing", &[AUTHORIZED]).await, Err(Code::Unimplemented));
    for body in [r#"{"tabel": "app.kv"}"#, r#"{"table": 1}"#, "{"] {
        let answer = ask(rest, "POST", "/v1/compact", &[AUTHORIZED], body.as_bytes()).await;
        assert_eq!((answer.status, answer.header("meridian-error")), (400, Some("MER-0002")));
    }
    assert!(service.0.lock().is_empty());
}

#[tokio::test]
async fn a_service_without_operations_refuses_them() {
    let house = open(Arc::new(Fake::default()), everywhere()).await;
    let answer = ask(house.at.rest.unwrap(), "POST", "/v1/flush", &[], b"").await;
    assert_eq!((answer.status, answer.header("meridian-error")), (400, Some("MER-1001")));
}
