//! Keeps the timelines of a backup from shortening the TTL of a collection that exists.

use meridian_crdt::typed::{Stage, Timeline};
use meridian_evaluator::later_deadline;
use meridian_types::Millis;

/// The timeline with which a saved element joins a live collection. `live_deadline` is that
/// collection's, and `replaced` are the timelines that the element has there.
pub(super) fn joined(
    mut saved: Timeline,
    live_deadline: Option<Millis>,
    replaced: &[Timeline],
    now: Millis,
) -> Timeline {
    if !is_later(saved.key_deadline, Some(now)) {
        // The element has outlived its key. Its own deadline must not become the live key's.
        saved.key_deadline = live_deadline;
    } else if is_later(live_deadline, saved.key_deadline) {
        saved = extended(saved, live_deadline, now);
    }
    if let Some(last) = saved.stages.last_mut() {
        last.until = replaced.iter().map(Timeline::end).fold(last.until, later_deadline);
    }
    saved
}

fn is_later(one: Option<Millis>, other: Option<Millis>) -> bool {
    later_deadline(one, other) != other
}

/// The timeline in which the present value lasts at least until `key_deadline`.
fn extended(timeline: Timeline, key_deadline: Option<Millis>, now: Millis) -> Timeline {
    let mut stages = timeline.stages;
    if let Some(present) = stages.iter().find(|it| is_later(it.until, Some(now))).cloned() {
        let until = later_deadline(present.until, key_deadline);
        stages.retain(|stage| is_later(stage.until, until));
        stages.insert(0, Stage { until, ..present });
    }
    Timeline { key_deadline, stages }
}
