//! Pull sessions.

use bytes::Bytes;
use meridian_crdt::Row;
use meridian_repair::message::{
    HeldSpan, PullMany, PullPage, PullPosition, PullRequest, PulledPages, PulledRow, RepairReply,
    RepairRequest, ReplicaStates, StatesVersion,
};
use meridian_types::{
    Epoch, Goods, Incarnation, KeyspaceId, NodeId, PeerStanding, TableId, VnodeId, VnodeKind,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::WireFault;
use super::lives::{ask_lives, end_round, lives, round_of, say_end};
use super::parts::{clock, required, row, size};
use super::verify;
use crate::v1;
use crate::v1::repair_reply::Reply;
use crate::v1::repair_request::Request;

/// Bytes of one digest.
const DIGEST_BYTES: usize = 16;

/// Bytes of what a peer says of one vnode: kind, reads, loss.
const STANDING_BYTES: usize = 10;

impl From<&RepairRequest> for v1::RepairRequest {
    fn from(request: &RepairRequest) -> Self {
        let request = match request {
            RepairRequest::Compare { keyspace, digest, gaps, losses, unsound } => {
                Request::Compare(v1::CompareClocks {
                    keyspace: keyspace.0,
                    digest: Some((*digest).into()),
                    gaps: *gaps,
                    losses: *losses,
                    // Nothing is not the same as nothing said.
                    unsound: unsound.as_ref().map(|it| unsound_of(it).unwrap_or_default()),
                })
            }
            RepairRequest::Pull(pull) => Request::Pull(pull.into()),
            RepairRequest::PullMany(pull) if pull.full => Request::PullManyFull(pull.into()),
            RepairRequest::PullMany(pull) => Request::PullMany(pull.into()),
            RepairRequest::Evidence { keyspace, layout, vnodes } => {
                Request::Evidence(v1::AskEvidence {
                    keyspace: keyspace.0,
                    layout: *layout,
                    vnodes: vnodes.iter().map(|vnode| vnode.0).collect(),
                })
            }
            RepairRequest::Sweeps { keyspace, vnodes } => Request::Sweeps(v1::AskEvidence {
                keyspace: keyspace.0,
                layout: 0,
                vnodes: vnodes.iter().map(|vnode| vnode.0).collect(),
            }),
            RepairRequest::Claim { keyspace, vnodes } => Request::Claim(v1::ClaimedVnodes {
                keyspace: keyspace.0,
                vnodes: vnodes.iter().map(|vnode| vnode.0).collect(),
            }),
            RepairRequest::Receipts(it) => Request::Receipts(it.into()),
            RepairRequest::Report(it) => Request::Report(it.into()),
            RepairRequest::Coverage(it) => Request::Coverage(it.into()),
            RepairRequest::PendingSince => Request::PendingSince(v1::Nothing {}),
            RepairRequest::Digest(part) => Request::Digest(part.into()),
            RepairRequest::Inspect { keyspace, vnode, rows } => {
                Request::Inspect(verify::inspect(*keyspace, *vnode, rows))
            }
            RepairRequest::PutBack { keyspace, vnode, row, clock } => {
                Request::PutBack(v1::PutBackRow {
                    keyspace: keyspace.0,
                    vnode: vnode.0,
                    row: Some(row.into()),
                    clock: clock.to_bytes().into(),
                })
            }
            RepairRequest::Lives { of, keyspace, layout, vnodes, last, how } => {
                let (fence, again) = round_of(*how);
                let ask = v1::AskLives {
                    keyspace: keyspace.0,
                    layout: *layout,
                    vnodes: vnodes.iter().map(|vnode| vnode.0).collect(),
                    last: last.0,
                    fence,
                    again,
                };
                ask_lives(*of, ask)
            }
            RepairRequest::EndRound { of, keyspace, vnodes, last, round, verdict } => {
                let end = v1::EndRound {
                    keyspace: keyspace.0,
                    vnodes: vnodes.iter().map(|vnode| vnode.0).collect(),
                    last: last.0,
                    round: *round,
                    verdict: *verdict as u32,
                };
                say_end(*of, end)
            }
        };
        Self { request: Some(request) }
    }
}

impl TryFrom<v1::RepairRequest> for RepairRequest {
    type Error = WireFault;

    fn try_from(request: v1::RepairRequest) -> Result<Self, WireFault> {
        Ok(match request.request.ok_or(WireFault::Missing("repair request"))? {
            Request::Compare(compare) => Self::Compare {
                keyspace: KeyspaceId(compare.keyspace),
                digest: required(compare.digest, "digest of a comparison")?,
                gaps: compare.gaps,
                losses: compare.losses,
                unsound: compare.unsound.map(|it| standings_of(Some(it))).transpose()?,
            },
            Request::Pull(pull) => Self::Pull(PullRequest {
                keyspace: KeyspaceId(pull.keyspace),
                vnode: VnodeId(pull.vnode),
                clock: clock(&pull.clock)?,
                after: pull.after.map(Into::into),
                full: pull.full,
                stream: pull.stream,
                max_bytes: size(pull.max_bytes),
                held: pull.held.into_iter().map(span).collect::<Result<_, _>>()?,
            }),
            Request::PullMany(pull) => Self::PullMany(pull.try_into()?),
            Request::PullManyFull(pull) => {
                Self::PullMany(PullMany { full: true, ..pull.try_into()? })
            }
            Request::Evidence(ask) => Self::Evidence {
                keyspace: KeyspaceId(ask.keyspace),
                layout: ask.layout,
                vnodes: ask.vnodes.into_iter().map(VnodeId).collect(),
            },
            Request::Sweeps(ask) => Self::Sweeps {
                keyspace: KeyspaceId(ask.keyspace),
                vnodes: ask.vnodes.into_iter().map(VnodeId).collect(),
            },
            Request::Receipts(it) => Self::Receipts(it.into()),
            Request::Report(it) => Self::Report(it.try_into()?),
            Request::Coverage(it) => Self::Coverage(it.try_into()?),
            Request::Claim(claim) => Self::Claim {
                keyspace: KeyspaceId(claim.keyspace),
                vnodes: claim.vnodes.into_iter().map(VnodeId).collect(),
            },
            Request::PendingSince(v1::Nothing {}) => Self::PendingSince,
            Request::Digest(part) => Self::Digest(part.into()),
            Request::Inspect(inspect) => inspect.into(),
            Request::PutBack(back) => back.try_into()?,
            Request::Lives(ask) => lives(None, ask),
            Request::LivesOf(asked) => {
                let ask = asked.ask.ok_or(WireFault::Missing("incarnation request"))?;
                lives(Some(NodeId(asked.node)), ask)
            }
            Request::EndRound(end) => end_round(None, end)?,
            Request::EndRoundOf(ended) => {
                let end = ended.end.ok_or(WireFault::Missing("end of a round"))?;
                end_round(Some(NodeId(ended.node)), end)?
            }
        })
    }
}

impl From<&PullRequest> for v1::PullRows {
    fn from(pull: &PullRequest) -> Self {
        Self {
            keyspace: pull.keyspace.0,
            vnode: pull.vnode.0,
            clock: pull.clock.to_bytes().into(),
            after: pull.after.as_ref().map(Into::into),
            full: pull.full,
            stream: pull.stream,
            max_bytes: pull.max_bytes as u64,
            held: pull.held.iter().map(|span| span_of(VnodeId(0), span)).collect(),
        }
    }
}

impl From<&PullMany> for v1::PullMany {
    fn from(pull: &PullMany) -> Self {
        Self {
            keyspace: pull.keyspace.0,
            vnodes: pull.vnodes.iter().map(|(vnode, _)| vnode.0).collect(),
            clocks: pull.vnodes.iter().map(|(_, clock)| clock.to_bytes().into()).collect(),
            max_bytes: pull.max_bytes as u64,
            all: pull.all,
            stream: pull.stream,
            held: pull.held.iter().map(|(vnode, span)| span_of(*vnode, span)).collect(),
        }
    }
}

fn span_of(vnode: VnodeId, HeldSpan { until, digest }: &HeldSpan) -> v1::HeldSpan {
    let until = until.as_ref().map(Into::into);
    v1::HeldSpan { until, digest: Some((*digest).into()), vnode: vnode.0 }
}

fn span(span: v1::HeldSpan) -> Result<HeldSpan, WireFault> {
    let until = span.until.map(Into::into);
    Ok(HeldSpan { until, digest: required(span.digest, "digest of a span")? })
}

impl TryFrom<v1::PullMany> for PullMany {
    type Error = WireFault;

    fn try_from(pull: v1::PullMany) -> Result<Self, WireFault> {
        each_has_one("clocks of a pull", pull.vnodes.len(), pull.clocks.len())?;
        let vnodes = pull.vnodes.into_iter().zip(&pull.clocks);
        let vnodes: Result<_, WireFault> =
            vnodes.map(|(vnode, bytes)| Ok((VnodeId(vnode), clock(bytes)?))).collect();
        let (keyspace, max_bytes) = (KeyspaceId(pull.keyspace), size(pull.max_bytes));
        let held = pull.held.into_iter().map(|it| Ok((VnodeId(it.vnode), span(it)?)));
        let held = held.collect::<Result<_, WireFault>>()?;
        Ok(Self {
            keyspace,
            vnodes: vnodes?,
            max_bytes,
            all: pull.all,
            stream: pull.stream,
            full: false,
            held,
        })
    }
}

fn each_has_one(field: &'static str, vnodes: usize, others: usize) -> Result<(), WireFault> {
    if vnodes == others {
        return Ok(());
    }
    Err(WireFault::Invalid { field, why: format!("{others} for {vnodes} vnodes") })
}

impl From<&PullPosition> for v1::PullPosition {
    fn from(position: &PullPosition) -> Self {
        Self { table: position.table.0, at: position.at.clone() }
    }
}

impl From<v1::PullPosition> for PullPosition {
    fn from(position: v1::PullPosition) -> Self {
        Self { table: TableId(position.table), at: position.at }
    }
}

impl From<&RepairReply> for v1::RepairReply {
    fn from(reply: &RepairReply) -> Self {
        let reply = match reply {
            RepairReply::Same { unsound } => {
                Reply::Same(v1::ClocksSame { unsound: unsound_of(unsound) })
            }
            RepairReply::Differs { digests, unsound } => {
                Reply::Differs(digests_of(digests, unsound))
            }
            RepairReply::Page(page) => Reply::Page(page.into()),
            RepairReply::Pages(pages) => Reply::Pages(pages.into()),
            RepairReply::Refused(why) => Reply::Refused(why.clone()),
            RepairReply::Evidence(told) => Reply::Evidence(told.into()),
            RepairReply::Digested(part) => Reply::Digested(part.into()),
            RepairReply::Inspected { clock, rows } => Reply::Inspected(v1::InspectedRows {
                clock: clock.to_bytes().into(),
                rows: rows.iter().map(|row| row.to_bytes().into()).collect(),
            }),
            RepairReply::Claimed(vnodes) => Reply::Claimed(v1::ClaimedVnodes {
                keyspace: 0,
                vnodes: vnodes.iter().map(|vnode| vnode.0).collect(),
            }),
            RepairReply::PendingSince(since) => Reply::PendingSince(since.0),
            RepairReply::Receipts(it) => Reply::Receipts(it.into()),
            RepairReply::Report(it) => Reply::Report(it.into()),
            RepairReply::Coverage(it) => Reply::Coverage(it.into()),
            RepairReply::PutBack(done) => Reply::PutBack(*done),
            RepairReply::Lives(lives) => Reply::Lives(lives.as_slice().into()),
        };
        Self { reply: Some(reply) }
    }
}

impl TryFrom<v1::RepairReply> for RepairReply {
    type Error = WireFault;

    fn try_from(reply: v1::RepairReply) -> Result<Self, WireFault> {
        Ok(match reply.reply.ok_or(WireFault::Missing("repair reply"))? {
            Reply::Same(same) => Self::Same { unsound: standings_of(same.unsound)? },
            Reply::Differs(differs) => Self::Differs {
                digests: vnodes_of(&differs)?,
                unsound: standings_of(differs.unsound)?,
            },
            Reply::Page(page) => Self::Page(page.try_into()?),
            Reply::Pages(pages) => Self::Pages(pages.try_into()?),
            Reply::Refused(why) => Self::Refused(why),
            Reply::Evidence(told) => Self::Evidence(told.try_into()?),
            Reply::Digested(part) => Self::Digested(part.try_into()?),
            Reply::Inspected(inspected) => inspected.try_into()?,
            Reply::Receipts(it) => Self::Receipts(it.try_into()?),
            Reply::Report(it) => Self::Report(it.try_into()?),
            Reply::Coverage(it) => Self::Coverage(it.try_into()?),
            Reply::Claimed(claim) => Self::Claimed(claim.vnodes.into_iter().map(VnodeId).collect()),
            Reply::PendingSince(since) => Self::PendingSince(meridian_types::Millis(since)),
            Reply::PutBack(done) => Self::PutBack(done),
            Reply::Lives(lives) => Self::Lives(lives.try_into()?),
        })
    }
}

/// Two flat arrays: a node compares tens of thousands of vnodes at once.
fn digests_of(digests: &[(VnodeId, u128)], unsound: &ReplicaStates) -> v1::ClockDigests {
    let mut bytes = Vec::with_capacity(digests.len() * DIGEST_BYTES);
    for (_, digest) in digests {
        bytes.extend_from_slice(&digest.to_be_bytes());
    }
    let vnodes = digests.iter().map(|(vnode, _)| vnode.0).collect();
    v1::ClockDigests { vnodes, digests: Bytes::from(bytes), unsound: unsound_of(unsound) }
}

pub(super) fn unsound_of(unsound: &ReplicaStates) -> Option<v1::Unsound> {
    if *unsound == ReplicaStates::default() {
        return None;
    }
    let ReplicaStates { vnodes: unsound, version: StatesVersion { process, sequence } } = unsound;
    let mut bytes = Vec::with_capacity(unsound.len() * STANDING_BYTES);
    for (_, standing) in unsound {
        bytes.extend_from_slice(&[standing.kind as u8, standing.goods.bits()]);
        bytes.extend_from_slice(&standing.loss.0.to_be_bytes());
    }
    let vnodes = unsound.iter().map(|(vnode, _)| vnode.0).collect();
    Some(v1::Unsound {
        vnodes,
        standings: Bytes::from(bytes),
        process: *process,
        sequence: *sequence,
    })
}

pub(super) fn standings_of(unsound: Option<v1::Unsound>) -> Result<ReplicaStates, WireFault> {
    let v1::Unsound { vnodes, standings, process, sequence } = unsound.unwrap_or_default();
    let (each, rest) = standings.as_chunks::<STANDING_BYTES>();
    if each.len() != vnodes.len() || !rest.is_empty() {
        let (vnodes, bytes) = (vnodes.len(), standings.len());
        let why = format!("{bytes} bytes for {vnodes} vnodes; expected {STANDING_BYTES} per vnode");
        return Err(WireFault::Invalid { field: "standings", why });
    }
    let one = |(vnode, bytes): (u32, &[u8; STANDING_BYTES])| {
        let [kind, goods, loss @ ..] = bytes;
        Ok((VnodeId(vnode), standing(*kind, *goods, u64::from_be_bytes(*loss))?))
    };
    let vnodes = vnodes.into_iter().zip(each).map(one).collect::<Result<_, WireFault>>()?;
    Ok(ReplicaStates { vnodes, version: StatesVersion { process, sequence } })
}

fn standing(kind: u8, goods: u8, loss: u64) -> Result<PeerStanding, WireFault> {
    let kind = VnodeKind::from_number(kind).ok_or(WireFault::Missing("kind of a vnode"))?;
    let goods = Goods::from_bits(goods).ok_or(WireFault::Missing("read eligibility of a vnode"))?;
    Ok(PeerStanding { kind, goods, loss: Incarnation(loss) })
}

impl From<&PeerStanding> for v1::Standing {
    fn from(standing: &PeerStanding) -> Self {
        let PeerStanding { kind, goods, loss } = standing;
        Self { kind: *kind as u32, goods: goods.bits().into(), loss: loss.0 }
    }
}

impl TryFrom<v1::Standing> for PeerStanding {
    type Error = WireFault;

    fn try_from(said: v1::Standing) -> Result<Self, WireFault> {
        let byte = |number: u32| u8::try_from(number).unwrap_or(u8::MAX);
        standing(byte(said.kind), byte(said.goods), said.loss)
    }
}

fn vnodes_of(digests: &v1::ClockDigests) -> Result<Vec<(VnodeId, u128)>, WireFault> {
    let (each, rest) = digests.digests.as_chunks::<DIGEST_BYTES>();
    if each.len() != digests.vnodes.len() || !rest.is_empty() {
        let (vnodes, bytes) = (digests.vnodes.len(), digests.digests.len());
        let why = format!("{bytes} bytes for {vnodes} vnodes; expected {DIGEST_BYTES} per vnode");
        return Err(WireFault::Invalid { field: "digests of clocks", why });
    }
    let vnodes = digests.vnodes.iter().copied().map(VnodeId);
    Ok(vnodes.zip(each.iter().copied().map(u128::from_be_bytes)).collect())
}

impl From<&PulledPages> for v1::PulledPages {
    fn from(pages: &PulledPages) -> Self {
        Self {
            covered: pages.covered.iter().map(|vnode| vnode.0).collect(),
            vnodes: pages.pages.iter().map(|(vnode, _)| vnode.0).collect(),
            pages: pages.pages.iter().map(|(_, page)| page.into()).collect(),
        }
    }
}

impl TryFrom<v1::PulledPages> for PulledPages {
    type Error = WireFault;

    fn try_from(pages: v1::PulledPages) -> Result<Self, WireFault> {
        each_has_one("pages", pages.vnodes.len(), pages.pages.len())?;
        let each = pages.vnodes.into_iter().zip(pages.pages);
        let each: Result<_, WireFault> =
            each.map(|(vnode, page)| Ok((VnodeId(vnode), page.try_into()?))).collect();
        Ok(Self { covered: pages.covered.into_iter().map(VnodeId).collect(), pages: each? })
    }
}

impl From<&PulledRow> for v1::PulledRow {
    fn from(row: &PulledRow) -> Self {
        let (key, is_partial) = (row.key.clone(), row.row.summary().is_some());
        Self { table: row.table.0, key, row: row.row.to_bytes().into(), is_partial }
    }
}

/// Encodes the rows into one buffer, which costs less than an allocation for each.
fn encode_rows(rows: &[PulledRow]) -> Vec<v1::PulledRow> {
    const ENTRY_BYTES: usize = 64;
    let entries = rows.iter().flat_map(|it| it.row.entries());
    let sizes = entries.map(|entry| ENTRY_BYTES + entry.value.as_ref().map_or(0, Bytes::len));
    let mut buffer = Vec::with_capacity(sizes.sum());
    let ranges = Vec::from_iter(rows.iter().map(|it| {
        let start = buffer.len();
        it.row.encode(&mut buffer);
        start..buffer.len()
    }));
    let buffer = Bytes::from(buffer);
    rows.iter()
        .zip(ranges)
        .map(|(it, at)| v1::PulledRow {
            table: it.table.0,
            key: it.key.clone(),
            row: buffer.slice(at),
            is_partial: it.row.summary().is_some(),
        })
        .collect()
}

/// Without TLS only TCP's 16 bits would protect the rows, which is too little for a node's data.
fn checksum(page: &v1::PulledPage) -> u64 {
    if page.rows.is_empty() {
        return 0;
    }
    let next = page.next.as_ref().map(prost::Message::encode_to_vec).unwrap_or_default();
    let head = xxh3_64_with_seed(&next, xxh3_64_with_seed(&page.clock, 0));
    page.rows.iter().fold(head, |sum, row| {
        let name = xxh3_64_with_seed(&row.key, sum ^ u64::from(row.table));
        name ^ xxh3_64_with_seed(&row.row, row.is_partial.into())
    })
}

impl From<&PullPage> for v1::PulledPage {
    fn from(page: &PullPage) -> Self {
        let page = Self {
            clock: page.clock.to_bytes().into(),
            standing: Some((&page.standing).into()),
            fence: page.fence.0,
            rows: encode_rows(&page.rows),
            next: page.next.as_ref().map(Into::into),
            closings: page.closings.iter().map(Into::into).collect(),
            must_sweep: page.must_sweep,
            collected: match page.collected.is_empty() {
                true => Default::default(),
                false => page.collected.to_bytes().into(),
            },
            same: page.same as u64,
            vote_record: page.vote_record.clone(),
            checksum: 0,
        };
        Self { checksum: checksum(&page), ..page }
    }
}

impl TryFrom<v1::PulledPage> for PullPage {
    type Error = WireFault;

    fn try_from(page: v1::PulledPage) -> Result<Self, WireFault> {
        if page.checksum != 0 && page.checksum != checksum(&page) {
            let why = "its checksum does not match; none of its rows was stored".to_owned();
            return Err(WireFault::Invalid { field: "page of rows", why });
        }
        let mut rows = Vec::with_capacity(page.rows.len());
        for one in page.rows {
            let mut row = row(&one.row)?;
            if one.is_partial {
                row = Row::of_some_additions(row.entries().iter().cloned());
            }
            rows.push(PulledRow { table: TableId(one.table), key: one.key, row });
        }
        let closings: Result<_, WireFault> =
            page.closings.into_iter().map(TryInto::try_into).collect();
        Ok(Self {
            clock: clock(&page.clock)?,
            standing: page
                .standing
                .ok_or(WireFault::Missing("replica state of a peer"))?
                .try_into()?,
            fence: Epoch(page.fence),
            rows,
            closings: closings?,
            next: page.next.map(Into::into),
            must_sweep: page.must_sweep,
            collected: match page.collected.is_empty() {
                true => Default::default(),
                false => clock(&page.collected)?,
            },
            same: size(page.same),
            vote_record: page.vote_record,
        })
    }
}
