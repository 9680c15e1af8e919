//! `moves.proto` from and to the words of `meridian-node`.

use meridian_node::layouts::{MovesReply, MovesRequest, Own, Report, Targets};
use meridian_types::{DcId, Epoch, KeyspaceId, NodeId, VnodeId};

use super::WireFault;
use super::parts::{required, size};
use crate::v1;
use crate::v1::moves_reply::Reply;
use crate::v1::moves_request::Request;

impl From<&Targets> for v1::TargetList {
    fn from(targets: &Targets) -> Self {
        let (vnodes, since) = targets.iter().map(|(vnode, since)| (vnode.0, since.0)).unzip();
        Self { vnodes, since }
    }
}

impl TryFrom<v1::TargetList> for Targets {
    type Error = WireFault;

    fn try_from(list: v1::TargetList) -> Result<Self, WireFault> {
        let (vnodes, epochs) = (list.vnodes.len(), list.since.len());
        if vnodes != epochs {
            let why = format!("{vnodes} vnodes have {epochs} epochs");
            return Err(WireFault::Invalid { field: "targets", why });
        }
        let each = list.vnodes.into_iter().map(VnodeId).zip(list.since.into_iter().map(Epoch));
        Ok(each.collect())
    }
}

impl From<&MovesRequest> for v1::MovesRequest {
    fn from(request: &MovesRequest) -> Self {
        let (keyspace, request) = match request {
            MovesRequest::Seal { keyspace, vnodes } => (keyspace, Request::Seal(vnodes.into())),
            MovesRequest::Sealed { keyspace, vnodes } => (keyspace, Request::Sealed(vnodes.into())),
            MovesRequest::Report { keyspace } => (keyspace, Request::Report(true)),
            MovesRequest::Begin { keyspace, replicas } => {
                (keyspace, Request::Begin((*replicas).into()))
            }
            MovesRequest::Knows { keyspace, layouts } => {
                let (datacenters, epochs) =
                    layouts.iter().map(|(dc, epoch)| (u32::from(dc.0), epoch.0)).unzip();
                (keyspace, Request::Knows(v1::KnownEpochs { datacenters, epochs }))
            }
            MovesRequest::Compare { keyspace, without } => match without[..] {
                [] => (keyspace, Request::Compare(true)),
                [node] => (keyspace, Request::CompareWithout(node.0)),
                _ => {
                    let nodes = without.iter().map(|node| node.0).collect();
                    (keyspace, Request::CompareWithoutAll(v1::SkippedNodes { nodes }))
                }
            },
            MovesRequest::Fence { keyspace, node } => (keyspace, Request::Fence(node.0)),
            MovesRequest::Take { keyspace, vnodes } => {
                let vnodes = vnodes.iter().map(|vnode| vnode.0).collect();
                (keyspace, Request::Take(v1::VnodeList { vnodes }))
            }
        };
        Self { keyspace: keyspace.0, request: Some(request) }
    }
}

impl TryFrom<v1::MovesRequest> for MovesRequest {
    type Error = WireFault;

    fn try_from(request: v1::MovesRequest) -> Result<Self, WireFault> {
        let keyspace = KeyspaceId(request.keyspace);
        Ok(match required(request.request, "migration request")? {
            Request::Seal(vnodes) => Self::Seal { keyspace, vnodes: vnodes.try_into()? },
            Request::Sealed(vnodes) => Self::Sealed { keyspace, vnodes: vnodes.try_into()? },
            Request::Report(_) => Self::Report { keyspace },
            Request::Begin(replicas) => {
                let replicas = u8::try_from(replicas);
                let replicas = replicas.map_err(|_range| WireFault::Missing("replicas"))?;
                Self::Begin { keyspace, replicas }
            }
            Request::Knows(known) => Self::Knows { keyspace, layouts: known.try_into()? },
            Request::Compare(_) => Self::Compare { keyspace, without: Vec::new() },
            Request::CompareWithout(node) => {
                Self::Compare { keyspace, without: vec![NodeId(node)] }
            }
            Request::CompareWithoutAll(v1::SkippedNodes { nodes }) => {
                Self::Compare { keyspace, without: nodes.into_iter().map(NodeId).collect() }
            }
            Request::Fence(node) => Self::Fence { keyspace, node: NodeId(node) },
            Request::Take(v1::VnodeList { vnodes }) => {
                Self::Take { keyspace, vnodes: vnodes.into_iter().map(VnodeId).collect() }
            }
        })
    }
}

impl TryFrom<v1::KnownEpochs> for Vec<(DcId, Epoch)> {
    type Error = WireFault;

    fn try_from(known: v1::KnownEpochs) -> Result<Self, WireFault> {
        let invalid = |why| WireFault::Invalid { field: "epochs", why };
        let (dcs, epochs) = (known.datacenters, known.epochs);
        if dcs.len() != epochs.len() {
            return Err(invalid(format!("{} datacenters have {} epochs", dcs.len(), epochs.len())));
        }
        let one = |(dc, epoch): (u32, u64)| {
            let dc = u16::try_from(dc).map_err(|_range| invalid(format!("datacenter {dc}")))?;
            Ok((DcId(dc), Epoch(epoch)))
        };
        dcs.into_iter().zip(epochs).map(one).collect()
    }
}

impl From<&MovesReply> for v1::MovesReply {
    fn from(reply: &MovesReply) -> Self {
        let reply = match reply {
            MovesReply::Reported(report) => Reply::Report(v1::MovesReport {
                ready: Some((&report.ready).into()),
                copying: report.copying as u64,
                catching_up: report.catching_up as u64,
                leaving: report.leaving as u64,
                missing: report.missing.iter().map(|(node, n)| (node.0, *n as u64)).collect(),
                lost: report.lost as u64,
                keeps: report.own.keeps,
                bytes: report.own.bytes,
                free: report.own.free,
                a_minute: report.own.a_minute,
            }),
            MovesReply::Taken(done) => Reply::Taken(*done),
        };
        Self { reply: Some(reply) }
    }
}

impl TryFrom<v1::MovesReply> for MovesReply {
    type Error = WireFault;

    fn try_from(reply: v1::MovesReply) -> Result<Self, WireFault> {
        Ok(match required(reply.reply, "migration reply")? {
            Reply::Report(report) => Self::Reported(Report {
                ready: report.ready.unwrap_or_default().try_into()?,
                copying: size(report.copying),
                catching_up: size(report.catching_up),
                leaving: size(report.leaving),
                missing: report.missing.into_iter().map(|(id, n)| (NodeId(id), size(n))).collect(),
                lost: size(report.lost),
                own: Own {
                    keeps: report.keeps,
                    bytes: report.bytes,
                    free: report.free,
                    a_minute: report.a_minute,
                },
            }),
            Reply::Taken(done) => Self::Taken(done),
        })
    }
}
