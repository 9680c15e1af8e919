//! Generates `docs/reference/cli.md` from the help texts and checks that it is current.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use clap::{Arg, Command, CommandFactory};

use super::connect::CONNECTION_HEADING;
use super::help::TASKS;
use super::{AFTER_HELP, Cli};

const TABLE_HEAD: &str = "| Argument | Description |\n|---|---|\n";

/// An option that at least this many commands have in common is described once.
const SHARED_BY: usize = 4;

/// All commands below `parent`, depth first, with their full names.
fn commands<'a>(prefix: &str, parent: &'a Command) -> Vec<(String, &'a Command)> {
    let mut all = Vec::new();
    for command in parent.get_subcommands().filter(|command| command.get_name() != "help") {
        let name = format!("{prefix}{}", command.get_name());
        all.push((name.clone(), command));
        all.extend(commands(&format!("{name} "), command));
    }
    all
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let visible = command.get_arguments().filter(|arg| !arg.is_hide_set());
    visible.filter(|arg| !matches!(arg.get_long(), Some("help" | "json")))
}

fn is_connection(arg: &Arg) -> bool {
    arg.get_help_heading() == Some(CONNECTION_HEADING)
}

/// Restores the final period that clap strips.
fn sentence(text: &impl ToString) -> String {
    format!("{}.", text.to_string().trim_end_matches('.'))
}

fn row(arg: &Arg) -> String {
    let help = arg.get_help().unwrap_or_else(|| panic!("{arg} has no help text"));
    let mut parts = vec![sentence(help)];
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values().into_iter().map(|value| {
            let names = Vec::from_iter(value.get_name_and_aliases()).join("` or `");
            let help = value.get_help().map(|help| format!(" ({help})")).unwrap_or_default();
            format!("`{names}`{help}")
        });
        let values = Vec::from_iter(values).join(", ");
        parts.extend((!values.is_empty()).then(|| format!("Values: {values}.")));
        let defaults = arg.get_default_values().iter().filter(|value| !value.is_empty());
        parts.extend(defaults.map(|value| format!("Default: `{}`.", value.display())));
    }
    if arg.is_required_set() && !arg.is_positional() {
        parts.push("Required.".to_owned());
    }
    parts.extend(arg.get_env().map(|name| format!("Environment: `{}`.", name.display())));
    parts.extend(arg.get_all_aliases().iter().flatten().map(|name| format!("Alias: `--{name}`.")));
    let [name, text] = [arg.to_string(), parts.join(" ")].map(|cell| cell.replace('|', "\\|"));
    format!("| `{name}` | {text} |\n")
}

fn section(name: &str, command: &Command, shared: &BTreeSet<String>) -> String {
    let level = if name.contains(' ') { "###" } else { "##" };
    let about = command.get_long_about().or(command.get_about());
    let about = about.unwrap_or_else(|| panic!("{name} has no help text"));
    let mut text = format!("{level} {name}\n\n{}", sentence(about));
    text.extend(command.get_all_aliases().map(|alias| format!(" Alias: `{alias}`.")));
    let (common, own): (Vec<_>, Vec<_>) = arguments(command)
        .filter(|arg| !is_connection(arg))
        .partition(|arg| shared.contains(&row(arg)));
    let mut accepts =
        Vec::from_iter(common.iter().map(|arg| format!("`--{}`", arg.get_long().unwrap())));
    if arguments(command).any(is_connection) {
        accepts.push("connection options".to_owned());
    }
    if !accepts.is_empty() {
        text += &format!(" Accepts {}.", accepts.join(", "));
    }
    text += "\n";
    if !own.is_empty() {
        text += &format!("\n{}", table(own.into_iter().map(row)));
    }
    text
}

fn table(rows: impl IntoIterator<Item = String>) -> String {
    TABLE_HEAD.to_owned() + &String::from_iter(rows)
}

fn page() -> String {
    let mut root = Cli::command();
    root.build();
    let commands = commands("", &root);
    let (mut connection, mut uses) = (BTreeSet::new(), BTreeMap::<String, usize>::new());
    for arg in commands.iter().flat_map(|(_, command)| arguments(command)) {
        if is_connection(arg) {
            connection.insert(row(arg));
        } else if !arg.is_positional() {
            *uses.entry(row(arg)).or_default() += 1;
        }
    }
    uses.retain(|_, count| *count >= SHARED_BY);
    let shared = BTreeSet::from_iter(uses.into_keys());
    let tasks = TASKS.map(|(task, names)| {
        let links = Vec::from_iter(names.iter().map(|name| format!("[{name}](#{name})")));
        format!("- **{task}:** {}", links.join(" · "))
    });
    let sections =
        Vec::from_iter(commands.iter().map(|(name, command)| section(name, command, &shared)));
    include_str!("reference_intro.txt")
        .replace("{commands}", &tasks.join("\n"))
        .replace("{exit_codes}", AFTER_HELP)
        .replace("{connection}", &table(connection))
        .replace("{shared}", &table(shared))
        + &sections.join("\n")
}

#[test]
fn the_reference_page_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/cli.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(path, page()).unwrap();
    }
    assert!(
        fs::read_to_string(path).unwrap() == page(),
        "docs/reference/cli.md is out of date; run \
         `UPDATE_DOCS=1 cargo test -p meridian --bin meridian reference`"
    );
}
