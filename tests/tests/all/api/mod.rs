//! The REST API and the CLI on a real node. Every REST exchange is checked against the OpenAPI
//! document that the node serves.

mod cli;
mod collections;
mod data;
mod options;
mod routes;
mod schema;
mod streams;

use std::cell::RefCell;
use std::collections::BTreeSet;

use meridian_tests::sockets::http;
use meridian_tests::{Cluster, Node};
use serde_json::Value;

/// A node with the typed table `app.typed`.
async fn start() -> (Cluster, Node) {
    let settings = &["replication.request_timeout_ms=60000"];
    let cluster = Cluster::start_with("one-node", settings).await.unwrap();
    cluster.meridian(&["table", "create", "app.typed", "--policy", "typed"]).unwrap();
    let node = cluster.nodes().unwrap().remove(0);
    (cluster, node)
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

struct Api {
    address: String,
    document: Value,
    /// The ids of the operations that were called.
    called: RefCell<BTreeSet<String>>,
}

impl Api {
    fn new(node: &Node) -> Self {
        let (status, _, text) = http(&node.rest, "GET /openapi.json", "").unwrap();
        assert_eq!(status, 200, "{text}");
        let document = serde_json::from_str(&text).unwrap();
        Self { address: node.rest.clone(), document, called: RefCell::default() }
    }

    /// The method, path template and description of every operation.
    fn operations(&self) -> impl Iterator<Item = (String, &str, &Value)> {
        self.document["paths"].as_object().unwrap().iter().flat_map(|(path, methods)| {
            let methods = methods.as_object().unwrap().iter();
            methods.map(move |(method, it)| (method.to_uppercase(), path.as_str(), it))
        })
    }

    /// Sends a request that must get `status`, and returns its JSON body or null.
    #[track_caller]
    fn expect(&self, status: u16, request: &str, body: &str) -> Value {
        let (got, _, reply) = self.send(request, body);
        assert_eq!(got, status, "{request} {body}: {reply}");
        reply
    }

    /// Checks the response against the document, and also the request if the node accepted it.
    #[track_caller]
    fn send(&self, request: &str, body: &str) -> (u16, String, Value) {
        let (status, head, text) = http(&self.address, request, body).unwrap();
        let (method, target) = request.lines().next().unwrap().split_once(' ').unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut operations = self.operations();
        let found = operations.find(|(it, template, _)| it == method && fits(template, path));
        let (_, _, operation) = found.unwrap_or_else(|| panic!("{request} is not described"));
        self.called.borrow_mut().insert(operation["operationId"].to_string());
        let check = |schema: &Value, text: &str| {
            let value: Value = serde_json::from_str(text).unwrap();
            let checked = schema::check(&self.document, schema, &value);
            checked.unwrap_or_else(|why| panic!("{request}: {why} in {text}"));
            value
        };
        if status < 400 {
            let parameters = operation["parameters"].as_array().unwrap();
            let in_query = query.split('&').filter_map(|pair| pair.split_once('='));
            let headers = request.lines().filter_map(|line| line.split_once(": "));
            for (name, _) in in_query.chain(headers).filter(|(name, _)| *name != "Accept") {
                assert!(parameters.iter().any(|it| it["name"] == name), "{request}: {name}");
            }
            let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
            if !schema.is_null() && !body.is_empty() {
                check(schema, body);
            }
        }
        let responses = &operation["responses"];
        let response = responses.get(status.to_string());
        let response = response.or((status >= 400).then(|| &responses["default"]));
        let response = response.unwrap_or_else(|| panic!("{request}: undescribed status {status}"));
        let Some(media_type) = header(&head, "content-type").and_then(|it| it.split(';').next())
        else {
            assert!(response["content"].is_null(), "{request}: {status} has no body");
            return (status, head, Value::Null);
        };
        let schema = &response["content"][media_type]["schema"];
        assert!(!schema.is_null(), "{request}: undescribed {status} {media_type}");
        let reply = if media_type.ends_with("json") { check(schema, &text) } else { Value::Null };
        (status, head, reply)
    }
}

fn fits(template: &str, path: &str) -> bool {
    let [(template, wanted), (path, action)] =
        [template, path].map(|it| it.split_once(':').unwrap_or((it, "")));
    let parts = template.split('/').count();
    let path: Vec<_> =
        path.splitn(parts + usize::from(!template.ends_with("{key}")), '/').collect();
    let mut pairs = template.split('/').zip(&path);
    wanted == action && path.len() == parts && pairs.all(|(a, b)| a == *b || a.starts_with('{'))
}
