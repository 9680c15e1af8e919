//! Commands about the node and whole databases.

use meridian_auth::Permission;
use meridian_service::{ChangeTable, TableChange};

use super::prelude::*;
use super::shared::DATABASES;
use super::shared::event_classes::Classes;
use super::shared::slow_log::{MAX_KEPT, SLOWER_THAN};
use super::shared::stats::process_memory;
use super::spec::unknown_subcommand;
use crate::codec::glob;

/// The number of entries that `SLOWLOG GET` returns by default.
const SLOWLOG_ENTRIES: i64 = 10;

/// The only setting that clients can change.
const EVENTS: &str = "notify-keyspace-events";

/// `[ASYNC | SYNC]`, which make no difference.
fn check_flush_mode(args: Args<'_>) -> Result<()> {
    if args.len() > 2 || args.len() == 2 && !(args.is(1, "ASYNC") || args.is(1, "SYNC")) {
        return Err(CommandError::Syntax);
    }
    Ok(())
}

async fn truncate(db: Db<'_>, name: TableName) -> Replied {
    let change = ChangeTable { name, change: TableChange::Truncate, if_exists: true, force: false };
    db.call(Request::ChangeTable(change)).await?;
    Ok(Reply::OK)
}

pub(super) fn flushdb(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    check_flush_mode(args)?;
    Plan::keyless(Flags::EXCLUSIVE, async |db, ()| truncate(db, db.table.clone()).await).into()
}

pub(super) fn flushall(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    check_flush_mode(args)?;
    Plan::keyless(Flags::EXCLUSIVE | Flags::BARRIER, async |db, ()| {
        for index in 0..DATABASES {
            let table = db.shared.database(index)?;
            if db.caller()?.front.policy_of(&table).is_some() {
                truncate(db, table).await?;
            }
        }
        Ok(Reply::OK)
    })
    .into()
}

pub(super) fn time(cx: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    let millis = (cx.now)().0;
    let parts = [millis / 1_000, millis % 1_000 * 1_000];
    Reply::Array(parts.map(|n| Reply::Text(n.to_string())).into()).into()
}

pub(super) fn role(_: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    let master = vec![Reply::word("master"), Reply::Integer(0), Reply::Array(Vec::new())];
    Reply::Array(master).into()
}

/// The settings that tools ask for. The write-ahead log stands in for the append-only file.
fn settings(cx: &Ctx<'_>) -> Vec<(&'static str, String)> {
    let limits = &cx.shared.options.limits;
    vec![
        ("appendonly", "yes".to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxclients", limits.connections.to_string()),
        ("maxmemory", "0".to_owned()),
        ("maxmemory-policy", "noeviction".to_owned()),
        (EVENTS, cx.shared.notifier.classes().to_string()),
        ("proto-max-bulk-len", limits.data.value_bytes.to_string()),
        ("save", String::new()),
        ("slowlog-log-slower-than", SLOWER_THAN.as_micros().to_string()),
        ("slowlog-max-len", MAX_KEPT.to_string()),
        ("timeout", "0".to_owned()),
    ]
}

pub(super) fn config_get(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let asked = |name: &str| {
        (2..args.len()).any(|n| glob::matches(&args.get(n).to_ascii_lowercase(), name.as_bytes()))
    };
    let mut shown = Vec::from_iter(settings(cx).into_iter().filter(|(name, _)| asked(name)));
    let pair = |(name, value)| (Reply::word(name), Reply::Text(value));
    // An earlier command, or one on another node, may have changed a setting.
    Plan::keyless(Flags::BARRIER | Flags::AFTER_BLOCK, async move |db, ()| {
        if let Some((_, value)) = shown.iter_mut().find(|(name, _)| *name == EVENTS) {
            db.shared.notifier.exchange(db.caller()?.front).await;
            *value = db.shared.notifier.classes().to_string();
        }
        Ok(Reply::Map(shown.into_iter().map(pair).collect()))
    })
    .into()
}

/// Also accepts the values that the other settings have, which libraries set to be sure of them.
pub(super) fn config_set(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let settings = settings(cx);
    let holds = |n| settings.iter().any(|(name, value)| args.is(n, name) && args.is(n + 1, value));
    let has_pairs = args.is(1, "SET") && args.len() > 2 && args.len().is_multiple_of(2);
    let mut names = (2..args.len()).step_by(2);
    if !has_pairs || !names.clone().all(|n| args.is(n, EVENTS) || holds(n)) {
        return Err(refused(
            "settings cannot be changed with CONFIG; edit the node's configuration file",
        ));
    }
    let Some(n) = names.find(|n| args.is(*n, EVENTS)) else { return Reply::OK.into() };
    let classes = Classes::parse(args.get(n + 1)).ok_or_else(|| {
        refused(format!(
            "CONFIG SET failed (possibly related to argument '{EVENTS}') - Invalid event class \
             character. Use 'Ag$lshzxeKEtmdn'."
        ))
    })?;
    if classes.has(b'm') {
        return Err(refused("keymiss events are not supported; leave out the class 'm'"));
    }
    Plan::keyless(Flags::EXCLUSIVE | Flags::BARRIER | Flags::AFTER_BLOCK, async move |db, ()| {
        let (caller, notifier) = (db.caller()?, &db.shared.notifier);
        match caller.authorize(Permission::CLUSTER_ADMIN) {
            Ok(()) => notifier.set(caller.front, classes).await,
            Err(_) if classes == notifier.classes() => {}
            Err(denied) => return Err(denied.into()),
        }
        Ok(Reply::OK)
    })
    .into()
}

pub(super) fn slowlog_get(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let count = if args.len() == 3 { args.integer(2)? } else { SLOWLOG_ENTRIES };
    // A negative count asks for all.
    cx.shared.slow.latest(usize::try_from(count).unwrap_or(usize::MAX)).into()
}

pub(super) fn slowlog_len(cx: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    Reply::count(cx.shared.slow.len()).into()
}

pub(super) fn slowlog_reset(cx: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    cx.shared.slow.clear();
    Reply::OK.into()
}

/// `LATENCY` records nothing, because the node's metrics do.
pub(super) fn latency(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    match () {
        () if args.is(1, "HISTOGRAM") => Reply::Map(Vec::new()),
        () if args.is(1, "RESET") => Reply::Integer(0),
        () => Reply::Array(Vec::new()),
    }
    .into()
}

pub(super) fn memory_stats(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let Some((current, peak)) = process_memory() else { return unknown_subcommand(cx, args) };
    let fields = [("peak.allocated", peak), ("total.allocated", current)];
    Reply::Map(fields.map(|(name, bytes)| (Reply::word(name), Reply::count(bytes))).into()).into()
}

pub(super) fn memory_doctor(_: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    Reply::word("Meridian does not evict keys. Run `meridian doctor` to check the node's health.")
        .into()
}

pub(super) fn memory_malloc_stats(_: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    Reply::word("The allocator keeps no statistics.").into()
}

pub(super) fn memory_purge(_: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    Reply::OK.into()
}
