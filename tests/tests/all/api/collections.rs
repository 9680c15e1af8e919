//! Counters, sets, maps and sorted sets over REST.

use meridian_tests::sockets::{Resp, http};
use serde_json::{Value, json};

use super::{Api, header, start};

impl Api {
    /// Reads `kind/key?query` in `app.typed`.
    #[track_caller]
    fn read(&self, target: &str) -> Value {
        self.expect(200, &format!("GET /v1/{}", target.replacen('/', "/app/typed/", 1)), "")
    }

    #[track_caller]
    fn update(&self, target: &str, body: &str) -> Value {
        self.expect(200, &format!("POST /v1/{}", target.replacen('/', "/app/typed/", 1)), body)
    }

    /// Follows the cursors of a read, and returns the entries of one property of all pages.
    fn all(&self, target: &str, property: &str) -> Vec<Value> {
        let (mut page, mut all) = (self.read(target), Vec::new());
        loop {
            all.extend(page[property].as_array().unwrap().clone());
            let Some(cursor) = page["next"].as_str() else { return all };
            page = self.read(&format!("{target}&cursor={cursor}"));
        }
    }
}

#[tokio::test]
async fn rest_and_redis_share_each_collection_type() {
    let (_cluster, node) = start().await;
    let api = Api::new(&node);
    counters(&api);
    sets(&api);
    maps(&api);
    sorted_sets(&api);
    lists(&api);
    pops(&api);
    refusals(&api);
    reads_of_any_type(&api);

    let mut redis = Resp::connect(&node.resp).unwrap();
    numbers_keep_their_last_digit(&api, &mut redis);
    assert_eq!(redis.tell(&["SADD", "shared", "a"]).unwrap(), ":1");
    let added = api.expect(200, "POST /v1/sets/redis/db0/shared", r#"{"add":["a","b"]}"#);
    assert_eq!(added["added"], 1);
    assert_eq!(redis.list(&["SMEMBERS", "shared"]).unwrap(), ["a", "b"]);
    redis.tell(&["PFADD", "visitors", "a", "b", "c"]).unwrap();
    let sketch = api.expect(200, "GET /v1/kv/redis/db0/visitors\r\nAccept: application/json", "");
    assert_eq!(sketch, json!({ "type": "hyperloglog", "estimate": 3, "next": null }));
}

fn lists(api: &Api) {
    let retried = "lists/jobs?ttl=1h\r\nIdempotency-Key: 01890a5d-ac96-774b-bcce-b302099a8058";
    for _ in 0..2 {
        assert_eq!(api.update(retried, r#"{"push":{"values":["a","b","c","b"]}}"#)["length"], 4);
    }
    for (body, changed, values) in [
        (r#"{"insert":{"pivot":"a","value":"x","side":"left"}}"#, 1, json!([])),
        (r#"{"set":{"index":-2,"value":"y"}}"#, 1, json!([])),
        (r#"{"set":{"index":9,"value":"z"}}"#, 0, json!([])),
        (r#"{"remove":{"value":"b","count":1,"from":"right"}}"#, 1, json!([])),
        (r#"{"pop":{}}"#, 1, json!(["x"])),
        (r#"{"move":{"destination":"busy"}}"#, 1, json!(["a"])),
        (r#"{"trim":{"start":0,"stop":-1}}"#, 0, json!([])),
    ] {
        let done = api.update("lists/jobs", body);
        assert_eq!((&done["changed"], &done["values"]), (&json!(changed), &values), "{body}");
    }
    assert_eq!(api.read("lists/jobs"), json!({ "length": 2, "values": ["b", "y"] }));
    assert_eq!(api.read("lists/busy?start=-1&stop=-1")["values"], json!(["a"]));
    let any = api.expect(200, "GET /v1/kv/app/typed/jobs\r\nAccept: application/json", "");
    assert_eq!((&any["type"], &any["elements"]), (&json!("list"), &json!(["b", "y"])));
    assert!(any["expires"].is_u64());
    api.expect(400, "POST /v1/lists/app/typed/jobs", r#"{"pop":{"side":"up"}}"#);
    for list in ["lists/jobs", "lists/busy"] {
        assert_eq!(api.update(list, r#"{"pop":{"count":5}}"#)["length"], 0);
    }
}

fn pops(api: &Api) {
    api.update("sets/pool", r#"{"add":["a"]}"#);
    assert_eq!(api.update("sets/pool", r#"{"pop":3}"#)["popped"]["members"], json!(["a"]));
    api.update("sorted-sets/due", r#"{"add":{"a":1,"b":2}}"#);
    for (end, member) in [("highest", "b"), ("lowest", "a")] {
        let done = api.update("sorted-sets/due", &format!(r#"{{"pop":{{"{end}":1}}}}"#));
        assert_eq!(done["popped"]["scores"][0]["member"], member);
    }
    api.expect(400, "POST /v1/sets/app/typed/pool", r#"{"pop":1,"add":["a"]}"#);
}

fn counters(api: &Api) {
    assert_eq!(api.read("counters/hits"), json!({ "value": 0 }));
    let retried = "counters/hits\r\nIdempotency-Key: 01890a5d-ac96-774b-bcce-b302099a8057";
    for _ in 0..2 {
        assert_eq!(api.update(retried, r#"{"increment":5}"#)["value"], 5);
    }
    api.update("counters/hits?ttl=1h", r#"{"increment":9007199254740988}"#);
    let read = api.read("counters/hits");
    assert!(read["value"] == 9_007_199_254_740_993_u64 && read["expires"].is_u64(), "{read}");
    api.update("counters/price", r#"{"increment_float":0.1}"#);
    assert_eq!(api.update("counters/price", r#"{"increment_float":0.2}"#)["value"], 0.3);
}

fn sets(api: &Api) {
    let added = api.update("sets/tags", r#"{"add":["b","a c","b","d",{"base64":"/w=="}]}"#);
    assert_eq!(added, json!({ "added": 4, "removed": 0 }));
    let changed = api.update("sets/tags", r#"{"remove":["d","missing"],"add":["b"]}"#);
    assert_eq!(changed, json!({ "added": 0, "removed": 1 }));
    let members = json!(["a c", "b", { "base64": "/w==" }]);
    assert_eq!(json!(api.all("sets/tags?limit=2", "members")), members);
    let named = api.read("sets/tags?member=a+c&member=d&member=%FF");
    assert_eq!(named["members"], json!([members[0], members[2]]));
    assert_eq!(api.read("sets/tags?count=true"), json!({ "count": 3 }));
    assert_eq!(api.read("sets/missing"), json!({ "type": "set", "members": [], "next": null }));
}

fn maps(api: &Api) {
    api.update("maps/ann", r#"{"set":[{"name":"city","value":"Oslo"},{"name":"x","value":""}]}"#);
    let body = r#"{"remove":["x"],"set":{"city":"Bern"},"increment":{"visits":2}}"#;
    let visits = json!({ "field": "visits", "type": "string", "value": "2" });
    let incremented = json!({ "type": "map", "fields": [visits] });
    let expected = json!({ "added": 1, "removed": 1, "incremented": incremented });
    assert_eq!(api.update("maps/ann", body), expected);
    api.update("sets/ann?field=likes", r#"{"add":["tea","jam"]}"#);
    let city = json!({ "field": "city", "type": "string", "value": "Bern" });
    let likes = json!({ "field": "likes", "type": "set", "members": ["jam", "tea"] });
    let mut fields = api.all("maps/ann?limit=9", "fields");
    fields.sort_by_key(|it| it["field"].to_string());
    assert_eq!(json!(fields), json!([city, likes, visits]));
    assert_eq!(api.read("maps/ann?field=likes")["fields"], json!([likes]));
    assert_eq!(api.read("maps/ann?count=true")["count"], 3);
    assert_eq!(api.read("counters/ann?field=visits")["value"], 2);
}

fn sorted_sets(api: &Api) {
    api.update("sorted-sets/top", r#"{"add":{"a":3,"b":1,"c":"inf","d":2,"e":0}}"#);
    let raised = api.update("sorted-sets/top", r#"{"remove":["e"],"increment":{"b":1.5}}"#);
    assert_eq!(raised["incremented"]["scores"], json!([{ "member": "b", "score": 2.5 }]));
    let names = |query: &str| -> String {
        let scores = api.all(&format!("sorted-sets/top?{query}"), "scores");
        scores.iter().map(|it| it["member"].as_str().unwrap()).collect()
    };
    assert_eq!(names("limit=3"), "dbac");
    assert_eq!(names("limit=1&min=2.5&max=3&reverse=true"), "ab");
    assert_eq!(names("limit=1&offset=2"), "ac");
    assert_eq!(api.read("sorted-sets/top?min=3&count=true")["count"], 2);
    assert_eq!(api.read("sorted-sets/top?member=c")["scores"][0]["score"], "inf");
}

/// The Redis protocol returns the digits as text, so no JSON parser rounds them again.
fn numbers_keep_their_last_digit(api: &Api, redis: &mut Resp) {
    let number = "123456789.12345679";
    for (path, body, read) in [
        ("sorted-sets/redis/db0/z", r#"{"add":{"a": N }}"#, &["ZSCORE", "z", "a"][..]),
        (
            "sorted-sets/redis/db0/z",
            r#"{"increment":[{"name":"b","value":N}]}"#,
            &["ZSCORE", "z", "b"],
        ),
        ("counters/redis/db0/c", r#"{"increment_float":N}"#, &["GET", "c"]),
    ] {
        api.expect(200, &format!("POST /v1/{path}"), &body.replace('N', number));
        let stored = redis.tell(read).unwrap();
        let wanted = if read[0] == "ZSCORE" { "1.2345678912345679e+8" } else { number };
        assert_eq!(stored, wanted, "{body}");
    }
}

fn refusals(api: &Api) {
    api.expect(201, "POST /v1/tables", r#"{"name":"app.plain"}"#);
    api.expect(204, "PUT /v1/kv/app/plain/k", "1");
    for (code, request, body) in [
        ("MER-1010", "GET /v1/sets/app/typed/ann", ""),
        ("MER-1010", "GET /v1/counters/app/typed/tags", ""),
        ("MER-1001", "GET /v1/counters/app/plain/k", ""),
        ("MER-1010", "GET /v1/kv/app/typed/tags", ""),
        ("MER-1010", "POST /v1/maps/app/typed/tags", r#"{"remove":["b"]}"#),
        ("MER-1011", "GET /v1/counters/app/typed/ann?field=city", ""),
        (
            "MER-1011",
            "POST /v1/maps/app/typed/ann",
            r#"{"remove":["likes"],"increment":{"city":1}}"#,
        ),
        ("MER-0002", "POST /v1/counters/app/typed/hits", r#"{"increment":9223372036854775808}"#),
        ("MER-0002", "POST /v1/sorted-sets/app/typed/top", r#"{"add":{"a":1e999}}"#),
        ("MER-1001", "POST /v1/sets/app/typed/tags", "{}"),
        ("MER-1001", "POST /v1/sets/app/typed/tags\r\nIf-Match: *", r#"{"add":["x"]}"#),
        ("MER-1001", "POST /v1/maps/app/typed/ann?field=likes", r#"{"remove":["tea"]}"#),
        ("MER-1001", "GET /v1/sets/app/typed/tags?prefix=a", ""),
        ("MER-1001", "GET /v1/sorted-sets/app/typed/top?min=nan", ""),
        // Ignoring the parameter would delete the whole map.
        ("MER-1001", "DELETE /v1/kv/app/typed/ann?field=city", ""),
    ] {
        let (_, _, problem) = api.send(request, body);
        let got = (problem["code"].as_str(), problem["effect"].as_str());
        assert_eq!(got, (Some(code), Some("not_applied")), "{request}: {problem}");
    }
    assert_eq!(api.read("maps/ann?count=true")["count"], 3);
}

fn reads_of_any_type(api: &Api) {
    let many = json!({ "add": Vec::from_iter((0..101).map(|n| n.to_string())) });
    api.update("sets/many", &many.to_string());
    let page = api.read("kv/many?limit=60\r\nAccept: application/json");
    let cursor = page["next"].as_str().unwrap();
    let rest = api.read(&format!("kv/many?cursor={cursor}\r\nAccept: application/json"));
    assert_eq!((rest["members"].as_array().unwrap().len(), &rest["next"]), (41, &Value::Null));

    for session in ["", "\r\nMeridian-Session: new"] {
        let (_, head, page) = api.send(&format!("GET /v1/kv/app/typed?values=true{session}"), "");
        assert_eq!(header(&head, "meridian-session").is_some(), !session.is_empty());
        let rows = page["rows"].as_array().unwrap();
        let row = |key: &str| rows.iter().find(|row| row["key"] == key).unwrap();
        assert_eq!(row("price")["values"][0]["value"], "0.3");
        assert_eq!(row("top")["contents"]["type"], "sorted_set");
        assert_eq!(row("tags")["contents"]["members"][1], "b");
        let truncated = ["tags", "many"].map(|key| &row(key)["contents"]["truncated"]);
        assert_eq!(truncated, [false, true]);
    }
    assert_eq!(http(&api.address, "DELETE /v1/kv/app/typed/many", "").unwrap().0, 204);
    assert_eq!(api.read("sets/many?count=true")["count"], 0);
}
