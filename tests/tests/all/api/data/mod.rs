//! Items, indexes and bounded counters through every interface of one node.

mod bounds;
mod cli;
mod permissions;
mod rest;
mod rounded_times;
mod sdk;
mod siblings;

use meridian_client::{Client, ClientOptions};
use serde_json::Value;

use super::{Api, start};

#[tokio::test(flavor = "multi_thread")]
async fn items_indexes_and_bounded_counters_work_in_every_interface() {
    let (cluster, node) = start().await;
    rest::check(&Api::new(&node)).await;
    cli::check(&node);
    let timeout = std::time::Duration::from_secs(60);
    let options = ClientOptions { timeout, ..ClientOptions::new([&node.grpc]) };
    sdk::check(&Client::connect(options).await.unwrap(), &node).await;
    permissions::check(&cluster, &node).await;
}

/// Asserts that `actual` matches the JSON text. Its objects may have more properties.
#[track_caller]
fn assert_has(actual: &Value, expected: &str, request: &str) {
    fn has(actual: &Value, expected: &Value) -> bool {
        match (actual, expected) {
            (_, Value::Object(all)) => all.iter().all(|(name, it)| has(&actual[name], it)),
            (Value::Array(got), Value::Array(all)) => {
                got.len() == all.len() && got.iter().zip(all).all(|(got, it)| has(got, it))
            }
            _ => actual == expected,
        }
    }
    assert!(has(actual, &serde_json::from_str(expected).unwrap()), "{request}: {actual}");
}
