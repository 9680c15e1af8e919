//! The keys that staged parts hold on this node alone, below the quorum levels.
//!
//! At every level, parts on different keys of a slot may overlap without end, and would starve a
//! transaction that needs several of them. While one waits, its slot is *contended*, and new parts
//! take it whole.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use meridian_command::Transaction;
use meridian_coordinator::leadership::SlotHold;
use meridian_types::{Partitioner, TableId, Token, VnodeId};
use tokio::sync::Semaphore;

use super::footprint::Footprint;
use super::interpreters::Interpreters;
use crate::cluster::TableRef;
use crate::env::{Env, Striped};

/// How long a slot stays contended, in milliseconds. A waiting transaction tries again sooner.
const CONTENDED_MS: u64 = 250;

/// Slots share this many marks of contention.
const MARKS: usize = 1_024;

/// A table, a slot and a key's token; `None` stands for the whole slot.
type HeldKey = (TableId, u128, Option<Token>);

/// The held keys of this node. A transaction on a typed table checks them under its vnode's lock.
pub(crate) struct KeyHolds {
    env: Arc<Env>,
    partitioner: Partitioner,
    interpreters: Arc<Interpreters>,
    /// By vnode.
    keys: Striped<BTreeMap<HeldKey, Release>>,
    contended_until: Vec<AtomicU64>,
    /// The number of holds. It is usually zero, and then no transaction needs the lock.
    count: AtomicUsize,
    abandoned: AtomicU64,
}

/// Signals the end of a hold.
#[derive(Clone, Debug)]
pub(crate) struct Release(Arc<Semaphore>);

impl Release {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(0)))
    }

    pub(crate) fn end(&self) {
        self.0.close();
    }

    pub(crate) async fn wait(&self) {
        // The semaphore has no permits, so this returns when it is closed.
        drop(self.0.acquire().await);
    }
}

/// Holds the keys of one part until it is dropped.
pub(crate) struct Hold {
    holds: Arc<KeyHolds>,
    vnode: VnodeId,
    keys: Vec<HeldKey>,
    release: Release,
    /// Whether the part's deltas may still be applied after the hold has ended.
    pub(crate) is_in_doubt: bool,
}

/// The most that a hold on a key covers. A script can use any key of its slot, whereas a part on
/// another table has one key, so that two parts of a transaction may share a slot.
pub(crate) fn held_unit(table: &TableRef, partitioner: Partitioner, token: Token) -> u128 {
    if table.is_typed() { SlotHold::slot_of(partitioner, token) } else { token.0 }
}

impl KeyHolds {
    pub(super) fn new(
        env: Arc<Env>,
        partitioner: Partitioner,
        interpreters: Arc<Interpreters>,
    ) -> Self {
        let (keys, count, abandoned) = Default::default();
        let contended_until = (0..MARKS).map(|_| AtomicU64::new(0)).collect();
        Self { env, partitioner, interpreters, keys, contended_until, count, abandoned }
    }

    pub(crate) fn footprint(&self, table: TableId, transaction: &Transaction) -> Footprint {
        Footprint::new(self.partitioner, (table, transaction), &self.interpreters)
    }

    /// What a new part must wait for, and then hold.
    pub(crate) fn footprint_of_part(&self, table: &TableRef, part: &Transaction) -> Footprint {
        let (mut footprint, now) = (self.footprint(table.def.id, part), self.env.now().0);
        let is_contended = |token: &Token| self.mark(*token).load(Ordering::Relaxed) > now;
        footprint.has_whole_slots |= table.is_typed() && footprint.tokens.iter().any(is_contended);
        footprint
    }

    /// Marks the slots of which a waiting transaction needs more than one key.
    pub(crate) fn note_waiting(&self, table: &TableRef, transaction: &Transaction) {
        let needed = self.footprint(table.def.id, transaction);
        let until = self.env.now().plus(CONTENDED_MS).0;
        for slot in needed.tokens.chunk_by(|a, b| needed.slot_of(*a) == needed.slot_of(*b)) {
            if needed.has_whole_slots || slot.len() > 1 {
                self.mark(slot[0]).store(until, Ordering::Relaxed);
            }
        }
    }

    fn mark(&self, token: Token) -> &AtomicU64 {
        &self.contended_until[usize::from(token.slot()) % MARKS]
    }

    /// The hold for which a transaction must wait, if any.
    pub(crate) fn blocker(&self, table: &TableRef, transaction: &Transaction) -> Option<Release> {
        if self.count.load(Ordering::Acquire) == 0 {
            return None;
        }
        let footprint = self.footprint(table.def.id, transaction);
        let other = find_conflict(&self.keys.lock(vnode_of(table, &footprint).0), &footprint);
        other.inspect(|_| self.note_waiting(table, transaction))
    }

    /// Holds all keys of a transaction, or returns the hold that is in the way.
    pub(crate) fn hold(
        self: &Arc<Self>,
        table: &TableRef,
        transaction: &Transaction,
    ) -> Result<Hold, Release> {
        let footprint = self.footprint_of_part(table, transaction);
        let vnode = vnode_of(table, &footprint);
        let mut held = self.keys.lock(vnode.0);
        if let Some(other) = find_conflict(&held, &footprint) {
            drop(held);
            self.note_waiting(table, transaction);
            return Err(other);
        }
        let (keys, release) = (Vec::from_iter(held_keys(&footprint)), Release::new());
        held.extend(keys.iter().map(|key| (*key, release.clone())));
        self.count.fetch_add(1, Ordering::Release);
        Ok(Hold { holds: Arc::clone(self), vnode, keys, release, is_in_doubt: false })
    }

    /// The counter lane of staged increments; other increments use lane 0 or 1.
    ///
    /// Each increment of a lane continues the previous one's total. A part that is abandoned in
    /// doubt may be replayed after later increments, so these use a new lane.
    pub(crate) fn lane(&self) -> u64 {
        2 + self.abandoned.load(Ordering::Acquire)
    }
}

/// The planner refuses a transaction whose keys are in several vnodes.
fn vnode_of(table: &TableRef, footprint: &Footprint) -> VnodeId {
    let vnodes = table.keyspace.placement.vnode_count();
    footprint.tokens.first().map_or(VnodeId(0), |token| vnodes.vnode_of(*token))
}

fn held_keys(footprint: &Footprint) -> impl Iterator<Item = HeldKey> {
    footprint.tokens.iter().map(|&token| {
        (footprint.table, footprint.slot_of(token), (!footprint.has_whole_slots).then_some(token))
    })
}

fn find_conflict(held: &BTreeMap<HeldKey, Release>, footprint: &Footprint) -> Option<Release> {
    let conflict = held_keys(footprint).find_map(|key @ (table, slot, token)| match token {
        Some(_) => held.get(&key).or_else(|| held.get(&(table, slot, None))),
        None => held.range(key..=(table, slot, Some(Token(u128::MAX)))).next().map(|it| it.1),
    });
    conflict.cloned()
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.holds.abandoned.fetch_add(self.is_in_doubt.into(), Ordering::Release);
        let mut held = self.holds.keys.lock(self.vnode.0);
        self.keys.iter().for_each(|key| drop(held.remove(key)));
        self.holds.count.fetch_sub(1, Ordering::Release);
        drop(held);
        self.release.end();
    }
}
