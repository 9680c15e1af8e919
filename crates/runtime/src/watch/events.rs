//! Describes the writes to a key as events, in the form that `Watch::summaries` defines.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::VnodeClock;
use meridian_crdt::typed::Kind;
use meridian_crdt::typed::label::{Effect, Trace, expiry_text};
use meridian_service::{ReadValue, WatchedState};
use meridian_store::{ChangePage, ChangesSince, OverwrittenExpiry, Store, StoreError};
use meridian_types::{Hlc, KeyspaceId, Millis, Token};

/// How long an expiry waits for writes that were made just before it, such as a renewal.
const GRACE_MS: u64 = 250;

/// The writes to a key, and whether some may be missing.
type Writes = (Vec<Trace>, bool);

/// What events need of a key's state after its writes.
pub(super) struct Summary {
    key: Token,
    /// The events for a write and a removal whose commands are unknown.
    changed: &'static str,
    removed: &'static str,
    expired_at: Option<Millis>,
    /// When the watch must examine the key again.
    next_expiry: Option<Millis>,
}

impl Summary {
    pub(super) fn new(
        key: Token,
        state: Option<&WatchedState>,
        expired_at: Option<Millis>,
        next_expiry: Option<Millis>,
    ) -> Self {
        let (changed, is_deleted) =
            (changed(state), state == Some(&WatchedState::Deleted) && expired_at.is_none());
        Self {
            key,
            changed,
            removed: if is_deleted { "gdel" } else { changed },
            expired_at,
            next_expiry,
        }
    }
}

/// The events of a key if it has any, and when the watch must examine it again.
type Described = (Option<WatchedState>, Option<Millis>);

/// Reads the events of one page.
pub(super) struct Events<'a> {
    pub(super) store: &'a Store,
    pub(super) keyspace: KeyspaceId,
    pub(super) wanted: &'a ChangesSince<'a>,
    /// Whether the page is a search for expired keys, which reports no writes.
    pub(super) is_rescan: bool,
    /// The replica has what its local quorum had at this time. Without one, only labels prove expiries.
    pub(super) confirmed: Option<Millis>,
    /// The replica's clock after it has caught up. The page has the clock from before.
    pub(super) applied: Arc<VnodeClock>,
    pub(super) overwritten: Vec<OverwrittenExpiry>,
    pub(super) now: Millis,
}

impl Events<'_> {
    /// Takes a summary for each key. It can shorten the page.
    pub(super) fn describe(
        &self,
        page: &mut ChangePage,
        mut summaries: Vec<Summary>,
    ) -> Result<Vec<Described>, StoreError> {
        let delivered = if self.is_rescan { self.wanted.seen } else { &*page.clock };
        self.postpone_expiries(&page.keys, &mut summaries, delivered)?;
        let mut writes = match self.is_rescan {
            true => vec![Writes::default(); summaries.len()],
            false => self.writes(page)?,
        };
        for &OverwrittenExpiry { key, deadline, write: (stamp, dot), .. } in &self.overwritten {
            if self.confirmed.is_some()
                && page.clock.contains(dot)
                && let Some(((traces, _), _)) =
                    writes.iter_mut().zip(&summaries).find(|it| it.1.key == key)
            {
                traces.push((stamp, dot, Effect::Labelled(expiry_text(deadline))));
            }
        }
        let keys = writes.into_iter().zip(summaries);
        Ok(keys.map(|(writes, key)| (events_of(writes, &key, self.now), key.next_expiry)).collect())
    }

    /// The writes in the page's clock, and the earlier ones to their keys that arrived after them.
    fn writes(&self, page: &mut ChangePage) -> Result<Vec<Writes>, StoreError> {
        let mut clock = std::mem::replace(&mut page.clock, Arc::clone(&self.applied));
        let mut writes = self.store.traces(self.wanted, page)?;
        for (traces, _) in &mut writes {
            let confirmed = traces.iter().filter(|(_, dot, _)| clock.contains(*dot));
            let last = confirmed.map(|(stamp, dot, _)| (*stamp, *dot)).max();
            traces.retain(|(stamp, dot, _)| Some((*stamp, *dot)) <= last);
            // The next pass needs a late label to account for its rows, and the subscriber's node
            // drops the repetition. Any other write could get another name there.
            for (_, dot, _) in traces.iter().filter(|it| !matches!(it.2, Effect::Labelled(_))) {
                Arc::make_mut(&mut clock).insert(*dot);
            }
        }
        page.clock = clock;
        Ok(writes)
    }

    /// Leaves an expiry to a later rescan if it could overtake a write to its key.
    fn postpone_expiries(
        &self,
        keys: &[(Bytes, Bytes)],
        summaries: &mut [Summary],
        delivered: &VnodeClock,
    ) -> Result<(), StoreError> {
        let (keys, expired): (Vec<_>, Vec<_>) =
            keys.iter().cloned().zip(summaries).filter(|(_, it)| it.expired_at.is_some()).unzip();
        let clock = self.store.clock(self.keyspace, self.wanted.vnode);
        let wanted = ChangesSince { seen: delivered, initial: false, ..*self.wanted };
        let later = self.store.traces(&wanted, &mut ChangePage { clock, keys, next: None })?;
        for (at, key) in expired.into_iter().enumerate() {
            let is_written = later.get(at).is_none_or(|(traces, _)| !traces.is_empty());
            let postponed =
                key.expired_at.take_if(|at| is_written || self.confirmed < Some(at.plus(GRACE_MS)));
            key.next_expiry = postponed.or(key.next_expiry);
        }
        Ok(())
    }
}

/// Puts the writes to a key in the order of their events.
fn sort(traces: &mut [Trace]) {
    traces.sort_by_key(|(stamp, dot, _)| (*stamp, *dot));
    // The label of an expiry is stored after the write that found it, which may have no label.
    for at in 1..traces.len() {
        let Some(deadline) = traces[at].2.expired_at() else { continue };
        let precedes = |(stamp, _, effect): &Trace| {
            stamp.millis() < deadline || matches!(effect, Effect::Labelled(_))
        };
        let first = traces[..at].iter().rposition(precedes).map_or(0, |before| before + 1);
        traces[at].0 = traces[first].0;
        traces[first..=at].rotate_right(1);
    }
}

fn events_of(
    (mut traces, has_gap): Writes,
    &Summary { changed, removed, expired_at, .. }: &Summary,
    now: Millis,
) -> Option<WatchedState> {
    sort(&mut traces);
    let mut events = Vec::new();
    for (at, (stamp, dot, effect)) in traces.iter().enumerate() {
        if let Some(deadline) = effect.expired_at() {
            events.push(event(*stamp, format!("@{} xexpired", deadline.0)));
            continue;
        }
        let text = match (effect, traces.get(at + 1).map(|next| &next.2)) {
            (Effect::Labelled(text), _) => str::from_utf8(text).unwrap_or_default(),
            (Effect::Assigned(false), _) => "$set",
            (Effect::Assigned(true), _) => "$set gexpire",
            (Effect::Renewed(true), _) => "gexpire",
            (Effect::Renewed(false), _) => "gpersist",
            // One request can write many rows.
            (_, Some(Effect::Changed | Effect::Removed | Effect::Assigned(_))) => "",
            (Effect::Removed, None) if !has_gap => removed,
            _ => changed,
        };
        if !text.is_empty() {
            events.push(event(
                *stamp,
                format!("{:x}.{:x}.{:x} {text}", stamp.0, dot.actor.node.0, dot.counter),
            ));
        }
    }
    let last = traces.last().map_or(Hlc::ZERO, |(stamp, ..)| *stamp);
    if let Some(at) = expired_at {
        events.push(event(last.max(Hlc::new(at.plus(GRACE_MS), 0)), format!("={} xexpired", at.0)));
    } else if has_gap {
        events.push(event(last.max(Hlc::new(now, 0)), format!("{} {removed}", now.0)));
    }
    (!events.is_empty()).then_some(WatchedState::Plain(events))
}

fn event(stamp: Hlc, text: String) -> ReadValue {
    ReadValue { value: text.into(), stamp, expires: None }
}

/// The event for a write whose command is unknown, in the class of the key's type.
fn changed(state: Option<&WatchedState>) -> &'static str {
    let Some(WatchedState::Typed(key)) = state else { return "gchanged" };
    match key.kind {
        None => "gchanged",
        _ if key.is_list() => "lchanged",
        _ if key.is_stream() => "tchanged",
        Some(Kind::Set | Kind::GSet) => "schanged",
        Some(Kind::Map) => "hchanged",
        Some(Kind::SortedSet) => "zchanged",
        Some(_) => "$changed",
    }
}
