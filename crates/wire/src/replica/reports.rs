//! Clock reports and coverage.

use meridian_crdt::{Moment, decode_dot_sets, encode_dot_sets};
use meridian_repair::message::{AskCoverage, AskReport, ClockReport, NodeCoverage};
use meridian_repair::{ClockChanges, Coverage, Premise, Reached};
use meridian_types::{DcId, Incarnation, KeyspaceId, Millis, NodeId, VnodeId};
use prost::Message;

use super::WireFault;
use super::repair::{standings_of, unsound_of};
use crate::v1;

fn invalid(why: impl std::fmt::Display) -> WireFault {
    WireFault::Invalid { field: "clock report", why: why.to_string() }
}

fn dc_of(number: u32) -> Result<DcId, WireFault> {
    u16::try_from(number).map(DcId).map_err(invalid)
}

/// For each vnode of an ascending list, the number of vnodes that were skipped before it.
fn skips_of(vnodes: impl Iterator<Item = VnodeId>) -> Vec<u32> {
    let skip = |next: &mut u32, it: VnodeId| {
        it.0.checked_sub(std::mem::replace(next, it.0.saturating_add(1)))
    };
    vnodes.scan(0, skip).collect()
}

fn vnodes_of(skips: Vec<u32>) -> Result<Vec<VnodeId>, WireFault> {
    let mut next = 0_u64;
    let vnode = |skip: u32| {
        next += u64::from(skip) + 1;
        u32::try_from(next - 1).map(VnodeId).map_err(invalid)
    };
    skips.into_iter().map(vnode).collect()
}

impl From<&AskReport> for v1::AskReport {
    fn from(AskReport { keyspace, since, gaps, behind, behind_ms, unsound }: &AskReport) -> Self {
        Self {
            keyspace: keyspace.0,
            since: *since,
            gaps: *gaps,
            behind: *behind,
            behind_ms: *behind_ms,
            unsound: unsound_of(unsound),
        }
    }
}

impl TryFrom<v1::AskReport> for AskReport {
    type Error = WireFault;

    fn try_from(
        v1::AskReport { keyspace, since, gaps, behind, behind_ms, unsound }: v1::AskReport,
    ) -> Result<Self, WireFault> {
        Ok(Self {
            keyspace: KeyspaceId(keyspace),
            since,
            gaps,
            behind,
            behind_ms,
            unsound: standings_of(unsound)?,
        })
    }
}

impl From<&ClockReport> for v1::ClockReport {
    fn from(ClockReport { changes, unsound, keyspaces, moment }: &ClockReport) -> Self {
        Self {
            cursor: changes.cursor,
            full: changes.is_full,
            skips: skips_of(changes.vnodes.iter().map(|it| it.0)),
            quorums: changes.vnodes.iter().map(|it| it.1).collect(),
            dots: encode_dot_sets(&Vec::from_iter(changes.vnodes.iter().map(|it| &it.2))).into(),
            unsound: unsound_of(unsound),
            keyspaces: *keyspaces,
            process: moment.process,
            time: moment.time.0,
        }
    }
}

impl TryFrom<v1::ClockReport> for ClockReport {
    type Error = WireFault;

    fn try_from(report: v1::ClockReport) -> Result<Self, WireFault> {
        if report.quorums.len() != report.skips.len() {
            return Err(invalid("each vnode needs one quorum"));
        }
        let dots = decode_dot_sets(&report.dots, report.skips.len()).map_err(invalid)?;
        let vnodes = vnodes_of(report.skips)?.into_iter().zip(report.quorums).zip(dots);
        let vnodes = vnodes.map(|((vnode, quorum), dots)| (vnode, quorum, dots)).collect();
        Ok(Self {
            changes: ClockChanges { cursor: report.cursor, is_full: report.full, vnodes },
            unsound: standings_of(report.unsound)?,
            keyspaces: report.keyspaces,
            moment: Moment { process: report.process, time: Millis(report.time) },
        })
    }
}

impl From<&AskCoverage> for v1::AskCoverage {
    fn from(AskCoverage { keyspace, sources, needs_all, max_age_ms }: &AskCoverage) -> Self {
        Self {
            keyspace: keyspace.map(|it| it.0),
            sources: sources.iter().map(|dc| dc.0.into()).collect(),
            needs_all: *needs_all,
            max_age_ms: *max_age_ms,
        }
    }
}

impl TryFrom<v1::AskCoverage> for AskCoverage {
    type Error = WireFault;

    fn try_from(
        v1::AskCoverage { keyspace, sources, needs_all, max_age_ms }: v1::AskCoverage,
    ) -> Result<Self, WireFault> {
        let sources = sources.into_iter().map(dc_of).collect::<Result<_, _>>()?;
        Ok(Self { keyspace: keyspace.map(KeyspaceId), sources, needs_all, max_age_ms })
    }
}

impl From<&NodeCoverage> for v1::NodeCoverage {
    fn from(NodeCoverage { keyspaces, moment, parts, reached }: &NodeCoverage) -> Self {
        let parts = parts.iter().map(|(keyspace, layout, source, coverage)| v1::Coverage {
            keyspace: keyspace.0,
            layout: *layout,
            source: source.0.into(),
            until: coverage.until.0,
            excluded_skips: skips_of(coverage.excluded.iter().copied()),
        });
        Self {
            keyspaces: *keyspaces,
            process: moment.process,
            time: moment.time.0,
            parts: parts.collect(),
            reached: reached.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::NodeCoverage> for NodeCoverage {
    type Error = WireFault;

    fn try_from(
        v1::NodeCoverage { keyspaces, process, time, parts, reached }: v1::NodeCoverage,
    ) -> Result<Self, WireFault> {
        let part = |it: v1::Coverage| {
            let coverage =
                Coverage { until: Millis(it.until), excluded: vnodes_of(it.excluded_skips)? };
            Ok((KeyspaceId(it.keyspace), it.layout, dc_of(it.source)?, coverage))
        };
        let parts = parts.into_iter().map(part).collect::<Result<_, WireFault>>()?;
        let reached = reached.into_iter().map(Reached::try_from).collect::<Result<_, _>>()?;
        Ok(Self { keyspaces, moment: Moment { process, time: Millis(time) }, parts, reached })
    }
}

impl From<&Reached> for v1::Reached {
    fn from(Reached { source, premise, runs }: &Reached) -> Self {
        let incarnations = premise.incarnations.iter().map(|(node, incarnation)| {
            v1::ReachedIncarnation { node: node.0, incarnation: incarnation.0 }
        });
        let runs = runs.iter().map(|(&(node, process), time)| v1::ReachedRun {
            node: node.0,
            process,
            time: time.0,
        });
        Self {
            source: source.0.into(),
            unshared: premise.unshared.iter().map(|it| it.0).collect(),
            incarnations: incarnations.collect(),
            runs: runs.collect(),
        }
    }
}

impl TryFrom<v1::Reached> for Reached {
    type Error = WireFault;

    fn try_from(
        v1::Reached { source, unshared, incarnations, runs }: v1::Reached,
    ) -> Result<Self, WireFault> {
        let incarnations =
            incarnations.into_iter().map(|it| (NodeId(it.node), Incarnation(it.incarnation)));
        let unshared = unshared.into_iter().map(KeyspaceId).collect();
        let runs = runs.into_iter().map(|it| ((NodeId(it.node), it.process), Millis(it.time)));
        Ok(Self {
            source: dc_of(source)?,
            premise: Premise { unshared, incarnations: incarnations.collect() },
            runs: runs.collect(),
        })
    }
}

/// The record in which a node stores the positions that its datacenter has reached.
#[must_use]
pub fn encode_reached(reached: &[Reached]) -> Vec<u8> {
    v1::ReachedRecord { sources: reached.iter().map(Into::into).collect() }.encode_to_vec()
}

/// Decodes the result of [`encode_reached`].
///
/// # Errors
/// The record is malformed.
pub fn decode_reached(record: &[u8]) -> Result<Vec<Reached>, WireFault> {
    let record = v1::ReachedRecord::decode(record).map_err(invalid)?;
    record.sources.into_iter().map(Reached::try_from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_reached_positions_has_a_fixed_encoding() {
        let incarnations = [(NodeId(3), Incarnation(4))].into();
        let premise = Premise { unshared: [KeyspaceId(2)].into(), incarnations };
        let reached =
            [Reached { source: DcId(1), premise, runs: [((NodeId(5), 6), Millis(7))].into() }];
        let record = b"\x0a\x1a\x08\x01\x12\x01\x02\x1a\x04\x08\x03\x10\x04\
                       \x22\x0d\x08\x05\x11\x06\0\0\0\0\0\0\0\x18\x07";
        assert_eq!(encode_reached(&reached), record);
        assert_eq!(decode_reached(record).unwrap(), reached);
        assert!(decode_reached(&record[..9]).is_err());
    }
}
