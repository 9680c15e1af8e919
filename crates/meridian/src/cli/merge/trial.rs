//! Tries a function on the stored data before a table begins to merge with it.

use clap::Args;
use meridian_service::{FunctionView, ModuleState, ModuleView, Outcome, Request};
use meridian_types::TableDef;

use super::Function;
use super::comparison::Comparison;
use super::preview::{active_function, current_function, fetch, read_table};
use super::registered::{self, DIGITS};
use crate::cli::connect::{ConnectArgs, Session};
use crate::cli::output::{Failure, Output};

/// The number of broken keys that a refusal shows for a table.
const EXAMPLES: usize = 5;

#[derive(Debug, Args)]
pub(in crate::cli) struct TrialArgs {
    /// Do not first try the merge function on the stored data, even if it breaks keys.
    #[arg(long)]
    force: bool,
}

/// The version that a command will activate.
#[derive(Clone, Copy)]
pub(super) enum Candidate<'a> {
    /// The one whose hash starts with these digits, or without any the newest.
    Named(&'a str),
    /// The one that was active before.
    Previous,
}

impl TrialArgs {
    /// Refuses a version that fails on keys which the active one merges.
    pub(super) async fn check(
        &self,
        name: &str,
        candidate: Candidate<'_>,
        connect: &ConnectArgs,
        output: Output,
    ) -> Result<(), Failure> {
        if self.force {
            return Ok(());
        }
        let session = connect.open().await?;
        let functions = registered::all(&session).await?;
        let mut versions = functions.iter().filter(|it| it.name == name).flat_map(|it| &it.modules);
        let is_candidate = |version: &&ModuleView| match candidate {
            Candidate::Named(digits) => version.id.to_string().starts_with(digits),
            Candidate::Previous => version.state == ModuleState::Before,
        };
        // The node explains why there is no such version.
        let Some(version) =
            versions.find(is_candidate).filter(|it| it.state != ModuleState::Active)
        else {
            return Ok(());
        };
        let label = &version.id.to_string()[..DIGITS];
        for table in tables_of(&session, name).await? {
            let (function, _) = fetch(&session, name, version).await?;
            let trial = Trial { session: &session, functions: &functions, label, output };
            trial.run(&function, &table).await?;
        }
        Ok(())
    }

    /// Refuses to give a table a function that fails on keys which its present one merges.
    pub(in crate::cli) async fn check_table(
        &self,
        session: &Session,
        table: &TableDef,
        name: &str,
        output: Output,
    ) -> Result<(), Failure> {
        if self.force || table.options.merge.as_ref().is_none_or(|it| it.function == name) {
            return Ok(());
        }
        let functions = registered::all(session).await?;
        // The node explains why there is no such function.
        let Some(function) = active_function(session, name, &functions).await? else {
            return Ok(());
        };
        Trial { session, functions: &functions, label: name, output }.run(&function, table).await
    }
}

struct Trial<'a> {
    session: &'a Session,
    functions: &'a [FunctionView],
    /// What messages call the candidate.
    label: &'a str,
    output: Output,
}

impl Trial<'_> {
    async fn run(&self, candidate: &Function, table: &TableDef) -> Result<(), Failure> {
        let Self { session, functions, label, output } = *self;
        output.note(format_args!("trying {label} on {}", table.name));
        let tried = async {
            let current = current_function(session, table, functions).await?;
            let current = current.as_ref().map(|it| it.merge_fn());
            let mut comparison = Comparison::new(current, candidate.merge_fn(), EXAMPLES);
            read_table(session, table, u64::MAX, &mut comparison, output).await?;
            Ok::<_, Failure>(comparison.breakage())
        };
        let breakage = tried.await.inspect_err(|_| {
            output.note("nothing was changed; --force makes the change without this trial");
        })?;
        let Some(breakage) = breakage else { return Ok(()) };
        output.note(format_args!("{label} cannot merge {breakage}\n"));
        Err(Failure::No(format!(
            "{label} would break keys of {}; nothing was changed. Register a version that accepts \
             their values, or pass --force",
            table.name
        )))
    }
}

async fn tables_of(session: &Session, function: &str) -> Result<Vec<TableDef>, Failure> {
    let tables = session.ask(Request::ListTables, |outcome| match outcome {
        Outcome::Tables { tables, .. } => Some(tables),
        _ => None,
    });
    let mut tables = tables.await?;
    tables.retain(|table| table.options.merge.as_ref().is_some_and(|it| it.function == function));
    Ok(tables)
}
