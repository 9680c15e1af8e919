//! `item`: the items of a table with sort keys.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use meridian_client::{Condition, Item, ItemQuery, ItemWrite, Partition};
use serde_json::{Map, Value, json};

use super::bounds::{Bounds, foreign_type};
use super::sort_key::{Format, Given};
use super::{OnTable, PageArgs, batch, print_page};
use crate::cli::connect::{Session, duration};
use crate::cli::output::{Failure, Output};
use crate::cli::{kv, show};

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum ItemCommand {
    /// Write an item.
    #[command(allow_negative_numbers = true)]
    Put(OnPartition<Put>),
    /// Read an item and print its value (or siblings), version and causal context.
    ///
    /// With several sort keys, list the items that exist.
    #[command(allow_negative_numbers = true)]
    Get(OnPartition<Get>),
    /// List the items of a partition in the order of their sort keys.
    #[command(allow_negative_numbers = true)]
    List(OnPartition<List>),
    /// Count the items of a partition or a range.
    #[command(allow_negative_numbers = true)]
    Count(OnPartition<Count>),
    /// Set or remove the expiry of an item.
    #[command(allow_negative_numbers = true)]
    Touch(OnPartition<Touch>),
    /// Delete an item, a range or a whole partition.
    #[command(allow_negative_numbers = true)]
    Delete(OnPartition<Delete>),
    /// Apply writes to one partition, all or none.
    Batch(OnPartition<Batch>),
}

type OnPartition<A> = OnTable<InPartition<A>>;

#[derive(Debug, Args)]
pub(in crate::cli) struct InPartition<A: Args> {
    /// Partition key.
    partition: String,
    #[command(flatten)]
    own: A,
}

#[derive(Debug, Args)]
pub(super) struct KeyArgs {
    /// How sort keys are given and printed.
    #[arg(long = "as", value_name = "TYPE", default_value = "text")]
    pub(super) format: Format,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Get {
    /// One or more sort keys.
    #[arg(required = true)]
    sort_key: Vec<String>,
    #[command(flatten)]
    keys: KeyArgs,
}

#[derive(Debug, Args)]
struct One {
    /// Sort key.
    sort_key: String,
    #[command(flatten)]
    keys: KeyArgs,
}

#[derive(Debug, Args)]
struct Replacing {
    /// Causal context printed by `item get`; replace exactly the values that were read.
    #[arg(long, allow_hyphen_values = true)]
    context: Option<String>,
    /// Change the item only if it has this version, from `item get`.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<String>,
}

impl Replacing {
    fn add_to(&self, write: ItemWrite) -> Result<ItemWrite, Failure> {
        let context = self.context.as_deref().map(show::parse_context).transpose()?;
        Ok(self.if_version.iter().fold(write.context(context), ItemWrite::if_version))
    }
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Put {
    #[command(flatten)]
    item: One,
    /// Value to write; `-` reads it from standard input.
    value: String,
    /// Time to live, such as 500ms, 2s, 1m, 3h or 1d.
    #[arg(long, value_parser = duration)]
    ttl: Option<Duration>,
    #[command(flatten)]
    replacing: Replacing,
    /// Read the item first, and replace the values found instead of adding a sibling.
    #[arg(long, conflicts_with = "context")]
    replace: bool,
    /// Write only if the item does not exist.
    #[arg(long, conflicts_with_all = ["if_present", "if_version"])]
    if_absent: bool,
    /// Write only if the item exists.
    #[arg(long, conflicts_with = "if_version")]
    if_present: bool,
}

#[derive(Debug, Args)]
struct RangeArgs {
    /// Lowest sort key.
    #[arg(long, value_name = "SORT_KEY")]
    start: Option<String>,
    /// End before this sort key.
    #[arg(long, value_name = "SORT_KEY")]
    end: Option<String>,
    /// Only sort keys that begin with this text, or with these parts of a tuple.
    #[arg(long, value_name = "SORT_KEY")]
    prefix: Option<String>,
}

impl RangeArgs {
    fn parse(&self, format: Format) -> Result<Bounds, Failure> {
        let key = |text: &Option<String>| text.as_deref().map(|it| format.parse(it)).transpose();
        Ok(Bounds { start: key(&self.start)?, end: key(&self.end)?, prefix: key(&self.prefix)? })
    }

    /// An empty start or prefix, as from an unset shell variable, is no bound.
    fn is_unbounded(&self, format: Format) -> bool {
        let is_empty =
            |text: &String| format.parse(text).is_ok_and(|it| Bytes::from(it).is_empty());
        self.end.is_none() && self.start.iter().chain(&self.prefix).all(is_empty)
    }
}

#[derive(Debug, Args)]
pub(in crate::cli) struct List {
    #[command(flatten)]
    range: RangeArgs,
    /// Start at the highest sort key.
    #[arg(long)]
    reverse: bool,
    #[command(flatten)]
    page: PageArgs,
    #[command(flatten)]
    keys: KeyArgs,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Count {
    #[command(flatten)]
    range: RangeArgs,
    #[command(flatten)]
    keys: KeyArgs,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Touch {
    #[command(flatten)]
    item: One,
    /// New time to live, such as 500ms, 2s, 1m, 3h or 1d.
    #[arg(long, value_parser = duration, required_unless_present = "persist")]
    ttl: Option<Duration>,
    /// Remove the expiry.
    #[arg(long, conflicts_with = "ttl")]
    persist: bool,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct TypeCheck {
    /// Delete even if the partition holds sort keys of another type than the given ones.
    #[arg(long)]
    any_type: bool,
}

impl TypeCheck {
    pub(in crate::cli) async fn run(
        &self,
        session: &Session,
        partition: &Partition,
        bounds: &Bounds,
        which: &str,
    ) -> Result<(), Failure> {
        if self.any_type || bounds.keys().next().is_none() {
            return Ok(());
        }
        match session.finish(bounds.misplaced_item(partition).await).await? {
            None => Ok(()),
            Some(why) => Err(Failure::Refused(format!(
                "nothing was changed: {which} would delete items of another type than its bounds, \
                 whatever their values: {why}, or pass --any-type to delete them"
            ))),
        }
    }
}

/// Refuses sort keys that would select the wrong items because of a missing or wrong `--as`.
async fn check_types(
    keys: impl IntoIterator<Item = &Given>,
    session: &Session,
    partition: &Partition,
) -> Result<(), Failure> {
    for key in keys {
        if let Some(why) = session.finish(foreign_type(key, partition).await).await? {
            return Err(Failure::Refused(why));
        }
    }
    Ok(())
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Delete {
    /// Sort key of one item.
    #[arg(conflicts_with_all = ["start", "end", "prefix", "all"])]
    sort_key: Option<String>,
    #[command(flatten)]
    replacing: Replacing,
    #[command(flatten)]
    range: RangeArgs,
    /// Delete the whole partition.
    #[arg(long, conflicts_with_all = ["start", "end", "prefix"])]
    all: bool,
    #[command(flatten)]
    check: TypeCheck,
    #[command(flatten)]
    keys: KeyArgs,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Batch {
    /// JSON Lines file or JSON array, or `-` for standard input. Each write is `{"sort_key": K,
    /// "put": VALUE}`, `{"sort_key": K, "delete": true}` or `{"delete_range": {"start": K, "end": K,
    /// "prefix": K}}`. K is a tuple as for --as, or one of its parts. Optional: `ttl`, `context`,
    /// `if_version` and `condition` (`absent` or `present`). `"touch": true` in place of `put`
    /// changes only the TTL.
    file: PathBuf,
    #[command(flatten)]
    check: TypeCheck,
}

impl<A: Args> OnPartition<A> {
    async fn partition(&self) -> Result<(Session, Partition), Failure> {
        let (session, table) = self.open().await?;
        Ok((session, table.partition(self.args.partition.clone())))
    }

    async fn not_found(
        &self,
        (text, given): (&str, &Given),
        partition: &Partition,
        output: Output,
    ) -> Failure {
        // With --json, standard error holds only the error.
        if !output.json
            && let Ok(Some(why)) = foreign_type(given, partition).await
        {
            output.warn(why);
        }
        let (name, table) = (&self.args.partition, &self.table);
        Failure::No(format!("item `{text}` not found in partition `{name}` of {table}"))
    }
}

pub(in crate::cli) async fn item(command: ItemCommand, output: Output) -> Result<(), Failure> {
    match command {
        ItemCommand::Put(on) => put(&on, output).await,
        ItemCommand::Get(on) => get(&on, output).await,
        ItemCommand::List(on) => list(&on, output).await,
        ItemCommand::Count(on) => count(&on, output).await,
        ItemCommand::Touch(on) => touch(&on, output).await,
        ItemCommand::Delete(on) => delete(&on, output).await,
        ItemCommand::Batch(on) => {
            let Batch { file, check } = &on.args.own;
            let (writes, ranges): (Vec<_>, Vec<_>) = batch::read(file)?.into_iter().unzip();
            let target = on.partition().await?;
            for (bounds, number) in ranges.iter().zip(1..) {
                check.run(&target.0, &target.1, bounds, &format!("write {number}")).await?;
            }
            let done = format!("applied {}", show::count(writes.len(), "write"));
            apply(target, writes, &done, output).await
        }
    }
}

async fn put(on: &OnPartition<Put>, output: Output) -> Result<(), Failure> {
    let args = &on.args.own;
    let given = args.item.keys.format.parse(&args.item.sort_key)?;
    let sort_key = Bytes::from(given.clone());
    let write = args.replacing.add_to(ItemWrite::put(given, kv::value(&args.value)?))?;
    let mut write = args.ttl.into_iter().fold(write, ItemWrite::ttl);
    if args.if_absent || args.if_present {
        write =
            write.condition(if args.if_absent { Condition::Absent } else { Condition::Present });
    }
    let (session, partition) = on.partition().await?;
    if args.replace {
        let found = session.finish(partition.get(sort_key).await).await?;
        write = write.context(found.and_then(|item| item.context));
    }
    apply((session, partition), vec![write], "stored", output).await
}

async fn delete(on: &OnPartition<Delete>, output: Output) -> Result<(), Failure> {
    let Delete { sort_key, replacing, range, all, check, keys } = &on.args.own;
    let sort_key = sort_key.as_deref().map(|text| keys.format.parse(text)).transpose()?;
    let bounds = range.parse(keys.format)?;
    let write = replacing.add_to(match &sort_key {
        Some(key) => ItemWrite::delete(key.clone()),
        None if range.is_unbounded(keys.format) && !all => {
            let why = "name a sort key or a range, or delete the whole partition with --all";
            return Err(Failure::Usage(why.to_owned()));
        }
        None => ItemWrite::delete_range(bounds.range()),
    })?;
    let target = on.partition().await?;
    check.run(&target.0, &target.1, &bounds, "the range").await?;
    // A range that holds items has just been checked by their values.
    if !check.any_type
        && let Err(mismatch) =
            check_types(sort_key.iter().chain(bounds.keys()), &target.0, &target.1).await
        && (sort_key.is_some() || target.0.finish(target.1.count(bounds.range()).await).await? == 0)
    {
        return Err(mismatch);
    }
    apply(target, vec![write], "deleted", output).await
}

async fn apply(
    (session, partition): (Session, Partition),
    writes: Vec<ItemWrite>,
    success: &str,
    output: Output,
) -> Result<(), Failure> {
    let is_batch = writes.len() > 1;
    let done = session.finish(partition.write(writes).await).await?;
    if done.applied || output.json {
        output.answer(&json!({ "applied": done.applied, "failed": done.failed }), success)?;
    }
    if done.applied {
        return Ok(());
    }
    let numbers = Vec::from_iter(done.failed.iter().map(|at| (at + 1).to_string())).join(", ");
    let which = if is_batch { format!(" of write {numbers}") } else { String::new() };
    Err(Failure::No(format!("nothing was written: the condition{which} does not hold")))
}

async fn touch(on: &OnPartition<Touch>, output: Output) -> Result<(), Failure> {
    let Touch { item: One { sort_key, keys }, ttl, persist } = &on.args.own;
    let (given, (session, partition)) = (keys.format.parse(sort_key)?, on.partition().await?);
    if !session.finish(partition.touch(given.clone(), *ttl).await).await? {
        return Err(on.not_found((sort_key, &given), &partition, output).await);
    }
    output
        .answer(&json!({ "applied": true }), if *persist { "expiry removed" } else { "expiry set" })
}

async fn count(on: &OnPartition<Count>, output: Output) -> Result<(), Failure> {
    let Count { range, keys } = &on.args.own;
    let (bounds, (session, partition)) = (range.parse(keys.format)?, on.partition().await?);
    check_types(bounds.keys(), &session, &partition).await?;
    let count = session.finish(partition.count(bounds.range()).await).await?;
    output.answer(&json!({ "count": count }), count)
}

async fn get_many(on: &OnPartition<Get>, output: Output) -> Result<(), Failure> {
    let Get { sort_key, keys: KeyArgs { format } } = &on.args.own;
    let given = sort_key.iter().map(|it| format.parse(it)).collect::<Result<Vec<_>, _>>()?;
    let (session, partition) = on.partition().await?;
    let items = session.finish(partition.get_many(given.clone()).await).await?;
    session.merge_warning.print(output);
    if items.is_empty() {
        check_types(given.first(), &session, &partition).await?;
    }
    print_items((&items, None), *format, output)
}

async fn get(on: &OnPartition<Get>, output: Output) -> Result<(), Failure> {
    let Get { sort_key, keys } = &on.args.own;
    let [sort_key] = &sort_key[..] else { return get_many(on, output).await };
    let (given, (session, partition)) = (keys.format.parse(sort_key)?, on.partition().await?);
    let Some(item) = session.finish(partition.get(given.clone()).await).await? else {
        return Err(on.not_found((sort_key, &given), &partition, output).await);
    };
    session.merge_warning.print(output);
    if output.json {
        return output.line(item_json(&item, keys.format));
    }
    kv::print_values(&item.values, output)?;
    output.note(format_args!("version: {}", item.version));
    if let Some(context) = &item.context {
        output.note(format_args!("context: {}", show::context(context)));
    }
    Ok(())
}

async fn list(on: &OnPartition<List>, output: Output) -> Result<(), Failure> {
    let List { range, reverse, page, keys: KeyArgs { format } } = &on.args.own;
    let (bounds, (session, partition)) = (range.parse(*format)?, on.partition().await?);
    let query = partition.range(bounds.range()).limit(page.limit.get());
    let query = if *reverse { query.reverse() } else { query };
    let query = page.cursor.clone().into_iter().fold(query, ItemQuery::after);
    let found = session.finish(query.fetch().await).await?;
    session.merge_warning.print(output);
    if page.cursor.is_none() {
        check_types(bounds.keys(), &session, &partition).await?;
    }
    print_items((&found.items, found.next.as_ref()), *format, output)
}

fn print_items(
    page: (&[Item], Option<&Bytes>),
    format: Format,
    output: Output,
) -> Result<(), Failure> {
    let as_json = ("items", |item: &Item| item_json(item, format));
    print_page(
        page,
        as_json,
        &["sort key"],
        |it| (vec![format.show(&it.sort_key)], &it.values),
        output,
    )
}

/// A sort key for a command without `--as`.
pub(in crate::cli) fn show_sort_key(sort_key: &[u8]) -> String {
    Format::Text.show(sort_key)
}

pub(super) fn put_sort_key(object: &mut Map<String, Value>, sort_key: &[u8], format: Format) {
    show::put_bytes(object, "sort_key", sort_key);
    object.extend(format.decode(sort_key).map(|it| ("decoded".to_owned(), it)));
}

fn item_json(item: &Item, format: Format) -> Value {
    let mut object = Map::new();
    put_sort_key(&mut object, &item.sort_key, format);
    object.insert("values".to_owned(), show::values(&item.values).into());
    object.insert("version".to_owned(), item.version.clone().into());
    object.insert("context".to_owned(), item.context.as_ref().map(show::context).into());
    object.into()
}

/// The changed items of a partition as JSON, and as one line each, for `watch`.
pub(in crate::cli) fn describe_changes(partition: &[u8], items: &[Item]) -> (Value, String) {
    let lines = items.iter().map(|item| {
        let values = Vec::from_iter(item.values.iter().map(|read| show::text(&read.value)));
        let state = if values.is_empty() { "(deleted)".to_owned() } else { values.join(" | ") };
        format!("{}  {}  {state}", show::text(partition), show_sort_key(&item.sort_key))
    });
    (items.iter().map(|it| item_json(it, Format::Text)).collect(), Vec::from_iter(lines).join("\n"))
}
