//! Commands about the node.

use bytes::Bytes;
use meridian_service::{ChangeTable, Request, Scan, TableChange};
use meridian_types::ConsistencyLevel;

use super::{COMMANDS, Command, Desk, Understood, integer, table, unknown_part};
use crate::resp::action::{Action, Shape, Work};
use crate::resp::args::Args;
use crate::resp::error::CommandError;
use crate::resp::glob;
use crate::resp::info::{Info, Part};
use crate::resp::key_count::PAGE_KEYS;
use crate::resp::reply::Reply;
use crate::resp::session::{DATABASES, database};
use crate::resp::slow::{MAX_KEPT, SLOWER_THAN};

/// Slow commands that `SLOWLOG GET` shows if it is not told how many.
const SHOWN_SLOW: i64 = 10;

pub(super) fn dbsize(desk: &mut Desk<'_>, _: Args<'_>) -> Understood {
    // Scans refuse these levels.
    let consistency = match desk.session.level {
        ConsistencyLevel::Any => ConsistencyLevel::One,
        ConsistencyLevel::LocalSerial => ConsistencyLevel::LocalQuorum,
        ConsistencyLevel::Serial => ConsistencyLevel::Quorum,
        level => level,
    };
    Ok(Action::Run(Work::CountKeys(desk.key_scan(Scan {
        table: desk.session.table.clone(),
        cursor: None,
        limit: PAGE_KEYS.min(desk.options.limits.data.page_rows),
        prefix: Bytes::new(),
        with_values: false,
        consistency,
    }))))
}

/// `[ASYNC | SYNC]`, which make no difference.
fn check_flush_mode(args: Args<'_>) -> Result<(), CommandError> {
    if args.len() > 2 || args.len() == 2 && !(args.is(1, "ASYNC") || args.is(1, "SYNC")) {
        return Err(CommandError::Syntax);
    }
    Ok(())
}

pub(super) fn flush_database(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    check_flush_mode(args)?;
    let (name, change) = (desk.session.table.clone(), TableChange::Truncate);
    let truncate = ChangeTable { name, change, if_exists: true };
    Ok(Action::Run(Work::Ask(Request::ChangeTable(truncate), Shape::Done)))
}

pub(super) fn flush_all(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    check_flush_mode(args)?;
    let tables = (0..DATABASES).filter_map(|number| database(desk.options, number).ok());
    Ok(Action::Run(Work::FlushAll(tables.collect())))
}

pub(super) fn wait(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    integer(args, 1)?;
    if integer(args, 2)? < 0 {
        return Err(CommandError::Refused("timeout is negative".to_owned()));
    }
    let written = desk.session.written.clone().or_all(&desk.session.table);
    Ok(Action::Run(Work::Wait(written)))
}

pub(super) fn wait_for_disks(_: &mut Desk<'_>, _: Args<'_>) -> Understood {
    Err(CommandError::Refused(
        "WAITAOF is not supported; `storage.sync` in the configuration file controls when writes \
         are synced to disk"
            .to_owned(),
    ))
}

pub(super) fn time(desk: &mut Desk<'_>, _: Args<'_>) -> Understood {
    let millis = (desk.now)().0;
    let parts = [millis / 1_000, millis % 1_000 * 1_000];
    Ok(Action::Reply(Reply::Array(parts.map(|n| Reply::Text(n.to_string())).into())))
}

pub(super) fn info(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let info = Info { parts: Part::named(args), in_cluster: desk.session.in_cluster };
    Ok(Action::Run(Work::Info(info)))
}

pub(super) fn config(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    if args.is(1, "SET") || args.is(1, "REWRITE") || args.is(1, "RESETSTAT") {
        return Err(CommandError::Refused(
            "settings cannot be changed with CONFIG; edit the node's configuration file".to_owned(),
        ));
    }
    if !args.is(1, "GET") {
        return Err(unknown_part("CONFIG", args));
    }
    if args.len() < 3 {
        return Err(CommandError::Arity("config|get".to_owned()));
    }
    let limits = &desk.options.limits;
    // What tools ask for, in Redis's names. There is no append-only file of Redis's kind and no
    // dump: durability is the write-ahead log's.
    let settings = [
        ("appendonly", "yes".to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxclients", limits.connections.to_string()),
        ("maxmemory", "0".to_owned()),
        ("proto-max-bulk-len", limits.data.value_bytes.to_string()),
        ("save", String::new()),
        ("slowlog-log-slower-than", SLOWER_THAN.as_micros().to_string()),
        ("slowlog-max-len", MAX_KEPT.to_string()),
        ("timeout", "0".to_owned()),
    ];
    let asked = |name: &str| {
        (2..args.len()).any(|n| glob::matches(&args.get(n).to_ascii_lowercase(), name.as_bytes()))
    };
    let shown = settings.into_iter().filter(|(name, _)| asked(name));
    let pair = |(name, value)| (Reply::word(name), Reply::Text(value));
    Ok(Action::Reply(Reply::Map(shown.map(pair).collect())))
}

pub(super) fn command(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    let named = || (2..args.len()).map(|n| table::find(args.get(n)));
    let reply = if args.len() == 1 {
        Reply::Array(COMMANDS.iter().map(description).collect())
    } else if args.is(1, "COUNT") && args.len() == 2 {
        Reply::count(COMMANDS.len())
    } else if args.is(1, "LIST") {
        Reply::Array(listed(args)?)
    } else if args.is(1, "INFO") && args.len() == 2 {
        Reply::Array(COMMANDS.iter().map(description).collect())
    } else if args.is(1, "INFO") {
        Reply::Array(named().map(|command| command.map_or(Reply::Null, description)).collect())
    } else if args.is(1, "DOCS") && args.len() == 2 {
        Reply::Map(COMMANDS.iter().map(documentation).collect())
    } else if args.is(1, "DOCS") {
        Reply::Map(named().flatten().map(documentation).collect())
    } else if args.is(1, "GETKEYS") && args.len() > 2 {
        Reply::Array(keys_of(desk, args.behind(2))?)
    } else {
        return Err(unknown_part("COMMAND", args));
    };
    Ok(Action::Reply(reply))
}

/// The names of commands, or those that `FILTERBY` lets through.
fn listed(args: Args<'_>) -> Result<Vec<Reply>, CommandError> {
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
    Ok(COMMANDS.iter().filter(is_wanted).map(|command| Reply::word(command.name)).collect())
}

/// The keys of a command, wherever they stand in it.
fn keys_of(desk: &mut Desk<'_>, args: Args<'_>) -> Result<Vec<Reply>, CommandError> {
    let command = table::find(args.get(0)).filter(|command| command.accepts(args.len()));
    let Some(command) = command else {
        return Err(CommandError::Refused("Invalid command specified".to_owned()));
    };
    let mut keys = Vec::new();
    // The others may change the connection.
    if command.has_keys()
        && let Action::Run(work) = (command.understand)(desk, args)?
    {
        work.each_key(|key| keys.push(Reply::Bulk(key.clone())));
    }
    if keys.is_empty() {
        return Err(CommandError::Refused("The command has no key arguments".to_owned()));
    }
    Ok(keys)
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
        Reply::Set(places_of_keys(command)),
        Reply::Array(Vec::new()),
    ])
}

/// Where a command has its keys, as clients of a cluster need it that send commands to whoever has them.
fn places_of_keys(command: &Command) -> Vec<Reply> {
    let writes = command.flags.contains(&"write") || matches!(command.name, "eval" | "evalsha");
    let flags = if writes { ["RW", "UPDATE"] } else { ["RO", "ACCESS"] };
    let place = |index: i8, kind, fields: [(&'static str, i8); 3]| {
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
    let mut places = Vec::new();
    if first > 0 {
        // Counted from the first one, but for one that is counted from the end.
        let last = if last < 0 { last } else { last - first };
        places.push(place(first, "range", [("lastkey", last), ("keystep", step), ("limit", 0)]));
    }
    if command.counts_keys() {
        let counted = [("keynumidx", 0), ("firstkey", 1), ("keystep", 1)];
        // A timeout or a script comes before the count.
        let is_later = command.flags.contains(&"blocking") || command.group == "scripting";
        let index = first + 1 + i8::from(is_later);
        places.push(place(index, "keynum", counted));
    }
    places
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

/// As `INFO replication` has it: every node takes writes, and none follows another.
pub(super) fn role(_: &mut Desk<'_>, _: Args<'_>) -> Understood {
    let master = vec![Reply::word("master"), Reply::Integer(0), Reply::Array(Vec::new())];
    Ok(Action::Reply(Reply::Array(master)))
}

pub(super) fn slowlog(desk: &mut Desk<'_>, args: Args<'_>) -> Understood {
    Ok(Action::Reply(if args.is(1, "GET") && args.len() <= 3 {
        let most = if args.len() == 3 { integer(args, 2)? } else { SHOWN_SLOW };
        // A negative number asks for all.
        desk.slow.latest(usize::try_from(most).unwrap_or(usize::MAX))
    } else if args.is(1, "LEN") && args.len() == 2 {
        Reply::count(desk.slow.len())
    } else if args.is(1, "RESET") && args.len() == 2 {
        desk.slow.clear();
        Reply::OK
    } else {
        return Err(unknown_part("SLOWLOG", args));
    }))
}

/// The node's metrics have what took how long.
pub(super) fn latency(_: &mut Desk<'_>, args: Args<'_>) -> Understood {
    Ok(Action::Reply(match () {
        () if args.is(1, "LATEST") && args.len() == 2
            || args.is(1, "HISTORY") && args.len() == 3 =>
        {
            Reply::Array(Vec::new())
        }
        () if args.is(1, "HISTOGRAM") => Reply::Map(Vec::new()),
        () if args.is(1, "RESET") => Reply::Integer(0),
        () => return Err(unknown_part("LATENCY", args)),
    }))
}
