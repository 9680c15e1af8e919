//! Permissions of RPCs, requests from web pages, and limits before the login and while parsing.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_auth::{Directory, Token};
use meridian_server::{DoorLimits, DoorsOptions, Password};
use meridian_service::{CallContext, Request, Service, Serving, UserObserver};
use meridian_types::Millis;
use meridian_wire::operations::RawCodec;
use meridian_wire::v1;
use prost::Message;
use prost::encoding::{bytes as bytes_field, uint32};
use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorSet};
use tokio::io::AsyncWriteExt;
use tonic::Code;

use crate::common::fake::Fake;
use crate::common::http::{ask, raw};
use crate::common::resp::{Client, Frame, ok};
use crate::common::{House, everywhere, open};

fn token() -> Token {
    Token::new(1, [1; 32])
}

/// A service whose only user has a token and no role.
#[derive(Default)]
struct WithUser(Fake);

impl Service for WithUser {
    fn call(&self, context: CallContext, request: Request) -> Serving<'_> {
        self.0.call(context, request)
    }

    fn watch_users(&self, observer: &Arc<dyn UserObserver>) {
        let mut directory = Directory::default();
        directory.create_user("ann").unwrap();
        directory.add_token("ann", &token(), "", (Millis(0), None)).unwrap();
        observer.users_changed(&directory.encode());
    }
}

async fn grpc(house: &House, path: &str, message: Vec<u8>, bearer: Option<&str>) -> Code {
    let endpoint = tonic::transport::Endpoint::new(format!("http://{}", house.at.grpc.unwrap()));
    let mut client = tonic::client::Grpc::new(endpoint.unwrap().connect().await.unwrap());
    let mut request = tonic::Request::new(Bytes::from(message));
    if let Some(secret) = bearer {
        request.metadata_mut().insert("authorization", format!("Bearer {secret}").parse().unwrap());
    }
    client.ready().await.unwrap();
    let result = client.unary(request, path.parse().unwrap(), RawCodec).await;
    result.map_or_else(|status| status.code(), |_| Code::Ok)
}

/// A request that is complete enough to reach the permission check.
fn sample(messages: &[DescriptorProto], type_name: &str) -> Vec<u8> {
    let message = messages.iter().find(|it| type_name == format!(".meridian.v1.{}", it.name()));
    let mut out = Vec::new();
    for field in message.into_iter().flat_map(|message| &message.field) {
        let number = field.number().cast_unsigned();
        let content = match (field.name(), field.r#type()) {
            ("table" | "name", Type::String) => b"app.t".to_vec(),
            ("keyspace", Type::String) => b"app".to_vec(),
            ("item" | "put" | "writes" | "truncate" | "expiry", Type::Message)
            | ("command" | "length", Type::Message) => sample(messages, field.type_name()),
            ("steps", _) if type_name.ends_with("CommitBatchRequest") => {
                sample(messages, field.type_name())
            }
            ("count" | "kind", _) => {
                uint32::encode(number, &1, &mut out);
                continue;
            }
            _ => continue,
        };
        bytes_field::encode(number, &content, &mut out);
    }
    out
}

#[tokio::test]
async fn every_rpc_checks_a_permission() {
    let house = open(Arc::new(WithUser::default()), everywhere()).await;
    let files = FileDescriptorSet::decode(meridian_wire::FILE_DESCRIPTOR_SET).unwrap().file;
    let messages: Vec<_> = files.iter().flat_map(|file| file.message_type.clone()).collect();
    // Only the internode listener serves these.
    let internode = ["meridian/v1/discovery.proto", "meridian/v1/link.proto"];
    let files = files.iter().filter(|file| !internode.contains(&file.name()));
    let mut not_denied = Vec::new();
    for service in files.flat_map(|file| &file.service) {
        for rpc in &service.method {
            let path = format!("/meridian.v1.{}/{}", service.name(), rpc.name());
            let request = sample(&messages, rpc.input_type());
            let anonymous = grpc(&house, &path, request.clone(), None).await;
            assert_eq!(anonymous, Code::Unauthenticated, "{path}");
            match grpc(&house, &path, request, Some(&token().reveal())).await {
                Code::PermissionDenied => {}
                // It carries other calls, whose permissions `calls.rs` tests.
                Code::Ok if service.name() == "Calls" => {}
                code => not_denied.push((rpc.name(), code)),
            }
        }
    }
    // Every client may wait for replication; this service does not implement it.
    let wait = ("AwaitReplication", Code::InvalidArgument);
    assert_eq!(not_denied, [("ListTables", Code::Ok), ("Cluster", Code::Ok), wait]);
}

#[tokio::test]
async fn a_web_page_cannot_use_an_open_node_or_remembered_credentials() {
    let house = open(Arc::new(Fake::default()), everywhere()).await;
    for (headers, status) in [
        ("host: localhost:1\r\norigin: http://localhost:1", 200),
        ("host: localhost:1\r\norigin: http://localhost:2", 403),
        ("host: localhost:1\r\norigin: null", 403),
        ("host: site.example\r\norigin: http://site.example", 403),
    ] {
        let request = format!("GET /v1/tables HTTP/1.1\r\n{headers}\r\nconnection: close\r\n\r\n");
        assert_eq!(
            raw(house.at.rest.unwrap(), request.as_bytes()).await.status,
            status,
            "{headers}"
        );
    }
    // The gRPC listener also accepts HTTP/1.1.
    let (origin, path) = (("origin", "http://site.example"), "/meridian.v1.Admin/ListTables");
    let answer = ask(house.at.grpc.unwrap(), "POST", path, &[origin], &[0; 5]).await;
    assert_eq!(answer.header("grpc-status"), Some("7"));

    let password = Some(Password::new("secret".to_owned()));
    let house = open(Arc::new(Fake::default()), DoorsOptions { password, ..everywhere() }).await;
    let basic = ("authorization", "Basic ZGVmYXVsdDpzZWNyZXQ=");
    let cases: [(&[_], _); 3] = [
        (&[basic], 200),
        (&[basic, origin], 403),
        (&[("authorization", "Bearer secret"), origin], 200),
    ];
    for (headers, status) in cases {
        let answer = ask(house.at.rest.unwrap(), "GET", "/v1/tables", headers, b"").await;
        assert_eq!(answer.status, status, "{headers:?}");
    }
}

#[tokio::test]
async fn a_connection_that_does_not_log_in_is_closed() {
    let limits = DoorLimits { head_timeout: Duration::from_millis(500), ..DoorLimits::DEFAULT };
    let password = Some(Password::new("secret".to_owned()));
    let options = DoorsOptions { password, limits, ..everywhere() };
    let house = open(Arc::new(Fake::default()), options).await;
    let connect = || Client::connect(house.at.resp.unwrap());
    let (mut member, mut reset) = (connect().await, connect().await);
    // The commands behind a login wait for it.
    member.send(&[vec![b"AUTH", b"secret"], vec![b"SELECT", b"1"]]).await;
    assert_eq!([member.next().await, member.next().await], [Some(ok()), Some(ok())]);
    assert_eq!(reset.tell("AUTH secret").await, ok());
    reset.tell("RESET").await;

    let (mut silent, mut never_reads) = (connect().await, connect().await);
    let commands = b"PING\r\n".repeat(10_000);
    while never_reads.stream.write_all(&commands).await.is_ok() {}
    assert_eq!([silent.next().await, reset.next().await], [None, None]);
    assert_eq!(member.tell("PING").await, Frame::SimpleString(b"PONG".to_vec()));
}

#[tokio::test]
async fn a_message_of_too_many_elements_is_refused_before_it_is_decoded() {
    let house = open(Arc::new(Fake::default()), everywhere()).await;
    for (keys, code) in [(100_000, Code::InvalidArgument), (200_000, Code::OutOfRange)] {
        let (table, keys) = ("app.t".to_owned(), vec![Bytes::new(); keys]);
        let request = v1::MultiGetRequest { table, keys, ..Default::default() }.encode_to_vec();
        assert_eq!(grpc(&house, "/meridian.v1.Kv/MultiGet", request, None).await, code);
    }
}
