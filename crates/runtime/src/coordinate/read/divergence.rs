//! Finds the keys whose merged value may be in no index, because no replica has all their siblings.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use meridian_coordinator::message::Refusal;
use meridian_crdt::{DecodeError, VnodeClock};
use meridian_types::{NodeId, VnodeId};
use meridian_wire::v1::{ReadIndexRequest, ReadIndexResponse};

use super::ReadCoordinator;
use crate::load::Budget;

/// A page of the keys on which replicas differ.
#[derive(Default)]
pub(crate) struct DivergedKeys {
    /// By the ring position after each.
    keys: BTreeMap<Bytes, Bytes>,
    /// They are complete up to this position; `None` if up to the end of the ring.
    next: Option<Bytes>,
}

impl DivergedKeys {
    /// In ring order.
    pub(crate) fn keys(&self) -> Vec<Bytes> {
        self.keys.values().cloned().collect()
    }

    /// Where the next page starts if only the first `count` keys, but at least one, were read.
    pub(crate) fn next_after(self, count: usize) -> Option<Bytes> {
        if count < self.keys.len() {
            self.keys.into_keys().take(count).next_back()
        } else {
            self.next
        }
    }

    fn add(&mut self, page: ReadIndexResponse) {
        self.keys.extend(page.changed_keys.into_iter().map(|it| (it.after, it.key)));
        self.next = self.next.take().into_iter().chain(page.changed_next).min();
        if let Some(next) = &self.next {
            // The first key that ends there or later may start before it.
            let straddling = self.keys.split_off(next).pop_first();
            self.keys.extend(straddling);
        }
    }
}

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
    ) -> Result<DivergedKeys, String> {
        let requests = divergence.into_requests().map_err(|why| format!("invalid clock: {why}"))?;
        let (mut asks, mut keys) = (Vec::new(), DivergedKeys::default());
        for (node, request) in &requests {
            asks.push(self.ask_index(budget, *node, request.clone()));
        }
        for (answer, (node, request)) in join_all(asks).await.into_iter().zip(requests) {
            let is_asked = |vnode: &u32| request.changed_since.contains_key(vnode);
            let why = match answer {
                Ok(it) if !it.unfinished && !it.refused_vnodes.keys().any(is_asked) => {
                    keys.add(it);
                    continue;
                }
                Ok(_) => "its vnodes or its merge function have changed".to_owned(),
                Err(refusal) => refusal.map_or_else(|| "no answer".to_owned(), |it| it.to_string()),
            };
            return Err(format!(
                "{} cannot list the keys on which the replicas differ ({why}); \
                 retry, or use a lower level",
                self.cluster.name_of(node)
            ));
        }
        Ok(keys)
    }
}
