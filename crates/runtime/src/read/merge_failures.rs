//! Reports merges that failed at read time, to the client, the log and `doctor`.

use std::collections::BTreeMap;

use meridian_merge::MergeFault;
use meridian_service::{Aspect, Finding, MergeFailure, Severity};
use meridian_types::{Millis, TableName};
use parking_lot::Mutex;

use crate::env::report_merge_failure;

/// The minimum time between two log lines about one function, in milliseconds.
const LOG_EVERY_MS: u64 = 10_000;

/// How long `doctor` reports a table after its last failed merge, in milliseconds.
const REPORTED_FOR_MS: u64 = 300_000;

/// Remembers recent failed merges, and throttles the log lines about them.
#[derive(Default)]
pub(crate) struct MergeFailures {
    /// By function name. Only names from the catalog get here.
    logged: Mutex<BTreeMap<String, Logged>>,
    /// The last failure of each table that has had one lately.
    recent: Mutex<BTreeMap<TableName, Recent>>,
}

struct Recent {
    function: String,
    until: Millis,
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
        let last = Recent { function: function.to_owned(), until: now.plus(REPORTED_FOR_MS) };
        let mut recent = self.recent.lock();
        if recent.insert(table.clone(), last).is_none() {
            recent.retain(|_, it| now < it.until);
        }
    }

    /// One finding for each table on which a merge has failed lately. It has no key and no reason,
    /// which can quote a value, because `doctor` needs no role on the table.
    pub(crate) fn findings(&self, now: Millis) -> Vec<Finding> {
        let finding = |(table, Recent { function, .. }): (&TableName, &Recent)| Finding {
            severity: Severity::Warning,
            aspect: Aspect::Data,
            what: format!("the merge function {function} fails on reads of {table}"),
            help: format!(
                "run `meridian conflicts {table}` for the keys and reasons; this warning clears \
                 five minutes after the last failure"
            ),
        };
        self.recent.lock().iter().filter(|(_, it)| now < it.until).map(finding).collect()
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
    fn a_finding_lasts_from_the_last_failure_and_quotes_no_data() {
        let (failures, table) =
            (MergeFailures::default(), "app.carts".parse::<TableName>().unwrap());
        let fault = MergeFault::Crashed("secret".to_owned());
        for at in [0, 7] {
            failures.report((&table, &b"secret"[..]), "cart", &fault, Millis(at));
        }
        let found = failures.findings(Millis(REPORTED_FOR_MS + 6));
        assert!(found.len() == 1 && !format!("{found:?}").contains("secret"), "{found:?}");
        assert!(failures.findings(Millis(REPORTED_FOR_MS + 7)).is_empty());
    }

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
