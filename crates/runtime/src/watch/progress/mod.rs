//! Decides which replica a watch follows for each vnode, what it asks, and what it has seen.
//!
//! Each source has one poll open, which names the vnodes that changed there, and at most one fetch,
//! which lists their changed keys. This module does no I/O.
//!
//! INVARIANTS:
//! - A vnode's clock becomes that of a pass's first page, and only after the last page.
//! - Keys are read only from a replica that has all of that clock. Otherwise a stale state could
//!   be the last one delivered. If no replica has all, the clock is lowered, and the client must get
//!   a checkpoint before another change.
//! - A write that was shown stays in the cursor until the source has it, or the watch ends as lost.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use meridian_crdt::{DotSet, VnodeClock};
use meridian_types::{Millis, NodeId, VnodeId};
use meridian_wire::v1::{WatchPolled, WatchPosition};

use super::by_row::Within;
use super::cursor::Cursor;
use super::expiry::earlier;
use super::seen::{Seen, common, latest_writes};

/// The number of vnodes in one fetch.
const FETCH_VNODES: usize = 256;

/// The number of fetches of one watch at a time. With the size of a response, it bounds the memory
/// of a slow watcher.
const MAX_FETCHES: usize = 4;

/// How long a replica that failed or refused is avoided while another one serves the vnode.
const AVOID_MS: u64 = 10_000;

/// How long a delivered write may be missing from the source while a replica that did not answer
/// may still have it. It outlasts a restart.
const MISSING_MS: u64 = 60_000;

/// The pause after a round of rescans in which a vnode made no progress, as a multiple of the
/// round's duration, and its maximum. Waiting for a quorum must not keep changes back.
const RESCAN_PAUSE: (u64, u64) = (4, 60_000);

/// Lists a vnode's replicas, the preferred one first.
pub(super) type Replicas<'a> = &'a dyn Fn(VnodeId) -> Vec<NodeId>;

/// A request to a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Ask {
    Poll(Option<WatchPosition>),
    Fetch(Vec<Wanted>),
}

/// One vnode of a fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Wanted {
    pub(super) vnode: VnodeId,
    /// `None` asks for the clock at which the watch starts.
    pub(super) clock: Option<VnodeClock>,
    pub(super) initial: bool,
    pub(super) from: Bytes,
    /// Set in a rescan, which lists the keys of which a part has expired since then.
    pub(super) expired_since: Option<Millis>,
}

/// A source's answer for one vnode.
pub(super) type Fetched = Result<Page, Refusal>;

/// What a page of changes says besides them.
#[derive(Clone, Debug)]
pub(super) struct Page {
    pub(super) clock: VnodeClock,
    /// The writes that the source had after it read the keys.
    pub(super) applied: DotSet,
    /// The position of the next page.
    pub(super) next: Option<Bytes>,
    /// When a part of one of the page's keys expires next.
    pub(super) next_expiry: Option<Millis>,
}

/// A search of a vnode for partly expired keys. It does not advance the clock.
#[derive(Debug, Default)]
struct Rescan {
    from: Bytes,
    next_expiry: Option<Millis>,
}

/// Why a replica does not serve a vnode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    Unavailable,
    Behind(VnodeClock),
    Expired,
}

/// A vnode that no replica serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stall {
    pub(super) vnode: VnodeId,
    pub(super) since: Millis,
    /// The number of replicas that found the cursor too old.
    pub(super) expired: usize,
    /// The number of replicas that did not answer or cannot be read.
    pub(super) unavailable: usize,
}

#[derive(Debug, Default)]
struct Slot {
    seen: Seen,
    /// Whether a replica has accepted `seen`, or provided it.
    is_open: bool,
    source: Option<NodeId>,
    is_queued: bool,
    is_fetching: bool,
    /// The clock of the running pass's first page, and the position of its next one.
    pass: Option<(VnodeClock, Bytes)>,
    /// Precedes the next page of `pass`, unless that continues a key.
    rescan: Option<Rescan>,
    /// When the last rescan began. Vnodes take turns, because one without a quorum stays due.
    rescanned: Millis,
    /// Whether the last fetch was for `rescan`.
    is_rescanning: bool,
    refusals: Vec<(NodeId, Millis, Refusal)>,
}

#[derive(Debug, Default)]
struct Source {
    /// The number of vnodes that it serves.
    vnodes: usize,
    position: Option<WatchPosition>,
    is_polling: bool,
    /// Whether it gets one poll even if it serves no vnode.
    is_probed: bool,
    /// The vnodes of the fetch in flight.
    fetching: Vec<VnodeId>,
    /// Vnodes that may have changed, oldest first. Some may have moved to another source since.
    queue: VecDeque<VnodeId>,
}

/// The state of one watch.
#[derive(Debug, Default)]
pub(super) struct Progress {
    slots: BTreeMap<VnodeId, Slot>,
    sources: BTreeMap<NodeId, Source>,
    stalls: BTreeMap<VnodeId, Stall>,
    /// The source of the last fetch, so that all take turns.
    last_fetched: Option<NodeId>,
    has_cursor: bool,
    unopened: usize,
    /// The wall clock at the last [`Self::tick`].
    wall: Millis,
    /// When the last round of rescans began, and when the next one may.
    rescans: (Millis, Millis),
    /// A vnode that has lost a write which the watcher may have seen.
    pub(super) lost: Option<VnodeId>,
    /// Whether [`Self::assign`] has something to retry.
    pub(super) is_unsettled: bool,
    /// Whether the position has moved. The caller resets it at a checkpoint.
    pub(super) has_moved: bool,
    /// Whether a clock was lowered. The caller resets it at a checkpoint.
    pub(super) was_lowered: bool,
}

impl Progress {
    /// A watch that starts at the replicas' present clocks.
    pub(super) fn start(vnodes: impl Iterator<Item = VnodeId>, seen: &Seen) -> Self {
        Self::of(vnodes.map(|vnode| (vnode, seen.clone())), false)
    }

    pub(super) fn resume(vnodes: impl Iterator<Item = VnodeId>, mut cursor: Cursor) -> Self {
        Self::of(vnodes.map(|vnode| (vnode, cursor.0.remove(&vnode).unwrap_or_default())), true)
    }

    fn of(seen: impl Iterator<Item = (VnodeId, Seen)>, has_cursor: bool) -> Self {
        let slots: BTreeMap<_, _> =
            seen.map(|(vnode, seen)| (vnode, Slot { seen, ..Slot::default() })).collect();
        Self { unopened: slots.len(), slots, has_cursor, is_unsettled: true, ..Self::default() }
    }

    /// Whether every vnode has a clock. Until then fetches only check, and list no keys.
    pub(super) const fn is_open(&self) -> bool {
        self.unopened == 0
    }

    pub(super) fn seen(&self) -> impl Iterator<Item = (VnodeId, &Seen)> {
        self.slots.iter().map(|(vnode, slot)| (*vnode, &slot.seen))
    }

    pub(super) fn stalls(&self) -> impl Iterator<Item = &Stall> {
        self.stalls.values()
    }

    /// Whether a node serves any vnode.
    pub(super) fn follows(&self, node: NodeId) -> bool {
        self.sources.get(&node).is_some_and(|source| source.vnodes > 0)
    }

    /// Polls a node once, even if it serves no vnode.
    pub(super) fn probe(&mut self, node: NodeId) {
        self.sources.entry(node).or_default().is_probed = true;
    }

    /// Queues the vnodes whose delivered states may have become wrong with time.
    pub(super) fn tick(&mut self, now: Millis, wall: Millis) {
        self.wall = wall;
        let (mut overdue, mut expired) = (Vec::new(), Vec::new());
        let mut may_rescan = self.is_open() && now >= self.rescans.1;
        for (vnode, slot) in &self.slots {
            may_rescan &= slot.rescan.is_none();
            overdue.extend(slot.is_overdue(wall).then_some(*vnode));
            expired.extend(
                slot.seen
                    .next_expiry
                    .filter(|at| *at <= wall)
                    .map(|at| ((slot.rescanned, at), *vnode)),
            );
        }
        overdue.into_iter().for_each(|vnode| self.enqueue(vnode));
        if may_rescan {
            self.rescans.0 = now;
            expired.sort_unstable();
            for (_, vnode) in expired {
                self.slots.entry(vnode).and_modify(|slot| {
                    (slot.rescan, slot.rescanned) = (Some(Rescan::default()), now)
                });
                self.enqueue(vnode);
            }
        }
    }

    /// Moves each vnode to its best replica, and retries those that refused.
    pub(super) fn assign(&mut self, replicas: Replicas<'_>, now: Millis) {
        self.is_unsettled = false;
        for vnode in Vec::from_iter(self.slots.keys().copied()) {
            let Some(slot) = self.slots.get_mut(&vnode) else { continue };
            let is_served = slot.source.is_some();
            slot.refusals.retain(|(_, at, _)| is_served && now < at.plus(AVOID_MS));
            self.choose(vnode, replicas, now);
        }
    }

    fn choose(&mut self, vnode: VnodeId, replicas: Replicas<'_>, now: Millis) {
        let Some(slot) = self.slots.get_mut(&vnode) else { return };
        self.is_unsettled |= slot.is_fetching || !slot.refusals.is_empty();
        if slot.is_fetching {
            return;
        }
        let has_refused = |node: &NodeId| slot.refusals.iter().any(|(by, ..)| by == node);
        let mut best = replicas(vnode).into_iter().find(|node| !has_refused(node));
        if best.is_none() {
            best = slot.lower();
            self.was_lowered |= best.is_some();
        }
        if best.is_none() {
            let since = self.stalls.get(&vnode).map_or(now, |stall| stall.since);
            let expired = slot.refusals.iter().filter(|(.., why)| *why == Refusal::Expired).count();
            let unavailable = slot.refusals.len() - expired;
            self.stalls.insert(vnode, Stall { vnode, since, expired, unavailable });
            self.is_unsettled = true;
        }
        if slot.source != best {
            if let Some(old) = slot.source.and_then(|node| self.sources.get_mut(&node)) {
                old.vnodes -= 1;
            }
            (slot.source, slot.is_queued, slot.pass, slot.rescan) = (best, false, None, None);
            best.into_iter().for_each(|node| self.sources.entry(node).or_default().vnodes += 1);
            self.enqueue(vnode);
        }
    }

    fn enqueue(&mut self, vnode: VnodeId) {
        if let Some(slot) = self.slots.get_mut(&vnode).filter(|slot| !slot.is_queued)
            && let Some(source) = slot.source.and_then(|node| self.sources.get_mut(&node))
        {
            slot.is_queued = true;
            source.queue.push_back(vnode);
        }
    }

    /// The requests to send now. Each must be answered by one call of the methods below.
    pub(super) fn requests(&mut self) -> Vec<(NodeId, Ask)> {
        let is_wanted = |source: &Source| source.vnodes > 0 || source.is_probed;
        self.sources.retain(|_, it| is_wanted(it) || it.is_polling || !it.fetching.is_empty());
        let mut requests = Vec::new();
        for (node, source) in self.sources.iter_mut().filter(|(_, it)| is_wanted(it)) {
            // Changes accumulate at the source during a fetch, so a busy one needs few polls.
            if source.fetching.is_empty() && !std::mem::replace(&mut source.is_polling, true) {
                requests.push((*node, Ask::Poll(source.position)));
            }
        }
        let running = self.sources.values().filter(|source| !source.fetching.is_empty()).count();
        let mut room = MAX_FETCHES.saturating_sub(running);
        let mut nodes = Vec::from_iter(self.sources.keys().copied());
        nodes.sort_by_key(|node| Some(*node) <= self.last_fetched);
        for node in nodes {
            if room > 0
                && let Some(wanted) = self.next_fetch(node)
            {
                (room, self.last_fetched) = (room - 1, Some(node));
                requests.push((node, Ask::Fetch(wanted)));
            }
        }
        requests
    }

    fn next_fetch(&mut self, node: NodeId) -> Option<Vec<Wanted>> {
        let is_open = self.is_open();
        // A fetch before the first poll's answer would have to be repeated.
        let source = self.sources.get_mut(&node).filter(|source| source.position.is_some())?;
        if !source.fetching.is_empty() {
            return None;
        }
        let (mut wanted, mut later) = (Vec::new(), Vec::new());
        while wanted.len() < FETCH_VNODES
            && let Some(vnode) = source.queue.pop_front()
        {
            let is_due = |slot: &&mut Slot| slot.is_queued && slot.source == Some(node);
            let Some(slot) = self.slots.get_mut(&vnode).filter(is_due) else { continue };
            if slot.is_open && !is_open {
                later.push(vnode);
                continue;
            }
            (slot.is_queued, slot.is_fetching) = (false, true);
            source.fetching.push(vnode);
            let is_within =
                slot.pass.as_ref().is_some_and(|(_, from)| Within::decode(from).is_some());
            slot.is_rescanning = slot.rescan.is_some() && !is_within;
            let from =
                slot.rescan.as_ref().filter(|_| slot.is_rescanning).map(|rescan| &rescan.from);
            wanted.push(Wanted {
                vnode,
                clock: (slot.is_open || self.has_cursor).then(|| slot.seen.clock.clone()),
                initial: slot.seen.initial || slot.is_rescanning,
                from: from
                    .or(slot.pass.as_ref().map(|(_, from)| from))
                    .cloned()
                    .unwrap_or_default(),
                expired_since: slot.seen.next_expiry.filter(|_| slot.is_rescanning),
            });
        }
        source.queue.extend(later);
        (!wanted.is_empty()).then_some(wanted)
    }

    /// Takes the answer to a poll; `None` if it failed.
    pub(super) fn polled(
        &mut self,
        node: NodeId,
        answer: Option<WatchPolled>,
        replicas: Replicas<'_>,
        now: Millis,
    ) {
        let Some(source) = self.sources.get_mut(&node) else { return };
        (source.is_polling, source.is_probed) = (false, false);
        // The cursor drops the start of a node that is not followed, so following it needs a new poll.
        source.position = answer.as_ref().and_then(|it| it.position).filter(|_| source.vnodes > 0);
        let is_served =
            |vnode: &VnodeId| self.slots.get(vnode).is_some_and(|it| it.source == Some(node));
        let vnodes: Vec<VnodeId> = match &answer {
            Some(answer) if !answer.all => {
                answer.vnodes.iter().copied().map(VnodeId).filter(is_served).collect()
            }
            _ => self.slots.keys().copied().filter(is_served).collect(),
        };
        for vnode in vnodes {
            match answer {
                Some(_) => self.enqueue(vnode),
                None => self.refused(vnode, (node, Refusal::Unavailable), replicas, now),
            }
        }
    }

    /// Takes a source's clock of a vnode in which no watched key has changed since its last poll.
    pub(super) fn unaffected(&mut self, node: NodeId, vnode: VnodeId, clock: Option<VnodeClock>) {
        let Some(slot) = self.slots.get_mut(&vnode).filter(|it| it.source == Some(node)) else {
            return;
        };
        // Only a vnode with nothing left to fetch has all that the earlier polls reported.
        let is_done = slot.is_open && !slot.is_queued && !slot.is_fetching && slot.pass.is_none();
        match clock.filter(|_| is_done).and_then(|clock| slot.seen.skip_to(clock)) {
            Some(has_moved) => self.has_moved |= has_moved,
            None => self.enqueue(vnode),
        }
    }

    /// Takes the answers for the first vnodes of a fetch; none if it failed. The caller delivers
    /// their changes before its next checkpoint.
    pub(super) fn fetched(
        &mut self,
        node: NodeId,
        answers: Vec<Fetched>,
        replicas: Replicas<'_>,
        now: Millis,
    ) {
        let Some(source) = self.sources.get_mut(&node) else { return };
        let (has_failed, mut answers) = (answers.is_empty(), answers.into_iter());
        let (mut unanswered, mut within) = (Vec::new(), None);
        for vnode in std::mem::take(&mut source.fetching) {
            self.slots.entry(vnode).and_modify(|slot| slot.is_fetching = false);
            match answers.next().or(has_failed.then_some(Err(Refusal::Unavailable))) {
                Some(Ok(page)) => {
                    within = page.next.as_ref().and_then(Within::decode).map(|_| vnode);
                    self.paged(vnode, page, replicas, now);
                }
                Some(Err(refusal)) => self.refused(vnode, (node, refusal), replicas, now),
                None => unanswered.push(vnode),
            }
        }
        // They keep their turn.
        for vnode in unanswered.into_iter().rev() {
            if let Some((slot, source)) =
                self.slots.get_mut(&vnode).zip(self.sources.get_mut(&node))
                && !std::mem::replace(&mut slot.is_queued, true)
            {
                source.queue.push_front(vnode);
            }
        }
        // A key is finished first, so that the source keeps one snapshot for this watch.
        if let Some((vnode, source)) = within.zip(self.sources.get_mut(&node)) {
            source.queue.retain(|queued| *queued != vnode);
            source.queue.push_front(vnode);
        }
    }

    fn paged(&mut self, vnode: VnodeId, page: Page, replicas: Replicas<'_>, now: Millis) {
        let Some(slot) = self.slots.get_mut(&vnode) else { return };
        self.stalls.remove(&vnode);
        let (before, clock) = (slot.seen.clone(), page.clock.clone());
        let missing = before.shown().difference(&page.applied);
        if missing.is_empty() {
            slot.seen.missing_since = None;
        } else if slot.is_overdue(self.wall) || slot.has_lost(&missing, &clock, &replicas(vnode)) {
            self.lost = Some(vnode);
        } else {
            slot.seen.missing_since.get_or_insert(self.wall);
        }
        let mut shown = latest_writes(&page.applied, &clock);
        shown.union_with(&missing);
        let mut is_unfinished = false;
        if slot.is_open {
            is_unfinished = slot.advance(page) || slot.pass.is_some() || slot.rescan.is_some();
        } else {
            (slot.is_open, self.unopened) = (true, self.unopened - 1);
            match self.has_cursor {
                true => shown = before.shown(),
                false => slot.seen.clock = clock.clone(),
            }
        }
        slot.seen.set_shown(&shown);
        self.has_moved |= slot.seen != before;
        if slot.is_rescanning
            && slot.rescan.is_none()
            && slot.seen.next_expiry == before.next_expiry
        {
            let (took, (factor, most)) = (now.0.saturating_sub(self.rescans.0.0), RESCAN_PAUSE);
            self.rescans.1 = now.plus(most.min(took * factor));
        }
        if is_unfinished || slot.seen.initial || slot.seen.clock != clock {
            self.enqueue(vnode);
        }
    }

    fn refused(
        &mut self,
        vnode: VnodeId,
        (node, refusal): (NodeId, Refusal),
        replicas: Replicas<'_>,
        now: Millis,
    ) {
        let Some(slot) = self.slots.get_mut(&vnode) else { return };
        slot.refusals.retain(|(by, ..)| *by != node);
        slot.refusals.push((node, now, refusal));
        // The vnode may stay with this source, whose poll does not report it again.
        self.enqueue(vnode);
        self.choose(vnode, replicas, now);
    }
}

impl Slot {
    /// Moves past a page of a pass or rescan. Returns whether the pass must start again.
    fn advance(&mut self, Page { clock, next, next_expiry, .. }: Page) -> bool {
        if let Some(rescan) = self.rescan.take_if(|_| self.is_rescanning) {
            let next_expiry = earlier(rescan.next_expiry, next_expiry);
            match next {
                Some(from) => self.rescan = Some(Rescan { from, next_expiry }),
                None => self.seen.next_expiry = next_expiry,
            }
            return false;
        }
        self.seen.next_expiry = earlier(self.seen.next_expiry, next_expiry);
        let first = self.pass.take().map_or_else(|| clock.clone(), |(first, _)| first);
        match next {
            // The source has restarted and lost writes.
            _ if !first.is_covered_by(&clock) => return true,
            // The source has put off the first page, so its clock must not become that of the pass.
            Some(next) if next.is_empty() => return true,
            Some(next) => self.pass = Some((first, next)),
            None => (self.seen.clock, self.seen.initial) = (first, false),
        }
        false
    }

    fn is_overdue(&self, wall: Millis) -> bool {
        self.seen.missing_since.is_some_and(|since| wall >= since.plus(MISSING_MS))
    }

    /// Whether some of the writes that the source, with this clock, has not applied are gone.
    fn has_lost(&self, missing: &DotSet, clock: &VnodeClock, replicas: &[NodeId]) -> bool {
        let is_void = missing.actors().any(|(actor, _)| clock.dots().is_closed(actor));
        let mut others = replicas.iter().filter(|node| Some(**node) != self.source);
        let nowhere = others.try_fold(missing.clone(), |left, node| {
            match self.refusals.iter().find(|(by, ..)| by == node) {
                Some((.., Refusal::Behind(theirs))) => Some(left.difference(theirs.dots())),
                _ => None,
            }
        });
        is_void || nowhere.is_some_and(|left| !left.is_empty())
    }

    /// Gives up the writes that the first lagging replica lacks, and returns that replica. They are
    /// delivered again if they reach it.
    fn lower(&mut self) -> Option<NodeId> {
        let at = self.refusals.iter().position(|(.., why)| matches!(why, Refusal::Behind(_)))?;
        let (node, _, Refusal::Behind(theirs)) = self.refusals.remove(at) else { return None };
        let shown = self.seen.shown();
        self.seen.clock = common(&self.seen.clock, &theirs);
        self.seen.set_shown(&shown);
        Some(node)
    }
}

#[cfg(test)]
mod tests;
