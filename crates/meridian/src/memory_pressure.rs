//! Shrinks the caches, and then holds uploads back, while the process is close to its memory budget.
//!
//! Resident memory includes what no queue counts: connections, repair, merge functions, indexes and
//! the allocator's overhead.

use std::time::Duration;

use meridian_options::StorageOptions;
use meridian_server::{Doors, Pressure};
use meridian_store::Store;
use meridian_telemetry::resident_bytes;

const INTERVAL: Duration = Duration::from_millis(100);
/// The interval while the resident memory is steady and the caches have their full size.
const STEADY_INTERVAL: Duration = Duration::from_millis(300);
/// The caches shrink above the first percentage of the budget, and grow below the second.
const HIGH_PERCENT: u64 = 95;
const LOW_PERCENT: u64 = 90;
/// Without any cache, every read would go to the disk and the queues would grow.
const MIN_CACHE_PERCENT: u64 = 10;
/// With less of their size, the caches cannot make room for a burst.
const SCARCE_PERCENT: u64 = 30;

/// The caches' next percentage of their full size, `caches`.
fn next_percent(percent: u64, resident: u64, budget: u64, caches: u64) -> u64 {
    let excess = resident.saturating_sub(budget / 100 * HIGH_PERCENT);
    // Freed memory leaves the process late, so a step covers only a quarter of the excess.
    let cut = (excess * 25).div_ceil(caches.max(1));
    let growth = u64::from(resident < budget / 100 * LOW_PERCENT);
    (percent + growth).saturating_sub(cut).clamp(MIN_CACHE_PERCENT, 100)
}

/// Never returns.
pub(crate) async fn relieve(store: &Store, doors: &Doors, options: &StorageOptions) {
    let (budget, mut percent) = (options.resident_limit_bytes(), 100);
    let caches = options.row_cache_bytes + options.block_cache_bytes;
    let (mut previous, mut resident) = (0, 0);
    loop {
        let is_steady = percent == 100 && resident == previous;
        tokio::time::sleep(if is_steady { STEADY_INTERVAL } else { INTERVAL }).await;
        previous = std::mem::replace(&mut resident, resident_bytes().unwrap_or(0));
        if resident > budget / 100 * HIGH_PERCENT {
            tokio::task::block_in_place(crate::allocator::release_free_pages);
            resident = resident_bytes().unwrap_or(0);
        }
        let next = next_percent(percent, resident, budget, caches);
        if next != percent {
            tokio::task::block_in_place(|| store.scale_caches(next));
            percent = next;
        }
        doors.report_memory(match percent {
            SCARCE_PERCENT.. => Pressure::Low,
            _ if resident > budget => Pressure::Exceeded,
            _ => Pressure::Scarce,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_caches_take_what_the_rest_of_the_process_leaves() {
        let mut percent = 100;
        for (others, settled) in [(100, 100), (700, 50), (2_000, 10), (700, 40), (100, 100)] {
            for _ in 0..100 {
                percent = next_percent(percent, others + 5 * percent, 1_000, 500);
            }
            assert_eq!(percent, settled, "beside {others} bytes");
        }
    }
}
