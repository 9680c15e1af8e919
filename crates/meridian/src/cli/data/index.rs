//! `index`: secondary indexes.

use std::time::Duration;

use clap::{Args, Subcommand};
use meridian_client::operations::{
    CreateIndexRequest, DropIndexRequest, ListIndexesRequest, ListIndexesResponse,
};
use meridian_client::{IndexMatch, IndexQuery, IndexValue};
use meridian_types::TableName;
use serde_json::{Map, Value, json};

use super::item::{KeyArgs, put_sort_key};
use super::sort_key::Format;
use super::{OnTable, PageArgs, print_page};
use crate::cli::connect::{ConnectArgs, Session};
use crate::cli::meter::Meter;
use crate::cli::output::{Failure, Output, table};
use crate::cli::schema::created;
use crate::cli::show;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum IndexCommand {
    /// Create an index, and wait until the reachable nodes have built it.
    ///
    /// The table stays available. The build continues if the command is interrupted.
    Create {
        /// Table name.
        table: TableName,
        /// Index name, such as by_email.
        name: String,
        /// Path of the field in each JSON value, such as email or address.city; or an expression,
        /// such as `.tags[]` or `.city, .age desc`.
        #[arg(long, value_name = "PATH")]
        field: String,
        /// Succeed if the index already exists on the same field.
        #[arg(long)]
        if_not_exists: bool,
        /// Do not wait for the build.
        #[arg(long)]
        no_wait: bool,
        #[command(flatten)]
        connect: ConnectArgs,
    },
    /// List the indexes of a table, with the progress of their builds.
    List {
        /// Table name.
        table: TableName,
        #[command(flatten)]
        connect: ConnectArgs,
    },
    /// Drop an index.
    Drop {
        /// Table name.
        table: TableName,
        /// Index name.
        name: String,
        /// Succeed if the index does not exist.
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        connect: ConnectArgs,
    },
    /// List the keys or items whose field has a value or lies in a range.
    ///
    /// A value is a number, `true`, `false` or text. Put text that looks like one of the others in
    /// double quotes, as in `--eq '"8001"'`. For an index on several fields, a JSON array has one
    /// value for each leading field.
    #[command(allow_negative_numbers = true)]
    Query(Box<OnTable<Query>>),
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Query {
    /// Index name.
    name: String,
    /// Equal to this value.
    #[arg(long, value_name = "VALUE", conflicts_with_all = ["gt", "gte", "lt", "lte"])]
    eq: Option<String>,
    /// Greater than this value.
    #[arg(long, value_name = "VALUE", conflicts_with = "gte")]
    gt: Option<String>,
    /// At least this value.
    #[arg(long, value_name = "VALUE")]
    gte: Option<String>,
    /// Less than this value.
    #[arg(long, value_name = "VALUE", conflicts_with = "lte")]
    lt: Option<String>,
    /// At most this value.
    #[arg(long, value_name = "VALUE")]
    lte: Option<String>,
    #[command(flatten)]
    page: PageArgs,
    #[command(flatten)]
    keys: KeyArgs,
}

pub(in crate::cli) async fn index(command: IndexCommand, output: Output) -> Result<(), Failure> {
    match command {
        IndexCommand::Create { table, name, field, if_not_exists, no_wait, connect } => {
            let (session, what) = (connect.open().await?, format!("index {name} on {table}"));
            let request =
                CreateIndexRequest { table: table.to_string(), name, field, if_not_exists };
            let is_new = session.admin(None, &request).await?.changed;
            if !no_wait && let Err(failure) = wait(&session, &table, &request.name, output).await {
                return Err(Failure::Partial(format!(
                    "{what} was created, but waiting for its build failed: {failure}; see \
                     `meridian index list`"
                )));
            }
            created(&what, is_new, output)
        }
        IndexCommand::List { table, connect } => {
            list(&statuses(&connect.open().await?, &table).await?, output)
        }
        IndexCommand::Drop { table, name, if_exists, connect } => {
            let what = format!("index {name} on {table}");
            let request = DropIndexRequest { table: table.into(), name, if_exists };
            let changed = connect.open().await?.admin(None, &request).await?.changed;
            let done = if changed { "dropped" } else { "nothing to do: no" };
            output.answer(&json!({ "changed": changed }), format_args!("{done} {what}"))
        }
        IndexCommand::Query(on) => query(&on, output).await,
    }
}

async fn statuses(session: &Session, table: &TableName) -> Result<ListIndexesResponse, Failure> {
    session.admin(None, &ListIndexesRequest { table: table.to_string(), local: false }).await
}

async fn wait(
    session: &Session,
    table: &TableName,
    name: &str,
    output: Output,
) -> Result<(), Failure> {
    let mut meter = Meter::new(Some(100), output);
    loop {
        let all = statuses(session, table).await?;
        let index = all.indexes.iter().find(|index| index.name == name);
        let index = index.ok_or_else(|| Failure::No("the node does not list it".to_owned()))?;
        if index.ready {
            drop(meter);
            warn_of_unreachable(&all, output);
            if index.not_json > 0 {
                output.warn("the index skips some values, because they are not JSON");
            }
            return Ok(());
        }
        meter.show(index.percent.into(), format!("building on {}", index.building.join(", ")));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn warn_of_unreachable(all: &ListIndexesResponse, output: Output) {
    if !all.unreachable.is_empty() {
        output.warn(format_args!(
            "no answer from {}, whose progress is unknown",
            all.unreachable.join(", ")
        ));
    }
}

fn list(all: &ListIndexesResponse, output: Output) -> Result<(), Failure> {
    let mut rows = table(["index", "field", "state", "not JSON (all replicas)"]);
    for index in &all.indexes {
        let state = match index.ready {
            true => "ready".to_owned(),
            false => format!("{}%, building on {}", index.percent, index.building.join(", ")),
        };
        let field = show::text(index.field.as_bytes());
        rows.add_row([index.name.clone(), field, state, index.not_json.to_string()]);
    }
    warn_of_unreachable(all, output);
    output.answer(&json!(all), rows)
}

fn value(text: &str, has_columns: bool) -> IndexValue {
    match serde_json::from_str(text) {
        Ok(Value::Number(_) | Value::Bool(_) | Value::String(_)) => IndexValue::json(text),
        _ if has_columns && text.starts_with('[') => IndexValue::json(text),
        _ => text.into(),
    }
}

async fn query(on: &OnTable<Query>, output: Output) -> Result<(), Failure> {
    let (Query { name, eq, gt, gte, lt, lte, page, keys: KeyArgs { format } }, (session, table)) =
        (&on.args, on.open().await?);
    // On other indexes, text that looks like an array is a string.
    let mut has_columns = false;
    if [eq, gt, gte, lt, lte].into_iter().flatten().any(|it| it.starts_with('[')) {
        let request = ListIndexesRequest { table: on.table.to_string(), local: true };
        let all = session.admin(None, &request).await?.indexes;
        has_columns = all.iter().any(|it| it.name == *name && it.field.starts_with('.'));
    }
    let bounds = [eq, gt, gte, lt, lte];
    let query_of = |read: &dyn Fn(&str) -> IndexValue| {
        let setters: [fn(IndexQuery, IndexValue) -> IndexQuery; 5] =
            [IndexQuery::eq, IndexQuery::gt, IndexQuery::gte, IndexQuery::lt, IndexQuery::lte];
        let query = table.index(name).limit(page.limit.get());
        let set = bounds.into_iter().zip(setters);
        set.fold(query, |query, (bound, set)| {
            bound.as_deref().map(read).into_iter().fold(query, set)
        })
    };
    let query = query_of(&|text| value(text, has_columns));
    let query = page.cursor.clone().into_iter().fold(query, IndexQuery::after);
    let found = session.finish(query.fetch().await).await?;
    // Every field of an imported CSV file is text, also one that looks like a number.
    let is_unquoted =
        |text: &String| matches!(serde_json::from_str(text), Ok(Value::Number(_) | Value::Bool(_)));
    let finds = async |query: IndexQuery| {
        Ok::<_, Failure>(!session.finish(query.limit(1).fetch().await).await?.items.is_empty())
    };
    if let Some(text) = bounds.into_iter().flatten().find(|it| is_unquoted(it))
        && found.items.is_empty()
        && found.next.is_none()
        && page.cursor.is_none()
        && finds(query_of(&|text| text.into())).await?
        && (eq.is_some() || !finds(table.index(name).gte(IndexValue::json("-1e308"))).await?)
    {
        let why = format!("the index has such values only as text; quote them, as in '\"{text}\"'");
        return Err(Failure::Refused(why));
    }
    session.merge_warning.print(output);
    let has_items = found.items.iter().any(|it| it.sort_key.is_some());
    let names = |it: &IndexMatch| {
        let sort_key = it.sort_key.as_ref().map(|key| format.show(key));
        [show::text(&it.key)].into_iter().chain(sort_key).collect()
    };
    print_page(
        (&found.items, found.next.as_ref()),
        ("matches", |it: &IndexMatch| match_json(it, *format)),
        if has_items { &["partition", "sort key"] } else { &["key"] },
        |it| (names(it), &it.values),
        output,
    )
}

fn match_json(found: &IndexMatch, format: Format) -> Value {
    let mut object = Map::new();
    show::put_bytes(&mut object, "key", &found.key);
    if let Some(sort_key) = &found.sort_key {
        put_sort_key(&mut object, sort_key, format);
        object.insert("version".to_owned(), found.version.clone().into());
    }
    object.insert("values".to_owned(), show::values(&found.values).into());
    object.insert("context".to_owned(), found.context.as_ref().map(show::context).into());
    object.into()
}
