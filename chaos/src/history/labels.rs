//! The names under which the user knows the nodes, datacenters and tables of a run.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_crdt::Dot;
use meridian_types::{ConflictPolicy, DcId, NodeId, TableId};

use super::{History, Key, KeyRow};
use crate::scenario::{Merge, Scenario, TableSpec};
use crate::sim::Micros;

/// The most characters of a user's text in a message.
const MAX_CHARS: usize = 80;

/// Names for messages. Something that has no name is shown by its number.
#[derive(Clone, Debug, Default)]
pub struct Labels {
    nodes: BTreeMap<NodeId, String>,
    dcs: BTreeMap<DcId, String>,
    tables: BTreeMap<TableId, TableLabel>,
}

#[derive(Clone, Debug)]
struct TableLabel {
    /// The name, and how concurrent writes merge.
    text: String,
    merge: Option<Arc<Merge>>,
}

impl TableLabel {
    fn new(name: &str, policy: ConflictPolicy, spec: Option<&TableSpec>) -> Self {
        let own = spec.and_then(|it| it.merge.as_ref());
        let how = match own {
            Some(merge) => format!("merge function {}", printable(&merge.function)),
            None if spec.is_some_and(|it| it.merges) => "merge function union-json".to_owned(),
            None => policy.name().to_owned(),
        };
        let text = format!("table {} ({how})", printable(name));
        Self { text, merge: own.and_then(|it| it.loaded.clone()) }
    }
}

impl Labels {
    /// The names of a scenario whose tables have these ids.
    pub(crate) fn of_scenario<'a>(
        scenario: &Scenario,
        tables: impl Iterator<Item = (TableId, &'a TableSpec)>,
    ) -> Self {
        let topology = scenario.shape.topology();
        let label = |spec: &TableSpec| TableLabel::new(&spec.name, spec.policy, Some(spec));
        Self {
            nodes: topology.nodes().iter().map(|it| (it.id, it.name.clone())).collect(),
            dcs: topology.dcs().iter().map(|it| (it.id, it.name.clone())).collect(),
            tables: tables.map(|(id, spec)| (id, label(spec))).collect(),
        }
    }

    /// The names of a history. Only its scenario knows the merge functions and their samples.
    pub(crate) fn of_history(history: &History, scenario: Option<&Scenario>) -> Self {
        let tables = history.tables.iter().map(|(id, (name, facts))| {
            let spec = scenario.and_then(|it| it.tables.iter().find(|spec| spec.name == *name));
            (*id, TableLabel::new(name, facts.policy, spec))
        });
        Self {
            nodes: history.nodes.iter().map(|(id, (name, _))| (*id, printable(name))).collect(),
            dcs: history.dcs.iter().map(|(id, name)| (*id, printable(name))).collect(),
            tables: tables.collect(),
        }
    }

    pub(crate) fn node(&self, node: NodeId) -> String {
        self.nodes.get(&node).cloned().unwrap_or_else(|| format!("node {node}"))
    }

    pub(crate) fn nodes<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
        Vec::from_iter(nodes.into_iter().map(|node| self.node(*node))).join(", ")
    }

    pub(crate) fn dc(&self, dc: DcId) -> String {
        self.dcs.get(&dc).cloned().unwrap_or_else(|| format!("datacenter {dc}"))
    }

    /// Such as `table carts (merge function cart.js)`.
    pub(crate) fn table(&self, table: TableId) -> String {
        self.tables.get(&table).map_or_else(|| format!("table {table}"), |it| it.text.clone())
    }

    /// The table, the key, and the element if the row is one.
    pub(crate) fn key(&self, key: Key) -> String {
        let (table, name) = (self.table(key.table), key.to_bytes());
        let text = format!("{table}, key {}", name.escape_ascii());
        match key.row {
            KeyRow::Only | KeyRow::Head => text,
            KeyRow::Element(number) => format!("{text}, element e{number} ({:?})", key.kind()),
        }
    }

    /// A dot without the hash of its incarnation.
    pub(crate) fn dot(&self, dot: Dot) -> String {
        format!("version {} of {}", dot.counter, self.node(dot.actor.node))
    }

    pub(super) fn merge(&self, table: TableId) -> Option<&Merge> {
        self.tables.get(&table)?.merge.as_deref()
    }
}

/// A time in a run, such as `3.998313s`.
pub(crate) fn moment(at: Micros) -> String {
    format!("{}.{:06}s", at.0 / 1_000_000, at.0 % 1_000_000)
}

/// A user's text on one short line, without control characters.
pub(super) fn printable(text: &str) -> String {
    let mut letters = text.chars();
    let shown = String::from_iter(letters.by_ref().take(MAX_CHARS).map(escaped));
    if letters.next().is_some() { shown + "..." } else { shown }
}

/// A character of a user's text, as it is safe on a terminal. Quotes stay, so JSON stays readable.
pub(crate) fn escaped(letter: char) -> String {
    match letter {
        '"' | '\'' | '\\' => letter.to_string(),
        _ => letter.escape_debug().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_users_text_stays_on_one_short_line() {
        assert_eq!(printable("{\"é\":1}\n\x1b"), r#"{"é":1}\n\u{1b}"#);
        assert_eq!(printable(&"é".repeat(500)), "é".repeat(MAX_CHARS) + "...");
    }
}
