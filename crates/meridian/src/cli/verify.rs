//! `repair verify`: what replicas store, compared now, and the rows on which they differ.

use std::collections::BTreeMap;
use std::io::IsTerminal;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use meridian_service::{DifferingRow, Outcome, Request, Verified, Verify};
use meridian_types::TableName;
use serde_json::{Map, Value, json};

use super::cluster::{replica_json, stored};
use super::connect::{ConnectArgs, Session};
use super::output::{Failure, Output, table};
use super::repair::{Vnodes, vnodes};
use super::show;

#[derive(Debug, Args)]
pub(super) struct VerifyArgs {
    /// Verify only this keyspace.
    #[arg(long, conflicts_with = "table")]
    keyspace: Option<String>,
    /// Verify only this table.
    #[arg(long)]
    table: Option<TableName>,
    /// Verify only these vnodes, such as 3,7.
    #[arg(long, default_value = "all", value_parser = vnodes)]
    vnodes: Vnodes,
    /// Report inconsistent rows without repairing them.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Everything that was found.
#[derive(Default)]
struct Found {
    rows: u64,
    open: u64,
    differing: Vec<DifferingRow>,
    absent: BTreeMap<String, String>,
}

pub(super) async fn verify(args: VerifyArgs, output: Output) -> Result<(), Failure> {
    let session = args.connect.open().await?;
    let keyspaces = match (&args.table, &args.keyspace) {
        (Some(table), _) => vec![table.keyspace().to_owned()],
        (None, Some(keyspace)) => vec![keyspace.clone()],
        (None, None) => all_keyspaces(&session).await?,
    };
    let mut found = Found::default();
    for keyspace in keyspaces {
        let wanted = Verify {
            keyspace,
            table: args.table.as_ref().map(|table| table.table().to_owned()),
            vnodes: args.vnodes.0.clone(),
            cursor: None,
            mend: !args.dry_run,
        };
        verify_keyspace(&session, wanted, output, &mut found).await?;
    }
    report(&found, output)
}

async fn all_keyspaces(session: &Session) -> Result<Vec<String>, Failure> {
    let keyspaces = session.ask(Request::ListTables, |outcome| match outcome {
        Outcome::Tables { keyspaces, .. } => Some(keyspaces),
        _ => None,
    });
    Ok(keyspaces.await?.into_iter().map(|keyspace| keyspace.name).collect())
}

async fn verify_keyspace(
    session: &Session,
    mut wanted: Verify,
    output: Output,
    found: &mut Found,
) -> Result<(), Failure> {
    let bar = progress(&wanted.keyspace, output);
    loop {
        let verified = session.ask(Request::Verify(wanted.clone()), |outcome| match outcome {
            Outcome::Verified(verified) => Some(verified),
            _ => None,
        });
        let Verified { rows, done, vnodes, differing, open, absent, next } = verified.await?;
        bar.set_length(vnodes);
        bar.set_position(done);
        found.rows += rows;
        found.open += open;
        found.differing.extend(differing);
        found.absent.extend(absent);
        if next.is_none() {
            bar.finish_and_clear();
            return Ok(());
        }
        wanted.cursor = next;
    }
}

fn progress(keyspace: &str, output: Output) -> ProgressBar {
    if output.json || !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new(0).with_message(keyspace.to_owned());
    // The template is a constant; one that were wrong would leave the default bar.
    if let Ok(style) = ProgressStyle::with_template("{msg} {bar:40} {pos}/{len} vnodes  {eta} left")
    {
        bar.set_style(style);
    }
    bar
}

/// Fails where rows still differ.
fn report(found: &Found, output: Output) -> Result<(), Failure> {
    let left = found.differing.iter().filter(|row| !row.mended).count();
    if output.json {
        let differing: Vec<Value> = found.differing.iter().map(row_json).collect();
        output.line(json!({
            "rows": found.rows,
            "differing": differing,
            "left": left,
            "open": found.open,
            "absent": found.absent,
        }))?;
    } else {
        show_rows(found, output)?;
    }
    match left {
        0 => Ok(()),
        n => Err(Failure::Partial(format!(
            "{n} rows are still inconsistent; if a run without --dry-run does not repair them, \
             rewrite or delete their keys"
        ))),
    }
}

fn show_rows(found: &Found, output: Output) -> Result<(), Failure> {
    if !found.differing.is_empty() {
        let mut rows = table(["table", "key", "status", "node", "stored"]);
        for row in &found.differing {
            let now = if row.mended { "repaired" } else { "inconsistent" };
            for replica in &row.replicas {
                let key = show::text(&row.key);
                rows.add_row([&row.table, &key, now, &replica.node, &stored(replica)]);
            }
        }
        output.line(rows)?;
    }
    for (node, why) in &found.absent {
        output.line(format_args!("{node} was not fully verified: {why}"))?;
    }
    if found.open > 0 {
        output
            .line(format_args!("{} rows changed during verification; run it again", found.open))?;
    }
    let Found { rows, differing, .. } = found;
    output.line(match differing.len() {
        0 => format!("{rows} rows compared; no inconsistencies found"),
        n => format!("{rows} rows compared; {n} were inconsistent"),
    })
}

fn row_json(row: &DifferingRow) -> Value {
    let mut object = Map::new();
    object.insert("table".to_owned(), Value::from(row.table.as_str()));
    show::put_bytes(&mut object, "key", &row.key);
    object.insert("mended".to_owned(), Value::from(row.mended));
    let replicas: Vec<Value> = row.replicas.iter().map(replica_json).collect();
    object.insert("replicas".to_owned(), Value::from(replicas));
    Value::from(object)
}
