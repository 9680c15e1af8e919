//! Arbitrary messages of replicas that find out what the other one lacks.

use meridian_crdt::{Actor, Closing, Dot, Evidence, Moment, Promise};
use meridian_repair::message::{
    AskCoverage, AskReceipts, AskReport, ClockReport, DigestPart, DigestedPart, HeldSpan,
    NodeCoverage, PullMany, PullPage, PullPosition, PullRequest, PulledPages, PulledReceipts,
    PulledRow, ReplicaStates, StatesVersion, ToldEvidence,
};
use meridian_repair::{ClockChanges, Coverage, Premise, Reached};
use meridian_types::{
    Asked, DcId, Epoch, Hlc, Incarnation, KeyspaceId, Lives, Millis, NodeId, TableId, Verdict,
    VnodeId,
};
use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;

use super::strategies::{bytes, clock, row, standing, text};
use crate::replica::*;

fn moment() -> impl Strategy<Value = Moment> {
    any::<(u64, u64)>().prop_map(|(process, time)| Moment { process, time: Millis(time) })
}

fn clock_report() -> impl Strategy<Value = ClockReport> {
    let vnodes = btree_map(any::<u32>().prop_map(VnodeId), (any::<u8>(), clock()), 0..4);
    (any::<(u64, bool, u64)>(), vnodes, unsound(), moment()).prop_map(
        |((cursor, is_full, keyspaces), vnodes, unsound, moment)| {
            let vnodes =
                vnodes.into_iter().map(|(vnode, it)| (vnode, it.0, it.1.dots().clone())).collect();
            ClockReport {
                changes: ClockChanges { cursor, is_full, vnodes },
                unsound,
                keyspaces,
                moment,
            }
        },
    )
}

fn node_coverage() -> impl Strategy<Value = NodeCoverage> {
    let part = (any::<(u32, u64, u16, u64)>(), btree_set(any::<u32>().prop_map(VnodeId), 0..4));
    let part = part.prop_map(|((id, layout, dc, until), excluded)| {
        let coverage = Coverage { until: Millis(until), excluded: Vec::from_iter(excluded) };
        (KeyspaceId(id), layout, DcId(dc), coverage)
    });
    let reached =
        (any::<(u16, u32, u32, u64)>(), moment()).prop_map(|((dc, id, node, life), at)| {
            let incarnations = [(NodeId(node), Incarnation(life))].into();
            let premise = Premise { unshared: [KeyspaceId(id)].into(), incarnations };
            Reached {
                source: DcId(dc),
                premise,
                runs: [((NodeId(node), at.process), at.time)].into(),
            }
        });
    (any::<u64>(), moment(), vec(part, 0..3), vec(reached, 0..3)).prop_map(
        |(keyspaces, moment, parts, reached)| NodeCoverage { keyspaces, moment, parts, reached },
    )
}

fn pull_position() -> impl Strategy<Value = PullPosition> {
    (any::<u32>(), bytes()).prop_map(|(table, at)| PullPosition { table: TableId(table), at })
}

fn held_span() -> impl Strategy<Value = HeldSpan> {
    (option::of(pull_position()), any::<u128>())
        .prop_map(|(until, digest)| HeldSpan { until, digest })
}

fn pull() -> impl Strategy<Value = RepairRequest> {
    prop_oneof![
        (
            any::<(u32, u32, bool, usize)>(),
            clock(),
            option::of(pull_position()),
            vec(held_span(), 0..3)
        )
            .prop_map(|((keyspace, vnode, full, max_bytes), clock, after, held)| {
                let (keyspace, vnode) = (KeyspaceId(keyspace), VnodeId(vnode));
                RepairRequest::Pull(PullRequest {
                    stream: !max_bytes as u64,
                    keyspace,
                    vnode,
                    clock,
                    after,
                    full,
                    max_bytes,
                    held,
                })
            }),
        (
            any::<(u32, usize, bool, bool)>(),
            vec((any::<u32>().prop_map(VnodeId), clock()), 0..4),
            vec((any::<u32>().prop_map(VnodeId), held_span()), 0..3)
        )
            .prop_map(|((keyspace, max_bytes, all, full), vnodes, held)| {
                let keyspace = KeyspaceId(keyspace);
                RepairRequest::PullMany(PullMany {
                    keyspace,
                    vnodes,
                    max_bytes,
                    all,
                    full,
                    held,
                    stream: !max_bytes as u64,
                })
            }),
    ]
}

fn receipts() -> impl Strategy<Value = RepairRequest> {
    (any::<(u32, u64)>(), vec(any::<u32>().prop_map(VnodeId), 0..4), bytes()).prop_map(
        |((keyspace, digest), vnodes, after)| {
            let keyspace = KeyspaceId(keyspace);
            RepairRequest::Receipts(AskReceipts { keyspace, vnodes, after, digest })
        },
    )
}

pub(super) fn repair_request() -> impl Strategy<Value = RepairRequest> {
    prop_oneof![
        (any::<(u32, u128, bool, bool)>(), option::of(unsound())).prop_map(
            |((keyspace, digest, gaps, losses), unsound)| {
                let keyspace = KeyspaceId(keyspace);
                RepairRequest::Compare { keyspace, digest, gaps, losses, unsound }
            }
        ),
        pull(),
        receipts(),
        (any::<(u32, u64)>(), vec(any::<u32>(), 0..4)).prop_map(|((keyspace, layout), vnodes)| {
            let (keyspace, vnodes) = (KeyspaceId(keyspace), vnodes.into_iter().map(VnodeId));
            RepairRequest::Evidence { keyspace, layout, vnodes: vnodes.collect() }
        }),
        (any::<u32>(), vec(any::<u32>().prop_map(VnodeId), 0..4)).prop_map(|(keyspace, vnodes)| {
            RepairRequest::Sweeps { keyspace: KeyspaceId(keyspace), vnodes }
        }),
        (any::<u32>().prop_map(KeyspaceId), vec(any::<u32>().prop_map(VnodeId), 0..4))
            .prop_map(|(keyspace, vnodes)| RepairRequest::Claim { keyspace, vnodes }),
        (any::<(u32, u64, bool, u64)>(), unsound()).prop_map(
            |((id, since, gaps, behind), unsound)| {
                RepairRequest::Report(AskReport {
                    keyspace: KeyspaceId(id),
                    since,
                    gaps,
                    behind,
                    behind_ms: behind / 2,
                    unsound,
                })
            }
        ),
        any::<(Option<u32>, u16, bool, Option<u64>)>().prop_map(
            |(id, dc, needs_all, max_age_ms)| {
                let (keyspace, sources) = (id.map(KeyspaceId), vec![DcId(dc)]);
                RepairRequest::Coverage(AskCoverage { keyspace, sources, needs_all, max_age_ms })
            }
        ),
        digest_part().prop_map(RepairRequest::Digest),
        (any::<(u32, u32)>(), vec((any::<u32>(), bytes()), 0..4)).prop_map(
            |((keyspace, vnode), rows)| {
                let rows = rows.into_iter().map(|(table, key)| (TableId(table), key)).collect();
                let (keyspace, vnode) = (KeyspaceId(keyspace), VnodeId(vnode));
                RepairRequest::Inspect { keyspace, vnode, rows }
            }
        ),
        (any::<(u32, u32)>(), pulled_row(), clock()).prop_map(|((keyspace, vnode), row, clock)| {
            let (keyspace, vnode) = (KeyspaceId(keyspace), VnodeId(vnode));
            RepairRequest::PutBack { keyspace, vnode, row, clock }
        }),
        (any::<(Option<u32>, u32, u64, u64)>(), asked(), vec(any::<u32>(), 0..4)).prop_map(
            |((of, keyspace, layout, last), how, vnodes)| RepairRequest::Lives {
                of: of.map(NodeId),
                keyspace: KeyspaceId(keyspace),
                layout,
                vnodes: vnodes.into_iter().map(VnodeId).collect(),
                last: Incarnation(last),
                how,
            }
        ),
        (any::<(Option<u32>, u32, u64, u64)>(), 0..3_u32, vec(any::<u32>(), 0..4)).prop_map(
            |((of, keyspace, last, round), verdict, vnodes)| RepairRequest::EndRound {
                of: of.map(NodeId),
                keyspace: KeyspaceId(keyspace),
                vnodes: vnodes.into_iter().map(VnodeId).collect(),
                last: Incarnation(last),
                round,
                verdict: Verdict::from_number(verdict).unwrap(),
            }
        ),
    ]
}

fn asked() -> impl Strategy<Value = Asked> {
    prop_oneof![
        Just(Asked::Now),
        any::<u64>().prop_map(Asked::Fenced),
        any::<u64>().prop_map(Asked::Again),
    ]
}

fn digest_part() -> impl Strategy<Value = DigestPart> {
    let ends = (option::of(pull_position()), option::of(pull_position()));
    (any::<(u32, u32, Option<u32>, u64, bool)>(), ends).prop_map(
        |((keyspace, vnode, table, cut, listed), (after, until))| DigestPart {
            keyspace: KeyspaceId(keyspace),
            vnode: VnodeId(vnode),
            table: table.map(TableId),
            cut: Millis(cut),
            after,
            until,
            listed,
        },
    )
}

fn digested_part() -> impl Strategy<Value = DigestedPart> {
    let row = (any::<u32>(), bytes(), any::<u128>());
    let list = vec(row.prop_map(|(table, key, digest)| (TableId(table), key, digest)), 0..4);
    (any::<(u128, usize, usize)>(), option::of(pull_position()), list).prop_map(
        |((digest, rows, bytes), until, list)| DigestedPart { digest, rows, bytes, until, list },
    )
}

fn unsound() -> impl Strategy<Value = ReplicaStates> {
    let version =
        any::<(u64, u64)>().prop_map(|(process, sequence)| StatesVersion { process, sequence });
    (vec((any::<u32>().prop_map(VnodeId), standing()), 0..5), option::of(version)).prop_map(
        |(vnodes, version)| ReplicaStates { vnodes, version: version.unwrap_or_default() },
    )
}

fn told_evidence() -> impl Strategy<Value = ToldEvidence> {
    let promise = any::<(u32, u64, u64, u64)>().prop_map(|(node, incarnation, counter, stamp)| {
        let (node, incarnation) = (NodeId(node), Incarnation(incarnation));
        (Actor { node, incarnation }, Promise { counter, stamp: Hlc(stamp) })
    });
    let promises = vec(promise, 0..3).prop_map(|promises| promises.into_iter().collect());
    let evidence = (clock(), promises).prop_map(|(clock, promises)| Evidence { clock, promises });
    let vnode = (any::<u32>(), evidence).prop_map(|(vnode, told)| (VnodeId(vnode), told));
    (any::<(u64, u64)>(), vec(vnode, 0..3)).prop_map(|((incarnation, layout), vnodes)| {
        ToldEvidence { incarnation: Incarnation(incarnation), layout, vnodes }
    })
}

fn pulled_row() -> impl Strategy<Value = PulledRow> {
    (any::<u32>(), bytes(), row()).prop_map(|(table, key, row)| PulledRow {
        table: TableId(table),
        key,
        row,
    })
}

fn pull_page() -> impl Strategy<Value = PullPage> {
    let position = option::of(pull_position());
    let at = (clock(), standing(), any::<(u64, bool, usize)>());
    (at, vec(pulled_row(), 0..4), vec(closing(), 0..3), position).prop_map(
        |((clock, standing, (fence, must_sweep, same)), rows, closings, next)| PullPage {
            vote_record: fence.to_be_bytes().to_vec().into(),
            collected: clock.clone(),
            clock,
            standing,
            fence: Epoch(fence),
            rows,
            closings,
            next,
            must_sweep,
            same,
        },
    )
}

fn closing() -> impl Strategy<Value = Closing> {
    any::<(u32, u64, u64)>().prop_map(|(node, last, counter)| {
        let (node, last) = (NodeId(node), Incarnation(last));
        let dot = Dot::new(Actor { node, incarnation: last }, counter.max(1));
        Closing { node, last, applied: [dot].into_iter().collect() }
    })
}

fn lives() -> impl Strategy<Value = (VnodeId, Lives)> {
    any::<(u32, u128, u64, bool)>().prop_map(|(vnode, digest, closed, fenced)| {
        let closed = Some(Incarnation(closed)).filter(|closed| closed.0 > 0);
        (VnodeId(vnode), Lives { digest, closed, fenced })
    })
}

pub(super) fn repair_reply() -> impl Strategy<Value = RepairReply> {
    prop_oneof![
        unsound().prop_map(|unsound| RepairReply::Same { unsound }),
        (vec(any::<(u32, u128)>(), 0..5), unsound()).prop_map(|(digests, unsound)| {
            let one = |(vnode, digest)| (VnodeId(vnode), digest);
            RepairReply::Differs { digests: digests.into_iter().map(one).collect(), unsound }
        }),
        pull_page().prop_map(RepairReply::Page),
        (vec(any::<u32>(), 0..4), vec((any::<u32>(), pull_page()), 0..3)).prop_map(
            |(covered, pages)| {
                let covered = covered.into_iter().map(VnodeId).collect();
                let pages = pages.into_iter().map(|(vnode, page)| (VnodeId(vnode), page));
                RepairReply::Pages(PulledPages { covered, pages: pages.collect() })
            }
        ),
        (bytes(), option::of(bytes()), any::<u64>()).prop_map(|(receipts, next, lost_at)| {
            RepairReply::Receipts(PulledReceipts { receipts, next, lost_at: Millis(lost_at) })
        }),
        text().prop_map(RepairReply::Refused),
        told_evidence().prop_map(RepairReply::Evidence),
        digested_part().prop_map(RepairReply::Digested),
        (clock(), vec(row(), 0..4))
            .prop_map(|(clock, rows)| RepairReply::Inspected { clock, rows }),
        any::<bool>().prop_map(RepairReply::PutBack),
        clock_report().prop_map(RepairReply::Report),
        node_coverage().prop_map(RepairReply::Coverage),
        vec(any::<u32>().prop_map(VnodeId), 0..4).prop_map(RepairReply::Claimed),
        any::<u64>().prop_map(|since| RepairReply::PendingSince(Millis(since))),
        vec(lives(), 0..4).prop_map(RepairReply::Lives),
    ]
}
