//! Follows the writes that a client waits for from their source through other datacenters.
//!
//! Writes that a majority of a datacenter has at some time are like writes that it acknowledged
//! then. So a datacenter holds them once it has caught up with any holder as of that time.

use std::collections::BTreeMap;

use meridian_types::{DcId, Millis};

/// The datacenters that have one source's writes to a keyspace, each with a time by which it had them.
#[derive(Debug, Default)]
pub(super) struct Spread(BTreeMap<DcId, Millis>);

/// What one survey says about a keyspace.
pub(super) struct Evidence<'a> {
    /// The datacenters with replicas.
    pub(super) dcs: &'a [DcId],
    /// Up to when the second datacenter has the writes of the first.
    pub(super) complete: &'a dyn Fn(DcId, DcId) -> Option<Millis>,
    /// A time after the last answer.
    pub(super) ended: Millis,
}

impl Spread {
    /// The holders of what `source` acknowledged before `wanted`. One survey must prove every hop,
    /// because a holder may have lost data since the last. Only the times are kept from `self`.
    pub(super) fn next(&self, source: DcId, wanted: Millis, evidence: &Evidence<'_>) -> Self {
        let mut found = BTreeMap::from([(source, wanted)]);
        let mut unvisited = vec![(source, wanted)];
        while let Some((from, since)) = unvisited.pop() {
            for &dc in evidence.dcs {
                if !found.contains_key(&dc) && (evidence.complete)(from, dc) >= Some(since) {
                    let since = self.0.get(&dc).copied().unwrap_or(evidence.ended);
                    found.insert(dc, since);
                    unvisited.push((dc, since));
                }
            }
        }
        Self(found)
    }

    pub(super) fn contains(&self, dc: DcId) -> bool {
        self.0.contains_key(&dc)
    }

    /// Reports from after this time suffice for the next hop.
    pub(super) fn latest(&self) -> Option<Millis> {
        self.0.values().copied().max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DCS: [DcId; 3] = [DcId(0), DcId(1), DcId(2)];

    /// A survey of a chain, with the completeness of its two hops.
    fn survey(before: &Spread, hops: [u64; 2], ended: u64) -> Spread {
        let complete =
            |from: DcId, to: DcId| (to.0 == from.0 + 1).then(|| Millis(hops[usize::from(from.0)]));
        let evidence = Evidence { dcs: &DCS, complete: &complete, ended: Millis(ended) };
        before.next(DCS[0], Millis(10), &evidence)
    }

    #[test]
    fn the_second_hop_counts_only_from_the_end_of_the_first() {
        let first = survey(&Spread::default(), [10, 19], 20);
        assert!(first.contains(DCS[1]) && !first.contains(DCS[2]));
        assert!(!survey(&first, [25, 19], 30).contains(DCS[2]));
        assert!(survey(&first, [25, 20], 30).contains(DCS[2]));
    }

    #[test]
    fn a_relay_that_loses_the_writes_starts_again() {
        let lost = survey(&survey(&Spread::default(), [10, 0], 20), [0, 25], 30);
        assert!(!lost.contains(DCS[2]));
        assert!(!survey(&lost, [35, 35], 40).contains(DCS[2]));
    }
}
