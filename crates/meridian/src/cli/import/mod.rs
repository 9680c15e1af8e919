//! `import`: checks a file, creates the table if needed, and loads the rows.

mod batches;
mod live;
mod load;
mod merged;
mod redis;
mod sort_key;
mod stale;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, anyhow};
use clap::{Args, ValueEnum};
use meridian_backup::keyspace::{SavedKeyspace, TargetKeyspace};
use meridian_backup::sorted;
use meridian_service::{ChangeTable, Request, TableChange};
use meridian_transfer::{
    Backslashes, Checked, Format, Header, Input, ReadError, ReadOptions, RedisServer, Residency,
    Source, Spaces, TableSyntax,
};
use meridian_types::{
    ConflictPolicy, ConsistencyLevel, TableDef, TableName, TableOptions, TableSettings,
};
use serde_json::json;

use super::connect::{ConnectArgs, LevelArgs, Session, is_unknown_table};
use super::input::{EncodingArgs, unreadable};
use super::meter::{Meter, rate};
use super::output::{Failure, Output, say};
use super::retry::BULK_TIMEOUT;
use super::{schema, show, table_settings};
use live::Compared;
use load::{Loader, Method, Summary};
use sort_key::SortColumns;

/// The number of failed rows that are printed; the rest is counted.
const LISTED: usize = 20;

/// The number of stale keys whose names are kept.
const KEPT_NAMES: usize = 1_000;

fn shown_key(key: &[u8]) -> String {
    const SHOWN_BYTES: usize = 200;
    key[..key.len().min(SHOWN_BYTES)].escape_ascii().to_string()
}

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// JSON Lines, JSON array, CSV, TSV or export file, optionally compressed with gzip or zstd;
    /// `-` for standard input. Or the redis:// or rediss:// URL of a running Redis.
    file: PathBuf,
    /// Target table, such as geo.cities. The table and its keyspace are created if needed. Required
    /// for a file. Default for a Redis URL: redis.dbN, after the URL's database.
    #[arg(long)]
    table: Option<TableName>,
    /// Field or column to use as the key, or a path such as user.id in JSON. The whole row becomes
    /// the value. Repeat it for a composite key, whose fields are joined by colons. Omit it for a
    /// file from `meridian export`.
    #[arg(long, value_name = "FIELD")]
    key: Vec<String>,
    /// Field or column to use as the sort key; --key is then the partition. TYPE is text, integer,
    /// float, time (or date), millis (a time that is cut to milliseconds), timeuuid, base64, hex or
    /// inet. Repeat it for a tuple.
    #[arg(long, value_name = "FIELD[:TYPE]", requires = "key")]
    sort_key: Vec<sort_key::SortField>,
    /// Conflict policy if the table is created: lww, siblings or typed. Default: lww, or the
    /// exported table's.
    #[arg(long, value_name = "POLICY")]
    create_table: Option<ConflictPolicy>,
    /// Write over the data that the table holds under the source's keys. Default: refuse the import
    /// if any of it differs from the source.
    #[arg(long)]
    overwrite: bool,
    /// Of different rows or siblings with one key, import the last and drop the others. Default:
    /// refuse the file.
    #[arg(long)]
    keep_last: bool,
    /// Import the siblings of an export as they are, although the table does not merge them as the
    /// exported one did. Readers may then get other values.
    #[arg(long)]
    allow_other_merge: bool,
    /// Format of the file. Default: detected from the content.
    #[arg(long, value_enum)]
    format: Option<FormatName>,
    /// CSV separator: one character, or `tab`. Default: detected among comma, semicolon, tab and
    /// vertical bar.
    #[arg(long, visible_alias = "delimiter", value_name = "CHAR", value_parser = separator)]
    separator: Option<u8>,
    /// Line with the CSV column names. Default: detected by the key column.
    #[arg(long, value_name = "LINE", value_parser = clap::value_parser!(u64).range(1..))]
    header_line: Option<u64>,
    /// Names of all CSV columns in their order, for a file without a header row. With --header-line
    /// they replace the header.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    columns: Vec<String>,
    /// Treat quotes in CSV as ordinary characters.
    #[arg(long)]
    no_quotes: bool,
    /// What backslashes mean in CSV. cqlsh escapes twice on Python 3.10 or later, and once before.
    /// A file needs it if a backslash precedes another one or a quote.
    #[arg(long, value_enum, value_name = "MODE")]
    backslashes: Option<BackslashMode>,
    /// What spaces around an unquoted CSV value mean. A file with such spaces needs it, unless its
    /// header has them too.
    #[arg(long, value_enum, value_name = "MODE")]
    spaces: Option<SpaceMode>,
    #[command(flatten)]
    encoding: EncodingArgs,
    #[command(flatten)]
    redis: redis::RedisArgs,
    /// Number of batches in flight.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1_024))]
    concurrency: u16,
    /// Maximum rows per batch.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    batch: u16,
    #[command(flatten)]
    level: LevelArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum FormatName {
    #[value(alias = "jsonl")]
    Json,
    #[value(alias = "tsv")]
    Csv,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum BackslashMode {
    Literal,
    Escaped,
    EscapedTwice,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum SpaceMode {
    Keep,
    Trim,
}

fn separator(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        name if name == b"\\t" || name.eq_ignore_ascii_case(b"tab") => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("expected `tab`, or one ASCII character other than a quote or a line end"),
    }
}

impl ImportArgs {
    fn read_options(&self) -> ReadOptions {
        let Self { separator, header_line, no_quotes, keep_last, .. } = *self;
        let format = self.format.map(|name| match name {
            FormatName::Json => Format::Json,
            FormatName::Csv => Format::Csv,
        });
        let backslashes = self.backslashes.map(|mode| match mode {
            BackslashMode::Literal => Backslashes::Literal,
            BackslashMode::Escaped => Backslashes::Escaped,
            BackslashMode::EscapedTwice => Backslashes::EscapedTwice,
        });
        let spaces = self.spaces.map(|mode| match mode {
            SpaceMode::Keep => Spaces::Keep,
            SpaceMode::Trim => Spaces::Trim,
        });
        let table = TableSyntax { separator, header_line, no_quotes, backslashes, spaces };
        let (key, columns) = (self.key.first().cloned(), self.columns.clone());
        ReadOptions { key, format, table, columns, keep_last }
    }

    fn source(&self, input: Input) -> Result<(Source, SortColumns), ReadError> {
        let source = Source::open(input, &self.read_options())?;
        let source = source.with_more_key_fields(self.key.iter().skip(1).cloned().collect())?;
        let columns = SortColumns::of(&self.sort_key, &source)?;
        Ok((columns.apply(source)?, columns))
    }

    /// The options with which a missing table is created. With sort keys, the policy is the items'.
    fn new_options(&self, export: Option<&Header>) -> TableOptions {
        let lww = || TableOptions { policy: ConflictPolicy::Lww, ..TableOptions::default() };
        let options = export.map_or_else(lww, |Header { options, settings, .. }| TableOptions {
            policy: sorted::item_policy(settings).unwrap_or(options.policy),
            ..options.clone()
        });
        match self.create_table {
            Some(policy) if policy != options.policy => {
                TableOptions { policy, merge: None, ..options }
            }
            _ => options.for_new_table(),
        }
    }

    /// Refuses the options that an existing table or the file contradicts.
    fn check_options(
        &self,
        table: &TableName,
        policy: ConflictPolicy,
        export: Option<&Header>,
    ) -> anyhow::Result<()> {
        if self.create_table.is_some_and(|wanted| wanted != policy) {
            let policy = policy.name();
            return Err(anyhow!(
                "{table} exists with the policy {policy}; omit --create-table, or choose another \
                 table"
            ));
        }
        if export.is_some() && matches!(self.format, Some(FormatName::Csv)) {
            return Err(anyhow!("the file is an export, not CSV; omit --format"));
        }
        Ok(())
    }

    fn check_level(&self, what: &str) -> anyhow::Result<()> {
        use ConsistencyLevel::{All, EachQuorum, LocalQuorum, Quorum};
        if !matches!(self.level.consistency, LocalQuorum | Quorum | EachQuorum | All) {
            return Err(anyhow!("{what} is imported at local-quorum, quorum, each-quorum or all"));
        }
        Ok(())
    }

    fn check_export(
        &self,
        header: &Header,
        table: &TableName,
        policy: ConflictPolicy,
    ) -> anyhow::Result<()> {
        self.check_level("an export")?;
        if header.options.policy == ConflictPolicy::Typed
            && policy != ConflictPolicy::Typed
            && sorted::item_policy(&header.settings).is_none()
        {
            let policy = policy.name();
            return Err(anyhow!(
                "the export needs a typed table, but the policy of {table} is {policy}; nothing \
                 was written"
            ));
        }
        Ok(())
    }
}

pub(super) async fn import(args: &ImportArgs, output: Output) -> Result<(), Failure> {
    let source = args.file.to_string_lossy();
    if RedisServer::is_url(&source) && !args.file.exists() {
        return Box::pin(redis::import(args, &source, output)).await;
    }
    if args.redis.delete_stale {
        return Err(Failure::Usage("--delete-stale applies only to a Redis URL".to_owned()));
    }
    let missing = || Failure::Usage("importing a file needs --table <TABLE>".to_owned());
    import_file(args, args.table.as_ref().ok_or_else(missing)?, output).await
}

async fn existing_table(session: &Session, name: &TableName) -> Result<Option<TableDef>, Failure> {
    match schema::describe(session, name).await {
        Ok(view) => Ok(Some(view.def)),
        Err(failure) if is_unknown_table(&failure) => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// The policy of a table's keys or items. Both it and the source must have sort keys, or neither.
async fn policy_of(
    session: &Session,
    table: &TableDef,
    has_items: bool,
) -> Result<ConflictPolicy, Failure> {
    let (name, policy) = (&table.name, table.options.policy);
    let settings = match policy {
        ConflictPolicy::Typed => table_settings::get(session, name).await?,
        _ => Some(BTreeMap::new()),
    };
    let why = match (settings.as_ref().map(sorted::item_policy), has_items) {
        (Some(Some(policy)), true) => return Ok(policy),
        // The nodes refuse a mismatch too, and this policy drops no record.
        (None, true) => return Ok(ConflictPolicy::Siblings),
        (None | Some(None), false) => return Ok(policy),
        (Some(None), true) => "has no sort key, but the source has; choose a new table",
        (Some(Some(_)), false) => {
            "has a sort key; import rows with --sort-key, or the export of such a table"
        }
    };
    Err(anyhow!("{name} {why}; nothing was written").into())
}

async fn import_file(args: &ImportArgs, name: &TableName, output: Output) -> Result<(), Failure> {
    let begun = Instant::now();
    let refuse = |error| unreadable(&args.file, &error);
    let input = args.encoding.open(&args.file, output)?;
    let bytes = input.size();
    let (source, columns) = args.source(input).map_err(refuse)?;
    let (export, mut connect) = (source.header().cloned(), args.connect.clone());
    if export.is_some() {
        connect.default_timeout(BULK_TIMEOUT);
    }
    let session = connect.open().await?;
    let existing = existing_table(&session, name).await?;
    let options = args.new_options(export.as_ref());
    let mut settings = export.as_ref().map(|it| it.settings.clone()).unwrap_or_default();
    let has_items = settings.remove(TableSettings::SORT_KEY).is_some() || !args.sort_key.is_empty();
    let policy = match &existing {
        Some(table) => policy_of(&session, table, has_items).await?,
        None => options.policy,
    };
    if has_items && policy == ConflictPolicy::Typed {
        return Err(Failure::Usage("a table with a sort key is lww or siblings".to_owned()));
    }
    export.iter().try_for_each(|header| args.check_export(header, name, policy))?;
    args.check_options(name, policy, export.as_ref())?;

    let mut merge = None;
    if let Some(header) = export.as_ref().filter(|_| !args.allow_other_merge) {
        let target = existing.as_ref().map_or(&options, |table| &table.options);
        merge = Box::pin(merged::function_for(&session, header, target)).await?;
    }
    let validator =
        Box::pin(merged::validator(&session, export.as_ref(), existing.as_ref())).await?;
    let source = source.with_merge(merge).with_validator(validator);
    let checked = check(source, &columns, policy, Meter::new(Some(bytes), output));
    let Checked { count, duplicates, notes, items, .. } = checked.map_err(refuse)?;
    notes.iter().for_each(|note| output.note(note));

    let (level, in_flight) = (args.level.consistency, usize::from(args.concurrency));
    let (session, rows) = (&session, usize::from(args.batch));
    let method = |keeps_live| match export {
        Some(_) => Method::Records { is_repeat: existing.is_some() },
        None => Method::Puts { keeps_live },
    };
    let mut keeps_live = false;
    if let Some(table) = existing.as_ref().filter(|_| !args.overwrite) {
        let loader = Loader { session, table, has_items, method: method(true), level, in_flight };
        keeps_live = !loader.is_table_empty().await?;
        if keeps_live {
            let pass = items.again().map(|item| item.context("nothing was written"));
            let source =
                export.as_ref().map_or(Compared::Rows, |it| Compared::Export(it.origin.as_ref()));
            let (pieces, meter) = (batches::read_ahead(pass, rows)?, Meter::new(None, output));
            Box::pin(loader.refuse_changes(pieces, source, meter)).await?;
        }
    }
    if let Some(residency) = export.as_ref().and_then(|header| header.residency.as_ref()) {
        Box::pin(keep_resident(session, name, residency, output)).await?;
    }
    let method = method(keeps_live);
    let settings = Vec::from_iter(settings);
    let table = &match existing {
        Some(table) => table,
        None => create(session, name, (options, has_items), settings, output).await?,
    };
    let loader = Loader { session, table, has_items, method, level, in_flight };
    let items = items.map(|item| item.context("the import is incomplete"));
    let pieces = batches::read_ahead(items, rows)?;
    let (summary, stopped) = loader.load(pieces, Meter::new(Some(count), output)).await;
    Report { table: name, level, summary: &summary, bytes, duplicates, notes, begun }
        .print(output)?;
    result_of(&summary, stopped, output)
}

/// The first pass over a file.
fn check(
    source: Source,
    columns: &SortColumns,
    policy: ConflictPolicy,
    mut meter: Meter,
) -> Result<Checked, ReadError> {
    let checked = source.check(policy, move |done| meter.show(done, "checking".to_owned()));
    // Cut times are the likelier cause of a collision.
    if matches!(checked, Ok(Checked { count: 1.., .. }) | Err(ReadError::Collision(_))) {
        columns.check_types()?;
    }
    checked
}

fn result_of(summary: &Summary, stopped: Option<Failure>, output: Output) -> Result<(), Failure> {
    match (stopped, summary.failed.first_key_value()) {
        (Some(failure), _) => {
            output.note("the import stopped early, so some rows were not written");
            Err(failure)
        }
        (None, None) => Ok(()),
        (None, Some(((line, _), why))) => {
            let rows = show::count(summary.errors, "row");
            Err(Failure::Partial(format!("{rows} failed to import, first on line {line}: {why}")))
        }
    }
}

/// Prepares the table's keyspace as a restore does.
async fn keep_resident(
    session: &Session,
    table: &TableName,
    Residency { datacenters, replication }: &Residency,
    output: Output,
) -> Result<(), Failure> {
    let saved =
        &SavedKeyspace { replication, was_on_every_node: false, residency: Some(datacenters) };
    let keyspace = TargetKeyspace { name: table.keyspace(), saved, replication: &BTreeMap::new() };
    Ok(keyspace.prepare(session, |note| output.note(note)).await?)
}

async fn create(
    session: &Session,
    name: &TableName,
    (options, has_items): (TableOptions, bool),
    settings: Vec<(String, String)>,
    output: Output,
) -> Result<TableDef, Failure> {
    let policy = options.policy;
    let described = options.policy_name() + if has_items { ", with a sort key" } else { "" };
    let is_new = if has_items {
        schema::create_sorted(session, name, options, true, output).await?
    } else {
        schema::create(session, name, options, true, output).await?
    };
    let table = schema::describe(session, name).await?.def;
    if policy_of(session, &table, has_items).await? != policy {
        return Err(
            anyhow!("{name} was just created with another policy; repeat the import").into()
        );
    }
    if is_new {
        if let Err(failure) = table_settings::alter(session, name, settings, Vec::new()).await {
            // A repeated import would leave the settings of an existing table as they are.
            let change = TableChange::Drop;
            let change = ChangeTable { name: name.clone(), change, if_exists: true, force: false };
            session.ask(Request::ChangeTable(change), schema::is_new).await?;
            let why = "cannot apply the exported settings, so nothing was written";
            return Err(
                anyhow!("{why}; to do without them, create the table first: {failure}").into()
            );
        }
        output.note(format_args!("created table {name} (policy {described})"));
    }
    Ok(table)
}

struct Report<'a> {
    table: &'a TableName,
    level: ConsistencyLevel,
    summary: &'a Summary,
    bytes: u64,
    duplicates: u64,
    notes: Vec<String>,
    begun: Instant,
}

impl Report<'_> {
    fn print(self, output: Output) -> Result<(), Failure> {
        let Self { table, level, summary, bytes, duplicates, notes, begun } = self;
        let Summary { rows, expired, errors, failed, .. } = summary;
        let (seconds, rate) = rate(*rows, begun);
        if output.json {
            let failed =
                failed.iter().map(|((line, _), why)| json!({ "line": line, "message": why }));
            return output.line(json!({
                "table": table.as_str(),
                "consistency": level.name(),
                "rows": rows,
                "bytes": bytes,
                "seconds": seconds,
                "rows_per_second": rate,
                "duplicates": duplicates,
                "expired": expired,
                "errors": errors,
                "failed": Vec::from_iter(failed),
                "notes": notes,
            }));
        }
        for ((line, _), why) in failed.iter().take(LISTED) {
            say(format_args!("line {line}: {why}"));
        }
        if let Some(more @ 1..) = errors.checked_sub(LISTED as u64) {
            say(format_args!("... and {more} more"));
        }
        let mut text = format!(
            "imported {} into {table} in {seconds:.1} s ({rate:.0} rows/s) at {level}, {}",
            show::count(*rows, "row"),
            show::count(*errors, "error"),
        );
        if duplicates > 0 {
            text += &format!(", {}", show::count(duplicates, "duplicate"));
        }
        if *expired > 0 {
            text += &format!(", {expired} already expired");
        }
        output.line(text)
    }
}
