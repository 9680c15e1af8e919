//! When and how much datacenters give each other. The bound does not depend on these rules.

use meridian_types::{DcId, Millis};

use super::Counter;
use super::pool::Account;

/// How long the first claim after a decrement lasts.
const CLAIM_MS: u64 = 1_000;
/// Each unused claim doubles that, up to so many times, until a slow client's retry falls into one.
const MAX_DOUBLINGS: u64 = 5;

/// Keeps an amount for a datacenter whose client was refused. Without it, two datacenters could take
/// the last unit from each other forever. Of concurrent claims, the greatest wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim {
    /// The sum of all decrements. Any further one is progress, and ends the claim.
    pub(super) taken: i128,
    /// The number of unused claims before this one.
    pub(super) round: u64,
    pub(super) dc: DcId,
    pub(super) amount: u64,
    pub(super) since: Millis,
}

impl Claim {
    /// A claim from a clock that is far ahead must not last until then.
    fn lasts(&self, now: Millis) -> bool {
        now.0.abs_diff(self.since.0) < CLAIM_MS << self.round.min(MAX_DOUBLINGS)
    }
}

/// What levels two shares, if one is less than half of the other.
const fn surplus(donor: u64, receiver: u64) -> u64 {
    if receiver < donor / 2 { (donor - receiver) / 2 } else { 0 }
}

impl Counter {
    /// Gives away up to `amount`, to raise the other holders to the average share.
    pub(super) fn divide(&mut self, own: DcId, amount: u64, holders: &[DcId]) {
        let others = || holders.iter().copied().filter(|dc| *dc != own);
        let sum = others().fold(self.share(own), |sum, dc| sum.saturating_add(self.share(dc)));
        let average = sum / (others().count() as u64 + 1);
        let mut left = amount.min(self.share(own).saturating_sub(average));
        for dc in others() {
            let gift = average.saturating_sub(self.share(dc)).min(left);
            self.transfer(own, dc.into(), gift);
            left -= gift;
        }
    }

    /// The datacenters that are worth asking. `needed` is a refused amount, or 0.
    pub fn donors(&self, own: DcId, needed: u64) -> impl Iterator<Item = DcId> {
        let have = self.share(own);
        let helps = move |share| needed > have || surplus(share, have) > 0;
        // Most decrements end here.
        let shares = helps(self.remaining().saturating_sub(have)).then(|| self.shares());
        shares.into_iter().flatten().filter(move |it| it.0 != own && helps(it.1)).map(|it| it.0)
    }

    /// Answers the request of another datacenter, and returns the gift. Repeating it gives no more.
    pub fn give(&mut self, (own, to): (DcId, DcId), needed: u64, now: Millis) -> u64 {
        let totals = self.pools.iter().flat_map(|pool| &pool.totals);
        let taken = totals.filter(|((_, to), _)| *to == Account::CLIENTS).map(|it| it.1).sum();
        let unused = self.claim.filter(|claim| claim.taken == taken);
        let current = unused.filter(|claim| claim.lasts(now));
        let reserved = match current {
            Some(claim) if claim.dc == own => claim.amount,
            Some(claim) if claim.dc != to => claim.amount.saturating_sub(self.share(claim.dc)),
            _ => 0,
        };
        let (mine, theirs) = (self.share(own), self.share(to));
        let lacking = if needed <= self.remaining() { needed.saturating_sub(theirs) } else { 0 };
        let gift = surplus(mine, theirs).max(lacking).min(mine.saturating_sub(reserved));
        if gift == 0 || own == to {
            return 0;
        }
        self.transfer(own, to.into(), gift);
        if lacking > 0 && current.is_none() {
            let round = unused.map_or(0, |claim| claim.round.saturating_add(1));
            self.claim = Some(Claim { taken, round, dc: to, amount: needed, since: now });
        }
        gift
    }
}
