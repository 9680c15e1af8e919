//! `merge rollback` and `merge unrestored`: the keys that a rollback does not restore.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::Args;
use meridian_client::operations::{Conflict, ListConflictsRequest};
use meridian_service::{FunctionView, MergeFunctions, ModuleState, ModuleView};
use meridian_types::{Millis, ModuleId, TableName};
use meridian_wire::records::from_base64;
use serde_json::{Map, Value, json};

use super::registered::{self, DIGITS};
use super::trial::{Candidate, TrialArgs};
use crate::cli::connect::{ConnectArgs, LevelArgs, Session};
use crate::cli::data::show_sort_key;
use crate::cli::output::{Failure, Output, table};
use crate::cli::{schema, show};
use crate::{escape, shell};

const PROGRESS_EVERY: Duration = Duration::from_secs(5);

/// The kind of a key that a node cannot check. A busy table has many, so they are counted apart.
const UNKNOWN: &str = "unknown";

#[derive(Debug, Args)]
pub(super) struct RollbackArgs {
    /// Function name.
    name: String,
    /// Prefix of the module's BLAKE3 hash. Default: the module that was active before this one.
    #[arg(default_value = "", hide_default_value = true)]
    module: String,
    /// Do not list the keys that the rollback does not restore.
    #[arg(long, conflicts_with_all = ["limit", "show_unknown"])]
    no_list: bool,
    #[command(flatten)]
    trial: TrialArgs,
    #[command(flatten)]
    listing: ListingArgs,
}

#[derive(Debug, Args)]
pub(super) struct UnrestoredArgs {
    /// Function name.
    name: String,
    /// Prefixes of the BLAKE3 hashes of the modules that were rolled back. Default: the module that
    /// was active before this one, and those that were registered between the two.
    modules: Vec<String>,
    /// Read only this table.
    #[arg(long)]
    table: Option<TableName>,
    #[command(flatten)]
    listing: ListingArgs,
}

#[derive(Debug, Args)]
struct ListingArgs {
    /// Maximum number of keys to show. All are counted.
    #[arg(long, value_name = "KEYS", default_value_t = 100)]
    limit: usize,
    /// Also show the keys that cannot be checked, such as those written with a context since the
    /// rollback.
    #[arg(long)]
    show_unknown: bool,
    #[command(flatten)]
    level: LevelArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn roll_back(args: RollbackArgs, output: Output) -> Result<(), Failure> {
    let RollbackArgs { name, module, no_list, trial, listing } = args;
    let candidate = if module.is_empty() { Candidate::Previous } else { Candidate::Named(&module) };
    trial.check(&name, candidate, &listing.connect, output).await?;
    // Afterwards the list no longer shows which modules the rollback has passed over.
    let earlier = match module.is_empty() || no_list {
        true => Vec::new(),
        false => registered::ask(MergeFunctions::List, &listing.connect).await?,
    };
    let change = match module.is_empty() {
        true => MergeFunctions::Rollback { name: name.clone(), force: true },
        false => MergeFunctions::Promote { name: name.clone(), module, force: true },
    };
    let functions = registered::ask(change, &listing.connect).await?;
    let (mut json, told) = registered::activated(&name, &functions);
    let replaced = replaced_module(&functions, &name).filter(|_| !no_list);
    let Some(module) = replaced else { return output.answer(&json, told) };
    if !output.json {
        // The listing can take long, and may be interrupted.
        output.line(told)?;
    }
    let active = module_in(&functions, &name, ModuleState::Active);
    let passed = active.map(|it| passed_over(modules_of(&earlier, &name), it));
    let modules = passed.into_iter().flatten().chain([module]).collect();
    let mut report = Report::new(&name, &modules, &listing, output);
    output.note(format_args!(
        "looking for unrestored keys; you can interrupt this, and run `{}` later",
        report.command()
    ));
    report.read(None).await;
    json["unrestored"] = report.json();
    super::answer(output, &json, report.text())?;
    report.problem().into_iter().for_each(|why| output.warn(why));
    Ok(())
}

pub(super) async fn list(args: UnrestoredArgs, output: Output) -> Result<(), Failure> {
    let UnrestoredArgs { name, mut modules, table, listing } = args;
    let functions = registered::ask(MergeFunctions::List, &listing.connect).await?;
    let mut between = Vec::new();
    if modules.is_empty() {
        modules.push(String::new());
        between = registered_between(modules_of(&functions, &name));
    }
    let modules = modules.iter().map(|digits| chosen(&functions, &name, digits));
    let modules = modules.chain(between.into_iter().map(Ok));
    let mut report = Report::new(&name, &modules.collect::<Result<_, _>>()?, &listing, output);
    report.read(table).await;
    super::answer(output, &report.json(), report.text())?;
    report.problem().map_or(Ok(()), |why| Err(Failure::Partial(why)))
}

/// A function's modules, the last one registered first.
fn modules_of<'a>(functions: &'a [FunctionView], name: &str) -> &'a [ModuleView] {
    functions.iter().find(|it| it.name == name).map_or(&[], |it| &it.modules)
}

fn module_in(functions: &[FunctionView], name: &str, state: ModuleState) -> Option<ModuleId> {
    modules_of(functions, name).iter().find(|it| it.state == state).map(|it| it.id)
}

/// The modules that may have been active since `target` was, from the list before a rollback to it.
/// A function remembers only its last two, so any other that was registered after `target` counts.
fn passed_over(modules: &[ModuleView], target: ModuleId) -> Vec<ModuleId> {
    let was_chosen = |it: &ModuleView| it.state != ModuleState::Registered;
    let (later, rest) = modules.split_at(modules.iter().take_while(|it| it.id != target).count());
    if rest.iter().any(|it| it.id == target && was_chosen(it)) || !later.iter().any(was_chosen) {
        return Vec::new();
    }
    later.iter().chain(rest.iter().filter(|it| was_chosen(it))).map(|it| it.id).collect()
}

/// The modules that were registered after the active one and before the one that it replaced. The
/// last change may have been a rollback past them.
fn registered_between(modules: &[ModuleView]) -> Vec<ModuleId> {
    let later = modules.iter().take_while(|it| it.state != ModuleState::Active);
    later.skip_while(|it| it.state != ModuleState::Before).skip(1).map(|it| it.id).collect()
}

/// The module that the last change replaced, unless that changed only its strength.
fn replaced_module(functions: &[FunctionView], name: &str) -> Option<ModuleId> {
    let id = |state| module_in(functions, name, state);
    id(ModuleState::Before).filter(|&before| Some(before) != id(ModuleState::Active))
}

fn chosen(functions: &[FunctionView], name: &str, digits: &str) -> Result<ModuleId, Failure> {
    let Some(function) = functions.iter().find(|it| it.name == name) else {
        return Err(Failure::No(format!("no function named `{name}` is registered")));
    };
    if digits.is_empty() {
        let why = || Failure::No(format!("no other module of `{name}` was active before this one"));
        return replaced_module(functions, name).ok_or_else(why);
    }
    let ids = function.modules.iter().map(|it| it.id);
    let mut ids = BTreeSet::from_iter(ids.filter(|id| id.to_string().starts_with(digits)));
    ids.pop_first().filter(|_| ids.is_empty()).ok_or_else(|| {
        Failure::No(format!(
            "`{digits}` does not select exactly one module of `{name}`; see `meridian merge list`"
        ))
    })
}

struct Report<'a> {
    function: &'a str,
    modules: Vec<String>,
    args: &'a ListingArgs,
    output: Output,
    /// The start and end of the period in which the modules count as active.
    active: [Option<u64>; 2],
    /// The tables that were read to their end.
    tables: Vec<String>,
    /// The first keys, with their tables.
    shown: Vec<(TableName, Conflict)>,
    total: usize,
    /// The tables of the keys in `total`.
    damaged: BTreeSet<TableName>,
    unknown: usize,
    unreachable: BTreeSet<String>,
    errors: Vec<String>,
}

impl<'a> Report<'a> {
    fn new(
        function: &'a str,
        modules: &BTreeSet<ModuleId>,
        args: &'a ListingArgs,
        output: Output,
    ) -> Self {
        let (active, tables, shown, total, unknown, unreachable, errors) = Default::default();
        Self {
            function,
            modules: modules.iter().map(ModuleId::to_string).collect(),
            damaged: BTreeSet::new(),
            args,
            output,
            active,
            tables,
            shown,
            total,
            unknown,
            unreachable,
            errors,
        }
    }

    /// Reads the tables that use the function. One that fails does not hide the keys of the others.
    async fn read(&mut self, only: Option<TableName>) {
        let (session, tables) = match self.open(only).await {
            Ok(opened) => opened,
            Err(failure) => return self.errors.push(failure.to_string()),
        };
        let mut noted = Instant::now();
        for table in tables {
            match self.read_table(&session, &table, &mut noted).await {
                Ok(()) => self.tables.push(table.to_string()),
                Err(failure) => self.errors.push(format!("{table}: {failure}")),
            }
        }
    }

    async fn open(&self, only: Option<TableName>) -> Result<(Session, Vec<TableName>), Failure> {
        let session = self.args.connect.open().await?;
        let mut tables = Vec::from_iter(only);
        if tables.is_empty() {
            let (_, mut all) = schema::definitions(&session).await?;
            all.retain(|it| {
                it.options.merge.as_ref().is_some_and(|it| it.function == self.function)
            });
            tables.extend(all.into_iter().map(|it| it.name));
            tables.sort();
        }
        Ok((session, tables))
    }

    async fn read_table(
        &mut self,
        session: &Session,
        table: &TableName,
        noted: &mut Instant,
    ) -> Result<(), Failure> {
        let mut request = ListConflictsRequest::default();
        (request.table, request.unrestored_modules) = (table.to_string(), self.modules.clone());
        request.consistency = self.args.level.consistency.to_string();
        loop {
            let page = session.admin(None, &request).await?;
            self.active = [page.active_since_ms, page.active_until_ms];
            self.unreachable.extend(page.unreachable);
            page.conflicts.into_iter().for_each(|key| self.add(table, key));
            let Some(next) = page.next else { return Ok(()) };
            if noted.elapsed() >= PROGRESS_EVERY {
                *noted = Instant::now();
                let (percent, found) = (percent_before(&next), show::count(self.total, "key"));
                self.output.note(format_args!("{table}: {percent} % read, {found} found so far"));
            }
            request.cursor = Some(next);
        }
    }

    fn add(&mut self, table: &TableName, key: Conflict) {
        let is_unknown = key.kind == UNKNOWN;
        if is_unknown {
            self.unknown += 1;
        } else {
            self.total += 1;
            self.damaged.insert(table.clone());
        }
        if self.shown.len() < self.args.limit && (!is_unknown || self.args.show_unknown) {
            self.shown.push((table.clone(), key));
        }
    }

    fn short_modules(&self) -> Vec<&str> {
        self.modules.iter().map(|it| &it[..DIGITS]).collect()
    }

    fn command(&self) -> String {
        let arguments = [vec![self.function], self.short_modules()].concat();
        shell::command("merge unrestored", &arguments, &[])
    }

    /// Why the list may lack keys, and how to get them.
    fn problem(&self) -> Option<String> {
        let mut reasons = self.errors.clone();
        if !self.unreachable.is_empty() {
            let nodes = Vec::from_iter(self.unreachable.iter().cloned()).join(", ");
            reasons.push(format!("no answer from {nodes}, which may still use that version"));
        }
        (!reasons.is_empty()).then(|| {
            let (reasons, command) = (reasons.join("; "), self.command());
            format!("the list of unrestored keys is incomplete: {reasons}; run `{command}` later")
        })
    }

    fn json(&self) -> Value {
        let key = |(table, it): &(TableName, Conflict)| {
            let mut fields = Map::new();
            fields.insert("table".to_owned(), table.as_str().into());
            show::put_bytes(&mut fields, "key", &bytes(&it.key_base64));
            if let Some(sort_key) = &it.sort_key_base64 {
                show::put_bytes(&mut fields, "sort_key", &bytes(sort_key));
            }
            fields.insert("reason".to_owned(), it.kind.as_str().into());
            fields.insert("written_ms".to_owned(), written_ms(it).into());
            fields
        };
        json!({
            "modules": self.modules, "active_since_ms": self.active[0],
            "active_until_ms": self.active[1], "tables": self.tables,
            "keys": Vec::from_iter(self.shown.iter().map(key)), "total": self.total,
            "unknown": self.unknown, "complete": self.problem().is_none(),
            "errors": self.errors, "unreachable": self.unreachable,
        })
    }

    fn text(&self) -> String {
        let mut rows = table(["table", "key", "sort key", "reason", "time"]);
        for (table, it) in &self.shown {
            let sort_key = it.sort_key_base64.as_ref().map(|it| show_sort_key(&bytes(it)));
            rows.add_row([
                table.to_string(),
                show::text(&bytes(&it.key_base64)),
                sort_key.unwrap_or_default(),
                it.kind.replace('_', " "),
                written_ms(it).map(|at| show::time(Millis(at))).unwrap_or_default(),
            ]);
        }
        let mut lines = Vec::from_iter((!self.shown.is_empty()).then(|| rows.to_string()));
        let (found, tables) = (show::count(self.total, "unrestored key"), self.tables.join(", "));
        let summary = match self.total {
            _ if self.problem().is_some() => format!("{found} found so far"),
            _ if tables.is_empty() => {
                format!(
                    "no unrestored keys, because no table that you may see uses {}",
                    self.function
                )
            }
            0 if self.unknown > 0 => format!("there may be unrestored keys in {tables}"),
            0 => format!("no unrestored keys in {tables}"),
            _ => {
                let damaged = Vec::from_iter(self.damaged.iter().map(TableName::as_str));
                format!("{found} in {}", damaged.join(", "))
            }
        };
        let noun = if self.modules.len() == 1 { "module" } else { "modules" };
        lines.push(format!("{noun} {}: {summary}", self.short_modules().join(", ")));
        if self.unknown > 0 {
            let keys = show::count(self.unknown, if self.total == 0 { "key" } else { "other key" });
            let mut line =
                format!("{keys} cannot be checked after a later write, a restore or an import");
            if !self.args.show_unknown {
                line = format!("{line}; run `{}` with --show-unknown", self.command());
            }
            lines.push(line);
        }
        let wanted = self.total + if self.args.show_unknown { self.unknown } else { 0 };
        if wanted > self.shown.len() {
            lines.push(format!("to see all, run `{}` with --limit {wanted}", self.command()));
        }
        escape::message(&lines.join("\n")).to_string()
    }
}

fn written_ms(key: &Conflict) -> Option<u64> {
    key.versions.first()?.written_ms
}

fn bytes(base64: &str) -> bytes::Bytes {
    from_base64(base64).unwrap_or_default()
}

/// A cursor starts with a token, and tokens spread the keys evenly.
fn percent_before(cursor: &str) -> u32 {
    bytes(cursor).first().map_or(0, |&top| u32::from(top) * 100 / 256)
}
