//! Traces as an OTLP collector receives them from real nodes.

use std::sync::{Arc, Mutex};

use anyhow::{Context, Result};
use meridian_tests::sockets::{http, resp};
use meridian_tests::{Cluster, eventually};
use meridian_wire::v1::kv_client::KvClient;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

const TOPOLOGY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/traces.toml");
const CLIENT_SPAN: u64 = 0xc11e;

/// The spans that have arrived, with the names of their nodes.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<(String, Span)>>>);

impl Collector {
    async fn run(self, listener: TcpListener) {
        while let Ok((stream, _)) = listener.accept().await {
            drop(self.receive(BufReader::new(stream)).await);
        }
    }

    async fn receive(&self, mut stream: BufReader<TcpStream>) -> Result<()> {
        let mut head = String::new();
        while stream.read_line(&mut head).await? > 2 {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.context("a length")?.parse()?];
        stream.read_exact(&mut body).await?;
        assert!(head.starts_with("POST /v1/traces ") && head.contains("application/x-protobuf"));
        for batch in ExportTraceServiceRequest::decode(&body[..])?.resource_spans {
            let mut attributes = batch.resource.unwrap().attributes.into_iter();
            let node = attributes.find(|it| it.key == "service.instance.id").unwrap().value;
            let Some(Value::StringValue(node)) = node.unwrap().value else { panic!("no name") };
            let spans = batch.scope_spans.into_iter().flat_map(|scope| scope.spans);
            self.0.lock().unwrap().extend(spans.map(|span| (node.clone(), span)));
        }
        let reply = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
        Ok(stream.write_all(reply).await?)
    }

    /// For each span of a trace that descends from the client's span, the names on its path, with
    /// their datacenters.
    fn paths(&self, trace: u128) -> Vec<String> {
        let spans = self.0.lock().unwrap().clone();
        let mut paths = vec![(CLIENT_SPAN.to_be_bytes().to_vec(), String::new())];
        let mut next = 0;
        while let Some((parent, path)) = paths.get(next).cloned() {
            let children = spans.iter().filter(|(_, it)| {
                it.trace_id == trace.to_be_bytes() && it.parent_span_id == parent
            });
            paths.extend(children.map(|(node, it)| {
                (it.span_id.clone(), format!("{path}/{}@{}", it.name, &node[..2]))
            }));
            next += 1;
        }
        paths.into_iter().map(|(_, path)| path).collect()
    }
}

fn traceparent(trace: u128, flags: &str) -> String {
    format!("00-{trace:032x}-{CLIENT_SPAN:016x}-{flags}")
}

#[tokio::test(flavor = "multi_thread")]
async fn one_trace_follows_a_request_through_a_forward_and_another_datacenter() -> Result<()> {
    let (listener, collector) = (TcpListener::bind("127.0.0.1:0").await?, Collector::default());
    let endpoint: &str =
        format!("telemetry.otlp_endpoint=http://{}", listener.local_addr()?).leak();
    let collecting = tokio::spawn(collector.clone().run(listener));
    let settings = vec![endpoint, "telemetry.trace_one_in=1"].leak();
    let cluster = Cluster::start_with(TOPOLOGY, settings).await?;
    cluster.meridian(&["table", "create", "app.kv", "--policy", "lww"])?;
    let nodes = cluster.nodes()?;
    let us = Vec::from_iter(nodes.iter().filter(|node| node.datacenter == "us"));
    let put = |address: &str, header: &str| {
        let line = "PUT /v1/kv/app/kv/secret-key?consistency=ALL&timeout=1m";
        let answer = http(address, &format!("{line}\r\ntraceparent: {header}"), "secret-value");
        assert!(matches!(answer, Ok((200..300, ..))), "{answer:?}");
    };
    put(&us[0].rest, &traceparent(9, "00"));
    put(&us[0].rest, "not a trace");
    put(&us[0].rest, &traceparent(1, "01"));
    put(&us[1].rest, &traceparent(2, "01"));
    // One of the two nodes is the replica. In eu, the first replica passes the write on.
    for prefix in ["/put@us", "/put@us/coordinate@us"] {
        let path = format!("{prefix}/replica.write@eu/replica.write@eu");
        let has_path = async || [1, 2].iter().any(|it| collector.paths(*it).contains(&path));
        eventually(&path, has_path).await?;
    }

    let mut get = tonic::Request::new(meridian_wire::v1::GetRequest {
        table: "app.kv".to_owned(),
        key: "secret-key".into(),
        consistency: meridian_wire::v1::Consistency::All.into(),
        ..Default::default()
    });
    get.metadata_mut().insert("traceparent", traceparent(3, "01").parse()?);
    let channel =
        tonic::transport::Endpoint::new(format!("http://{}", us[0].grpc))?.connect().await?;
    KvClient::new(channel).get(get).await?;
    let path = "/get@us/replica.read@eu".to_owned();
    eventually(&path, async || collector.paths(3).contains(&path)).await?;

    resp(&us[0].resp, &["GET", "secret-key"])?;
    eventually("a Redis command starts a trace", async || {
        let spans = collector.0.lock().unwrap();
        spans.iter().any(|(_, it)| it.name == "get" && it.parent_span_id.is_empty())
    })
    .await?;
    assert_eq!(collector.paths(9), [""], "the client decided against sampling");
    assert!(!format!("{:?}", collector.0.lock().unwrap()).contains("secret"));

    collecting.abort();
    let log = cluster.folder().join(&us[0].name).join("log");
    eventually("writes continue, and the node reports the dead collector", async || {
        put(&us[0].rest, &traceparent(4, "01"));
        std::fs::read_to_string(&log).unwrap().contains("cannot export spans")
    })
    .await
}
