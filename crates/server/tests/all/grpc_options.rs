//! gRPC methods ignore harmless metadata and fields, and refuse those that would be misread.

use std::sync::Arc;

use meridian_wire::operations::{NODE, RawCodec};
use meridian_wire::v1;
use prost::Message;
use prost_types::FileDescriptorSet;
use tonic::Code;

use crate::common::fake::Fake;
use crate::common::{House, everywhere, open};

/// Sends a request and returns the reason if it is invalid.
async fn refusal(
    house: &House,
    method: &str,
    option: Option<&'static str>,
    body: Vec<u8>,
) -> Option<String> {
    let endpoint = tonic::transport::Endpoint::new(format!("http://{}", house.at.grpc.unwrap()));
    let mut client = tonic::client::Grpc::new(endpoint.unwrap().connect().await.unwrap());
    let mut request = tonic::Request::new(bytes::Bytes::from(body));
    let headers = option.map(|name| (name.parse().unwrap(), "AAAA".parse().unwrap()));
    *request.metadata_mut() =
        tonic::metadata::MetadataMap::from_headers(headers.into_iter().collect());
    client.ready().await.unwrap();
    let path = format!("/meridian.v1.{method}").parse().unwrap();
    let status = client.unary(request, path, RawCodec).await.err()?;
    (status.code() == Code::InvalidArgument).then(|| status.message().to_owned())
}

#[tokio::test]
async fn methods_refuse_only_the_metadata_that_they_cannot_ignore() {
    let house = open(Arc::new(Fake::default()), everywhere()).await;
    let files = FileDescriptorSet::decode(meridian_wire::FILE_DESCRIPTOR_SET).unwrap().file;
    let session = meridian_wire::client::SESSION;
    for service in files.iter().flat_map(|file| &file.service) {
        for method in &service.method {
            let method = format!("{}/{}", service.name(), method.name());
            let plain = refusal(&house, &method, None, Vec::new()).await;
            for option in ["idempotency-key", "meridian-tenant", session] {
                let why = refusal(&house, &method, Some(option), Vec::new()).await;
                assert_eq!(why, plain, "{method} {option}");
            }
        }
    }
    for (option, refuses, ignores) in [
        ("if-match", "Kv/Put", "Kv/Get"),
        ("if-none-match", "Kv/Change", "Kv/Scan"),
        ("meridian-context", "Kv/Delete", "Kv/Get"),
        ("meridian-session", "Kv/Get", "Admin/ListTables"),
        ("last-event-id", "Watcher/Watch", "Kv/Get"),
        (NODE, "Admin/ChangeLayout", "Kv/Put"),
    ] {
        for method in [refuses, ignores] {
            let why = refusal(&house, method, Some(option), Vec::new()).await.unwrap_or_default();
            let is_refused = why.contains(&format!("does not support `{option}`"));
            assert_eq!(is_refused, method == refuses, "{method} {option}: {why}");
        }
    }
}

#[tokio::test]
async fn redundant_fields_are_ignored_and_an_expiry_needs_its_kind() {
    let house = open(Arc::new(Fake::default()), everywhere()).await;
    let (table, key) = (|| "app.t".to_owned(), || bytes::Bytes::from("k"));
    let put = |expiry| {
        let item = Some(v1::Write { key: key(), value: Some(key()), expiry, ..Default::default() });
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
    let unset = put(Some(v1::Expiry { kind: 0, millis: 9 })).encode_to_vec();
    assert!(refusal(&house, "Kv/Put", None, unset).await.unwrap().contains("millis"));
    for (method, body, field) in [
        ("Kv/Put", put(Some(v1::Expiry { kind: 1, millis: 9 })).encode_to_vec(), "millis"),
        ("Conditional/PutIf", put_if.encode_to_vec(), "any"),
        ("Kv/Change", change.encode_to_vec(), "clear"),
        ("Lists/Run", list.encode_to_vec(), "expiry"),
    ] {
        let why = refusal(&house, method, None, body).await.unwrap_or_default();
        assert!(!why.contains(field), "{method}: {why}");
    }
}
