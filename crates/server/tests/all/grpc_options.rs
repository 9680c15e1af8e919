//! gRPC methods refuse the metadata and fields that they would not obey.

use std::sync::Arc;

use meridian_wire::operations::{NODE, RawCodec};
use meridian_wire::v1;
use prost::Message;
use prost_types::FileDescriptorSet;
use tonic::Code;

use crate::common::fake::Fake;
use crate::common::{House, everywhere, open};

/// Sends a request that must be invalid, and returns the reason.
async fn refusal(
    house: &House,
    method: &str,
    option: Option<&'static str>,
    body: Vec<u8>,
) -> String {
    let endpoint = tonic::transport::Endpoint::new(format!("http://{}", house.at.grpc.unwrap()));
    let mut client = tonic::client::Grpc::new(endpoint.unwrap().connect().await.unwrap());
    let mut request = tonic::Request::new(bytes::Bytes::from(body));
    let headers = option.map(|name| (name.parse().unwrap(), "AAAA".parse().unwrap()));
    *request.metadata_mut() =
        tonic::metadata::MetadataMap::from_headers(headers.into_iter().collect());
    client.ready().await.unwrap();
    let path = format!("/meridian.v1.{method}").parse().unwrap();
    let status = client.unary(request, path, RawCodec).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument, "{method} {option:?}");
    status.message().to_owned()
}

#[tokio::test]
async fn every_method_refuses_unsupported_metadata() {
    let house = open(Arc::new(Fake::default()), everywhere()).await;
    let files = FileDescriptorSet::decode(meridian_wire::FILE_DESCRIPTOR_SET).unwrap().file;
    let session = meridian_wire::client::SESSION;
    for service in files.iter().flat_map(|file| &file.service) {
        let unsupported: &[_] = match service.name() {
            "Kv" | "Conditional" | "Lists" => &[NODE, "idempotency-key", "if-match"],
            "Operations" => &[session],
            "Admin" | "Watcher" => &[NODE, session],
            _internode => &[],
        };
        for method in &service.method {
            let method = format!("{}/{}", service.name(), method.name());
            for option in unsupported {
                let why = refusal(&house, &method, Some(option), Vec::new()).await;
                assert!(why.contains(&format!("does not support `{option}`")), "{method}: {why}");
            }
        }
    }
}

#[tokio::test]
async fn contradictory_fields_are_refused() {
    let house = open(Arc::new(Fake::default()), everywhere()).await;
    let (table, key) = (|| "app.t".to_owned(), || bytes::Bytes::from("k"));
    let put = |expiry| {
        let item = Some(v1::Write { key: key(), expiry, ..Default::default() });
        v1::PutRequest { table: table(), item, ..Default::default() }
    };
    let if_match = Some(v1::VersionList { any: true, versions: vec!["0".repeat(32)] });
    let put_if = v1::PutIfRequest { put: Some(put(None)), if_match, if_none_match: None };
    let operation = Some(v1::Operation { operation: Some(v1::operation::Operation::Clear(false)) });
    let steps = vec![v1::Step { operation, ..Default::default() }];
    let change = v1::ChangeRequest { table: table(), key: key(), steps, ..Default::default() };
    let mut length =
        meridian_service::ListCommand::new(key(), meridian_service::ListOperation::Length);
    length.expiry = meridian_service::Expiry::Never;
    let list =
        v1::ListRequest { table: table(), command: Some(length.into()), ..Default::default() };
    for (method, body, field) in [
        ("Kv/Put", put(Some(v1::Expiry { kind: 0, millis: 9 })).encode_to_vec(), "millis"),
        ("Conditional/PutIf", put_if.encode_to_vec(), "any"),
        ("Kv/Change", change.encode_to_vec(), "clear"),
        ("Lists/Run", list.encode_to_vec(), "expiry"),
    ] {
        assert!(refusal(&house, method, None, body).await.contains(field), "{method}");
    }
}
