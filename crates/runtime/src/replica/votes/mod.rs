//! This replica's promises and votes on the order of commands (`docs/internals/transactions.md`).

mod unapplied;
mod voter;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_coordinator::leadership::{DotRange, PendingGroup, Term, VnodeAcceptor};
use meridian_crdt::{DotSet, VnodeClock};
use meridian_store::{Store, StoreError};
use meridian_types::{KeyspaceId, VnodeId};
use meridian_wire::replica::{decode_vote_record, encode_vote_record};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

pub(crate) use self::unapplied::{EarlierParts, UnappliedParts};
use self::voter::State;
pub(crate) use self::voter::Voter;
use super::Replica;
use crate::cluster::ClusterView;
use crate::env::{Env, Striped, block_in_place};

/// Vnodes share this many locks.
const STRIPES: usize = 1_024;

/// A vnode of a keyspace.
pub(crate) type Place = (KeyspaceId, VnodeId);

/// The voting state of every vnode.
///
/// Lock order: a stripe is taken before the store's vnode lock, and is held while a transaction is
/// evaluated or a proposal is applied.
pub(crate) struct Votes {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    replica: Arc<Replica>,
    /// Terms are numbered by the clock, so this one covers the promises that a power cut has lost.
    floor: Term,
    stripes: Vec<Mutex<BTreeMap<Place, State>>>,
    /// The vnodes that may have a hold, or a pending vote that no running round will decide.
    unsettled: Striped<BTreeSet<Place>>,
    marked: Notify,
}

impl Votes {
    pub(crate) fn open(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        replica: Arc<Replica>,
    ) -> Result<Self, StoreError> {
        let floor = Term { number: env.wall().0, leader: env.id() };
        let stripes = (0..STRIPES).map(|_| Mutex::default()).collect();
        let (unsettled, marked) = Default::default();
        let votes = Self { env, store, cluster, replica, floor, stripes, unsettled, marked };
        for (keyspace, vnode, record) in votes.store.vote_records()? {
            let stored = votes.decode(vnode, &record)?;
            votes.with((keyspace, vnode), |voter| voter.restore(&stored));
        }
        Ok(votes)
    }

    /// Runs `work` under the vnode's lock. The vnode must exist.
    pub(crate) fn with<T>(&self, place: Place, work: impl FnOnce(&mut Voter<'_>) -> T) -> T {
        let mut stripe = self.lock(place);
        let state =
            stripe.entry(place).or_insert_with(|| State::new(self.floor, self.env.started()));
        work(&mut Voter::new(self, place, state))
    }

    /// Looks at a vnode that has been voted on.
    fn peek<T>(&self, place: Place, look: impl FnOnce(&Voter<'_>) -> T) -> Option<T> {
        self.lock(place).get_mut(&place).map(|state| look(&Voter::new(self, place, state)))
    }

    /// A script may hold the lock for a second, which must not stop this thread's other tasks.
    fn lock(&self, (_, vnode): Place) -> MutexGuard<'_, BTreeMap<Place, State>> {
        let stripe = &self.stripes[vnode.0 as usize % STRIPES];
        let mut locked = stripe.try_lock_for(Duration::from_millis(5));
        if locked.is_none() {
            block_in_place(&mut || locked = Some(stripe.lock()));
        }
        locked.unwrap_or_else(|| stripe.lock())
    }

    /// Whether no proposal or hold may still apply dots that this replica lacks.
    pub(crate) fn is_settled(&self, place: Place) -> bool {
        self.peek(place, |voter| voter.is_settled()).unwrap_or(true)
    }

    /// Whether a proposal or hold may still apply such dots.
    pub(crate) fn awaits(&self, place: Place, is_meant: impl Fn(DotRange) -> bool) -> bool {
        self.peek(place, |voter| voter.open_dots().any(is_meant)).unwrap_or(false)
    }

    /// What a replica that pulls the vnode must [inherit](Self::inherit).
    pub(crate) fn record(&self, place: Place) -> Bytes {
        self.peek(place, |voter| encode_vote_record(voter.acceptor())).unwrap_or_default()
    }

    /// Takes over the promise and vote of a replica whose rows have been pulled.
    pub(crate) fn inherit(&self, place: Place, record: &Bytes) -> Result<(), StoreError> {
        if record.is_empty() {
            return Ok(());
        }
        let other = self.decode(place.1, record)?;
        self.with(place, |voter| voter.inherit(&other))
    }

    /// The dots of a clock that nodes of this datacenter minted, without retired incarnations.
    pub(crate) fn local_dots(&self, clock: &VnodeClock) -> DotSet {
        let mut local = DotSet::default();
        for (actor, counters) in clock.dots().actors() {
            if self.cluster.is_near(actor.node) && !counters.is_empty() {
                local.insert_counters(actor, counters);
            }
        }
        local
    }

    /// Has [`Self::unsettled`] list the vnode until it is settled.
    pub(crate) fn mark(&self, place: Place) {
        if self.unsettled.lock(place.1.0).insert(place) {
            self.marked.notify_one();
        }
    }

    /// Waits until a vnode is marked.
    pub(crate) async fn any_marked(&self) {
        if self.unsettled.each().all(|marked| marked.is_empty()) {
            self.marked.notified().await;
        }
    }

    /// The marked vnodes that are still unsettled, with their votes.
    pub(crate) fn unsettled(&self) -> Vec<(Place, VnodeAcceptor)> {
        let marked = self.unsettled.each().flat_map(|mut it| std::mem::take(&mut *it));
        let marked = BTreeSet::from_iter(marked);
        let look = |place: Place| {
            let view = self.cluster.catalog();
            let is_owner =
                view.keyspace(place.0).is_some_and(|it| it.is_owner(place.1, self.env.id()));
            self.with(place, |voter| {
                if !is_owner {
                    voter.abandon_dots();
                }
                (is_owner && !voter.is_settled()).then(|| (place, voter.acceptor().clone()))
            })
        };
        marked.into_iter().filter_map(look).inspect(|(place, _)| self.mark(*place)).collect()
    }

    /// After a split a record also describes the vnode's siblings, which this leaves out.
    fn decode(&self, vnode: VnodeId, record: &Bytes) -> Result<VnodeAcceptor, StoreError> {
        let mut stored = decode_vote_record(record).map_err(|cause| StoreError::CorruptRecord {
            record: format!("vote of vnode {vnode}"),
            cause: cause.to_string(),
        })?;
        if self.store.splits() == 0 {
            return Ok(stored);
        }
        let narrow = |group: &PendingGroup| {
            let writes = group.writes.iter().filter_map(|(row, delta)| {
                let row = self.store.row_key(&*self.store.table(row.table)?, row.key.clone());
                (row.vnode == vnode).then(|| (row, delta.clone()))
            });
            PendingGroup { writes: writes.collect(), ..group.clone() }
        };
        let vote = &mut stored.vote;
        vote.pending = vote.pending.take().map(|groups| groups.iter().map(narrow).collect());
        let topology = self.cluster.topology();
        vote.state
            .holds
            .retain(|hold| hold.tokens.iter().any(|it| topology.vnode_of(*it) == vnode));
        Ok(stored)
    }
}
