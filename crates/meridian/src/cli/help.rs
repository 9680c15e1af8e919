//! The layout of `meridian --help`, which groups the commands by task.

use clap::Command;

/// Each task and its commands, in the order of the help and of the CLI reference.
pub(super) const TASKS: [(&str, &[&str]); 10] = [
    ("Start a cluster", &["dev", "init", "server", "config"]),
    ("Define tables and their conflict handling", &["keyspace", "table", "merge", "conflicts"]),
    ("Read and write keys", &["get", "put", "del", "batch", "scan", "watch", "item", "index"]),
    (
        "Use data types",
        &[
            "counter",
            "set",
            "map",
            "sorted-set",
            "list",
            "bounded",
            "register",
            "flag",
            "grow-only",
            "hyperloglog",
        ],
    ),
    ("Test failures and performance", &["chaos", "bench"]),
    ("Copy and back up data", &["import", "export", "backup", "restore"]),
    ("Control access", &["user", "token", "cert"]),
    ("Monitor a cluster", &["status", "doctor", "nodes", "lag", "hot", "streams", "replicas"]),
    (
        "Change and maintain a cluster",
        &["layout", "repair", "hints", "rates", "flush", "compact", "cache", "lsm"],
    ),
    ("Set up your shell", &["completions", "man"]),
];

/// Lists the commands of `root` under their tasks. clap has only one heading for all commands, so
/// the list is part of the template.
pub(super) fn grouped(root: Command) -> Command {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let width = root.get_subcommands().map(|it| it.get_name().len()).max().unwrap_or_default();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (task, names) in TASKS {
        template += &format!("\n{header}{task}:{header:#}\n");
        for name in names {
            let about = root.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            template += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    template += "\n`meridian help COMMAND` describes a command and its options.\n";
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::super::Cli;
    use super::*;

    #[test]
    fn each_command_is_in_exactly_one_group() {
        let root = Cli::command();
        let mut commands = Vec::from_iter(root.get_subcommands().map(Command::get_name));
        let mut listed = TASKS.map(|(_, names)| names).concat();
        commands.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, commands);
    }

    #[test]
    fn the_help_describes_each_command_under_its_task() {
        let root = Cli::command();
        let help = grouped(Cli::command()).render_help().to_string();
        for (task, names) in TASKS {
            let group = help.split("\n\n").find_map(|it| it.strip_prefix(&format!("{task}:\n")));
            let lines = Vec::from_iter(group.unwrap_or_else(|| panic!("{task}: {help}")).lines());
            assert_eq!(lines.len(), names.len(), "{task}");
            for (line, name) in lines.into_iter().zip(names) {
                let about = root.find_subcommand(name).unwrap().get_about().unwrap().to_string();
                let (shown, text) = line.trim().split_once(' ').unwrap();
                assert_eq!((shown, text.trim()), (*name, about.as_str()));
            }
        }
        for part in ["Usage: meridian", "--json", "--version", "Exit codes:"] {
            assert!(help.contains(part), "{part}: {help}");
        }
    }
}
