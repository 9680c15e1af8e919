//! Limits background read repairs. Without a limit, every read or scan of a stale table would cause
//! writes on other replicas. Anti-entropy repairs the rest.

use meridian_types::Millis;
use parking_lot::Mutex;

/// The sustained rate of background read repairs.
const REPAIRS_A_SECOND: u64 = 64;

/// The burst allowed after an idle period.
const REPAIR_BURST: u64 = 256;

/// A token bucket of repairs.
#[derive(Debug, Default)]
pub(crate) struct RepairBudget(Mutex<Bucket>);

#[derive(Debug, Default)]
struct Bucket {
    /// In thousandths of a repair.
    spent: u64,
    at: Millis,
}

impl RepairBudget {
    /// Whether there is room for one more.
    pub(crate) fn take(&self, now: Millis) -> bool {
        let mut bucket = self.0.lock();
        let refill = now.since(bucket.at).saturating_mul(REPAIRS_A_SECOND);
        (bucket.spent, bucket.at) = (bucket.spent.saturating_sub(refill), bucket.at.max(now));
        let has_room = bucket.spent + 1_000 <= REPAIR_BURST * 1_000;
        bucket.spent += u64::from(has_room) * 1_000;
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_and_then_a_steady_rate() {
        let budget = RepairBudget::default();
        let taken = |now: u64| (0..1_000).filter(|_| budget.take(Millis(now))).count() as u64;
        assert_eq!(taken(1_000), REPAIR_BURST);
        assert_eq!(taken(1_500), REPAIRS_A_SECOND / 2);
        let steady: u64 = (0..10_000).filter(|ms| budget.take(Millis(1_500 + ms))).count() as u64;
        assert!((630..=640).contains(&steady), "{steady}");
        assert_eq!(taken(100_000), REPAIR_BURST);
        // An earlier time does not drain the bucket.
        assert_eq!(taken(90_000), 0);
    }
}
