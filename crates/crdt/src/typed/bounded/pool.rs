//! The ledger of one creation of a bounded counter.

use meridian_types::DcId;

use crate::Dot;

/// One side of a transfer. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Account(pub(super) u32);

impl Account {
    /// Increments come from here, and decrements go here.
    pub(super) const CLIENTS: Self = Self(0);
    /// A restored amount comes from here.
    pub(super) const BACKUP: Self = Self(1);

    pub(super) fn dc(self) -> Option<DcId> {
        self.0.checked_sub(2)?.try_into().ok().map(DcId)
    }
}

impl From<DcId> for Account {
    fn from(dc: DcId) -> Self {
        Self(u32::from(dc.0) + 2)
    }
}

/// The source and the destination of transfers.
pub(super) type Route = (Account, Account);

/// INVARIANT: a total only grows, and only a datacenter raises the totals that leave it. Its balance
/// is therefore never lower than it appears there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pool {
    pub(super) id: u64,
    /// The write that created it, or the concurrent restores that did. Sorted.
    pub(super) origins: Vec<Dot>,
    pub(super) bound: i64,
    /// Everything that was ever transferred, sorted by route.
    pub(super) totals: Vec<(Route, i128)>,
}

impl Pool {
    /// What the accounts have received and not passed on.
    pub(super) fn balance(&self, is_meant: impl Fn(Account) -> bool) -> i128 {
        let signed = |&((from, to), total): &(Route, i128)| match (is_meant(from), is_meant(to)) {
            (false, true) => total,
            (true, false) => -total,
            _ => 0,
        };
        self.totals.iter().map(signed).sum()
    }

    pub(super) fn record(&mut self, route: Route, amount: i128) {
        if amount > 0 {
            *self.total(route) += amount;
        }
    }

    fn total(&mut self, route: Route) -> &mut i128 {
        let at = self.totals.binary_search_by_key(&route, |it| it.0).unwrap_or_else(|at| {
            self.totals.insert(at, (route, 0));
            at
        });
        &mut self.totals[at].1
    }

    pub(super) fn join(&mut self, other: Self) {
        self.origins.extend(other.origins);
        self.origins.sort_unstable();
        self.origins.dedup();
        self.bound = self.bound.max(other.bound);
        for (route, theirs) in other.totals {
            let total = self.total(route);
            *total = theirs.max(*total);
        }
    }
}
