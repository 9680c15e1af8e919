//! `streams`: the progress of moves and rebuilds.

use std::time::Duration;

use indicatif::{HumanBytes, HumanDuration};
use meridian_client::operations::{GetStreamsRequest, StreamStatus};
use serde_json::json;

use super::connect::{ConnectArgs, Session};
use super::output::{Failure, Output, table};

pub(super) async fn streams(connect: ConnectArgs, output: Output) -> Result<(), Failure> {
    let nodes = connect.open().await?.admin(None, &GetStreamsRequest::default()).await?.nodes;
    let (mut results, mut failures) = (Vec::new(), Vec::new());
    let mut rows = table(["node", "keyspace", "reason", "progress"]);
    for node in &nodes {
        if !node.error.is_empty() {
            output.note(format_args!("{}: {}", node.name, node.error));
            failures.push(json!({ "node": node.name, "error": node.error }));
        }
        for stream in &node.streams {
            rows.add_row([&node.name, &stream.keyspace, &stream.reason, &describe(stream)]);
            let mut result = json!(stream);
            result["node"] = json!(node.name);
            results.push(result);
        }
    }
    let text = match results.is_empty() {
        true => "no reachable node is taking over or rebuilding vnodes".to_owned(),
        false => rows.to_string(),
    };
    output.answer(&json!({ "streams": results, "failures": failures }), text)
}

/// All streams into a datacenter as one clause, if any has data.
pub(super) async fn summary(session: &Session, datacenter: &str) -> Option<String> {
    let nodes = session.admin(None, &GetStreamsRequest::default()).await.ok()?.nodes;
    let streams =
        nodes.iter().filter(|node| node.datacenter == datacenter).flat_map(|it| &it.streams);
    let streams = streams.filter(|it| it.received_bytes > 0);
    let sum = |of: fn(&StreamStatus) -> u64| streams.clone().map(of).sum();
    let mut arriving = streams.clone().filter(|it| it.vnodes_to_receive > 0);
    let all = StreamStatus {
        received_bytes: sum(|it| it.received_bytes),
        remaining_bytes: streams.clone().map(|it| it.remaining_bytes).sum(),
        bytes_per_second: sum(|it| it.bytes_per_second),
        remaining_ms: arriving.try_fold(0, |longest, it| Some(it.remaining_ms?.max(longest))),
        vnodes_to_receive: sum(|it| it.vnodes_to_receive),
        vnodes_to_check: sum(|it| it.vnodes_to_check),
        ..Default::default()
    };
    (all.received_bytes > 0).then(|| describe(&all))
}

fn describe(stream: &StreamStatus) -> String {
    let received = HumanBytes(stream.received_bytes);
    let mut parts = vec![match stream.remaining_bytes.filter(|left| *left > 0) {
        Some(left) => format!("{received} of about {}", HumanBytes(received.0 + left)),
        None => format!("{received} received"),
    }];
    if stream.vnodes_to_receive == 0 {
        parts.push(format!("checking {} vnodes", stream.vnodes_to_check));
    } else {
        parts.push(format!("{}/s", HumanBytes(stream.bytes_per_second)));
        parts.push(match stream.remaining_ms {
            Some(ms) => format!("about {} left", HumanDuration(Duration::from_millis(ms))),
            None => format!("{} vnodes left", stream.vnodes_to_receive),
        });
    }
    parts.extend(stream.waiting_for.iter().map(|it| format!("waiting for {it}")));
    parts.join(", ")
}
