//! Table headings for measured values. The names themselves are JSON keys and do not change.

/// Names and parts of names, with their headings.
const LABELS: &[(&str, &str)] = &[
    ("compare", "digest requests"),
    ("compared", "digest replies"),
    ("pull", "pull requests"),
    ("page", "pulled pages"),
    ("hint", "hint deliveries"),
    ("holds", "hint probes"),
    ("held", "hint probe replies"),
    ("refused", "refused repair requests"),
    ("all", "anti-entropy total"),
    ("ideal", "differing rows alone"),
    ("before", "before the join"),
    ("while it joins", "during the join"),
    ("after", "after the join"),
    ("median in ms", "median latency (ms)"),
    ("99th percentile in ms", "p99 latency (ms)"),
    ("seconds until all replicas answer all reads", "time until all replicas serve reads (s)"),
    ("writes that replicas lacked at the heal", "missing replica writes when the partition heals"),
    ("hints at the heal", "pending hints when the partition heals"),
    ("seconds from the heal to equal clocks", "time from healing to convergence (s)"),
    ("seconds from the heal to the last hint", "time from healing to the last hint delivery (s)"),
    ("hints at its return", "pending hints at restart"),
    ("seconds to the last hint", "time to the last hint delivery (s)"),
    ("seconds to equal clocks", "time to convergence (s)"),
    ("hints a second", "hints per second"),
    ("bytes a node and minute", "bytes per node per minute"),
    ("seconds between two comparisons of a pair", "comparison interval per replica pair (s)"),
    ("messages a comparison", "messages per comparison"),
    ("bytes a pair and minute", "bytes per replica pair per minute"),
    ("seconds until it has its share", "time to complete the join (s)"),
    ("bytes of the ideal", "bytes sent per byte of differing rows"),
    ("messages of the ideal", "messages per differing row"),
    ("rows looked at", "rows examined"),
];

/// The heading for a name in [`Figure::values`](super::Figure::values).
#[must_use]
pub fn label(name: &str) -> String {
    let heading = |part| LABELS.iter().find(|(known, _)| *known == part).map_or(part, |it| it.1);
    name.split(": ").map(heading).collect::<Vec<_>>().join(": ")
}
