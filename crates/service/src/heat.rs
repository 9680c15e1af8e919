//! Hot vnodes and keys.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_types::VnodeId;

/// Requests the busiest vnodes and keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hot {
    /// The maximum number of vnodes and of keys.
    pub limit: u32,
    /// Query only the responding node instead of all nodes.
    pub here: bool,
}

/// Storage load per second, averaged over the last complete ten-second window. A write counts on
/// every replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    /// Rows that were read.
    pub reads: u64,
    /// Writes that were stored.
    pub writes: u64,
    /// Value bytes. Bytes read are estimated by sampling.
    pub bytes: u64,
    /// Microseconds spent in storage, including disk waits, estimated by sampling.
    pub micros: u64,
}

impl Rates {
    /// Reads and writes.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.reads + self.writes
    }
}

/// A vnode's load on its busiest replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HotVnode {
    /// Its keyspace.
    pub keyspace: String,
    /// The vnode.
    pub vnode: VnodeId,
    /// The replica.
    pub node: String,
    /// The load on that replica.
    pub rates: Rates,
}

/// A key's load on its busiest replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HotKey {
    /// Its table.
    pub table: String,
    /// The key.
    pub key: Bytes,
    /// The replica.
    pub node: String,
    /// Estimated operations per second on that replica.
    pub operations: u64,
}

/// The result of [`Hot`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heat {
    /// The total load of each node, by name.
    pub nodes: BTreeMap<String, Rates>,
    /// The busiest vnodes, in descending order.
    pub vnodes: Vec<HotVnode>,
    /// The busiest keys, in descending order. A key may be missing if it receives less than one in
    /// a few hundred of its node's operations.
    pub keys: Vec<HotKey>,
    /// Nodes that did not answer, by name, and why.
    pub absent: BTreeMap<String, String>,
}

impl Heat {
    /// Merges another node's report, keeping the `limit` busiest vnodes and keys.
    pub fn add(&mut self, other: Self, limit: usize) {
        self.nodes.extend(other.nodes);
        self.absent.extend(other.absent);
        self.vnodes.extend(other.vnodes);
        self.keys.extend(other.keys);
        hottest(
            &mut self.vnodes,
            limit,
            |hot| (hot.keyspace.clone(), hot.vnode),
            |hot| (hot.rates.operations(), hot.rates.bytes),
        );
        hottest(
            &mut self.keys,
            limit,
            |hot| (hot.table.clone(), hot.key.clone()),
            |hot| hot.operations,
        );
    }
}

/// Keeps each thing where it is hottest, and of those the first few.
fn hottest<T, Name: Ord, Degree: Ord>(
    all: &mut Vec<T>,
    limit: usize,
    name: impl Fn(&T) -> Name,
    degree: impl Fn(&T) -> Degree,
) {
    let mut by_name = BTreeMap::new();
    // The last of a name stays: the hottest.
    all.sort_by_key(&degree);
    by_name.extend(all.drain(..).map(|one| (name(&one), one)));
    all.extend(by_name.into_values());
    all.sort_by_key(|one| Reverse(degree(one)));
    all.truncate(limit);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(node: &str, vnodes: &[(u32, u64)], keys: &[(&'static str, u64)]) -> Heat {
        let rates = |reads| Rates { reads, ..Rates::default() };
        let vnode = |&(vnode, reads): &(u32, u64)| HotVnode {
            keyspace: "geo".to_owned(),
            vnode: VnodeId(vnode),
            node: node.to_owned(),
            rates: rates(reads),
        };
        let key = |&(key, operations): &(&'static str, u64)| HotKey {
            table: "geo.cities".to_owned(),
            key: Bytes::from(key),
            node: node.to_owned(),
            operations,
        };
        Heat {
            nodes: BTreeMap::from([(node.to_owned(), rates(100))]),
            vnodes: vnodes.iter().map(vnode).collect(),
            keys: keys.iter().map(key).collect(),
            absent: BTreeMap::new(),
        }
    }

    #[test]
    fn each_is_shown_once_where_it_is_hottest_and_the_coldest_are_left_out() {
        let mut heat = Heat::default();
        heat.add(said("us-1", &[(1, 50), (2, 40), (3, 5)], &[("a", 9), ("b", 1)]), 2);
        heat.add(said("eu-1", &[(1, 60), (3, 45), (4, 1)], &[("a", 7), ("c", 3)]), 2);
        let vnodes: Vec<_> =
            heat.vnodes.iter().map(|hot| (hot.vnode.0, &*hot.node, hot.rates.reads)).collect();
        assert_eq!(vnodes, [(1, "eu-1", 60), (3, "eu-1", 45)]);
        let keys: Vec<_> = heat.keys.iter().map(|hot| (&hot.key[..], &*hot.node)).collect();
        assert_eq!(keys, [(&b"a"[..], "us-1"), (b"c", "eu-1")]);
        assert_eq!(heat.nodes.len(), 2);
    }
}
