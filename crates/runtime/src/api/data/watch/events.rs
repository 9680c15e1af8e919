//! Describes the writes to a key as events, in the form that `Watch::summaries` defines.

use meridian_crdt::typed::Kind;
use meridian_crdt::typed::label::{Effect, Trace};
use meridian_service::{KeyOutcome, ReadValue, Watch, WatchedState};
use meridian_store::{Changes, ChangesSince, Store, StoreError};
use meridian_types::{Hlc, Millis};
use meridian_wire::v1::watch_fetch::Vnode;

/// The writes to the remaining keys of a page; `None` if the watch wants states.
pub(super) struct Events(Option<std::vec::IntoIter<(Vec<Trace>, bool)>>);

impl Events {
    /// It can shorten the page that was `found`, or replace it with an error.
    pub(super) fn read(
        store: &Store,
        (watch, asked, wanted): (&Watch, &Vnode, &ChangesSince<'_>),
        found: &mut Result<Changes, StoreError>,
    ) -> Self {
        let traces = match found {
            _ if !watch.summaries => return Self(None),
            Ok(changes) if asked.expired_since_ms.is_none() => store.traces(wanted, changes),
            _ => Ok(Vec::new()),
        };
        Self(Some(traces.map_err(|error| *found = Err(error)).unwrap_or_default().into_iter()))
    }

    /// What to deliver for the next key of the page.
    pub(super) fn replace(
        &mut self,
        state: Option<WatchedState>,
        now: Millis,
    ) -> Option<WatchedState> {
        let Some(traces) = &mut self.0 else { return state };
        events_of(traces.next().unwrap_or_default(), &state?, now)
    }
}

/// The events of a key, if it has any. `state` is its summary after the writes.
fn events_of(
    (mut traces, has_gap): (Vec<Trace>, bool),
    state: &WatchedState,
    now: Millis,
) -> Option<WatchedState> {
    traces.sort_by_key(|(stamp, dot, _)| (*stamp, *dot));
    let (mut events, changed) = (Vec::new(), changed(state));
    let removed = if *state == WatchedState::Deleted { "gdel" } else { changed };
    for (at, (stamp, dot, effect)) in traces.iter().enumerate() {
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
    if let WatchedState::Typed(KeyOutcome { kind: None, expires: Some(at), .. }) = state {
        events.push(event(last.max(Hlc::new(*at, 0)), format!("{} xexpired", at.0)));
    } else if has_gap {
        events.push(event(last.max(Hlc::new(now, 0)), format!("{} {removed}", now.0)));
    }
    (!events.is_empty()).then_some(WatchedState::Plain(events))
}

fn event(stamp: Hlc, text: String) -> ReadValue {
    ReadValue { value: text.into(), stamp, expires: None }
}

/// The event for a write whose command is unknown, in the class of the key's type.
fn changed(state: &WatchedState) -> &'static str {
    let WatchedState::Typed(key) = state else { return "gchanged" };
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
