//! A first layout, drawn to exact loads.
//!
//! Systematic sampling (Madow 1949): the nodes lie on a line, each as long as what it has still to
//! get, those of a rack side by side. The line is as long as `width` times the vnodes still to be
//! placed, so `width` points at that distance from each other, the first at random, name the
//! replicas of the next vnode. No node is named twice, for none is longer than the distance; one
//! that is exactly as long is always named, so the loads come out exactly; and a rack is named as
//! often as its length divided by the distance, rounded down or up, which is what the rack rule
//! asks. So one pass does it, and nothing is ever repaired.
//!
//! The line is shuffled for every vnode, so that each node shares vnodes with many others: when it
//! fails, they all take a part of its load.

use meridian_base::random::SplitMix64;

use super::fair::{NodeIx, Site};

/// Draws a list for every vnode. `loads` is how many vnodes each node gets.
pub(super) fn draw(site: &Site, loads: &[u64], seed: u64) -> Vec<NodeIx> {
    let mut left = loads.to_vec();
    let mut racks: Vec<Vec<NodeIx>> =
        site.racks().iter().map(|rack| rack.members.clone()).collect();
    let mut rows = Vec::with_capacity(site.vnodes() * site.width());
    if site.width() == 0 {
        return rows;
    }
    let mut dice = SplitMix64::new(seed);
    for distance in (1..=site.vnodes() as u64).rev() {
        dice.shuffle(&mut racks);
        let start = rows.len();
        let mut next_point = dice.scaled_below(distance);
        let mut end = 0;
        for rack in &mut racks {
            dice.shuffle(rack);
            for &node in rack.iter() {
                let left = &mut left[node as usize];
                end += *left;
                if next_point < end {
                    next_point += distance;
                    *left -= 1;
                    rows.push(node);
                }
            }
        }
        debug_assert_eq!(rows.len() - start, site.width(), "the loads fill the lists");
        dice.shuffle(&mut rows[start..]);
    }
    rows
}
