//! `item`, `index`, `conflicts` and `bounded`, and the arguments that they share.

mod batch;
mod bounded;
mod bounds;
mod conflicts;
mod index;
mod item;
mod sort_key;

use std::num::NonZeroUsize;

use bytes::Bytes;
use clap::Args;
use meridian_client::{ReadValue, Table};
use meridian_evaluator::sibling_numbers;
use meridian_types::TableName;
use serde_json::{Value, json};

use super::connect::{ConnectArgs, LevelArgs, Session};
use super::output::{Failure, Output, table};
use super::session::SessionArgs;
use super::show;
use crate::shell;
pub(super) use batch::item_write;
pub(super) use bounded::{BoundedCommand, bounded};
pub(super) use conflicts::{ConflictsArgs, conflicts};
pub(super) use index::{IndexCommand, index};
pub(super) use item::{ItemCommand, TypeCheck, describe_changes, item, show_sort_key};

/// The arguments of a request on a table's data.
#[derive(Debug, Args)]
pub(super) struct OnTable<A: Args> {
    /// Table name, such as geo.cities.
    table: TableName,
    #[command(flatten)]
    args: A,
    #[command(flatten)]
    level: LevelArgs,
    #[command(flatten)]
    session: SessionArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl<A: Args> OnTable<A> {
    async fn open(&self) -> Result<(Session, Table), Failure> {
        let session = self.connect.open_in(&self.session).await?;
        let table =
            session.client().table(self.table.as_str()).map_err(|it| session.failure(it))?;
        Ok((session, table.at(self.level.consistency)))
    }
}

#[derive(Debug, Args)]
struct PageArgs {
    /// Maximum number of results.
    #[arg(long, default_value = "100")]
    limit: NonZeroUsize,
    /// Continue where the same command stopped.
    #[arg(long, value_parser = cursor, allow_hyphen_values = true)]
    cursor: Option<Bytes>,
}

fn cursor(text: &str) -> Result<Bytes, &'static str> {
    show::parse_context(text).ok().ok_or("expected the cursor of the previous page")
}

/// Prints a page as `{property: [..], "next"}`, or as a table with one row for each sibling.
fn print_page<T>(
    (results, next): (&[T], Option<&Bytes>),
    (property, to_json): (&str, impl Fn(&T) -> Value),
    headings: &[&str],
    to_row: impl Fn(&T) -> (Vec<String>, &[ReadValue]),
    output: Output,
) -> Result<(), Failure> {
    let next = next.map(show::context);
    if output.json {
        let results = Vec::from_iter(results.iter().map(to_json));
        return output.line(json!({ property: results, "next": next }));
    }
    let mut rows = table([]);
    rows.set_header([headings, &["value", "expires"]].concat());
    for (names, values) in results.iter().map(to_row) {
        for (read, number) in values.iter().zip(sibling_numbers(values)) {
            let mut names = names.clone();
            if let (Some(name), siblings @ 2..) = (names.last_mut(), values.len()) {
                *name += &format!(" ({number} of {siblings})");
            }
            let expires = read.expires.map_or_else(|| "-".to_owned(), show::time);
            rows.add_row(names.into_iter().chain([show::text(&read.value), expires]));
        }
    }
    if !results.is_empty() {
        output.line(rows)?;
    }
    let more = next.map(|next| format!("; for more, add --cursor {}", shell::quote(next)));
    let more = more.unwrap_or_default();
    output.note(format_args!("{}{more}", show::count(results.len(), "result")));
    Ok(())
}
