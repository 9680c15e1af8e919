//! The order of the waiters of each key. It lives in memory, and waiters rebuild it by renewing
//! their places.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_service::RequestError;
use meridian_service::pool::{Holder, Permit, Pool};
use meridian_types::{Millis, TableName};
use tokio::sync::watch;

/// The maximum number of places in all lines of a node.
const MAX_PLACES: usize = 1 << 17;

/// The shortest interval between searches for expired places.
const SWEEP_MS: u64 = 250;

/// Waiters for different types under one key must not hold up each other.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LineId {
    pub(super) table: TableName,
    pub(super) key: Bytes,
    pub(super) awaits: Awaited,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Awaited {
    SortedSet,
    List,
    Stream,
}

/// Identifies and orders the places of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket {
    pub(super) position: u64,
    pub(super) waiter: u64,
}

/// Whether a place is the first of its line. The channel closes when the place is renewed or ends.
pub(super) type IsFirst = watch::Receiver<bool>;

struct Place {
    wanted: u64,
    expires: Millis,
    is_first: watch::Sender<bool>,
    permit: Permit,
}

type Line = BTreeMap<Ticket, Place>;

pub(crate) struct Lines {
    /// No line is empty.
    lines: BTreeMap<LineId, Line>,
    places: Pool,
    last_position: u64,
    sweep_at: Millis,
}

impl Default for Lines {
    fn default() -> Self {
        let places = Pool::new("waiters", MAX_PLACES);
        Self { lines: BTreeMap::new(), places, last_position: 0, sweep_at: Millis(0) }
    }
}

impl Lines {
    /// A position behind all that this node has seen. It follows the clock, so that it is also
    /// behind those of a previous leader.
    pub(super) fn next_position(&mut self, wall: Millis) -> u64 {
        self.last_position = self.last_position.saturating_add(1).max(wall.0.saturating_mul(1_000));
        self.last_position
    }

    pub(super) fn has_waiters(&self, id: &LineId) -> bool {
        self.lines.contains_key(id)
    }

    /// Whether so many elements are enough for everyone in the line.
    pub(super) fn is_enough(&self, id: &LineId, elements: u64) -> bool {
        let mut places = self.lines.get(id).into_iter().flat_map(Line::values);
        places.try_fold(elements, |left, place| left.checked_sub(place.wanted)).is_some()
    }

    /// Takes a place, or renews it.
    pub(super) fn enter(
        &mut self,
        id: &LineId,
        holder: Holder,
        ticket: Ticket,
        wanted: u64,
        expires: Millis,
    ) -> Result<IsFirst, RequestError> {
        let permit = match self.lines.get_mut(id).and_then(|line| line.remove(&ticket)) {
            Some(renewed) => renewed.permit,
            None => self.places.try_claim(holder, 1)?,
        };
        self.last_position = self.last_position.max(ticket.position);
        // The key may be a slice of a much larger message.
        let id = LineId { key: Bytes::copy_from_slice(&id.key), ..id.clone() };
        let (line, (is_first, receiver)) =
            (self.lines.entry(id).or_default(), watch::channel(false));
        line.insert(ticket, Place { wanted, expires, is_first, permit });
        mark_first(line);
        Ok(receiver)
    }

    pub(super) fn leave(&mut self, id: &LineId, ticket: Ticket) {
        let Some(line) = self.lines.get_mut(id) else { return };
        line.remove(&ticket);
        mark_first(line);
        if line.is_empty() {
            self.lines.remove(id);
        }
    }

    /// Drops the places that were not renewed, because their node has failed or turned to another
    /// leader.
    pub(super) fn expire(&mut self, now: Millis) {
        if now < self.sweep_at {
            return;
        }
        self.sweep_at = now.plus(SWEEP_MS);
        self.lines.retain(|_, line| {
            line.retain(|_, place| place.expires > now);
            mark_first(line);
            !line.is_empty()
        });
    }
}

/// One change of a line can move the previous first place back by one at most.
fn mark_first(line: &Line) {
    for (place, is_first) in line.values().zip([true, false]) {
        place.is_first.send_if_modified(|was| std::mem::replace(was, is_first) != is_first);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line() -> LineId {
        LineId { table: "a.b".parse().unwrap(), key: "k".into(), awaits: Awaited::List }
    }

    fn ticket(position: u64) -> Ticket {
        Ticket { position, waiter: 0 }
    }

    #[test]
    fn the_earliest_ticket_is_first_in_whatever_order_they_arrive() {
        let mut lines = Lines::default();
        let places =
            [3, 1, 2].map(|n| lines.enter(&line(), Holder::NODE, ticket(n), n, Millis(n * 1_000)));
        let places = places.map(Result::unwrap);
        let first = || places.each_ref().map(|it| it.has_changed().is_ok() && *it.borrow());
        assert_eq!(first(), [false, true, false]);
        assert!(lines.is_enough(&line(), 6) && !lines.is_enough(&line(), 5));
        assert_eq!(lines.next_position(Millis(0)), 4);
        lines.leave(&line(), ticket(1));
        assert_eq!(first(), [false, false, true]);
        lines.expire(Millis(2_000));
        assert_eq!(first(), [true, false, false]);
        lines.leave(&line(), ticket(3));
        assert_eq!((lines.places.used(), lines.has_waiters(&line())), (0, false));
    }

    #[test]
    fn a_full_node_refuses_new_places_but_renews_the_others() {
        let mut lines = Lines::default();
        let old = lines.enter(&line(), Holder::NODE, ticket(1), 1, Millis(1)).unwrap();
        let _rest = lines.places.try_claim(Holder::NODE, MAX_PLACES - 1).unwrap();
        assert!(lines.enter(&line(), Holder::NODE, ticket(2), 1, Millis(1)).is_err());
        assert!(lines.enter(&line(), Holder::of("ann"), ticket(3), 1, Millis(1)).is_ok());
        assert!(*lines.enter(&line(), Holder::NODE, ticket(1), 1, Millis(2)).unwrap().borrow());
        assert!(old.has_changed().is_err());
    }
}
