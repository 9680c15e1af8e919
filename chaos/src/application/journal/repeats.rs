//! Finds the updates that were sent again after an unknown outcome, and so may count twice.

use std::collections::BTreeMap;

use super::{Again, Effect, Entry, Journal, Loss, Suspect, Timeline};

/// The most serious case among the writes of one key, with the first attempt and the second.
pub(super) fn worst<'a>(
    journal: &Journal,
    entries: &'a [Entry],
    timeline: &Timeline<'_>,
) -> Option<Suspect<'a>> {
    let is_suspect = |it: &Entry| {
        it.effect.is_update()
            && (it.attempt.sender.closed.is_some() || timeline.lands_by(it).is_some())
    };
    entries.iter().any(is_suspect).then_some(())?;
    let mut equals: BTreeMap<u64, Vec<(&Entry, Loss)>> = BTreeMap::new();
    for entry in entries {
        let (hash, most) = match entry.effect {
            Effect::Update { hash, again: Again::Applies, .. } => (hash, Loss::Certain),
            Effect::Update { hash, again: Again::Unknown, .. } => (hash, Loss::UnknownRepeat),
            _ => continue,
        };
        equals.entry(hash).or_default().push((entry, most));
    }
    let mut worst: Option<Suspect<'a>> = None;
    for equal in equals.values() {
        for (at, &(first, most)) in equal.iter().enumerate().filter(|(_, it)| is_suspect(it.0)) {
            let later = equal[at + 1..].iter().map(|it| it.0);
            let is_settled = |it: &Entry| it.is_acknowledged() && it.is_known_as(first, timeline);
            if later.clone().any(is_settled) {
                continue;
            }
            for second in later.filter(|it| !it.is_known_as(first, timeline)) {
                let known = worst.map_or(Loss::Harmless, |it| it.0);
                if known >= most {
                    break;
                }
                let loss = most.min(is_retry(journal, [first, second], timeline));
                worst = if loss > known { Some((loss, first, second)) } else { worst };
            }
            if worst.is_some_and(|it| it.0 == Loss::Certain) {
                return worst;
            }
        }
    }
    worst
}

/// Whether the client of `first` sent the equal request `second` without knowing its outcome.
fn is_retry(journal: &Journal, [first, second]: [&Entry; 2], timeline: &Timeline<'_>) -> Loss {
    let (closed, ended) = (first.attempt.sender.closed, first.attempt.ended);
    let is_own = second.has_process_of(first) || second.has_id_of(first);
    let overlaps = is_own && second.attempt.began < ended;
    // A client may turn to another node before it closes the old connection.
    let has_moved = overlaps && second.attempt.node != first.attempt.node;
    // One that closes only its own side still reads the reply, unless that takes too long.
    let has_given_up = !first.is_acknowledged()
        || closed.is_some() && (overlaps || timeline.lands_by(first).is_some());
    if has_given_up && (has_moved || closed.unwrap_or(ended) <= second.attempt.began) {
        return match journal.clients.may_be_from(second, first.process(), first.attempt.began) {
            _ if is_own => Loss::Certain,
            true => Loss::UnknownRetry,
            false => Loss::Harmless,
        };
    }
    // With a client for each node, it may still have been waiting for the first reply.
    let mut uses = journal.clients.process_of(first).into_iter().flat_map(|it| it.uses());
    let is_new = !uses.any(|(node, at)| node == second.attempt.node && timeline.precedes_moves(at));
    match has_moved && is_new && timeline.is_overtaken(first, second) {
        true => Loss::UnknownRetry,
        false => Loss::Harmless,
    }
}
