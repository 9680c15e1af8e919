//! Finds options that the rest of the command line leaves without effect.
//!
//! They get a warning, and the command runs. Environment variables serve many commands, and are not
//! reported.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use meridian_transfer::RedisServer;

use super::figures;
use super::output::Output;

/// The heading of the login and TLS options of `chaos run`.
pub(super) const CLUSTER_ACCESS_HEADING: &str = "Access to --cluster";

/// The options of `chaos` that a fault schedule depends on.
const SCHEDULE_INPUTS: [&str; 8] =
    ["schedule", "scenario", "scenario_option", "topology", "seeds", "faults", "until", "cluster"];

/// Warns of each such option.
pub(super) fn warn(mut command: &Command, mut matches: &ArgMatches, output: Output) {
    let mut path = Vec::new();
    while let Some((name, inner)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        path.push(name);
        (command, matches) = (subcommand, inner);
    }
    for arg in command.get_arguments().filter(|arg| !arg.is_global_set()) {
        let id = arg.get_id().as_str();
        if matches.value_source(id) != Some(ValueSource::CommandLine) {
            continue;
        }
        let Some(reason) = reason(&path, arg, matches) else { continue };
        let name = arg.get_long().map_or_else(|| format!("the {id}"), |long| format!("--{long}"));
        output.warn(format_args!("{name} has no effect {reason}"));
    }
}

/// Why an option has no effect, if it has none.
fn reason(path: &[&str], arg: &Arg, matches: &ArgMatches) -> Option<&'static str> {
    let value = |id| Some(matches.try_get_raw(id).ok()??.next()?.to_string_lossy());
    let lower = |id| Some(value(id)?.to_lowercase());
    Some(match (path, arg.get_id().as_str()) {
        (_, "password" | "login_password_file") if value("login_token").is_some() => {
            "with --token or MERIDIAN_TOKEN"
        }
        (_, "password") if value("login_password_file").is_some() => {
            "with --password-file or MERIDIAN_PASSWORD_FILE"
        }
        (_, "s3_endpoint") if !value("location")?.starts_with("s3://") => {
            "unless the location is s3://BUCKET/PREFIX"
        }
        (["bench"], "theta") if lower("distribution")? != "zipf" => "without --distribution zipf",
        (["table", "create"], "on_merge_fault")
            if lower("policy").is_none_or(|it| !it.starts_with("merge:")) =>
        {
            "without --policy merge:NAME"
        }
        (["import"], "encoding" | "keep_last" | "allow_other_merge")
            if RedisServer::is_url(&value("file")?) =>
        {
            "on a Redis URL"
        }
        (
            ["import"],
            "separator" | "header_line" | "columns" | "no_quotes" | "backslashes" | "spaces",
        ) if value("key").is_none() || lower("format").is_some_and(|it| it == "json") => {
            "without a CSV file and --key"
        }
        (["import"], "spaces") if lower("backslashes")? != "literal" => {
            "on a file with escapes, whose spaces are always kept"
        }
        (
            ["import"],
            "redis_password" | "redis_ca" | "redis_cert" | "redis_key" | "convert_hyperloglogs",
        ) if !RedisServer::is_url(&value("file")?) => "on a file",
        (["chaos", "run" | "sim"], id) if matches.get_flag("list") && id != "list" => "with --list",
        (["chaos", "run" | "sim"], id)
            if matches.get_flag("schedule") && id != "list" && !SCHEDULE_INPUTS.contains(&id) =>
        {
            "with --schedule"
        }
        (["chaos", "run"], _)
            if arg.get_help_heading() == Some(CLUSTER_ACCESS_HEADING)
                && value("cluster").is_none() =>
        {
            "without --cluster"
        }
        (["chaos", "measure"], id) if !figures::uses(matches, id) => "on the selected measurements",
        _ => return None,
    })
}
