//! The reported lag is never too small.
//!
//! Property (`docs/regions.md`): once a node of B has said that B is complete for A up to a time, each
//! `LOCAL_QUORUM` read in B shows what a local quorum of A acknowledged before then, or what replaced it.
//!
//! Excused: as in `regular`.

use std::collections::BTreeMap;

use meridian_types::{ConsistencyLevel as Level, DcId, NodeId};

use super::reads::{Reads, miss};
use super::{Invariant, Report, Violation};
use crate::history::{Final, Observation, Oracle, What, moment};
use crate::sim::Micros;

const NAME: &str = "completeness";

#[derive(Clone, Debug)]
struct Claim {
    at: Micros,
    node: NodeId,
    source: DcId,
    until: Micros,
}

/// Judges reads by the claims that preceded them.
#[derive(Clone, Debug, Default)]
pub(super) struct Completeness {
    reads: Reads,
    claims: Vec<Claim>,
}

impl Completeness {
    /// For each source, the furthest claim in a datacenter before a time.
    fn claimed(&self, oracle: &Oracle, dc: DcId, before: Micros) -> BTreeMap<DcId, &Claim> {
        let earlier = self.claims.iter().take_while(|it| it.at < before);
        let mut furthest: BTreeMap<DcId, &Claim> = BTreeMap::new();
        for claim in earlier.filter(|it| oracle.setting().nodes.get(&it.node) == Some(&dc)) {
            if furthest.get(&claim.source).is_none_or(|known| known.until < claim.until) {
                furthest.insert(claim.source, claim);
            }
        }
        furthest
    }
}

impl Invariant for Completeness {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, observation: &Observation) {
        self.reads.observe(observation);
        if let What::Complete { node, source, until } = observation.what {
            self.claims.push(Claim { at: observation.at, node, source, until });
        }
    }

    fn finish(&mut self, oracle: &Oracle, _: &Final) -> Result<Report, Violation> {
        let mut report = Report::default();
        for read in self.reads.done().iter().filter(|it| it.level == Level::LocalQuorum) {
            let claimed = self.claimed(oracle, read.dc, read.invoked);
            for write in oracle.changes_of(read.key) {
                let Some((ack, at, stamp)) = write.acked() else { continue };
                let has_quorum = matches!(
                    ack.level,
                    Level::LocalQuorum | Level::LocalSerial | Level::EachQuorum | Level::All
                );
                let Some(claim) = claimed.get(&ack.dc).filter(|it| has_quorum && at < it.until)
                else {
                    continue;
                };
                if let Some(why) = miss(oracle, read, (write, stamp), &mut report) {
                    return Err(Violation {
                        invariant: NAME,
                        property: "a datacenter has the writes that are older than its lag",
                        key: Some(read.key),
                        writes: vec![write.name],
                        at: read.returned,
                        what: format!(
                            "{} claimed all writes up to {} at {}, but {why}",
                            oracle.labels().node(claim.node),
                            moment(claim.until),
                            moment(claim.at)
                        ),
                    });
                }
            }
        }
        Ok(report)
    }
}
