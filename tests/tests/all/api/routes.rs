//! Every route against its description, and the details of HTTP.

use meridian_tests::sockets::http;
use serde_json::{Value, json};

use super::{Api, header, start};

/// `STATUS METHOD PATH [BODY]`, sent in order.
const SCRIPT: &str = r#"
201 POST /v1/keyspaces {"name":"shop","replication":{"local":1}}
200 POST /v1/keyspaces {"name":"shop","if_not_exists":true}
201 POST /v1/tables {"name":"shop.t"}
201 POST /v1/tables {"name":"shop.m","options":{"policy":"siblings","default_ttl_ms":86400000,"compression":"zstd","compaction":"size_tiered","merge":{"function":"max","on_fault":"lww"}}}
409 POST /v1/tables {"name":"shop.t"}
200 GET /v1/tables/shop.m
200 PATCH /v1/tables/shop.m {"default_ttl_ms":null,"compaction":"hybrid"}
204 PUT /v1/kv/shop/t/a/b?ttl=7d&consistency=QUORUM one
200 GET /v1/kv/shop/t/a/b
204 PUT /v1/kv/shop/t/a/b?expires=4102444800000 two
300 GET /v1/kv/shop/t/a/b
404 GET /v1/kv/shop/t/missing
200 POST /v1/kv/shop/t:batch {"items":[{"key":{"base64":"/w=="},"value":"1","ttl_ms":60000},{"key":"b","value":null}]}
200 POST /v1/kv/shop/t:batch {"atomic":true,"items":[{"table":"m","key":"c","value":"1"}]}
200 POST /v1/kv/shop/t:batch {"items":[{"key":"d","value":"1","context":"AAAA"}]}
200 POST /v1/kv/shop/t:mget {"keys":["a/b",{"base64":"/w=="},"missing"]}
200 POST /v1/kv/shop/m:touch {"key":"c","ttl_ms":60000}
200 GET /v1/kv/shop/t?limit=1&prefix=a&values=true
200 GET /v1/kv/shop/t
200 GET /v1/replicas/shop/t/a/b
200 POST /v1/repair/verify {"keyspace":"shop","table":"t","vnodes":[0],"mend":true}
200 POST /v1/repair/accept-loss {"node":"local-1","keyspace":"shop","vnodes":[0]}
200 POST /v1/layout {"edits":[{"weigh":{"node":"local-1","thousandths":2000}},"rebalance"],"step":"plan"}
200 POST /v1/inspect-key {"table":"shop.t","key_base64":"YS9i"}
200 POST /v1/routes {"keyspace":"shop"}
200 GET /v1/overview
200 GET /v1/whoami?table=shop.t
200 GET /console/app.js
200 GET /v1/dev
400 POST /v1/dev {"kill":{"node":"missing"}}
200 POST /v1/ping
200 POST /v1/flush {}
200 POST /v1/compact {"table":"shop.t"}
200 POST /v1/prepare-export {"keyspace":"shop","replicas":"local"}
200 POST /v1/users/export
204 DELETE /v1/kv/shop/t/a/b
200 POST /v1/tables/shop.t:truncate
200 DELETE /v1/tables/shop.t?if_exists=true
"#;

#[tokio::test]
async fn every_described_route_is_served_and_answers_as_described() {
    let (cluster, node) = start().await;
    let api = Api::new(&node);
    for line in SCRIPT.trim().lines() {
        let words: Vec<_> = line.splitn(4, ' ').collect();
        let body = words.get(3).copied().unwrap_or_default();
        api.expect(words[0].parse().unwrap(), &words[1..3].join(" "), body);
    }
    api.expect(200, "GET /v1/kv/shop/m/c\r\nAccept: application/json", "");
    let module = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/merge/newest.wat");
    cluster.meridian(&["merge", "register", "newest", module]).unwrap();
    let functions = api.expect(200, "GET /v1/merge-functions", "");
    assert_eq!(functions["functions"][0]["name"], "newest");

    super::streams::check(&cluster, &node, &api).await;

    // The rest get a read, or a body that changes nothing because it does not parse.
    for (method, template, operation) in api.operations() {
        let is_stream = operation["responses"]["200"]["content"].get("text/event-stream").is_some();
        if is_stream || api.called.borrow().contains(&operation["operationId"].to_string()) {
            continue;
        }
        let path = template.replace("{keyspace}/{table}", "app/typed").replace(['{', '}'], "");
        let body = if method == "GET" { "" } else { "[" };
        let (status, _, reply) = api.send(&format!("{method} {path}"), body);
        assert_ne!(reply["code"], "MER-0004", "{method} {template} is not served");
        assert!(status != 500 && (method == "GET" || status >= 400), "{method} {path}: {reply}");
    }
}

#[tokio::test]
async fn responses_follow_the_rules_of_http() {
    let (_cluster, node) = start().await;
    let ask = |request: &str, body: &str| http(&node.rest, request, body).unwrap();
    let (_, head, _) = ask("PUT /v1/kv/app/typed/k", "whole");
    let tag = header(&head, "etag").unwrap().to_owned();

    let (status, ..) = ask("PUT /v1/kv/app/typed/k\r\nContent-Range: bytes 0-3/9", "part");
    assert_eq!((status, ask("GET /v1/kv/app/typed/k", "").2.as_str()), (400, "whole"));

    for (condition, wanted) in [("*", 304), (&format!("W/{tag}"), 304), ("\"other\"", 200)] {
        let (status, head, _) =
            ask(&format!("GET /v1/kv/app/typed/k\r\nIf-None-Match: {condition}"), "");
        assert_eq!((status, header(&head, "vary")), (wanted, Some("Accept")), "{condition}");
        assert_eq!(header(&head, "cache-control"), Some("private, no-cache"));
    }
    assert_eq!(header(&ask("GET /v1/users", "").1, "cache-control"), Some("no-store"));

    let (status, head, body) = ask("DELETE /v1/tables", "");
    let problem: Value = serde_json::from_str(&body).unwrap();
    assert_eq!((status, &problem["status"]), (405, &json!(405)));
    assert_eq!(header(&head, "allow"), Some("GET,HEAD,POST"));
}
