//! `repair verify`: what replicas store, compared now, and the rows on which they differ.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;

use bytes::Bytes;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use meridian_crdt::typed::items::split_name;
use meridian_service::{DifferingRow, Outcome, Request, Verified, Verify};
use meridian_types::{ConflictPolicy, RowName, TableName};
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
    /// The tables whose row names hold more than the key.
    typed: BTreeSet<String>,
}

/// A row, in the terms of the commands that write it.
#[derive(Debug, PartialEq)]
struct Address {
    key: Bytes,
    sort_key: Option<Bytes>,
}

impl Found {
    fn address(&self, row: &DifferingRow) -> Address {
        if !self.typed.contains(&row.table) {
            return Address { key: row.key.clone(), sort_key: None };
        }
        if let Some((key, sort_key)) = split_name(&row.key) {
            return Address { key, sort_key: Some(sort_key) };
        }
        let key = RowName::split(&row.key).map_or_else(|| row.key.clone(), |(key, _)| key);
        Address { key, sort_key: None }
    }

    /// Fails if rows still differ, or if a replica was left out and so may hide a difference.
    fn verdict(&self) -> Result<(), Failure> {
        let left = self.left();
        if left > 0 {
            return Err(Failure::Partial(format!(
                "{left} rows are still inconsistent; if a run without --dry-run does not repair \
                 them, rewrite or delete their keys"
            )));
        }
        if !self.absent.is_empty() {
            let nodes = Vec::from_iter(self.absent.keys().map(String::as_str)).join(", ");
            return Err(Failure::Undecided(format!(
                "the verification is incomplete; run it again when these nodes answer: {nodes}"
            )));
        }
        Ok(())
    }

    fn left(&self) -> usize {
        self.differing.iter().filter(|row| !row.mended).count()
    }
}

pub(super) async fn verify(args: VerifyArgs, output: Output) -> Result<(), Failure> {
    let session = args.connect.open().await?;
    let listed = session.ask(Request::ListTables, |outcome| match outcome {
        Outcome::Tables { keyspaces, tables } => Some((keyspaces, tables)),
        _ => None,
    });
    let (all, tables) = listed.await?;
    let keyspaces = match (&args.table, &args.keyspace) {
        (Some(table), _) => vec![table.keyspace().to_owned()],
        (None, Some(keyspace)) => vec![keyspace.clone()],
        (None, None) => all.into_iter().map(|keyspace| keyspace.name).collect(),
    };
    let typed = tables.iter().filter(|table| table.options.policy == ConflictPolicy::Typed);
    let typed = typed.map(|table| table.name.to_string()).collect();
    let mut found = Found { typed, ..Found::default() };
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

fn report(found: &Found, output: Output) -> Result<(), Failure> {
    if output.json {
        let differing: Vec<Value> =
            found.differing.iter().map(|row| row_json(row, &found.address(row))).collect();
        output.line(json!({
            "rows": found.rows,
            "differing": differing,
            "left": found.left(),
            "open": found.open,
            "absent": found.absent,
        }))?;
    } else {
        show_rows(found, output)?;
    }
    found.verdict()
}

fn show_rows(found: &Found, output: Output) -> Result<(), Failure> {
    if !found.differing.is_empty() {
        let mut rows = table(["table", "key", "sort key", "status", "node", "stored"]);
        for row in &found.differing {
            let now = if row.mended { "repaired" } else { "inconsistent" };
            let Address { key, sort_key } = found.address(row);
            let (key, sort_key) = (show::text(&key), show::text(&sort_key.unwrap_or_default()));
            for replica in &row.replicas {
                rows.add_row([&row.table, &key, &sort_key, now, &replica.node, &stored(replica)]);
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
        0 if !found.absent.is_empty() => format!("{rows} rows compared on the other replicas"),
        0 => format!("{rows} rows compared; no inconsistencies found"),
        n => format!("{rows} rows compared; {n} were inconsistent"),
    })
}

fn row_json(row: &DifferingRow, address: &Address) -> Value {
    let mut object = Map::new();
    object.insert("table".to_owned(), Value::from(row.table.as_str()));
    show::put_bytes(&mut object, "key", &address.key);
    if let Some(sort_key) = &address.sort_key {
        show::put_bytes(&mut object, "sort_key", sort_key);
    }
    object.insert("mended".to_owned(), Value::from(row.mended));
    let replicas: Vec<Value> = row.replicas.iter().map(replica_json).collect();
    object.insert("replicas".to_owned(), Value::from(replicas));
    Value::from(object)
}

#[cfg(test)]
mod tests {
    use meridian_crdt::typed::items::row_name;

    use super::*;

    #[test]
    fn a_replica_that_was_left_out_fails_the_command() {
        assert!(Found::default().verdict().is_ok());
        let absent = BTreeMap::from([("us-3".to_owned(), "down".to_owned())]);
        let failure = Found { absent, ..Found::default() }.verdict().unwrap_err();
        assert_eq!(failure.exit_code(), 2);
    }

    #[test]
    fn a_row_is_named_by_its_key_and_sort_key() {
        let found = Found { typed: BTreeSet::from(["a.typed".to_owned()]), ..Found::default() };
        let address = |table: &str, key| {
            found.address(&DifferingRow {
                table: table.into(),
                key,
                mended: false,
                replicas: vec![],
            })
        };
        let item = row_name(ConflictPolicy::Lww, b"t3", b"s3");
        let expected = Address { key: "t3".into(), sort_key: Some("s3".into()) };
        assert_eq!(address("a.typed", item.clone()), expected);
        let head = RowName::join(b"set", b"");
        assert_eq!(address("a.typed", head), Address { key: "set".into(), sort_key: None });
        assert_eq!(address("a.plain", item.clone()), Address { key: item, sort_key: None });
    }
}
