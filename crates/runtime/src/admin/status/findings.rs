//! Derives a node's findings and their remedies from its condition.

use meridian_service::{Aspect, Finding, Severity};
use meridian_vfs::DiskRoom;

use super::{Condition, Lost};
use crate::env::Health;

/// The free share of the disk, in permille, below which the node warns.
const LITTLE_ROOM_PERMILLE: u64 = 100;

/// The share of time that writers are stalled, in permille, above which the node warns.
const STALLED_PERMILLE: u64 = 100;

impl Condition {
    /// All findings; empty for a healthy node.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        let mut found = Vec::new();
        self.look_at_data(&mut found);
        self.look_at_cluster(&mut found);
        self.look_at_load(&mut found);
        found
    }

    fn look_at_data(&self, found: &mut Vec<Finding>) {
        if let Some(failure) = &self.failure {
            let help = if failure.starts_with(Health::DISK_FULL) {
                "free up disk space; the node then accepts writes again by itself"
            } else {
                "check the node's disk and log, then restart the node unless a supervisor does so"
            };
            found.push(finding(Severity::Failure, Aspect::Data, failure.clone(), help));
        }
        if self.hints_dropped > 0 {
            let what = format!(
                "{} hints were dropped because the hint queue was full; anti-entropy will repair \
                 their writes",
                self.hints_dropped
            );
            found.push(finding(Severity::Warning, Aspect::Data, what, ""));
        }
        if self.lost.vnodes > 0 {
            let help = match (self.lost.stuck, self.lost.waits_for.is_empty()) {
                (0, true) => "",
                (0, false) => {
                    "start the nodes that the rebuild is waiting for; if they cannot return, run \
                     `meridian repair accept-loss` on this node to serve reads at the risk of \
                     missing its last writes"
                }
                _ => {
                    "run `meridian repair accept-loss` to accept possible data loss and serve \
                     the remaining data"
                }
            };
            found.push(finding(Severity::Warning, Aspect::Data, rebuilding(&self.lost), help));
        }
        if self.verified.left > 0 {
            let what = format!(
                "{} rows differ between replicas and cannot be repaired automatically",
                self.verified.left
            );
            let help = "list them with `meridian repair verify`, then rewrite or delete their keys";
            found.push(finding(Severity::Warning, Aspect::Data, what, help));
        }
    }

    fn look_at_cluster(&self, found: &mut Vec<Finding>) {
        if self.stopping {
            let what = "the node is shutting down".to_owned();
            found.push(finding(Severity::Failure, Aspect::Node, what, ""));
        }
        if !self.unreachable.is_empty() {
            let what = format!(
                "{} of {} other nodes are unreachable: {}",
                self.unreachable.len(),
                self.others,
                self.unreachable.join(", ")
            );
            let help = "start them or restore the network; hinted handoff and anti-entropy will deliver \
                 the writes that they missed";
            found.push(finding(Severity::Warning, Aspect::Cluster, what, help));
        }
    }

    fn look_at_load(&self, found: &mut Vec<Finding>) {
        let (waiting, limit) = self.in_flight;
        if waiting * 10 > limit * 9 {
            let what = format!(
                "{waiting} requests are waiting for other nodes; new requests are rejected \
                     above {limit}"
            );
            let help = "run `meridian hot` to find the busiest keys";
            found.push(finding(Severity::Warning, Aspect::Performance, what, help));
        }
        if self.stall_permille > STALLED_PERMILLE {
            let what = format!(
                "writes are throttled {} % of the time because compaction is falling behind",
                self.stall_permille / 10
            );
            let help = "reduce the write rate or use faster disks";
            found.push(finding(Severity::Warning, Aspect::Performance, what, help));
        }
        if let Some(DiskRoom { free, all }) = self.disk
            && free.saturating_mul(1_000) < all.saturating_mul(LITTLE_ROOM_PERMILLE)
        {
            let what = format!("low disk space: {} of {} MiB free", free >> 20, all >> 20);
            let help =
                "free up disk space: compaction needs headroom, and writes fail on a full disk";
            found.push(finding(Severity::Warning, Aspect::Capacity, what, help));
        }
    }
}

fn finding(severity: Severity, aspect: Aspect, what: String, help: &str) -> Finding {
    Finding { severity, aspect, what, help: help.to_owned() }
}

/// Describes a running rebuild.
fn rebuilding(lost: &Lost) -> String {
    let mut words =
        format!("rebuilding {} vnodes (reads on this node are restricted)", lost.vnodes);
    if !lost.waits_for.is_empty() {
        words.push_str("; waiting for ");
        words.push_str(&lost.waits_for.join(", "));
    }
    if lost.stuck > 0 {
        words.push_str(&format!("; {} vnodes have no intact replica", lost.stuck));
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room(free_gib: u64) -> Option<DiskRoom> {
        Some(DiskRoom { free: free_gib << 30, all: 1_000 << 30 })
    }

    fn well() -> Condition {
        Condition {
            stopping: false,
            failure: None,
            unreachable: Vec::new(),
            others: 2,
            lost: Lost::default(),
            verified: Default::default(),
            hints: 0,
            hints_dropped: 0,
            in_flight: (90, 100),
            stall_permille: 0,
            disk: room(100),
        }
    }

    /// The finding for a condition with one problem.
    fn of(change: impl FnOnce(&mut Condition)) -> (Severity, Aspect, String) {
        let mut condition = well();
        change(&mut condition);
        let [finding] = &condition.findings()[..] else { panic!("{:?}", condition.findings()) };
        (finding.severity, finding.aspect, format!("{} / {}", finding.what, finding.help))
    }

    #[test]
    fn nothing_is_found_where_all_is_well() {
        assert_eq!(well().findings(), []);
    }

    #[test]
    fn what_is_wrong_is_named_with_what_helps() {
        let stuck = Lost { vnodes: 3, stuck: 2, waits_for: vec!["eu-1".to_owned()] };
        let (severity, aspect, text) = of(|condition| condition.lost = stuck);
        assert_eq!((severity, aspect), (Severity::Warning, Aspect::Data));
        assert!(text.contains("waiting for eu-1") && text.contains("accept-loss"), "{text}");

        let away = Lost { vnodes: 3, stuck: 0, waits_for: vec!["eu-1".to_owned()] };
        let (_, _, text) = of(|condition| condition.lost = away);
        assert!(text.contains("/ start the nodes") && text.contains("accept-loss"), "{text}");

        let (_, aspect, text) = of(|condition| condition.disk = room(99));
        assert_eq!(aspect, Aspect::Capacity);
        assert!(text.contains("101376 of 1024000 MiB"), "{text}");

        let (_, aspect, _) = of(|condition| condition.in_flight = (91, 100));
        assert_eq!(aspect, Aspect::Performance);
        let (_, _, text) = of(|condition| condition.stall_permille = 250);
        assert!(text.contains("25 %"), "{text}");
        let (severity, ..) = of(|condition| condition.failure = Some("the log".to_owned()));
        assert_eq!(severity, Severity::Failure);
        let (_, aspect, text) = of(|condition| condition.unreachable = vec!["eu-2".to_owned()]);
        assert_eq!(aspect, Aspect::Cluster);
        assert!(text.contains("1 of 2 other nodes are unreachable: eu-2"), "{text}");
    }
}
