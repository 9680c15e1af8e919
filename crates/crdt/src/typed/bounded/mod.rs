//! Bounded counters (`docs/adr/0088-bounded-counters-use-escrow.md`).
//!
//! A counter is one list row. Every write repeats its whole state, and siblings join. The amount
//! above the bound is divided into shares, and a datacenter spends only its own.

mod codec;
mod pool;
mod sharing;

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_types::DcId;
use meridian_types::varint::DecodeError;
use xxhash_rust::xxh3::xxh3_64;

use self::pool::{Account, Pool};
use self::sharing::Claim;
use super::{Mask, Refused, Subkey};
use crate::{Dot, Entry, Row};

const POSITION_BYTES: &[u8] = b"\0B\0\0\0\0\0\0\0\0\0\0\0\0";

/// The list position of a counter's row. It lies before those of streams and lists.
pub const POSITION: Bytes = Bytes::from_static(POSITION_BYTES);

/// Whether this is [`POSITION`].
#[must_use]
pub fn is_position(position: &[u8]) -> bool {
    position == POSITION_BYTES
}

/// The subkey of a counter's row.
#[must_use]
pub const fn subkey() -> Subkey {
    Subkey::of_list(POSITION)
}

/// Why a decrement was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// All shares together are too small.
    SoldOut,
    /// This datacenter's share is too small.
    NoneLeftHere,
}

/// The state of a counter. The default is a counter that does not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counter {
    /// Sorted by id. There are several after concurrent creations.
    pools: Vec<Pool>,
    claim: Option<Claim>,
}

impl Counter {
    /// A counter at its bound, which the write `origin` creates.
    #[must_use]
    pub fn new(origin: Dot, bound: i64) -> Self {
        let mut name = Vec::new();
        origin.encode(&mut name);
        let pool = Pool { id: xxh3_64(&name), origins: vec![origin], bound, totals: Vec::new() };
        Self { pools: vec![pool], claim: None }
    }

    /// A counter outside any cluster, to be restored. `None` if the value is below the bound.
    #[must_use]
    pub fn detached(value: i64, bound: i64) -> Option<Self> {
        let mut pool = Pool { id: 0, origins: Vec::new(), bound, totals: Vec::new() };
        pool.record((Account::BACKUP, DcId(0).into()), value.abs_diff(bound).into());
        (value >= bound).then(|| Self { pools: vec![pool], claim: None })
    }

    /// A new counter with this value and bound, in equal shares. Concurrent restores of a key that
    /// have seen the same deletes create the same pool, so they do not add up.
    #[must_use]
    pub fn restored(&self, origin: Dot, cleared: &Mask, holders: &[DcId]) -> Self {
        self.restored_above(&Self::default(), (cleared.digest(), origin), holders)
    }

    /// As [`Self::restored`], for the part of this counter that expires before `later` does.
    pub(super) fn restored_above(
        &self,
        later: &Self,
        (id, origin): (u64, Dot),
        holders: &[DcId],
    ) -> Self {
        let (bound, mut left) = (self.bound(), self.remaining().saturating_sub(later.remaining()));
        let mut pool = Pool { id, origins: vec![origin], bound, totals: Vec::new() };
        for (served, dc) in holders.iter().enumerate() {
            let share = left.div_ceil((holders.len() - served) as u64);
            pool.record((Account::BACKUP, (*dc).into()), share.into());
            left -= share;
        }
        Self { pools: vec![pool], claim: None }
    }

    /// Joins the entries of a row, without the pools whose creation `is_hidden`.
    ///
    /// The entries' own dots do not count. If a delete hid one datacenter's entry and spared a
    /// concurrent one, the survivor would bring back what the first had spent.
    ///
    /// # Errors
    /// A value is not a counter.
    pub fn of<'e>(
        entries: impl IntoIterator<Item = &'e Entry>,
        is_hidden: impl Fn(Dot) -> bool,
    ) -> Result<Self, DecodeError> {
        let mut joined = Self::default();
        for value in entries.into_iter().filter_map(|entry| entry.value.as_ref()) {
            let mut counter = Self::decode(value)?;
            counter.pools.retain(|pool| !pool.origins.iter().copied().any(&is_hidden));
            if counter.exists() {
                joined.join(counter);
            }
        }
        Ok(joined)
    }

    /// Adds what another state knows.
    pub fn join(&mut self, other: Self) {
        if !self.exists() {
            *self = other;
            return;
        }
        self.claim = self.claim.max(other.claim);
        for pool in other.pools {
            match self.pools.binary_search_by_key(&pool.id, |it| it.id) {
                Ok(at) => self.pools[at].join(pool),
                Err(at) => self.pools.insert(at, pool),
            }
        }
    }

    /// Adds the pools of another state, but keeps this one's claim.
    pub fn keep_pools_of(&mut self, other: Self) {
        self.join(Self { claim: None, ..other });
    }

    /// Whether it has been created, and has neither been deleted nor expired.
    #[must_use]
    pub const fn exists(&self) -> bool {
        !self.pools.is_empty()
    }

    /// The writes that created it.
    pub fn origins(&self) -> impl Iterator<Item = Dot> {
        self.pools.iter().flat_map(|pool| pool.origins.iter().copied())
    }

    /// The bound; the highest, after concurrent creations.
    #[must_use]
    pub fn bound(&self) -> i64 {
        self.pools.iter().map(|pool| pool.bound).max().unwrap_or(0)
    }

    /// The bound plus all shares. Only concurrent increments can make it saturate.
    #[must_use]
    pub fn value(&self) -> i64 {
        self.bound().saturating_add_unsigned(self.remaining())
    }

    fn balance(&self, is_meant: impl Fn(Account) -> bool) -> u64 {
        let sum: i128 = self.pools.iter().map(|pool| pool.balance(&is_meant)).sum();
        sum.max(0).try_into().unwrap_or(u64::MAX)
    }

    /// The sum of all shares.
    #[must_use]
    pub fn remaining(&self) -> u64 {
        self.balance(|account| account.dc().is_some())
    }

    /// How much a datacenter can take.
    #[must_use]
    pub fn share(&self, dc: DcId) -> u64 {
        self.balance(|account| account == dc.into())
    }

    /// The shares that are not empty.
    #[must_use]
    pub fn shares(&self) -> BTreeMap<DcId, u64> {
        let mut shares = BTreeMap::new();
        let totals = self.pools.iter().flat_map(|pool| &pool.totals);
        for dc in totals.filter_map(|((_, to), _)| to.dc()) {
            shares.entry(dc).or_insert_with(|| self.share(dc));
        }
        shares.retain(|_, share| *share > 0);
        shares
    }

    /// Increments an existing counter, and uses the amount to level the shares of `holders`.
    ///
    /// # Errors
    /// The value would overflow.
    pub fn add(&mut self, own: DcId, amount: u64, holders: &[DcId]) -> Result<(), Refused> {
        self.value().checked_add_unsigned(amount).ok_or(Refused::Overflow)?;
        if let Some(pool) = self.pools.first_mut() {
            pool.record((Account::CLIENTS, own.into()), amount.into());
        }
        self.divide(own, amount, holders);
        Ok(())
    }

    /// Decrements the counter out of a datacenter's share.
    ///
    /// # Errors
    /// Nothing was taken.
    pub fn take(&mut self, own: DcId, amount: u64) -> Result<(), Refusal> {
        if amount > self.remaining() {
            return Err(Refusal::SoldOut);
        }
        if amount > self.share(own) {
            return Err(Refusal::NoneLeftHere);
        }
        self.transfer(own, Account::CLIENTS, amount);
        Ok(())
    }

    /// Moves the share of a datacenter that writes no more, and returns it. Concurrent calls move
    /// it once, provided that they name the same heir.
    pub fn reclaim(&mut self, departed: DcId, heir: DcId) -> u64 {
        let share = self.share(departed);
        self.transfer(departed, heir.into(), share);
        share
    }

    /// No pool is overdrawn, because each can be deleted without the others.
    fn transfer(&mut self, from: DcId, to: Account, amount: u64) {
        let (from, mut left) = (Account::from(from), i128::from(amount));
        for pool in &mut self.pools {
            let part = pool.balance(|account| account == from).clamp(0, left);
            pool.record((from, to), part);
            left -= part;
        }
    }
}

/// A counter's row as a reader sees it.
pub(super) fn shown(mask: &Mask, row: &Row) -> Result<Row, DecodeError> {
    let mut entries = Vec::new();
    for entry in row.entries() {
        let counter = Counter::of([entry], |dot| mask.hides(dot))?;
        if counter.exists() {
            entries.push(Entry { value: Some(counter.to_bytes()), ..*entry });
        }
    }
    Ok(Row::new(entries, row.context().clone()))
}
