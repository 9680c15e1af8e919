//! What a person sees of a development cluster.

use std::fmt::Write;

use meridian_chaos::WayStatus;

use super::control::{NodeStatus, Status};
use super::folder::suggest;
use super::tls::ClientFiles;
use crate::cli::output::{Failure, Output, table};

/// What is printed when the cluster is up.
pub(super) fn up(status: &Status, output: Output) -> Result<(), Failure> {
    if output.json {
        return output.line(json(status)?);
    }
    output.line(nodes(status))?;
    output.line(format_args!("\n{}", console(status)))?;
    output.line(try_next(status))
}

/// The answer to `meridian dev status`.
pub(super) fn status(status: &Status, output: Output) -> Result<(), Failure> {
    if output.json {
        return output.line(json(status)?);
    }
    output.line(nodes(status))?;
    output.line(console(status))?;
    let resident: Vec<u64> = status.nodes.iter().filter_map(|node| node.resident_bytes).collect();
    if let Some(most) = resident.iter().max() {
        let total = resident.iter().sum::<u64>();
        output.line(format_args!(
            "memory: {} MB resident in total, {} MB in the largest node",
            total >> 20,
            most >> 20
        ))?;
    }
    if !status.links.is_empty() {
        output.line(links(&status.links))?;
    }
    for fault in &status.faults {
        output.line(format_args!("active fault: {fault}"))?;
    }
    let wan = if status.wan { "with" } else { "without" };
    let folder = status.folder.display();
    output.line(format_args!("topology {} in {folder}, {wan} --wan latencies", status.shape))
}

fn json(status: &Status) -> Result<String, Failure> {
    Ok(serde_json::to_string(status).map_err(anyhow::Error::from)?)
}

fn scheme(status: &Status) -> &'static str {
    if status.tls.is_some() { "https" } else { "http" }
}

/// The address of a node's web console.
pub(super) fn console_url(status: &Status, node: &NodeStatus) -> String {
    format!("{}://{}/console", scheme(status), node.rest)
}

fn console(status: &Status) -> String {
    match status.nodes.iter().find(|node| node.state == "running") {
        Some(node) => format!("Web console: {}", console_url(status, node)),
        None => "Web console: no node is running".to_owned(),
    }
}

fn nodes(status: &Status) -> String {
    let mut rows = table(["node", "dc", "rack", "RESP", "REST", "gRPC", "state", "pid", "MB"]);
    for node in &status.nodes {
        rows.add_row([
            node.name.clone(),
            node.datacenter.clone(),
            node.rack.clone(),
            node.resp.to_string(),
            format!("{}://{}", scheme(status), node.rest),
            node.grpc.to_string(),
            node.state.clone(),
            node.pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string()),
            node.resident_bytes.map_or_else(|| "-".to_owned(), |bytes| (bytes >> 20).to_string()),
        ]);
    }
    rows.to_string()
}

fn links(links: &[WayStatus]) -> String {
    let mut rows = table(["from", "to", "state", "latency", "delivered", "in flight"]);
    for way in links {
        let latency = way.conditions.latency.as_millis();
        rows.add_row([
            way.from.clone(),
            way.to.clone(),
            if way.conditions.cut { "PARTITIONED" } else { "up" }.to_owned(),
            format!("{latency} ± {} ms", way.conditions.jitter.as_millis()),
            format!("{} KiB", way.passed_bytes >> 10),
            format!("{} KiB", way.held_bytes >> 10),
        ]);
    }
    rows.to_string()
}

fn try_next(status: &Status) -> String {
    let mut text = "\nTry next, in a second terminal:\n".to_owned();
    let mut line = |command: String, about: &str| {
        // Writing to a String does not fail.
        let _ = writeln!(text, "  {command:<74} {about}");
    };
    let command = |subcommand, arguments: &[&str]| suggest(&status.folder, subcommand, arguments);
    line(
        command("import examples/data/cities.jsonl --table geo.cities --key id", &[]),
        "load 34,006 cities",
    );
    line(command("get geo.cities 2643743", &[]), "read one of them");
    if let Some(node) = status.nodes.first() {
        let (scheme, files) = (scheme(status), status.tls.as_ref().map(ClientFiles::flags));
        let tls = files.as_ref().map(|files| format!(" --tls{files}")).unwrap_or_default();
        let files = files.unwrap_or_default();
        line(
            format!("redis-cli{tls} -p {} set color blue", node.resp.port()),
            "write with a Redis client",
        );
        line(
            format!("curl{files} {scheme}://{}/v1/kv/redis/db0/color", node.rest),
            "read it over REST",
        );
    }
    if let Some(way) = status.links.first() {
        line(command("dev partition", &[&way.from, &way.to]), "partition two datacenters");
        line(command("dev heal", &[]), "heal the partition");
    }
    if let (Some(node), true) = (status.nodes.first(), status.nodes.len() > 1) {
        line(command("dev kill", &[&node.name]), "then: meridian dev start ...");
    }
    line(command("dev status", &[]), "nodes, memory, links");
    let fate = if status.temporary { "deletes" } else { "keeps" };
    text.push_str(&format!(
        "\nData, configuration and logs are in {}. Ctrl-C stops the cluster and {fate} the data.",
        status.folder.display()
    ));
    text
}
