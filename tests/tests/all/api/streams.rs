//! A Redis stream as REST, gRPC and the CLI show it.

use meridian_tests::sockets::Resp;
use meridian_tests::{Cluster, Node};
use meridian_wire::v1::StreamRangeRequest;
use meridian_wire::v1::streams_client::StreamsClient;
use serde_json::{Value, json};
use tonic::transport::Channel;

use super::Api;

const JSON: &str = "\r\nAccept: application/json";

pub(super) async fn check(cluster: &Cluster, node: &Node, api: &Api) {
    let mut redis = Resp::connect(&node.resp).unwrap();
    let commands = "SELECT app.typed,XADD log 1-0 a 1 a 2,XADD log 2-0 b 1,XADD log 2-1 c 1,\
        XADD log 3-0 d 1,XADD log 4-0 e 1,XDEL log 4-0,XGROUP CREATE log g 0,RPUSH list a,\
        SET text a,XGROUP CREATE empty g 0 MKSTREAM,XREADGROUP GROUP g c STREAMS log >";
    for command in commands.split(',') {
        let reply = redis.tell(&Vec::from_iter(command.split(' '))).unwrap();
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
    ranges(api);
    views(cluster, api);
    over_grpc(node).await;
}

/// The IDs on all pages.
fn ids(api: &Api, route: &str, query: &str) -> String {
    let (mut ids, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = api.expect(200, &format!("GET /v1/{route}/app/typed/{query}{cursor}{JSON}"), "");
        let entries = page["entries"].as_array().unwrap_or_else(|| panic!("{query}: {page}"));
        ids.extend(entries.iter().map(|it| it["id"].as_str().unwrap().to_owned()));
        let Some(next) = page["next"].as_str() else { return ids.join(" ") };
        cursor = format!("&cursor={next}");
    }
}

fn ranges(api: &Api) {
    for (query, expected) in [
        ("log?limit=1", "1-0 2-0 2-1 3-0"),
        ("log?start=2&end=2&limit=1", "2-0 2-1"),
        ("log?start=(2-0&end=(3-0", "2-1"),
        ("log?start=3&end=1", ""),
        ("log?start=%2B", ""),
        ("empty", ""),
        ("missing", ""),
    ] {
        assert_eq!(ids(api, "streams", query), expected, "{query}");
    }
    assert_eq!(ids(api, "kv", "log?limit=1"), "1-0 2-0 2-1 3-0");
    for query in ["start=x", "end=(0-0", "cursor=AAAA", "limit=0", "limit=99999999"] {
        api.expect(400, &format!("GET /v1/streams/app/typed/log?{query}"), "");
    }
    for (route, key) in
        [("streams", "list"), ("streams", "text"), ("lists", "log"), ("registers", "log")]
    {
        let (.., problem) = api.send(&format!("GET /v1/{route}/app/typed/{key}"), "");
        assert_eq!(problem["code"], "MER-1010", "{route} {key}");
    }
}

fn views(cluster: &Cluster, api: &Api) {
    let get = |path: &str| api.expect(200, &format!("GET /v1/{path}{JSON}"), "");
    let cli = |line: &str| cluster.meridian(&Vec::from_iter(line.split(' '))).unwrap();
    let entries = &get("streams/app/typed/log")["entries"];
    let fields = json!([{ "name": "a", "value": "1" }, { "name": "a", "value": "2" }]);
    assert_eq!(entries[0], json!({ "id": "1-0", "fields": fields }));
    for view in [
        &get("kv/app/typed/log"),
        &get("kv/app/typed?prefix=log&values=true")["rows"][0]["contents"],
        &cli("get app.typed log"),
    ] {
        assert_eq!((&view["type"], &view["entries"]), (&Value::from("stream"), entries), "{view}");
    }
    let mut watched = cli("watch app.typed log --initial --count 1")["stream"].take();
    for entry in watched["entries"].as_array_mut().unwrap() {
        assert!(entry.as_object_mut().unwrap().remove("origin").unwrap().is_u64());
    }
    assert_eq!(watched, json!({ "reset": true, "entries": entries, "expires": null }));
    assert_eq!(get("kv/app/typed/empty"), json!({ "type": "stream", "entries": [], "next": null }));
}

async fn over_grpc(node: &Node) {
    let endpoint = Channel::from_shared(format!("http://{}", node.grpc)).unwrap();
    let mut client = StreamsClient::new(endpoint.connect().await.unwrap());
    let mut request = StreamRangeRequest::default();
    (request.table, request.key) = ("app.typed".into(), "log".into());
    (request.start, request.limit) = (Some("2".into()), 2);
    for expected in [&["2-0", "2-1"][..], &["3-0"]] {
        let page = client.range(request.clone()).await.unwrap().into_inner();
        assert_eq!(Vec::from_iter(page.entries.iter().map(|it| &*it.id)), expected);
        assert_eq!(page.entries[0].fields[0].value, "1");
        request.cursor = page.next;
    }
    assert_eq!(request.cursor, None);
    request.end = Some("soon".into());
    assert_eq!(client.range(request).await.unwrap_err().code(), tonic::Code::InvalidArgument);
}
