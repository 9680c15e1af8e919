//! An option is obeyed or refused, and the OpenAPI document refuses what the node refuses.

use std::collections::BTreeSet;

use meridian_tests::sockets::{Resp, http};
use serde_json::Value;

use super::{Api, fits, header, schema, start};

/// The place and name of each query parameter and header.
fn options(operation: &Value) -> BTreeSet<(&str, &str)> {
    let all = operation["parameters"].as_array().unwrap().iter();
    let all = all.map(|it| (it["in"].as_str().unwrap(), it["name"].as_str().unwrap()));
    all.filter(|it| it.0 != "path" && !["timeout", "Meridian-Request-Id"].contains(&it.1)).collect()
}

#[tokio::test]
async fn every_route_refuses_the_options_that_it_does_not_declare() {
    let (_cluster, node) = start().await;
    let api = Api::new(&node);
    let mut all: BTreeSet<_> = api.operations().flat_map(|it| options(it.2)).collect();
    all.extend([("header", "Meridian-Expires"), ("header", "If-Unmodified-Since")]);
    for (method, template, operation) in api.operations().filter(|it| !it.1.contains("/dev/nodes/"))
    {
        let path = template.replace(['{', '}'], "");
        for (place, name) in all.difference(&options(operation)) {
            let option =
                if *place == "query" { format!("?{name}=1") } else { format!("\r\n{name}: 1") };
            let (status, _, reply) =
                http(&node.rest, &format!("{method} {path}{option}"), "").unwrap();
            let refusal = format!("does not support `{}`", name.to_lowercase());
            assert!(status == 400 && reply.contains(&refusal), "{method} {path}{option}: {reply}");
        }
    }
}

#[tokio::test]
async fn options_are_obeyed_or_refused_in_every_form_of_a_request() {
    let (cluster, node) = start().await;
    let ask = |request: &str, body: &str| http(&node.rest, request, body).unwrap();
    let (_, head, _) = ask("PUT /v1/kv/app/typed/k", "kept");
    ask("POST /v1/sets/app/typed/s", r#"{"add":["m"]}"#);
    let json = |key, condition: &str| {
        format!("GET /v1/kv/app/typed/{key}\r\nAccept: application/json\r\n{condition}")
    };
    for (status, request, body) in [
        (412, "PUT /v1/dev/nodes/local-1/kv/app/typed/k\r\nIf-None-Match: *", "lost"),
        (400, "DELETE /v1/kv/app/typed/k", r#"{"context":"AAAA"}"#),
        (400, "POST /v1/ping\r\nMeridian-Node: local-1\r\nMeridian-Node: other", ""),
        (400, "GET /v1/sets/app/typed/s?count=true&limit=1", ""),
        (200, "GET /health/live?cache-buster=1", ""),
        (200, &json("k", &format!("If-Match: {}", header(&head, "etag").unwrap())), ""),
        (412, &json("k", "If-Match: \"other\""), ""),
        (412, &json("s", "If-Match: \"other\""), ""),
        (412, &json("missing", "If-Match: *"), ""),
        (304, &json("s", "If-None-Match: *"), ""),
    ] {
        assert_eq!(ask(request, body).0, status, "{request}");
    }
    assert_eq!(ask("GET /v1/kv/app/typed/k", "").2, "kept");
    let (status, _, reply) = ask("POST /v1/sets/app/typed/s?ttl=99s", r#"{"pop":1}"#);
    assert!(status == 400 && reply.contains("with `ttl` or `expires`"), "{reply}");
    ask("PUT /v1/kv/app/typed/%FF", "binary");
    assert!(ask("GET /v1/kv/app/typed?prefix=%FF", "").2.contains("/w=="));

    let mut redis = Resp::connect(&node.resp).unwrap();
    for command in ["CLIENT ID", "COMMAND COUNT", "LATENCY LATEST", "PUBSUB NUMPAT", "CLUSTER INFO"]
    {
        let words: Vec<_> = command.split(' ').chain(["extra"]).collect();
        assert!(redis.tell(&words).unwrap().starts_with("-ERR"), "{command}");
    }
    for command in ["table create app.t --on-merge-error lww", "bench --theta 0.5"] {
        let error = cluster.meridian(&Vec::from_iter(command.split(' '))).unwrap_err();
        assert!(format!("{error:#}").contains("requires"), "{command}: {error:#}");
    }
}

/// `PATH BODY` of invalid POST requests.
const INVALID: &str = r#"
/v1/kv/app/typed:mget {"keys":[]}
/v1/kv/app/typed:mget {"keys":[""]}
/v1/kv/app/typed:mget {"keys":[{"base64":"a"}]}
/v1/kv/app/typed:batch {"items":[{"key":"k","ttl_ms":1}]}
/v1/kv/app/typed:batch {"items":[{"key":"k","table":"other"}]}
/v1/kv/app/typed:batch {"items":[{"key":"k","context":"*"}]}
/v1/kv/app/typed:touch {"key":"k","ttl_ms":1,"expires":1}
/v1/sets/app/typed/k {"add":[]}
/v1/sets/app/typed/k {"add":["m"],"pop":1}
/v1/sorted-sets/app/typed/k {"pop":{"lowest":1001}}
/v1/maps/app/typed/k {"set":{}}
/v1/lists/app/typed/k {"remove":{"value":"v","count":0}}
/v1/items/app/sorted/p {"writes":[]}
/v1/items/app/sorted/p {"writes":[{"put":"v"}]}
/v1/items/app/sorted/p {"writes":[{"sort_key":"k"}]}
/v1/items/app/sorted/p {"writes":[{"sort_key":"k","put":null,"condition":"absent"}]}
/v1/items/app/sorted/p {"writes":[{"sort_key":"k","put":"v","delete":true}]}
/v1/items/app/sorted/p {"writes":[{"sort_key":"k","put":"v","ttl":"1s","expires":1}]}
/v1/items/app/sorted/p {"writes":[{"sort_key":"k","delete":true,"ttl_ms":1}]}
/v1/items/app/sorted/p {"writes":[{"sort_key":"k","if_version":"new"}]}
/v1/items/app/sorted/p {"writes":[{"sort_key":"","delete_range":{}}]}
/v1/items/app/sorted/p {"writes":[{"delete_range":{},"condition":"present"}]}
/v1/items/app/sorted/p {"writes":[{"delete_range":{"from":"a"}}]}
/v1/bounded-counters/app/typed/k {"amount":0.5}
/v1/keyspaces {"name":"Shop"}
/v1/keyspaces {"name":"shop","replication":{"local":17}}
/v1/tables {"name":"carts"}
/v1/layout {"step":"stop","edits":["rebalance"]}
/v1/layout {"edits":[{"weigh":{"node":"local-1","thousandths":0}}]}
/v1/repair/verify {"keyspace":"app","vnodes":[4294967296]}
/v1/users {"name":"a b"}
/v1/users/alter {"name":"ann"}
/v1/prepare-export {"replicas":"some"}
/v1/convert-serial {"table":"app.typed","step":"skip"}
"#;

#[tokio::test]
async fn request_schemas_refuse_what_the_node_refuses() {
    let (_cluster, node) = start().await;
    let api = Api::new(&node);
    api.expect(200, "POST /v1/sorted-tables", r#"{"table":"app.sorted"}"#);
    let posts = || api.operations().filter(|it| it.0 == "POST");
    let is_valid = |operation: &Value, body: &str| {
        let schema = operation.pointer("/requestBody/content/application~1json/schema")?;
        Some(schema::check(&api.document, schema, &serde_json::from_str(body).unwrap()).is_ok())
    };
    for (path, body) in INVALID.lines().filter_map(|line| line.split_once(' ')) {
        let (.., operation) = posts().find(|it| fits(it.1, path)).unwrap();
        assert_eq!(is_valid(operation, body), Some(false), "{path} {body}");
        let (status, _, reply) = api.send(&format!("POST {path}"), body);
        assert!(matches!(status, 400 | 409), "{path} {body}: {reply}");
    }
    for (_, template, operation) in posts() {
        let Some(is_valid) = is_valid(operation, "{}") else { continue };
        let path = template.replace("{keyspace}/{table}", "app/typed").replace(['{', '}'], "");
        let (status, _, reply) = api.send(&format!("POST {path}"), "{}");
        assert_eq!(is_valid, status < 400, "{path}: {reply}");
    }
}
