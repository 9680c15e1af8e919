//! Reports merges that failed at read time, to the client and to the log.

use std::collections::BTreeMap;

use meridian_merge::MergeFault;
use meridian_service::MergeFailure;
use meridian_types::{Millis, TableName};
use parking_lot::Mutex;

use crate::env::report_merge_failure;

/// The minimum time between two log lines about one function, in milliseconds.
const LOG_EVERY_MS: u64 = 10_000;

/// Throttles the log lines about failed merges.
#[derive(Default)]
pub(crate) struct MergeFailures {
    /// By function name. Only names from the catalog get here.
    logged: Mutex<BTreeMap<String, Logged>>,
}

#[derive(Default)]
struct Logged {
    quiet_until: Millis,
    suppressed: u64,
}

impl MergeFailures {
    pub(super) fn report(
        &self,
        (table, key): (&TableName, &[u8]),
        function: &str,
        fault: &MergeFault,
        now: Millis,
    ) {
        let failure = MergeFailure::new(function, key, &fault.to_string());
        if let Some(suppressed) = self.admit(function, now) {
            tracing::warn!(
                %table, function, reason = failure.reason, suppressed,
                "the merge function failed on a read; the siblings stay stored"
            );
        }
        report_merge_failure(failure);
    }

    /// If a line is due, the number of failures since the previous line.
    fn admit(&self, function: &str, now: Millis) -> Option<u64> {
        let mut logged = self.logged.lock();
        let logged = logged.entry(function.to_owned()).or_default();
        if now < logged.quiet_until {
            logged.suppressed += 1;
            return None;
        }
        logged.quiet_until = now.plus(LOG_EVERY_MS);
        Some(std::mem::take(&mut logged.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_function_gets_one_line_per_interval_with_the_number_it_skipped() {
        let failures = MergeFailures::default();
        assert_eq!(failures.admit("cart", Millis(5)), Some(0));
        assert_eq!(failures.admit("cart", Millis(6)), None);
        assert_eq!(failures.admit("tags", Millis(6)), Some(0));
        assert_eq!(failures.admit("cart", Millis(LOG_EVERY_MS + 4)), None);
        assert_eq!(failures.admit("cart", Millis(LOG_EVERY_MS + 5)), Some(2));
    }
}
