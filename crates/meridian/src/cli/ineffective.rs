//! Finds options that the rest of the command line leaves without effect.
//!
//! Releases accepted these command lines, so most get a warning. One is refused if it would not
//! write its output where it says. Environment variables serve many commands, and are not reported.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use meridian_transfer::RedisServer;

use super::figures;
use super::output::{Failure, Output};

/// The heading of the login and TLS options of `chaos run`.
pub(super) const CLUSTER_ACCESS_HEADING: &str = "Access to --cluster";

/// The options of `chaos` that name something to write.
const CHAOS_OUTPUTS: [&str; 6] = ["report", "junit", "history", "edn", "trace", "keep"];

/// The options of `chaos` that a fault schedule depends on.
const SCHEDULE_INPUTS: [&str; 7] =
    ["schedule", "scenario", "seed", "seeds", "faults", "until", "cluster"];

/// Warns of each such option, or refuses the command.
pub(super) fn check(
    mut command: &Command,
    mut matches: &ArgMatches,
    output: Output,
) -> Result<(), Failure> {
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
        let text = format!("{name} has no effect {reason}");
        if CHAOS_OUTPUTS.contains(&id) || (path == ["backup", "create"] && id == "s3_endpoint") {
            return Err(Failure::Usage(format!("{text}; nothing was written")));
        }
        output.warn(text);
    }
    Ok(())
}

/// Why an option has no effect, if it has none.
fn reason(path: &[&str], arg: &Arg, matches: &ArgMatches) -> Option<&'static str> {
    let value = |id| Some(matches.try_get_raw(id).ok()??.next()?.to_string_lossy());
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
        (["import"], "redis_password") if !RedisServer::is_url(&value("file")?) => "on a file",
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
