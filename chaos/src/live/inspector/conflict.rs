//! Turns a conflict that a node lists into a finding.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use meridian_client::operations::Conflict;
use meridian_types::TableDef;

use crate::application::{Key, key_hash, shown};
use crate::history::{Finding, FindingKind, FoundWrite};
use crate::live::Start;

const MAX_WRITES_PER_KEY: usize = 8;

pub(super) fn bytes(base64: &str) -> Vec<u8> {
    STANDARD.decode(base64).unwrap_or_default()
}

pub(super) fn key_of(conflict: &Conflict) -> Key {
    (bytes(&conflict.key_base64), conflict.sort_key_base64.as_deref().map(bytes))
}

pub(super) fn finding(
    conflict: &Conflict,
    winners: Vec<Option<FoundWrite>>,
    key: String,
    table: &TableDef,
    start: &Start,
) -> (FindingKind, Finding) {
    let (kind, mut reason) = match conflict.kind.as_str() {
        "discarded" => (FindingKind::DiscardedWrites, String::new()),
        "merge_failed" => {
            let function = table.options.merge.as_ref().map_or("", |merge| &merge.function);
            let why = shown(conflict.reason.as_bytes());
            (FindingKind::FailedMerges, format!("function `{function}`: {why}"))
        }
        _ => (FindingKind::UnresolvedSiblings, String::new()),
    };
    if let all @ 1.. = conflict.versions.len().saturating_sub(MAX_WRITES_PER_KEY) {
        reason = format!("{reason} ({all} older writes are not shown)").trim_start().to_owned();
    }
    let writes = conflict.versions.iter().take(MAX_WRITES_PER_KEY).map(|version| FoundWrite {
        fate: match (kind, version.number) {
            (FindingKind::DiscardedWrites, 1) => "current",
            (FindingKind::DiscardedWrites, _) => "discarded",
            _ => "sibling",
        }
        .to_owned(),
        datacenter: version.datacenter.clone(),
        at_us: version.written_ms.and_then(|ms| ms.checked_sub(start.wall.0)?.checked_mul(1_000)),
        value: version.value_base64.as_ref().map(|value| shown(&bytes(value))),
        difference: shown(version.difference.as_bytes()),
    });
    let (current, mut winners) = (conflict.versions.first(), winners.into_iter());
    let is_current = |dc: &String| current.is_some_and(|it| it.datacenter == *dc);
    let (mut all, mut lacks_winner) = (Vec::new(), false);
    for write in writes {
        // The current value may be a later write, even of the datacenter that lost.
        let winner = winners.next().flatten();
        lacks_winner |=
            write.fate == "discarded" && winner.is_none() && is_current(&write.datacenter);
        let winner = winner.filter(|it| !is_current(&it.datacenter) && !all.contains(it));
        all.extend(winner.into_iter().chain([write]));
    }
    if lacks_winner {
        reason = format!("the write that won may have been overwritten since {reason}")
            .trim_end()
            .to_owned();
    }
    let (whole, sort_key) = key_of(conflict);
    let key_hash = key_hash(&whole, sort_key.as_deref());
    (kind, Finding { key, key_hash, cause: None, reason, writes: all })
}
