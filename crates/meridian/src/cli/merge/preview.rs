//! `merge test --table`: runs a candidate on a table's stored siblings, and writes nothing.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use bytes::Bytes;
use clap::Args;
use meridian_backup::sorted::item_policy;
use meridian_client::operations::{ExportModuleRequest, ExportRowsRequest};
use meridian_merge::builtin;
use meridian_merge::laws::Golden;
use meridian_merge_wasm::{Budget, Package};
use meridian_service::{FunctionView, ModuleState, ModuleView, Outcome, Request};
use meridian_transfer::sort_key_of;
use meridian_types::{ConflictPolicy, TableDef, TableName};
use meridian_wire::records::{Records, from_base64};

use super::comparison::Comparison;
use super::function::is_file;
use super::{Function, TestArgs, Verdict, registered};
use crate::cli::connect::{ConnectArgs, Session};
use crate::cli::output::{Failure, Output};
use crate::cli::table_settings;

const PROGRESS_EVERY: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(super) struct PreviewArgs {
    /// Also merge this table's stored siblings, and show what would change for readers. FUNCTION
    /// may then be a registered name: NAME for its newest version, or NAME@HASH.
    #[arg(long)]
    pub(super) table: Option<TableName>,
    /// Stop after this many keys or items of the table. Default: read all keys.
    #[arg(long, value_name = "KEYS", requires = "table", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Number of keys to show for each kind of difference.
    #[arg(long, value_name = "KEYS", requires = "table", default_value_t = 5)]
    show: u16,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(
    test: &TestArgs,
    (table, args): (&TableName, &PreviewArgs),
    output: Output,
) -> Result<(), Failure> {
    let mut samples = test.read_samples()?;
    let session = args.connect.open().await?;
    let def = describe(&session, table).await?;
    let functions = registered::all(&session).await?;
    let candidate = match find_version(&test.function, &functions)? {
        None => Function::open(&test.function)?,
        Some(version) => {
            let (function, golden) = fetch(&session, &test.function, version).await?;
            samples.golden.extend(golden);
            function
        }
    };
    let current = current_function(&session, &def, &functions).await?;
    let candidate = match (test.budget.apply(&test.function, candidate)?, &current) {
        // A file inherits the active version's limits, as it will when it is registered.
        (Function::Module { wasm, .. }, Some(Function::Module { wasm: active, .. }))
            if is_file(&test.function) =>
        {
            Function::load(&test.function, Budget::of(&wasm).or(Budget::of(active)).attach(&wasm))?
        }
        (candidate, _) => candidate,
    };
    let current = current.as_ref().map(Function::merge_fn);
    let mut comparison = Comparison::new(current, candidate.merge_fn(), args.show.into());
    let limit = args.limit.unwrap_or(u64::MAX);
    let is_complete = read_table(&session, &def, limit, &mut comparison, output).await?;

    samples.values.extend(comparison.take_samples());
    let mut verdict = Verdict::of(test, candidate.merge_fn(), &samples);
    verdict.json["table"] = comparison.json(table, is_complete);
    verdict.text = format!("{}\n\n{}", verdict.text, comparison.text(table, is_complete));
    if let Some(failure) = comparison.failure() {
        verdict.json["passed"] = false.into();
        verdict.failure = Some(format!("{} {failure} in {table}", test.function));
    }
    verdict.print(output)
}

async fn describe(session: &Session, table: &TableName) -> Result<TableDef, Failure> {
    let def = session.ask(Request::DescribeTable(table.clone()), |outcome| match outcome {
        Outcome::Table(view) => Some(view.def),
        _ => None,
    });
    let def = def.await?;
    let settings = table_settings::get(session, table).await?.unwrap_or_default();
    match item_policy(&settings).unwrap_or(def.options.policy) {
        ConflictPolicy::Siblings => Ok(def),
        policy => Err(Failure::No(format!(
            "{table} has the policy `{}`, so it has no siblings to merge",
            policy.name()
        ))),
    }
}

/// The registered version that `NAME` or `NAME@HASH` selects; `None` for a file or a built-in.
fn find_version<'a>(
    named: &str,
    functions: &'a [FunctionView],
) -> Result<Option<&'a ModuleView>, Failure> {
    let (name, digits) = named.split_once('@').unwrap_or((named, ""));
    let function = functions.iter().find(|function| function.name == name);
    let Some(function) = function.filter(|_| !is_file(named)) else { return Ok(None) };
    let mut found = function.modules.iter().filter(|it| it.id.to_string().starts_with(digits));
    match (found.next(), found.next()) {
        (Some(first), second) if digits.is_empty() || second.is_none() => Ok(Some(first)),
        _ => Err(Failure::No(format!(
            "`{named}` does not select exactly one version; see `meridian merge list`"
        ))),
    }
}

/// Downloads a registered version with the results that it must reproduce.
pub(in crate::cli) async fn fetch(
    session: &Session,
    name: &str,
    version: &ModuleView,
) -> Result<(Function, Vec<Golden>), Failure> {
    let response = session.admin(None, &ExportModuleRequest { id: version.id.to_string() }).await?;
    let package = from_base64(&response.module).ok_or_else(malformed)?;
    let Package { wasm, golden } = Package::from_bytes(&package).map_err(anyhow::Error::new)?;
    let golden = golden.into_iter().zip(1..).map(|((siblings, merged), number): (_, u32)| Golden {
        name: number.to_string(),
        siblings,
        merged,
    });
    Ok((Function::load(name, wasm.into())?, golden.collect()))
}

/// The function that answers the table's readers now, if it has one.
pub(super) async fn current_function(
    session: &Session,
    table: &TableDef,
    functions: &[FunctionView],
) -> Result<Option<Function>, Failure> {
    let Some(merge) = &table.options.merge else { return Ok(None) };
    let function = active_function(session, &merge.function, functions).await?;
    function.map(Some).ok_or_else(|| {
        Failure::No(format!(
            "{} uses `{}`, which is compiled into the nodes and cannot run here",
            table.name, merge.function
        ))
    })
}

/// The active version of a registered function, or the built-in of that name.
pub(in crate::cli) async fn active_function(
    session: &Session,
    name: &str,
    functions: &[FunctionView],
) -> Result<Option<Function>, Failure> {
    let mut versions = functions.iter().filter(|it| it.name == name).flat_map(|it| &it.modules);
    match versions.find(|version| version.state == ModuleState::Active) {
        Some(active) => Ok(Some(fetch(session, name, active).await?.0)),
        None => Ok(builtin(name).map(Function::Builtin)),
    }
}

/// Passes up to `limit` keys to the comparison. Returns whether that was the whole table.
pub(super) async fn read_table(
    session: &Session,
    table: &TableDef,
    limit: u64,
    comparison: &mut Comparison<'_>,
    output: Output,
) -> Result<bool, Failure> {
    let own = session.ask(Request::Cluster, |outcome| match outcome {
        Outcome::Cluster(view) => {
            view.nodes.into_iter().find(|node| node.id == view.answered_by).map(|it| it.datacenter)
        }
        _ => None,
    });
    let replication =
        session.ask(Request::DescribeTable(table.name.clone()), |outcome| match outcome {
            Outcome::Table(view) => Some(view.replication),
            _ => None,
        });
    let (own, replication) = (own.await?, replication.await?);
    let holders = Vec::from_iter(replication.into_iter().filter(|it| it.1 > 0).map(|it| it.0));
    let datacenter = holders.first().filter(|_| !holders.contains(&own)).cloned().unwrap_or(own);
    let mut request = ExportRowsRequest {
        table: table.name.to_string(),
        table_id: table.id.0,
        datacenter,
        replicas: "local-quorum".to_owned(),
        last_token: u64::MAX,
        ..ExportRowsRequest::default()
    };
    let (mut key, mut siblings, mut shown) = ((Bytes::new(), None), Vec::new(), Instant::now());
    loop {
        let page = session.admin(None, &request).await?;
        let records = from_base64(&page.records).ok_or_else(malformed)?;
        for record in Records::new(&records) {
            let (record, _) = record.map_err(|_truncated| malformed())?;
            let next = (record.key.clone(), sort_key_of(&record));
            if next != key {
                comparison.add(&std::mem::replace(&mut key, next), &siblings);
                siblings.clear();
            }
            if comparison.keys() == limit {
                return Ok(false);
            }
            siblings.push(record.value);
            if shown.elapsed() >= PROGRESS_EVERY {
                shown = Instant::now();
                output.note(format_args!("{} keys read", comparison.keys()));
            }
        }
        if page.cursor.is_empty() {
            comparison.add(&key, &siblings);
            return Ok(true);
        }
        request.cursor = page.cursor;
    }
}

fn malformed() -> Failure {
    Failure::Other(anyhow!("the node returned a malformed response"))
}
