//! The REST routes, checked against the OpenAPI document.

use meridian_tests::eventually;
use serde_json::json;

use super::super::{Api, header};
use super::assert_has;

/// `STATUS METHOD PATH [BODY] [=> PART OF THE REPLY]`. The keyspace `list` is named like a route.
const WRITES: &str = r#"
200 POST /v1/sorted-tables {"table":"app.items"} => {"changed":true}
409 POST /v1/sorted-tables {"table":"app.items"}
409 POST /v1/sorted-tables {"table":"app.other","policy":"typed"}
200 GET /v1/tables/app.items => {"sort_key":"siblings"}
200 GET /v1/tables/app.typed => {"sort_key":null}
200 POST @ {"writes":[{"sort_key":"a","put":"1"},{"sort_key":"b1","put":"","expires":4102444800000},{"sort_key":"b2","put":"3","ttl":"1h"},{"sort_key":{"base64":"/w=="},"put":"4"}]} => {"applied":true}
200 GET @?prefix=b&reverse=true => {"items":[{"sort_key":"b2"},{"values":[{"value":"","expires":4102444800000}]}],"next":null}
200 GET @?start=b2&end=%FF => {"items":[{"sort_key":"b2"}]}
200 GET @?sort_key=b2&sort_key=z&sort_key=a => {"items":[{"sort_key":"a"},{"sort_key":"b2"}],"count":2}
200 GET @?prefix=b&count=true => {"items":[],"count":2}
200 POST @ {"writes":[{"sort_key":"b2","touch":true,"expires":4102444800000}]}
200 GET @?equals=b2 => {"items":[{"values":[{"value":"3","expires":4102444800000}]}]}
200 GET @?equals=%FF => {"items":[{"sort_key":{"base64":"/w=="}}]}
409 POST @ {"writes":[{"sort_key":"c","put":"5"},{"sort_key":"a","condition":"absent"}]} => {"applied":false,"failed":[1]}
200 POST @ {"writes":[{"delete_range":{"prefix":"b"}}]}
200 GET @ => {"items":[{"sort_key":"a"},{"values":[{"value":"4"}]}]}
200 GET /v1/kv/app/items?values=true => {"rows":[{"key":"p/1"}]}
400 GET @?limit=0
400 GET @?limit=4294967297
400 GET @?cursor=AAAA
400 GET @?reverse=maybe
400 GET /v1/items/app/typed/p
404 GET /v1/items/app/missing/p
200 GET /v1/bounded-counters/app/typed/tea => {"exists":false}
200 POST /v1/bounded-counters/app/typed/tea {"amount":10,"bound":-2} => {"applied":true,"refusal":null,"value":8}
409 POST /v1/bounded-counters/app/typed/tea {"amount":-11} => {"applied":false,"refusal":"sold_out","value":8}
409 POST /v1/batches {"steps":[{"table":"app.items","key":"o","item":{"sort_key":"a","put":"1"}},{"table":"app.typed","key":"tea","add":-11}]} => {"applied":false,"failed":[1],"refusal":"sold_out"}
400 POST /v1/batches?ttl=1h {"steps":[{"table":"app.typed","key":"k","put":"v"}]}
400 POST /v1/bounded-counters/app/typed/tea {"amount":1,"bound":0}
200 GET /v1/bounded-counters/app/typed/tea => {"value":8,"bound":-2,"available":10,"shares":{"local":10}}
200 GET /v1/kv/app/typed?values=true => {"rows":[{"contents":{"type":"bounded","value":"8","bound":-2}}]}
409 GET /v1/registers/app/typed/tea
409 GET /v1/streams/app/typed/tea
200 POST /v1/bounded-counters/reclaim {"table":"app.typed"} => {"amount":0}
201 POST /v1/keyspaces {"name":"list"}
201 POST /v1/tables {"name":"list.users"}
204 PUT /v1/kv/list/users/ann {"age":30,"zip":"8001"}
204 PUT /v1/kv/list/users/bob {"age":-4,"zip":8001}
204 PUT /v1/kv/list/users/eve {"zip":"a\"\\\n"}
204 PUT /v1/kv/list/users/raw text
200 POST /v1/indexes {"table":"list.users","name":"age","field":"age"} => {"changed":true}
"#;

const QUERIES: &str = r#"
200 GET /v1/indexes/list/users/age?gte=-4&lte=30 => {"matches":[{"key":"bob"},{"key":"ann"}]}
200 GET /v1/indexes/list/users/age?gt=-4&lt=30 => {"matches":[],"next":null}
200 GET /v1/indexes/list/users/age?eq=30 => {"matches":[{"values":[{"value":"{\"age\":30,\"zip\":\"8001\"}"}]}]}
400 GET /v1/indexes/list/users/age?eq=unquoted
400 GET /v1/indexes/list/users/age?eq=1&gt=0
200 POST /v1/indexes/drop {"table":"list.users","name":"age"} => {"changed":true}
400 GET /v1/indexes/list/users/age?eq=30
"#;

const PARTITION: &str = "/v1/items/app/items/p/1";

fn run(api: &Api, script: &str) {
    for line in script.replace('@', PARTITION).trim().lines() {
        let (request, expected) = line.split_once(" => ").unwrap_or((line, "{}"));
        let words: Vec<_> = request.splitn(4, ' ').collect();
        let body = words.get(3).copied().unwrap_or_default();
        let reply = api.expect(words[0].parse().unwrap(), &words[1..3].join(" "), body);
        assert_has(&reply, expected, line);
    }
}

pub(super) async fn check(api: &Api) {
    run(api, WRITES);
    let listed = || api.expect(200, "POST /v1/indexes/list", r#"{"table":"list.users"}"#);
    eventually("the index is built", async || listed()["indexes"][0]["ready"] == true)
        .await
        .unwrap();
    run(api, QUERIES);
    tokens(api);
    merge_faults(api);
}

/// Cursors, contexts, write IDs and sessions.
fn tokens(api: &Api) {
    let first = api.expect(200, &format!("GET {PARTITION}?limit=1"), "");
    let (next, context) = (first["next"].as_str().unwrap(), &first["items"][0]["context"]);
    let rest = api.expect(200, &format!("GET {PARTITION}?cursor={next}"), "");
    assert_has(&rest, r#"{"items":[{"values":[{"value":"4"}]}]}"#, "the second page");
    let put = json!({ "writes": [{ "sort_key": "a", "put": "new", "context": context }] });
    let id = "Idempotency-Key: 0198c0de-0000-7000-8000-00000000000";
    for _ in 0..2 {
        let request = format!("POST {PARTITION}\r\n{id}1\r\nMeridian-Session: new");
        let (_, head, _) = api.send(&request, &put.to_string());
        let session = header(&head, "meridian-session").unwrap();
        let get = format!("GET {PARTITION}?equals=a\r\nMeridian-Session: {session}");
        assert_has(&api.expect(200, &get, ""), r#"{"items":[{"values":[{"value":"new"}]}]}"#, &get);
        let take = format!("POST /v1/bounded-counters/app/typed/tea\r\n{id}2");
        assert_eq!(api.expect(200, &take, r#"{"amount":-1}"#)["value"], 7);
    }
}

fn merge_faults(api: &Api) {
    api.expect(
        200,
        "POST /v1/sorted-tables",
        r#"{"table":"app.merged","policy":"merge:union-json"}"#,
    );
    api.expect(
        200,
        "POST /v1/table-settings/alter",
        r#"{"table":"app.merged","set":{"validate":"false"}}"#,
    );
    for (value, fails) in [("[2]", false), ("[1]", false), ("no array", true)] {
        let put = json!({ "writes": [{ "sort_key": "a", "put": value }] });
        api.expect(200, "POST /v1/items/app/merged/p", &put.to_string());
        let (_, head, page) = api.send("GET /v1/items/app/merged/p", "");
        assert_eq!(page["items"][0]["values"].as_array().unwrap().len() > 1, fails, "{page}");
        assert_eq!(header(&head, "meridian-merge-fault").is_some(), fails, "{head}");
    }
}
