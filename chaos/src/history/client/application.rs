//! What a run learned about the user's application: its steps, its requests and its data.

use std::collections::BTreeSet;
use std::fmt;

use meridian_types::NodeId;
use serde::{Deserialize, Serialize};

use crate::sim::Micros;

/// The application's part of a history. It is empty if the run had no application.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Application {
    /// The commands that ran, in order.
    pub steps: Vec<Step>,
    /// The requests between setup and verify.
    pub requests: Vec<Exchange>,
    /// What concurrent writes did to its data, by table and kind.
    pub findings: Vec<Findings>,
    /// What the run could not see.
    pub gaps: Vec<Gap>,
}

/// When a command of the application runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Phase {
    /// Before the faults.
    Setup,
    /// During the faults.
    Run,
    /// After convergence.
    Verify,
}

impl Phase {
    /// The name of the check that reports this step.
    #[must_use]
    pub fn check(self) -> &'static str {
        match self {
            Self::Setup => "application-setup",
            Self::Run => "application",
            Self::Verify => "application-verify",
        }
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Setup => "the setup step",
            Self::Run => "the application",
            Self::Verify => "the verify step",
        })
    }
}

/// One command of the application.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Step {
    /// When it ran.
    pub phase: Phase,
    /// The command, as a shell would take it.
    pub command: String,
    /// When it ended. Setup ends at zero.
    pub ended_us: u64,
    /// How it ended.
    pub exit: Exit,
    /// The end of its standard output and standard error.
    pub output: String,
}

impl Step {
    /// A step that has ended.
    #[must_use]
    pub fn new(phase: Phase, command: String, ended: Micros, exit: Exit, output: String) -> Self {
        Self { phase, command, ended_us: ended.0, exit, output }
    }
}

/// How a step ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Exit {
    /// It exited with 0.
    Passed,
    /// It exited with this other status.
    Failed(String),
    /// The runner killed it at its time limit.
    Killed,
    /// The runner killed it because the user interrupted the run.
    Interrupted,
}

/// A request of the application to one node, as the application saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Exchange {
    /// The protocol and the operation, such as `RESP SET`.
    pub operation: &'static str,
    /// The node that it was sent to.
    pub node: NodeId,
    /// When it was sent.
    pub began: Micros,
    /// When the reply arrived or the client gave up.
    pub ended: Micros,
    /// The name of the error, if it failed.
    pub error: Option<&'static str>,
}

/// A way in which concurrent or repeated writes harm an application's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum FindingKind {
    /// Last-write-wins dropped a write that the winner had not seen.
    DiscardedWrites,
    /// A key has several values after convergence.
    UnresolvedSiblings,
    /// The table's merge function fails on a key's values.
    FailedMerges,
    /// Two datacenters both granted a conditional write.
    DoubleGrants,
    /// A key, field or member came back after an acknowledged delete.
    UndoneDeletes,
    /// A write that is not idempotent was sent again after an unknown outcome.
    RepeatedWrites,
    /// Two datacenters both granted the condition of an update, and the table kept both values.
    DoubleGrantedUpdates,
}

impl FindingKind {
    pub(crate) const ALL: [Self; 7] = [
        Self::DiscardedWrites,
        Self::UnresolvedSiblings,
        Self::FailedMerges,
        Self::DoubleGrants,
        Self::UndoneDeletes,
        Self::RepeatedWrites,
        Self::DoubleGrantedUpdates,
    ];

    /// Whether `no KIND`, or `no findings` for `None`, rules it out. The latter accepts updates,
    /// because every correct use of a merge function makes them.
    pub(crate) fn is_ruled_out_by(self, named: Option<Self>) -> bool {
        named.map_or(self != Self::DoubleGrantedUpdates, |named| named == self)
    }

    /// Its name in expectations and reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::DiscardedWrites => "discarded writes",
            Self::UnresolvedSiblings => "unresolved siblings",
            Self::FailedMerges => "failed merges",
            Self::DoubleGrants => "double grants",
            Self::UndoneDeletes => "undone deletes",
            Self::RepeatedWrites => "repeated writes",
            Self::DoubleGrantedUpdates => "double-granted updates",
        }
    }

    pub(crate) fn cause(self) -> &'static str {
        match self {
            Self::DiscardedWrites => {
                "Clients wrote a key without having seen each other's writes, and the table kept \
                 only the latest."
            }
            Self::UnresolvedSiblings => {
                "Clients wrote a key without having seen each other's writes, and nothing merged \
                 the values."
            }
            Self::FailedMerges => "The table's merge function fails on the values of a key.",
            Self::DoubleGrants => {
                "Two datacenters each told a client that the same condition held, because neither \
                 had the other's write yet."
            }
            Self::UndoneDeletes => {
                "A delete was acknowledged, but another datacenter's write that it had not seen \
                 brought the data back."
            }
            Self::RepeatedWrites => {
                "A client did not learn the outcome of an increment or a similar write, and sent \
                 the same write again. If that was a retry, the write may have been applied twice."
            }
            Self::DoubleGrantedUpdates => {
                "Two datacenters both granted the same condition of an update, and the table kept \
                 both values. If the update took a lock or a last item, two clients got it."
            }
        }
    }

    /// What to change in the application.
    #[must_use]
    pub fn remedy(self) -> &'static str {
        match self {
            Self::DiscardedWrites => {
                "If both values matter, keep them in a table with a merge function (policy \
                 `merge:NAME`), or as separate members or fields in a `typed` table. Merging two \
                 totals still loses increments, so count with a `typed` table or the merge rule \
                 `counter`. An increment that is retried without its write id can count twice, and \
                 the Redis protocol has no write ids. If only one write may succeed, as with a \
                 lock or a last item, give each a condition, and use `SERIAL` or one datacenter."
            }
            Self::UnresolvedSiblings => {
                "Give the table a merge function (`meridian table alter --merge`), or merge the \
                 values when you read them and write the result with the context of that read."
            }
            Self::FailedMerges => {
                "Pass these values to `meridian merge run` and correct the function. Unless a \
                 table sets `validate=false`, it refuses the values that its function rejects."
            }
            Self::DoubleGrants => {
                "Make every write of the key at `SERIAL`, which a minority refuses, send them all \
                 to one datacenter, or use a bounded counter for stock."
            }
            Self::UndoneDeletes => {
                "Write and delete each key in one datacenter, or delete at `EACH_QUORUM`, which \
                 fails in a partition instead of missing a write. To revoke something, write a \
                 separate key that says so."
            }
            Self::RepeatedWrites => {
                "Retry only with the same write id and in the same datacenter. The \
                 Redis protocol has no write ids, so turn off your client's retries of such \
                 commands, or add a unique id to a set instead of incrementing a counter."
            }
            Self::DoubleGrantedUpdates => {
                "Change nothing if these values are meant to be merged. If only one of the writes \
                 may succeed, as with a lock or a last item, make every write of the key at \
                 `SERIAL`, send them all to one datacenter, or use a bounded counter for stock. \
                 Only the expectation `no double-granted updates` fails a run on this."
            }
        }
    }
}

/// A way in which damage came about, against which the remedy of its kind does not help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Cause {
    LateWrite,
    OtherType,
}

impl Cause {
    fn remedy(self) -> &'static str {
        match self {
            Self::LateWrite => {
                "A request that timed out can still arrive. Make a late write fail with a \
                 condition on the key's version or with `WATCH`, or retry it with its write id in \
                 the same datacenter before you write the key again. The Redis protocol has no \
                 write ids."
            }
            Self::OtherType => {
                "Use each key and field with one data type, and assign only numbers to a counter."
            }
        }
    }
}

/// The keys of one table that have one kind of finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Findings {
    /// The kind.
    pub kind: FindingKind,
    /// The table, as `keyspace.table`.
    pub table: String,
    /// The number of keys that were found.
    pub keys: u64,
    /// The first of them.
    pub examples: Vec<Finding>,
}

impl Findings {
    const MAX_EXAMPLES: usize = 20;

    pub(crate) fn new(kind: FindingKind, table: &str) -> Self {
        Self { kind, table: table.to_owned(), keys: 0, examples: Vec::new() }
    }

    pub(crate) fn add(&mut self, finding: Finding) {
        // Several searches can find the same key.
        if self.examples.iter().any(|it| it.key_hash == finding.key_hash) {
            return;
        }
        self.keys += 1;
        if self.examples.len() < Self::MAX_EXAMPLES {
            self.examples.push(finding);
        }
    }

    /// What to change in the application, for each of the ways in which the damage came about.
    pub(crate) fn remedy(&self) -> String {
        let mut found = BTreeSet::from_iter(self.examples.iter().map(|it| it.cause));
        found.extend(self.examples.is_empty().then_some(None));
        let text = |cause: Option<Cause>| cause.map_or(self.kind.remedy(), Cause::remedy);
        Vec::from_iter(found.into_iter().map(text)).join(" ")
    }

    /// The kind, the table and the number of keys in one line.
    #[must_use]
    pub fn title(&self) -> String {
        let (Self { kind, table, keys, .. }, plural) =
            (self, if self.keys == 1 { "" } else { "s" });
        format!("{} in {keys} key{plural} of table {table}", kind.name())
    }
}

/// One key with a finding. Its texts are shortened and printable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Finding {
    /// The key, followed by the sort key of an item.
    pub key: String,
    /// Tells apart keys that look the same when shortened. Only the run itself needs that.
    #[serde(skip)]
    pub(crate) key_hash: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<Cause>,
    /// The merge function and its error, the condition that was granted twice, or how the damage came about.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The writes that conflict.
    pub writes: Vec<FoundWrite>,
}

/// One of the writes of a finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct FoundWrite {
    /// `current`, `won`, `discarded`, `sibling`, `granted`, `survived`, `undone`, `first` or `again`.
    pub fate: String,
    /// Where it was written. Empty for a key that has no value any more.
    pub datacenter: String,
    /// When it was written; `None` if that is unknown or was before the run.
    pub at_us: Option<u64>,
    /// The value, or the request if it is an update; `None` for a delete.
    pub value: Option<String>,
    /// What changes from the first write's value to this one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub difference: String,
}

/// Something that the run could not see.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Gap {
    /// The kinds of findings that may be missing.
    pub hides: Vec<FindingKind>,
    /// What was not seen, and why.
    pub text: String,
}

impl Gap {
    /// One search finds double grants and double-granted updates, so it misses them together.
    pub(crate) fn may_hide(&self, kind: FindingKind) -> bool {
        self.hides.contains(&kind)
            || kind == FindingKind::DoubleGrantedUpdates
                && self.hides.contains(&FindingKind::DoubleGrants)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding(key_hash: u64, cause: Option<Cause>) -> Finding {
        Finding { key: "k…".into(), key_hash, cause, reason: String::new(), writes: Vec::new() }
    }

    #[test]
    fn a_key_counts_once_however_it_is_shown() {
        let mut findings = Findings::new(FindingKind::DiscardedWrites, "a.t");
        [1, 2, 1].into_iter().for_each(|hash| findings.add(finding(hash, None)));
        assert_eq!(findings.keys, 2);
    }

    #[test]
    fn a_late_write_has_its_own_remedy() {
        let mut findings = Findings::new(FindingKind::DiscardedWrites, "a.t");
        let remedies = [(1, Some(Cause::LateWrite)), (2, None)].map(|(hash, cause)| {
            findings.add(finding(hash, cause));
            let saved = serde_json::to_string(&findings).unwrap();
            let remedy = serde_json::from_str::<Findings>(&saved).unwrap().remedy();
            ["late write", "merge function"].map(|it| remedy.contains(it))
        });
        assert_eq!(remedies, [[true, false], [true, true]]);
    }
}
