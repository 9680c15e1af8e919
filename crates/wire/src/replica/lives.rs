//! What replicas ask and say of ended lives while these are closed.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_crdt::Closing;
use meridian_repair::message::RepairRequest;
use meridian_types::{Asked, Incarnation, KeyspaceId, Lives, NodeId, Verdict, VnodeId};

use super::WireFault;
use crate::v1;
use crate::v1::repair_request::Request;

/// Bytes of what is said of one vnode.
const LIVES_BYTES: usize = 24;

pub(super) fn ask_lives(of: Option<NodeId>, ask: v1::AskLives) -> Request {
    match of {
        None => Request::Lives(ask),
        Some(NodeId(node)) => Request::LivesOf(v1::AskLivesOf { node, ask: Some(ask) }),
    }
}

pub(super) fn say_end(of: Option<NodeId>, end: v1::EndRound) -> Request {
    match of {
        None => Request::EndRound(end),
        Some(NodeId(node)) => Request::EndRoundOf(v1::EndRoundOf { node, end: Some(end) }),
    }
}

/// The round in which lives are asked for, and whether that is the second time.
pub(super) fn round_of(how: Asked) -> (Option<u64>, bool) {
    match how {
        Asked::Now => (None, false),
        Asked::Fenced(round) => (Some(round), false),
        Asked::Again(round) => (Some(round), true),
    }
}

pub(super) fn lives(of: Option<NodeId>, ask: v1::AskLives) -> RepairRequest {
    RepairRequest::Lives {
        of,
        keyspace: KeyspaceId(ask.keyspace),
        layout: ask.layout,
        vnodes: ask.vnodes.into_iter().map(VnodeId).collect(),
        last: Incarnation(ask.last),
        how: match (ask.fence, ask.again) {
            (None, _) => Asked::Now,
            (Some(round), false) => Asked::Fenced(round),
            (Some(round), true) => Asked::Again(round),
        },
    }
}

pub(super) fn end_round(of: Option<NodeId>, end: v1::EndRound) -> Result<RepairRequest, WireFault> {
    Ok(RepairRequest::EndRound {
        of,
        keyspace: KeyspaceId(end.keyspace),
        vnodes: end.vnodes.into_iter().map(VnodeId).collect(),
        last: Incarnation(end.last),
        round: end.round,
        verdict: Verdict::from_number(end.verdict).ok_or(WireFault::Missing("verdict"))?,
    })
}

impl From<&[(VnodeId, Lives)]> for v1::ToldLives {
    fn from(told: &[(VnodeId, Lives)]) -> Self {
        let mut lives = Vec::with_capacity(told.len() * LIVES_BYTES);
        for (_, Lives { digest, closed, fenced: _ }) in told {
            lives.extend_from_slice(&digest.to_be_bytes());
            lives.extend_from_slice(&closed.unwrap_or_default().0.to_be_bytes());
        }
        let fenced = told.iter().filter(|(_, lives)| lives.fenced);
        Self {
            vnodes: told.iter().map(|(vnode, _)| vnode.0).collect(),
            lives: Bytes::from(lives),
            fenced: fenced.map(|(vnode, _)| vnode.0).collect(),
        }
    }
}

impl TryFrom<v1::ToldLives> for Vec<(VnodeId, Lives)> {
    type Error = WireFault;

    fn try_from(told: v1::ToldLives) -> Result<Self, WireFault> {
        let (each, rest) = told.lives.as_chunks::<LIVES_BYTES>();
        if each.len() != told.vnodes.len() || !rest.is_empty() {
            let (vnodes, bytes) = (told.vnodes.len(), told.lives.len());
            let why =
                format!("{bytes} bytes for {vnodes} vnodes; expected {LIVES_BYTES} per vnode");
            return Err(WireFault::Invalid { field: "lives", why });
        }
        let fenced: BTreeSet<u32> = told.fenced.into_iter().collect();
        let one = |(vnode, bytes): (u32, &[u8; LIVES_BYTES])| {
            let number = |at: usize| {
                bytes[at..at + 8].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
            };
            let digest = u128::from(number(0)) << 64 | u128::from(number(8));
            let closed = Some(Incarnation(number(16))).filter(|closed| closed.0 > 0);
            (VnodeId(vnode), Lives { digest, closed, fenced: fenced.contains(&vnode) })
        };
        Ok(told.vnodes.into_iter().zip(each).map(one).collect())
    }
}

impl From<&Closing> for v1::ClosedLives {
    fn from(closing: &Closing) -> Self {
        Self { node: closing.node.0, closing: closing.to_bytes().into() }
    }
}

impl TryFrom<v1::ClosedLives> for Closing {
    type Error = WireFault;

    fn try_from(closed: v1::ClosedLives) -> Result<Self, WireFault> {
        let closing = Self::from_bytes(NodeId(closed.node), &closed.closing);
        closing.map_err(|cause| WireFault::Invalid { field: "closing", why: cause.to_string() })
    }
}
