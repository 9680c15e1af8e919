//! `doctor`: what is wrong with the cluster, and what helps.

use clap::Args;
use meridian_service::{Diagnose, Diagnosis, Finding, Outcome, Request, Severity};
use serde_json::{Map, Value, json};

use super::connect::ConnectArgs;
use super::output::{Failure, Output, table};
use super::show::count;

#[derive(Debug, Args)]
pub(super) struct DoctorArgs {
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Fails where something needs somebody: for scripts that watch a cluster.
pub(super) async fn doctor(args: &DoctorArgs, output: Output) -> Result<(), Failure> {
    let session = args.connect.open().await?;
    let diagnose = Request::Diagnose(Diagnose { here: false });
    let diagnosis = session.ask(diagnose, |outcome| match outcome {
        Outcome::Diagnosis(diagnosis) => Some(diagnosis),
        _ => None,
    });
    let diagnosis = diagnosis.await?;
    if output.json {
        output.line(diagnosis_json(&diagnosis))?;
    } else {
        show(&diagnosis, output)?;
    }
    let is_for_somebody = |finding: &&Finding| finding.severity > Severity::Notice;
    match diagnosis.findings.keys().filter(is_for_somebody).count() {
        0 => Ok(()),
        n => {
            Err(Failure::Partial(format!("operator action is needed for {}", count(n, "finding"))))
        }
    }
}

fn show(diagnosis: &Diagnosis, output: Output) -> Result<(), Failure> {
    if !diagnosis.findings.is_empty() {
        let mut rows = table(["severity", "finding", "suggested action", "reported by"]);
        for (finding, nodes) in diagnosis.worst_first() {
            let help = if finding.help.is_empty() { "wait" } else { &finding.help };
            let nodes = Vec::from_iter(nodes.iter().map(String::as_str)).join(", ");
            rows.add_row([finding.severity.name(), &finding.what, help, &nodes]);
        }
        output.line(rows)?;
    }
    output.line(match diagnosis.findings.len() {
        0 => format!("{} responded; no problems found", count(diagnosis.nodes.len(), "node")),
        _ => format!("{} responded", count(diagnosis.nodes.len(), "node")),
    })
}

fn diagnosis_json(diagnosis: &Diagnosis) -> Value {
    let nodes: Map<String, Value> = diagnosis
        .nodes
        .iter()
        .map(|(node, facts)| {
            (node.clone(), json!({ "version": facts.version, "wall_ms": facts.wall.0 }))
        })
        .collect();
    let findings = diagnosis.worst_first().map(|(finding, nodes)| {
        json!({
            "severity": finding.severity.name(),
            "what": finding.what,
            "help": finding.help,
            "nodes": nodes,
        })
    });
    json!({ "nodes": nodes, "findings": findings.collect::<Vec<_>>() })
}
