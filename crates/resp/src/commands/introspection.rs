//! `COMMAND`, which describes the table of commands.

use super::prelude::*;
use super::spec::Command;
use super::spec::{Spec, find_command, unknown_subcommand};
use super::table::COMMANDS;
use crate::codec::glob;

pub(super) fn command(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    if args.len() == 1 { info(cx, args) } else { unknown_subcommand(cx, args) }
}

pub(super) fn count(_: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    Reply::count(COMMANDS.len()).into()
}

/// The commands that the arguments name, or all if there are no arguments.
fn named(args: Args<'_>) -> Vec<Option<&'static Command>> {
    match args.len() {
        ..=2 => COMMANDS.iter().map(Some).collect(),
        end => (2..end).map(|n| find_command(args.get(n))).collect(),
    }
}

pub(super) fn info(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    Reply::Array(named(args).iter().map(|it| it.map_or(Reply::Null, description)).collect()).into()
}

pub(super) fn docs(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    Reply::Map(named(args).into_iter().flatten().map(documentation).collect()).into()
}

/// `COMMAND LIST [FILTERBY kind value]`.
pub(super) fn list(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let wanted = args.get(4).to_ascii_lowercase();
    let is_wanted = |command: &&Command| match () {
        () if args.len() == 2 => true,
        // What Redis calls a category is a group or a flag.
        () if args.is(3, "ACLCAT") => {
            let of = [command.group.replace('-', ""), command.flags.join(" ")];
            of[0].as_bytes() == wanted || of[1].split(' ').any(|flag| flag.as_bytes() == wanted)
        }
        () if args.is(3, "PATTERN") => glob::matches(&wanted, command.name.as_bytes()),
        // There are no modules.
        () => false,
    };
    let filters = ["ACLCAT", "PATTERN", "MODULE"];
    let filtered =
        args.len() == 5 && args.is(2, "FILTERBY") && filters.iter().any(|it| args.is(3, it));
    if args.len() != 2 && !filtered {
        return Err(CommandError::Syntax);
    }
    let names = COMMANDS.iter().filter(is_wanted).map(|command| Reply::word(command.name));
    Reply::Array(names.collect()).into()
}

pub(super) fn getkeys(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let args = args.skip(2);
    let spec = Spec::find(args).ok().filter(|spec| spec.check_arity(args).is_ok());
    let spec = spec.ok_or_else(|| refused("Invalid command specified"))?;
    // Parsing can change a session, as `WATCH` does.
    let session = &mut Session::of_table(cx.session.table.clone(), &cx.shared.options);
    if spec.command.has_keys()
        && let Action::Run(plan) = spec.parse(&mut Ctx { session, ..*cx }, args)?
        && !plan.keys().is_empty()
    {
        return Reply::bulks(plan.keys()).into();
    }
    Err(refused("The command has no key arguments"))
}

fn description(command: &Command) -> Reply {
    let number = |n: i8| Reply::Integer(n.into());
    let (first, last, step) = command.keys;
    let flags = command.flags.iter().map(|flag| Reply::Simple(flag)).collect();
    Reply::Array(vec![
        Reply::word(command.name),
        number(command.arity),
        Reply::Set(flags),
        number(first),
        number(last),
        number(step),
        Reply::Set(Vec::new()),
        Reply::Set(Vec::new()),
        Reply::Set(key_specs(command)),
        Reply::Array(Vec::new()),
    ])
}

fn documentation(command: &Command) -> (Reply, Reply) {
    let word = Reply::word;
    let fields = vec![
        (word("summary"), word(command.summary)),
        (word("since"), word("1.0.0")),
        (word("group"), word(command.group)),
    ];
    (word(command.name), Reply::Map(fields))
}

/// The positions of a command's keys, by which cluster clients route it.
fn key_specs(command: &Command) -> Vec<Reply> {
    let writes = command.flags.contains(&"write") || matches!(command.name, "eval" | "evalsha");
    let flags = if writes { ["RW", "UPDATE"] } else { ["RO", "ACCESS"] };
    let key_spec = |index: i8, kind, fields: [(&'static str, i8); 3]| {
        let numbers = |fields: &[(&'static str, i8)]| {
            let number =
                |field: &(&'static str, i8)| (Reply::word(field.0), Reply::Integer(field.1.into()));
            Reply::Map(fields.iter().map(number).collect())
        };
        let search = |kind, spec| {
            Reply::Map(vec![(Reply::word("type"), Reply::word(kind)), (Reply::word("spec"), spec)])
        };
        Reply::Map(vec![
            (Reply::word("flags"), Reply::Set(flags.map(Reply::Simple).into())),
            (Reply::word("begin_search"), search("index", numbers(&[("index", index)]))),
            (Reply::word("find_keys"), search(kind, numbers(&fields))),
        ])
    };
    let (first, last, step) = command.keys;
    let mut key_specs = Vec::new();
    if first > 0 {
        // The last key is relative to the first, unless it counts from the end.
        let last = if last < 0 { last } else { last - first };
        key_specs.push(key_spec(
            first,
            "range",
            [("lastkey", last), ("keystep", step), ("limit", 0)],
        ));
    }
    if command.counts_keys() {
        let counted = [("keynumidx", 0), ("firstkey", 1), ("keystep", 1)];
        // A timeout or a script comes before the count.
        let is_later = command.flags.contains(&"blocking") || command.group == "scripting";
        let index = first + 1 + i8::from(is_later);
        key_specs.push(key_spec(index, "keynum", counted));
    }
    key_specs
}
