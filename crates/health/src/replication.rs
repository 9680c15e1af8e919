//! Derives live replica counts and available consistency levels from a keyspace's placement.

use std::collections::BTreeMap;

use meridian_types::{ConsistencyLevel, Goods, ReadClass};

use crate::Replication;

/// One replica of a vnode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replica {
    /// The position of its datacenter in the list given to [`replication`].
    pub dc: usize,
    /// Whether it is reachable.
    pub live: bool,
    /// The reads that it serves: all of them, unless it is rebuilding.
    pub reads: Goods,
}

/// Summarises a keyspace for each datacenter, given the replicas of each of its vnodes.
pub fn replication(
    keyspace: &str,
    datacenters: &[&str],
    vnodes: impl Iterator<Item = Vec<Replica>>,
) -> Vec<Replication> {
    // Thousands of vnodes have only a few different combinations of replica states.
    let mut groups = BTreeMap::<Vec<Replica>, usize>::new();
    for mut replicas in vnodes {
        replicas.sort_unstable();
        *groups.entry(replicas).or_default() += 1;
    }
    let summary = |(dc, name): (usize, &&str)| {
        let counts = groups.iter().map(|(replicas, vnodes)| {
            let local = replicas.iter().filter(|replica| replica.dc == dc);
            (local.clone().count(), local.filter(|replica| replica.live).count(), *vnodes)
        });
        let vnodes_where = |holds: fn(usize, usize) -> bool| {
            counts.clone().filter(|(all, live, _)| holds(*all, *live)).map(|it| it.2).sum()
        };
        let (mut available_levels, mut unavailable_levels) = (Vec::new(), Vec::new());
        for level in ConsistencyLevel::EVERY {
            let serves = |it: &Replica| it.live && it.reads.has(ReadClass::of(level));
            if groups.keys().all(|replicas| meets(level, dc, replicas, serves)) {
                available_levels.push(level.name());
            } else if groups.keys().all(|replicas| meets(level, dc, replicas, |_| true)) {
                unavailable_levels.push(level.name());
            }
        }
        Replication {
            keyspace: keyspace.to_owned(),
            datacenter: (*name).to_owned(),
            replication_factor: counts.clone().map(|it| it.0).min().unwrap_or(0),
            live_replicas: counts.clone().map(|it| it.1).min().unwrap_or(0),
            vnodes: vnodes_where(|_, _| true),
            under_replicated_vnodes: vnodes_where(|all, live| live < all),
            vnodes_without_quorum: vnodes_where(|all, live| all > 0 && live <= all / 2),
            available_levels,
            unavailable_levels,
        }
    };
    datacenters.iter().enumerate().map(summary).collect()
}

/// Whether the replicas that serve are enough for a coordinator in datacenter `local`.
fn meets(
    level: ConsistencyLevel,
    local: usize,
    replicas: &[Replica],
    serves: impl Fn(&Replica) -> bool,
) -> bool {
    use ConsistencyLevel as L;
    let serving = replicas.iter().filter(|it| serves(it)).count();
    let serving_in = |dc| replicas.iter().filter(|it| it.dc == dc && serves(it)).count();
    let has_quorum = |dc| serving_in(dc) > replicas.iter().filter(|it| it.dc == dc).count() / 2;
    match level {
        L::Any => true,
        L::One => serving >= 1,
        L::Two => serving >= 2,
        L::Three => serving >= 3,
        L::All => serving == replicas.len(),
        L::Quorum | L::Serial => serving > replicas.len() / 2,
        L::LocalOne => serving_in(local) >= 1,
        L::LocalQuorum | L::LocalSerial => has_quorum(local),
        L::EachQuorum => replicas.iter().all(|it| has_quorum(it.dc)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each text is a vnode: `+` is live, `-` unreachable, `r` rebuilding, and `|` ends a datacenter.
    fn summarise(vnodes: &[&str]) -> Vec<Replication> {
        let replica = |dc, state| {
            let reads = if state == 'r' { Goods::NONE } else { Goods::EVERY };
            Replica { dc, live: state != '-', reads }
        };
        let replicas = |vnode: &&str| {
            let dcs = vnode.split('|').enumerate();
            dcs.flat_map(|(dc, states)| states.chars().map(move |it| replica(dc, it))).collect()
        };
        replication("app", &["us", "eu"], vnodes.iter().map(replicas))
    }

    fn unavailable(vnodes: &[&str]) -> Vec<String> {
        summarise(vnodes).iter().map(|it| it.unavailable_levels.join(" ")).collect()
    }

    #[test]
    fn levels_are_lost_as_replicas_are() {
        assert_eq!(unavailable(&["+++|+++"]), ["", ""]);
        assert_eq!(unavailable(&["+++|++-"]), ["ALL", "ALL"]);
        assert_eq!(
            unavailable(&["+++|+--"]),
            ["EACH_QUORUM ALL", "LOCAL_QUORUM EACH_QUORUM ALL LOCAL_SERIAL"]
        );
        assert_eq!(unavailable(&["+++|---"])[0], "QUORUM EACH_QUORUM ALL SERIAL");
        assert_eq!(summarise(&["+--|---"])[1].available_levels, ["ANY", "ONE"]);
    }

    #[test]
    fn the_worst_vnode_decides() {
        let us = summarise(&["+++|", "+-+|", "-++|", "--+|"]).remove(0);
        assert_eq!((us.replication_factor, us.live_replicas), (3, 1));
        assert_eq!((us.vnodes, us.under_replicated_vnodes, us.vnodes_without_quorum), (4, 3, 1));
        assert_eq!(us.available_levels, ["ANY", "ONE", "LOCAL_ONE"]);
    }

    #[test]
    fn a_level_that_the_replication_factor_rules_out_is_in_neither_list() {
        let [us, eu] = &summarise(&["+|"])[..] else { panic!("two datacenters") };
        assert!(us.unavailable_levels.is_empty() && !us.available_levels.contains(&"TWO"));
        assert!(eu.unavailable_levels.is_empty() && !eu.available_levels.contains(&"LOCAL_ONE"));
        assert_eq!((eu.replication_factor, eu.vnodes_without_quorum), (0, 0));
    }

    #[test]
    fn a_rebuilding_replica_is_live_but_serves_no_reads() {
        let us = summarise(&["++r|"]).remove(0);
        assert_eq!((us.live_replicas, us.under_replicated_vnodes), (3, 0));
        assert_eq!(us.unavailable_levels, ["THREE", "ALL"]);
    }
}
