//! Runs writes as transactions of commands, because a plain request does not name its command.

use std::collections::BTreeMap;

use meridian_front::validate::check_keys;

use crate::codec::args::RawCommand;
use crate::codec::error::with_unknown_effect;
use crate::codec::frame::number;
use crate::codec::program;
use crate::commands::across::run_alone;
use crate::commands::db::multi_key::all_succeeded;
use crate::commands::db::window::Window;
use crate::commands::db::{SlotId, Support};
use crate::commands::prelude::*;
use crate::commands::spec::{Command, find_command};

/// Whether the writes to a table get labels.
pub(crate) fn applies(db: Db<'_>) -> bool {
    db.shared.labels(db.table) && db.support() == Support::Programs
}

/// Whether a command writes keys by itself, unlike `EXEC` or a script.
pub(crate) fn is_write(raw: &RawCommand) -> bool {
    raw.words().first().and_then(|name| find_command(name)).is_some_and(Command::writes_keys)
}

/// Runs a write.
pub(crate) async fn run(db: Db<'_>, plan: Plan, raw: &RawCommand) -> Replied {
    let (keys, words) = (plan.keys(), raw.to_words());
    let replied = match plan.as_request() {
        _ if db.is_one_slot(&keys) && !plan.has(Flags::OTHER_TABLE | Flags::OTHER_KEYS) => {
            in_slot(db, keys, words).await
        }
        Some(Request::Batch(_)) => return by_slot(db, &keys, &words, 2).await,
        _ if plan.has(Flags::PER_KEY) => return by_slot(db, &keys, &words, 1).await,
        _ => run_alone(db, &keys, words).await,
    };
    Ok(Reply::Encoded(replied?))
}

async fn in_slot(db: Db<'_>, keys: Vec<Bytes>, words: Vec<Bytes>) -> Result<Bytes, RequestError> {
    let is_patient = find_command(&words[0])
        .is_some_and(|it| it.name.contains("pop") || it.name.ends_with("trim"));
    let transaction =
        db.target().transaction(keys, db.program_of([&RawCommand::Words(words)]).finish());
    let outcome = db.caller()?.transact_with(transaction, is_patient, |_| true).await?;
    let replies = program::output(outcome).map_err(CommandError::into_request)?;
    replies.and_then(|mut it| it.pop()).ok_or_else(program::malformed)
}

/// Runs `MSET` or `DEL`, which have `width` words for each key, as one command for each slot.
async fn by_slot(db: Db<'_>, keys: &[Bytes], words: &[Bytes], width: usize) -> Replied {
    check_keys(db.limits(), keys)?;
    let mut slots = BTreeMap::<SlotId, (Vec<Bytes>, Vec<Bytes>)>::new();
    for piece in words[1..].chunks(width) {
        let slot = slots.entry(db.slot_of(&piece[0]));
        let (keys, command) = slot.or_insert_with(|| (Vec::new(), words[..1].to_vec()));
        keys.push(piece[0].clone());
        command.extend_from_slice(piece);
    }
    let mut runs =
        Window::new(slots.into_values().map(|(keys, words)| (0, in_slot(db, keys, words))));
    let mut results = Vec::new();
    while let Some(result) = runs.next().await {
        results.push(result);
    }
    let replies = all_succeeded(results, true)?;
    if let Some(error) = replies.iter().find(|reply| reply.starts_with(b"-")) {
        return Ok(Reply::Encoded(with_unknown_effect(error.clone())));
    }
    let counts = replies.iter().map(|reply| number(reply.strip_prefix(b":")?.trim_ascii_end()));
    Ok(counts.sum::<Option<_>>().map_or(Reply::OK, Reply::Integer))
}
