//! Finds the keys whose merged value may be in no index, because no replica has all their siblings.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::join_all;
use meridian_coordinator::message::Refusal;
use meridian_crdt::{DecodeError, VnodeClock};
use meridian_types::{NodeId, VnodeId};
use meridian_wire::v1::ReadIndexRequest;

use super::ReadCoordinator;
use crate::load::Budget;

/// The vnode clocks of the nodes that have answered a query.
#[derive(Default)]
pub(super) struct Divergence {
    requests: BTreeMap<NodeId, ReadIndexRequest>,
    /// The different clocks of each vnode, each with a node that has it.
    clocks: BTreeMap<u32, Vec<(NodeId, Bytes)>>,
}

impl Divergence {
    pub(super) fn asked(&mut self, node: NodeId, request: &ReadIndexRequest) {
        if request.merge.is_some() {
            self.requests.insert(node, ReadIndexRequest { seen: Vec::new(), ..request.clone() });
        }
    }

    pub(super) fn answered(
        &mut self,
        node: NodeId,
        clocks: BTreeMap<u32, Bytes>,
        refused: &BTreeMap<VnodeId, Refusal>,
    ) {
        for (vnode, clock) in clocks {
            let counts = matches!(refused.get(&VnodeId(vnode)), None | Some(Refusal::Behind));
            let known = self.clocks.entry(vnode).or_default();
            if counts && known.iter().all(|(_, other)| *other != clock) {
                known.push((node, clock));
            }
        }
    }

    /// The requests for the writes that the most advanced replica of each vnode lacks.
    fn into_requests(mut self) -> Result<BTreeMap<NodeId, ReadIndexRequest>, DecodeError> {
        for (vnode, encoded) in self.clocks.iter().filter(|(_, clocks)| clocks.len() > 1) {
            let mut clocks = Vec::new();
            for (node, bytes) in encoded {
                clocks.push((VnodeClock::from_bytes(bytes)?, node, bytes));
            }
            clocks.sort_by_key(|(clock, ..)| clock.dots().len());
            let Some((best, _, bytes)) = clocks.pop() else { continue };
            for (clock, node, _) in clocks {
                if !clock.is_covered_by(&best)
                    && let Some(request) = self.requests.get_mut(node)
                {
                    request.changed_since.insert(*vnode, bytes.clone());
                }
            }
        }
        self.requests.retain(|_, request| !request.changed_since.is_empty());
        Ok(self.requests)
    }
}

impl ReadCoordinator {
    /// Sends nothing if one replica of each vnode has all writes of the others.
    pub(super) async fn diverged_keys(
        &self,
        budget: &Budget,
        divergence: Divergence,
    ) -> Result<BTreeSet<Bytes>, String> {
        let requests = divergence.into_requests().map_err(|why| format!("invalid clock: {why}"))?;
        let (mut asks, mut keys) = (Vec::new(), BTreeSet::new());
        for (node, request) in &requests {
            asks.push(self.ask_index(budget, *node, request.clone()));
        }
        for (answer, (node, request)) in join_all(asks).await.into_iter().zip(requests) {
            let is_asked = |vnode: &u32| request.changed_since.contains_key(vnode);
            let why = match answer {
                Ok(it) if !it.unfinished && !it.refused_vnodes.keys().any(is_asked) => {
                    keys.extend(it.changed_keys);
                    continue;
                }
                Ok(_) => "its vnodes or its merge function have changed".to_owned(),
                Err(refusal) => refusal.map_or_else(|| "no answer".to_owned(), |it| it.to_string()),
            };
            return Err(format!(
                "{} cannot list the keys on which the replicas differ ({why}); \
                 retry when repair has caught up, or use a lower level",
                self.cluster.name_of(node)
            ));
        }
        Ok(keys)
    }
}
