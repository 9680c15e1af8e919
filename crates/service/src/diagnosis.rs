//! Problems and remedies, as reported by `meridian doctor`.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::Millis;

/// Asks nodes to report their problems.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Diagnose {
    /// Query only the responding node instead of all nodes.
    pub here: bool,
}

/// The category of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Aspect {
    /// The process.
    Node,
    /// Connectivity to other nodes.
    Cluster,
    /// The integrity, durability and repair of stored data.
    Data,
    /// Latencies, stalls, queues.
    Performance,
    /// Disk and memory.
    Capacity,
}

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// A temporary condition that should resolve itself.
    Notice,
    /// The cluster still works but needs attention.
    Warning,
    /// A node or one of its functions has failed.
    Failure,
}

impl Severity {
    /// The name used in API responses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Notice => "notice",
            Self::Warning => "warning",
            Self::Failure => "failure",
        }
    }
}

/// One problem.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// The severity of a finding.
    pub severity: Severity,
    /// The category of a finding.
    pub aspect: Aspect,
    /// A human-readable description.
    pub what: String,
    /// The suggested remedy; empty if no action is needed.
    pub help: String,
}

/// Information that a node reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeFacts {
    /// The node's Meridian version.
    pub version: String,
    /// The node's wall clock when it responded.
    pub wall: Millis,
}

/// The result of [`Diagnose`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnosis {
    /// The nodes that answered, by name.
    pub nodes: BTreeMap<String, NodeFacts>,
    /// The findings, each with the names of the nodes that report it.
    pub findings: BTreeMap<Finding, BTreeSet<String>>,
}

impl Diagnosis {
    /// Adds a finding of a node.
    pub fn find(&mut self, node: &str, finding: Finding) {
        self.findings.entry(finding).or_default().insert(node.to_owned());
    }

    /// Merges another node's diagnosis into this one.
    pub fn add(&mut self, other: Self) {
        self.nodes.extend(other.nodes);
        for (finding, nodes) in other.findings {
            self.findings.entry(finding).or_default().extend(nodes);
        }
    }

    /// The findings, most severe first.
    pub fn worst_first(&self) -> impl Iterator<Item = (&Finding, &BTreeSet<String>)> {
        self.findings.iter().rev()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_several_nodes_say_is_shown_once_and_the_worst_first() {
        let finding = |severity, what: &str| Finding {
            severity,
            aspect: Aspect::Cluster,
            what: what.to_owned(),
            help: String::new(),
        };
        let mut all = Diagnosis::default();
        all.find("us-1", finding(Severity::Notice, "eu-1 is away"));
        let mut other = Diagnosis::default();
        other.find("us-2", finding(Severity::Notice, "eu-1 is away"));
        other.find("us-2", finding(Severity::Failure, "the disk is full"));
        all.add(other);
        let found: Vec<_> =
            all.worst_first().map(|(found, nodes)| (&*found.what, nodes.len())).collect();
        assert_eq!(found, [("the disk is full", 1), ("eu-1 is away", 2)]);
    }
}
