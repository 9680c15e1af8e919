//! `list`: each command is one atomic operation.

use bytes::Bytes;
use clap::{Args, Subcommand, ValueEnum};
use meridian_client::{Element, Kind, ListOperation, ListOutcome, Side};
use meridian_server::KeyContents;
use meridian_service::{Expiry, KeyElement, KeyOutcome};
use meridian_types::Hlc;
use serde_json::json;

use super::{Nothing, OnKey, OnUpdate, bytes};
use crate::cli::kv::expiry_after;
use crate::cli::output::{Failure, Output};
use crate::cli::show;

#[derive(Clone, Copy, Debug, ValueEnum)]
enum End {
    Left,
    Right,
}

impl From<End> for Side {
    fn from(end: End) -> Self {
        match end {
            End::Left => Self::Left,
            End::Right => Self::Right,
        }
    }
}

#[derive(Debug, Args)]
pub(in crate::cli) struct PushArgs {
    /// Values.
    #[arg(required = true, value_name = "VALUE", allow_negative_numbers = true)]
    values: Vec<String>,
    /// End of the list.
    #[arg(long, value_enum, default_value = "right")]
    to: End,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct PopArgs {
    /// Maximum number of elements.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// End of the list.
    #[arg(long, value_enum, default_value = "left")]
    from: End,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct MoveArgs {
    /// Key of the other list.
    destination: String,
    /// End of this list.
    #[arg(long, value_enum, default_value = "left")]
    from: End,
    /// End of the other list.
    #[arg(long, value_enum, default_value = "right")]
    to: End,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct RangeArgs {
    /// First index. Negative indexes count from the right.
    #[arg(default_value_t = 0, allow_negative_numbers = true)]
    start: i64,
    /// Last index, inclusive.
    #[arg(default_value_t = -1, allow_negative_numbers = true)]
    stop: i64,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct TrimArgs {
    /// First index to keep. Negative indexes count from the right.
    #[arg(allow_negative_numbers = true)]
    start: i64,
    /// Last index to keep.
    #[arg(allow_negative_numbers = true)]
    stop: i64,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct SetArgs {
    /// Index. Negative indexes count from the right.
    #[arg(allow_negative_numbers = true)]
    index: i64,
    /// New value.
    #[arg(allow_negative_numbers = true)]
    value: String,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct RemoveArgs {
    /// Value.
    #[arg(allow_negative_numbers = true)]
    value: String,
    /// Maximum number of elements, starting at the left. Default: all.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
}

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum ListCommand {
    /// Add values to one end of a list, and print its new length.
    Push(OnUpdate<PushArgs>),
    /// Remove and print elements, or exit with 1 if the list is empty.
    Pop(OnKey<PopArgs>),
    /// Move one element to another list and print it, or exit with 1 if the list is empty.
    Move(OnKey<MoveArgs>),
    /// Replace the element at an index, or exit with 1 if there is none.
    Set(OnKey<SetArgs>),
    /// Remove the elements that equal a value.
    Remove(OnKey<RemoveArgs>),
    /// Remove the elements outside a range.
    Trim(OnKey<TrimArgs>),
    /// Print elements from left to right.
    Range(OnKey<RangeArgs>),
    /// Print the number of elements.
    Count(OnKey<Nothing>),
}

pub(in crate::cli) async fn list(command: ListCommand, output: Output) -> Result<(), Failure> {
    let removed = |ListOutcome { changed, .. }| {
        output.answer(&json!({ "removed": changed }), format_args!("{changed} removed"))
    };
    match command {
        ListCommand::Push(on) => {
            let PushArgs { values, to } = &on.args.change;
            let values = values.iter().map(|value| bytes(value)).collect();
            let push = ListOperation::Push { side: (*to).into(), values, only_existing: false };
            let expiry = on.args.ttl.map(expiry_after).transpose()?;
            let length =
                run_until(&on, push, expiry.map_or(Expiry::Keep, Expiry::At)).await?.length;
            output.answer(&json!({ "length": length }), length)
        }
        ListCommand::Pop(on) => {
            let pop = ListOperation::Pop { side: on.args.from.into(), count: on.args.count };
            print_taken(&on.key, run(&on, pop).await?.values, output)
        }
        ListCommand::Move(on) => {
            let MoveArgs { destination, from, to } = &on.args;
            let (from, to) = ((*from).into(), (*to).into());
            let moved = ListOperation::Move { from, destination: bytes(destination), to };
            print_taken(&on.key, run(&on, moved).await?.values, output)
        }
        ListCommand::Set(on) => {
            let (index, value) = (on.args.index, bytes(&on.args.value));
            if run(&on, ListOperation::Set { index, value }).await?.changed == 0 {
                return Err(Failure::No(format!("list `{}` has no index {index}", on.key)));
            }
            output.answer(&json!({ "replaced": 1 }), "1 replaced")
        }
        ListCommand::Remove(on) => {
            let (value, count) = (bytes(&on.args.value), on.args.count.unwrap_or(0));
            removed(run(&on, ListOperation::Remove { value, from: Side::Left, count }).await?)
        }
        ListCommand::Trim(on) => {
            let TrimArgs { start, stop } = on.args;
            removed(run(&on, ListOperation::Trim { start, stop }).await?)
        }
        ListCommand::Range(on) => {
            let RangeArgs { start, stop } = on.args;
            print(run(&on, ListOperation::Range { start, stop }).await?.values, output)
        }
        ListCommand::Count(on) => {
            let count = run(&on, ListOperation::Length).await?.length;
            output.answer(&json!({ "count": count }), count)
        }
    }
}

async fn run<A: Args>(on: &OnKey<A>, operation: ListOperation) -> Result<ListOutcome, Failure> {
    run_until(on, operation, Expiry::Keep).await
}

async fn run_until<A: Args>(
    on: &OnKey<A>,
    operation: ListOperation,
    expiry: Expiry,
) -> Result<ListOutcome, Failure> {
    let mut command = meridian_service::ListCommand::new(bytes(&on.key), operation);
    command.expiry = expiry;
    let session = on.connect.open_in(&on.session).await?;
    session.list(&on.table, command, on.level.consistency).await
}

fn print_taken(key: &str, values: Vec<Bytes>, output: Output) -> Result<(), Failure> {
    if values.is_empty() {
        return Err(Failure::No(format!("list `{key}` is empty")));
    }
    print(values, output)
}

fn print(values: Vec<Bytes>, output: Output) -> Result<(), Failure> {
    if !output.json {
        return values.iter().try_for_each(|value| output.line(show::text(value)));
    }
    let element = |it| KeyElement { field: None, element: Element::Value(it), stamp: Hlc::ZERO };
    let elements = values.into_iter().map(element).collect();
    let read = KeyOutcome { elements, ..KeyOutcome::default() };
    let contents = json!(KeyContents::new(Kind::LIST, &read));
    output.line(json!({ "values": contents.get("elements").unwrap_or(&json!([])) }))
}
