//! `table alter`, `table truncate` and `table drop`: what becomes of a table that is there.

use anyhow::anyhow;
use clap::Args;
use meridian_service::{ChangeTable, Request, TableChange};
use meridian_types::{Compaction, Compression, OnMergeFault, TableEdit, TableMerge, TableName};
use serde_json::json;

use super::confirm::confirm;
use super::connect::{ConnectArgs, Session, duration};
use super::merge::trial::TrialArgs;
use super::output::{Failure, Output};
use super::schema::{describe, is_new, millis};
use super::table_settings;

#[derive(Debug, Args)]
pub(super) struct AlterArgs {
    /// Table name.
    name: TableName,
    /// Default time to live of future writes, or `never` for no expiry.
    #[arg(long, value_parser = lifetime)]
    ttl: Option<Lifetime>,
    /// Compression of newly written files: none, lz4, snappy or zstd.
    #[arg(long)]
    compression: Option<Compression>,
    /// Compaction strategy: leveled, size_tiered, time_window or hybrid.
    #[arg(long)]
    compaction: Option<Compaction>,
    /// Merge function that combines siblings on reads, or `none` to return all siblings.
    #[arg(long)]
    merge: Option<String>,
    /// Result of a read if the merge function fails: siblings, lww or error. Default: what the
    /// table has, or siblings.
    #[arg(long = "on-merge-error", value_name = "ACTION", requires = "merge")]
    on_merge_fault: Option<OnMergeFault>,
    #[command(flatten)]
    trial: TrialArgs,
    /// Table setting, such as block_size=16KiB. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = table_settings::setting)]
    set: Vec<(String, String)>,
    /// Table setting that returns to its default. May be repeated.
    #[arg(long, value_name = "NAME")]
    reset: Vec<String>,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(super) struct TruncateArgs {
    /// Table name.
    name: TableName,
    /// Skip the confirmation prompt.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(super) struct DropArgs {
    /// Table name.
    name: TableName,
    /// Succeed if the table does not exist.
    #[arg(long)]
    if_exists: bool,
    /// Skip the confirmation prompt.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Milliseconds; `None`: for ever.
#[derive(Clone, Copy, Debug)]
struct Lifetime(Option<u64>);

fn lifetime(text: &str) -> Result<Lifetime, String> {
    match text.to_ascii_lowercase().as_str() {
        "never" => Ok(Lifetime(None)),
        _ => Ok(Lifetime(Some(millis(duration(text)?)))),
    }
}

impl AlterArgs {
    /// The table's new function, once that has passed its trial.
    async fn merge(&self, session: &Session, output: Output) -> Result<Option<TableEdit>, Failure> {
        let Some(function) = self.merge.clone() else { return Ok(None) };
        if function == "none" {
            return Ok(Some(TableEdit::Merge(None)));
        }
        let table = describe(session, &self.name).await?.def;
        self.trial.check_table(session, &table, &function, output).await?;
        let present = table.options.merge.map(|it| it.on_fault);
        let on_fault = self.on_merge_fault.or(present).unwrap_or_default();
        Ok(Some(TableEdit::Merge(Some(TableMerge { function, on_fault }))))
    }

    fn edits(&self) -> Vec<TableEdit> {
        let edits = [
            self.ttl.map(|Lifetime(ttl)| TableEdit::DefaultTtl(ttl)),
            self.compression.map(TableEdit::Compression),
            self.compaction.map(TableEdit::Compaction),
        ];
        edits.into_iter().flatten().collect()
    }
}

pub(super) async fn alter(args: AlterArgs, output: Output) -> Result<(), Failure> {
    let mut edits = args.edits();
    if edits.is_empty() && args.merge.is_none() && args.set.is_empty() && args.reset.is_empty() {
        return Err(anyhow!("no changes specified; see `meridian table alter --help`").into());
    }
    let session = args.connect.open().await?;
    edits.extend(args.merge(&session, output).await?);
    let AlterArgs { name, set, mut reset, .. } = args;
    // With a reset, a node that is cut off refuses instead of trusting a catalog that may be stale.
    reset.extend(set.iter().map(|(name, _)| name.clone()));
    let mut changed = table_settings::alter(&session, &name, set, reset).await?;
    if !edits.is_empty() {
        let change = TableChange::Alter(edits);
        let change = ChangeTable { name: name.clone(), change, if_exists: false, force: true };
        changed |= session.ask(Request::ChangeTable(change), is_new).await?;
    }
    report(&name, changed, "altered", output)
}

pub(super) async fn truncate(args: TruncateArgs, output: Output) -> Result<(), Failure> {
    let TruncateArgs { name, yes, connect } = args;
    if !yes {
        confirm("This deletes all rows of the table in every datacenter.", "table", name.as_str())?;
    }
    let change =
        ChangeTable { name, change: TableChange::Truncate, if_exists: false, force: false };
    ask(&connect, change, "truncated", output).await
}

pub(super) async fn drop_table(args: DropArgs, output: Output) -> Result<(), Failure> {
    let DropArgs { name, if_exists, yes, connect } = args;
    if !yes {
        confirm(
            "This deletes the table with all its rows and roles in every datacenter.",
            "table",
            name.as_str(),
        )?;
    }
    ask(
        &connect,
        ChangeTable { name, change: TableChange::Drop, if_exists, force: false },
        "dropped",
        output,
    )
    .await
}

async fn ask(
    connect: &ConnectArgs,
    change: ChangeTable,
    done: &str,
    output: Output,
) -> Result<(), Failure> {
    let name = change.name.clone();
    let session = connect.open().await?;
    let changed = session.ask(Request::ChangeTable(change), is_new).await?;
    report(&name, changed, done, output)
}

fn report(name: &TableName, changed: bool, done: &str, output: Output) -> Result<(), Failure> {
    let said = if changed { done } else { "nothing to do:" };
    output.answer(&json!({ "changed": changed }), format_args!("{said} table {name}"))
}
