//! Dots that were given out before their deltas exist (rule 14).
//!
//! A node that keeps a write until a replica durably has it (an intent, a logged batch) asks a
//! replica for a dot first, and sends the delta only when the dot is durable beside the write. So
//! however often it sends, and to whomever, the write has one name. The price is a gap in the
//! clock's base until the delta comes; where none comes, the replica asks the keeper, and counts
//! the dot as seen once the keeper has given it up.
//!
//! INVARIANT: in memory only, because the actor ends with the memory: a start after a crash begins
//! a new incarnation, and so does one after a close that found dots reserved.
//!
//! INVARIANT: looked at and changed under the lock of the dot's vnode where a dot is given out, so
//! that no two writes get one dot.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;
use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_types::{KeptAs, KeyspaceId, Millis, NodeId, TableId, Token, VnodeId};
use parking_lot::{Mutex, MutexGuard};

/// Most dots that are reserved at once on a node. A keeper that is refused asks another replica, or
/// again later. The deltas of the largest transaction must fit.
pub(crate) const MAX_RESERVED: usize = 262_144;

/// Vnodes are spread over this many locks, because every led or offered write holds a dot. More
/// would not stay in the CPU's cache.
const STRIPES: usize = 8;

/// Whose write a dot is for. Not by its write id: a keeper may keep a retry as another write, and
/// two deltas of one dot would be one name for two things.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Kept {
    pub(crate) keeper: NodeId,
    pub(crate) kept_as: KeptAs,
    pub(crate) table: TableId,
    pub(crate) token: Token,
}

/// A dot of this node's, by vnode and counter.
pub(crate) type Place = (KeyspaceId, VnodeId, u64);

/// What is known of a reserved dot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reservation {
    pub(crate) kept: Kept,
    /// Who may have come to keep it besides.
    pub(crate) holders: Vec<NodeId>,
    pub(crate) since: Millis,
}

#[derive(Debug, Default)]
struct Book {
    dots: BTreeMap<Place, Reservation>,
    /// Those that may be given out again, to the same write. Not those that a keeper was asked
    /// about: its answer may be about an older call.
    names: BTreeMap<Kept, Place>,
    /// The dots of this node's proposals and offers, which have no keeper to ask.
    held: BTreeSet<Place>,
}

impl Book {
    fn forget_name(&mut self, kept: Kept, place: Place) {
        if self.names.get(&kept) == Some(&place) {
            self.names.remove(&kept);
        }
    }
}

/// The reserved dots of an incarnation.
#[derive(Debug)]
pub(crate) struct Reservations {
    books: Box<[Mutex<Book>]>,
    /// The sizes of all [`Book::dots`] and of all [`Book::held`].
    reserved: AtomicUsize,
    held: AtomicUsize,
}

impl Default for Reservations {
    fn default() -> Self {
        let books = (0..STRIPES).map(|_| Mutex::default()).collect();
        Self { books, reserved: AtomicUsize::new(0), held: AtomicUsize::new(0) }
    }
}

/// Counts one more dot, unless that exceeds the limit.
fn try_count(count: &AtomicUsize) -> bool {
    let has_room = count.fetch_add(1, Ordering::AcqRel) < MAX_RESERVED;
    if !has_room {
        count.fetch_sub(1, Ordering::AcqRel);
    }
    has_room
}

impl Reservations {
    pub(crate) fn is_empty(&self) -> bool {
        self.reserved.load(Ordering::Acquire) == 0 && self.held.load(Ordering::Acquire) == 0
    }

    fn book(&self, vnode: VnodeId) -> MutexGuard<'_, Book> {
        self.books[vnode.0 as usize % STRIPES].lock()
    }

    /// The highest counter that is reserved in a vnode; 0 where none is.
    pub(crate) fn highest(&self, keyspace: KeyspaceId, vnode: VnodeId) -> u64 {
        if self.is_empty() {
            return 0;
        }
        let book = self.book(vnode);
        let all = (keyspace, vnode, 0)..=(keyspace, vnode, u64::MAX);
        let held = book.held.range(all.clone()).next_back();
        let kept = book.dots.range(all).next_back().map(|(place, _)| place);
        kept.max(held).map_or(0, |(.., counter)| *counter)
    }

    /// Holds a counter for a proposal; returns whether there was room.
    pub(crate) fn hold(&self, place: Place) -> bool {
        if !try_count(&self.held) {
            return false;
        }
        let is_new = self.book(place.1).held.insert(place);
        assert!(is_new, "a held dot is never minted again");
        true
    }

    /// The counter that this life gave to a write, if it may be given again.
    pub(crate) fn find(&self, vnode: VnodeId, kept: Kept) -> Option<u64> {
        self.book(vnode).names.get(&kept).map(|(.., counter)| *counter)
    }

    /// Gives a counter out; whether there was room.
    pub(crate) fn insert(&self, place: Place, reservation: Reservation) -> bool {
        if !try_count(&self.reserved) {
            return false;
        }
        let mut book = self.book(place.1);
        book.names.insert(reservation.kept, place);
        let earlier = book.dots.insert(place, reservation);
        assert!(earlier.is_none(), "a reserved dot is never minted again");
        true
    }

    /// Forgets a dot: the clock has it.
    pub(crate) fn remove(&self, place: Place) {
        if self.is_empty() {
            return;
        }
        let mut book = self.book(place.1);
        if book.held.remove(&place) {
            self.held.fetch_sub(1, Ordering::AcqRel);
        }
        if let Some(Reservation { kept, .. }) = book.dots.remove(&place) {
            book.forget_name(kept, place);
            self.reserved.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// The first dots at some places that were reserved `age_ms` ago or longer. They are not given
    /// out again.
    pub(crate) fn ask(
        &self,
        within: impl RangeBounds<Place> + Clone,
        limit: usize,
        age_ms: u64,
        now: Millis,
    ) -> Vec<(Place, Reservation)> {
        if self.is_empty() {
            return Vec::new();
        }
        let is_old = |reserved: &Reservation| now.since(reserved.since) >= age_ms;
        let mut places = Vec::new();
        for book in self.books.iter().map(Mutex::lock) {
            let later = book.dots.range(within.clone());
            places.extend(later.filter(|it| is_old(it.1)).take(limit).map(|it| *it.0));
        }
        places.sort_unstable();
        places.truncate(limit);
        let withdraw = |place: Place| {
            let mut book = self.book(place.1);
            let reserved = book.dots.get(&place).filter(|it| is_old(it))?.clone();
            book.forget_name(reserved.kept, place);
            Some((place, reserved))
        };
        places.into_iter().filter_map(withdraw).collect()
    }
}
