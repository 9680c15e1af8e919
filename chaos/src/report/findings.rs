//! The findings about the application's data, as rows for people.

use super::seconds;
use crate::history::{Finding, Findings, FoundWrite, History};
use crate::sim::Micros;

/// The keys of a table that a terminal shows.
const KEYS_ON_TERMINAL: usize = 3;

/// The fate, datacenter, time, active faults and value of a write.
pub(super) fn cells(history: &History, write: &FoundWrite) -> [String; 5] {
    let at = write.at_us.map(Micros);
    let time = match at {
        Some(at) => format!("{:.3} s", seconds(at)),
        None if write.datacenter.is_empty() => String::new(),
        None => "before the run".to_owned(),
    };
    let faults = history.faults.iter();
    let active = faults.filter(|fault| at.is_some_and(|at| fault.began <= at && at <= fault.ended));
    let active = Vec::from_iter(active.map(|fault| fault.text.as_str())).join("; ");
    let value = write.value.as_deref().unwrap_or("(deleted)").to_owned();
    [write.fate.clone(), write.datacenter.clone(), time, active, value]
}

/// One table's findings of one kind with their remedy, and at most so many keys.
pub(crate) fn findings_text(history: &History, findings: &Findings, keys: usize) -> String {
    let mut lines = vec![findings.title()];
    for Finding { key, reason, writes, .. } in findings.examples.iter().take(keys) {
        lines.push(format!("  key {key}{}{reason}", if reason.is_empty() { "" } else { ": " }));
        for write in writes {
            let [fate, dc, time, faults, value] = cells(history, write);
            let during = if faults.is_empty() { faults } else { format!("  (during {faults})") };
            lines.push(format!("    {fate:<9}  {dc}  {time:>9}  {value}{during}"));
        }
    }
    let shown = findings.examples.len().min(keys) as u64;
    if let more @ 1.. = findings.keys.saturating_sub(shown) {
        lines.push(format!("  and {more} more"));
    }
    lines.push(format!("  Remedy: {}", findings.remedy()));
    lines.join("\n")
}

/// The findings, and what the run could not see, as paragraphs for a terminal.
#[must_use]
pub fn application_text(history: &History) -> Vec<String> {
    let findings = history.application.findings.iter();
    let findings = findings.map(|it| findings_text(history, it, KEYS_ON_TERMINAL) + "\n");
    let gaps = history.application.gaps.iter().map(|gap| format!("not seen: {}", gap.text));
    findings.chain(gaps).collect()
}
