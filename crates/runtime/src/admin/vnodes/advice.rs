//! Decides whether a split would help, and how far it should go.

use std::collections::BTreeMap;

use meridian_topology::VnodeCount;
use meridian_types::Token;

/// A split is proposed below half of the vnodes per node that a new cluster gets.
const MIN_PER_NODE: u64 = VnodeCount::DEFAULT_PER_NODE as u64 / 2;

/// The size above which a vnode takes too long to move or rebuild.
const MAX_VNODE_BYTES: u64 = 2_000_000_000;

/// A vnode is hot from this many operations per second on one replica, if it also has
/// [`HOT_SHARE`] of that node's operations and [`HOT_FACTOR`] times the average of its vnodes.
const HOT_PER_SECOND: u64 = 50;
const HOT_SHARE: u64 = 10;
const HOT_FACTOR: u64 = 8;

/// A number of vnodes that would solve a problem. It may exceed what a split can produce.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Advice {
    pub(super) vnodes: u64,
    pub(super) reason: String,
}

/// The load of one vnode on one replica.
pub(super) struct VnodeHeat {
    /// Its name in messages.
    pub(super) name: String,
    pub(super) per_second: u64,
    /// The operations per second of its busiest keys.
    pub(super) keys: Vec<(Token, u64)>,
}

pub(super) fn for_nodes(vnodes: u64, datacenter: &str, nodes: u64) -> Option<Advice> {
    let each = vnodes.checked_div(nodes).filter(|each| *each < MIN_PER_NODE)?;
    Some(Advice {
        vnodes: (nodes * u64::from(VnodeCount::DEFAULT_PER_NODE)).next_power_of_two(),
        reason: format!("datacenter {datacenter} has only {each} vnodes per node"),
    })
}

/// Keys are hashed, so the vnodes of a keyspace have about the same size.
pub(super) fn for_size(vnodes: u64, keyspace: &str, vnode_bytes: u64) -> Option<Advice> {
    (vnode_bytes > MAX_VNODE_BYTES).then(|| Advice {
        vnodes: vnodes.saturating_mul(vnode_bytes.div_ceil(MAX_VNODE_BYTES).next_power_of_two()),
        reason: format!("a vnode of keyspace {keyspace} holds {} MB", vnode_bytes / 1_000_000),
    })
}

/// `total` is the node's operations per second, and `held` the number of its vnodes in the keyspace.
pub(super) fn for_heat(vnodes: u64, hot: &VnodeHeat, total: u64, held: u64) -> Option<Advice> {
    let VnodeHeat { name, per_second, keys } = hot;
    let is_hot = *per_second >= HOT_PER_SECOND
        && per_second * HOT_SHARE >= total
        && per_second * held >= HOT_FACTOR * total;
    // No split separates the keys of one hash slot.
    let mut slots = BTreeMap::<u16, u64>::new();
    for (token, operations) in keys {
        *slots.entry(token.slot()).or_default() += operations;
    }
    let mut slots = Vec::from_iter(slots.into_iter().map(|(slot, operations)| (operations, slot)));
    slots.sort_unstable_by(|one, other| other.cmp(one));
    if !is_hot || slots.first().is_some_and(|(busiest, _)| busiest * 4 > per_second * 3) {
        return None;
    }
    // The two busiest slots part at the highest bit in which they differ.
    let separating = match slots[..] {
        [(_, one), (_, other), ..] => VnodeCount::MAX_AFTER_SPLIT >> (one ^ other).ilog2(),
        _ => 0,
    };
    Some(Advice {
        vnodes: u64::from(separating).max(2 * vnodes),
        reason: format!("{name} is hot from several keys: {per_second} operations per second"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposed(advice: Option<Advice>) -> Option<u64> {
        advice.map(|advice| advice.vnodes)
    }

    #[test]
    fn few_or_large_vnodes_are_split() {
        assert_eq!(proposed(for_nodes(256, "us", 2)), None);
        assert_eq!(proposed(for_nodes(256, "us", 3)), Some(1_024));
        assert_eq!(proposed(for_size(256, "app", 2_000_000_000)), None);
        assert_eq!(proposed(for_size(256, "app", 2_000_000_001)), Some(512));
        assert_eq!(proposed(for_size(256, "app", 9_000_000_000)), Some(2_048));
    }

    #[test]
    fn a_hot_vnode_is_split_until_its_busiest_keys_part() {
        let advise = |per_second, keys: &[(u16, u64)]| {
            let keys = keys.iter().map(|(slot, load)| (Token::of_slot(*slot), *load)).collect();
            let hot = VnodeHeat { name: String::new(), per_second, keys };
            proposed(for_heat(256, &hot, 2_000, 256))
        };
        assert_eq!(advise(1_000, &[(0, 500), (32, 500)]), Some(512));
        assert_eq!(advise(1_000, &[(0, 500), (8, 400), (32, 100)]), Some(2_048));
        assert_eq!(advise(1_000, &[]), Some(512), "many keys, none of them busy");
        assert_eq!(advise(1_000, &[(0, 900), (32, 100)]), None, "one key");
        assert_eq!(advise(1_000, &[(7, 500), (7, 500)]), None, "one hash slot");
        assert_eq!(advise(100, &[(0, 50), (32, 50)]), None, "a small share of the node's load");
    }
}
