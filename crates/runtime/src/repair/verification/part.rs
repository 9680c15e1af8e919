//! Compares a range of a vnode on all its replicas.
//!
//! Digests come first, which takes one message per replica if all agree. Otherwise the rows are
//! listed, and those whose digests differ are examined ([`super::rows`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use meridian_repair::message::{
    DigestPart, DigestedPart, PullPosition, RepairReply, RepairRequest,
};
use meridian_transport::Class;
use meridian_types::{KeyspaceId, Millis, NodeId, TableId, VnodeId};
use meridian_wire::replica::PeerBody;

use super::Verifier;
use super::rows::{Differing, Suspects};
use crate::env::Spawner;

/// How far the expiry cutoff lies ahead of this node's wall clock. A replica whose clock is beyond
/// it may have collected live values, and is left out.
pub(super) const CUT_AHEAD_MS: u64 = 60_000;

/// How long a replica may take to answer.
const TIMEOUT_MS: u64 = 10_000;

/// How often the end of a range is adjusted when the replicas' row counts differ widely.
const ENDS_TRIED: usize = 4;

/// The range to compare.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) vnode: VnodeId,
    /// Restricts the comparison to one table.
    pub(crate) table: Option<TableId>,
    /// Where the previous range ended.
    pub(crate) after: Option<PullPosition>,
    /// Whether lost entries are restored.
    pub(crate) mend: bool,
}

/// What a comparison has shown.
#[derive(Clone, Debug, Default)]
pub(crate) struct Compared {
    /// The highest number of rows that a replica examined.
    pub(crate) rows: u64,
    /// The bytes read on all replicas together.
    pub(crate) bytes: u64,
    /// Where to go on; `None` at the end of the vnode.
    pub(crate) next: Option<PullPosition>,
    /// Replicas that took no part, and why.
    pub(crate) absent: Vec<(NodeId, String)>,
    /// Rows whose differences the clocks do not explain.
    pub(crate) differing: Vec<Differing>,
    /// Rows that could not be decided in time.
    pub(crate) open: u64,
}

struct PartComparison<'a> {
    verifier: &'a Arc<Verifier>,
    part: &'a Part,
    cut: Millis,
    answers: BTreeMap<NodeId, DigestedPart>,
    absent: Vec<(NodeId, String)>,
    bytes: u64,
}

impl Verifier {
    /// Compares a range, and repairs what it can.
    pub(crate) async fn verify_part(self: &Arc<Self>, part: &Part) -> Compared {
        let replicas = self.replicas_from_here(part.keyspace, part.vnode);
        let cut = self.env.wall().plus(CUT_AHEAD_MS);
        let (answers, absent) = (BTreeMap::new(), Vec::new());
        let mut asking = PartComparison { verifier: self, part, cut, answers, absent, bytes: 0 };
        let next = asking.same_range(&replicas).await;
        let suspects = asking.suspects(next.as_ref()).await;
        let PartComparison { answers, absent, bytes, .. } = asking;
        let rows = answers.values().map(|part| part.rows as u64).max().unwrap_or_default();
        let mut compared = Compared { rows, bytes, next, absent, ..Compared::default() };
        if !suspects.is_empty() {
            let suspects = Suspects {
                place: (part.keyspace, part.vnode),
                rows: suspects,
                asked: answers.into_keys().collect(),
                replicas: replicas.len(),
                cut,
                mend: part.mend,
            };
            (compared.differing, compared.open) = self.examine(&suspects).await;
        }
        compared
    }

    /// The replicas of a vnode, this node first where it is one.
    pub(super) fn replicas_from_here(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Vec<NodeId> {
        let view = self.cluster.catalog();
        let Some(keyspace) = view.keyspace(keyspace) else { return Vec::new() };
        let mut replicas = keyspace.placement.replicas(vnode).all().to_vec();
        replicas.sort_by_key(|&node| (node != self.env.id(), !self.cluster.is_alive(node), node));
        replicas
    }

    /// Sends a verification request to a replica, which may be this node.
    pub(super) async fn ask_stored(
        self: &Arc<Self>,
        node: NodeId,
        request: RepairRequest,
    ) -> Result<RepairReply, String> {
        let answer = if node == self.env.id() {
            let answer = self.off_thread(move |this| this.serve_verification(request)).await;
            answer.map_err(|aborted| aborted.to_string())
        } else if self.cluster.is_alive(node) {
            let body = PeerBody::Repair(request);
            match self.rpc.ask(node, Class::Background, None, body, TIMEOUT_MS).await {
                Ok(PeerBody::RepairReply(reply)) => Ok(reply),
                Ok(_) => Err("unexpected reply".to_owned()),
                Err(lost) => Err(lost.to_string()),
            }
        } else {
            Err("the node is unreachable".to_owned())
        };
        match answer? {
            RepairReply::Refused(why) => Err(why),
            reply => Ok(reply),
        }
    }
}

impl PartComparison<'_> {
    /// Makes all replicas digest the same range, and returns its end. The first reply sets the end.
    /// A replica with far more rows ends earlier, and the others follow it.
    async fn same_range(&mut self, replicas: &[NodeId]) -> Option<PullPosition> {
        let mut others = replicas.iter();
        for &first in others.by_ref() {
            self.ask(&[first], None, false).await;
            if !self.answers.is_empty() {
                break;
            }
        }
        let mut end = self.earliest_end();
        let mut behind: Vec<NodeId> = others.copied().collect();
        for _ in 0..ENDS_TRIED {
            self.ask(&behind, end.as_ref(), false).await;
            end = self.earliest_end();
            let is_behind =
                |(node, part): (&NodeId, &DigestedPart)| (part.until != end).then_some(*node);
            behind = self.answers.iter().filter_map(is_behind).collect();
            if behind.is_empty() {
                return end;
            }
        }
        for node in behind {
            self.answers.remove(&node);
            self.absent.push((node, "the row count differs too much to compare".to_owned()));
        }
        end
    }

    fn earliest_end(&self) -> Option<PullPosition> {
        self.answers.values().filter_map(|part| part.until.clone()).min()
    }

    /// Asks nodes concurrently. A node that does not answer is left out from then on.
    async fn ask(&mut self, nodes: &[NodeId], until: Option<&PullPosition>, listed: bool) {
        let Part { keyspace, vnode, table, after, .. } = self.part.clone();
        let (cut, until) = (self.cut, until.cloned());
        let part = DigestPart { keyspace, vnode, table, cut, after, until, listed };
        let verifier = self.verifier;
        let asked = nodes.iter().map(|&node| {
            let request = RepairRequest::Digest(part.clone());
            async move { (node, verifier.ask_stored(node, request).await) }
        });
        let answers = join_all(asked).await;
        for (node, answer) in answers {
            match answer {
                Ok(RepairReply::Digested(part)) => {
                    self.bytes += part.bytes as u64;
                    self.answers.insert(node, part);
                }
                Ok(_) => {
                    self.answers.remove(&node);
                    self.absent.push((node, "unexpected reply".to_owned()));
                }
                Err(why) => {
                    self.answers.remove(&node);
                    self.absent.push((node, why));
                }
            }
        }
    }

    /// Tables and keys whose digests are not the same everywhere.
    async fn suspects(&mut self, end: Option<&PullPosition>) -> Vec<(TableId, Bytes)> {
        let digests: BTreeSet<u128> = self.answers.values().map(|part| part.digest).collect();
        if digests.len() < 2 {
            return Vec::new();
        }
        let nodes: Vec<NodeId> = self.answers.keys().copied().collect();
        self.ask(&nodes, end, true).await;
        let mut rows: BTreeMap<(TableId, &Bytes), (usize, BTreeSet<u128>)> = BTreeMap::new();
        for (table, key, digest) in self.answers.values().flat_map(|part| &part.list) {
            let (holders, digests) = rows.entry((*table, key)).or_default();
            *holders += 1;
            digests.insert(*digest);
        }
        let all = self.answers.len();
        let differ = rows.into_iter().filter(|(_, (holders, it))| *holders < all || it.len() > 1);
        differ.map(|((table, key), _)| (table, key.clone())).collect()
    }
}
