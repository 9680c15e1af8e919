//! The stability reports of other replicas, for the vnodes that are being collected.
//!
//! A report is valid for one layout and one incarnation of its sender, and only until the sender
//! starts a full sync.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_crdt::Evidence;
use meridian_types::{KeyspaceId, Mutation, NodeId, VnodeId, broken};
use parking_lot::Mutex;

use crate::vnode::gc_state::Heard;

type VnodeName = (KeyspaceId, VnodeId);

/// The most vnodes whose reports are kept. Further reports are requested again later.
pub const MAX_EVIDENCE_VNODES: usize = 1_024;

/// A request for a report. Its answer is ignored if the peer's reports were discarded since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asked {
    peer: NodeId,
    voided: u64,
}

#[derive(Default)]
pub(crate) struct PeerReports(Mutex<Reports>);

#[derive(Default)]
struct Reports {
    vnodes: BTreeMap<VnodeName, BTreeMap<NodeId, Heard>>,
    /// How often each peer's reports were discarded.
    voided: BTreeMap<NodeId, u64>,
}

impl PeerReports {
    pub(crate) fn asking(&self, peer: NodeId) -> Asked {
        let voided = self.0.lock().voided.get(&peer).copied().unwrap_or_default();
        Asked { peer, voided }
    }

    pub(crate) fn hear(
        &self,
        asked: Asked,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        layout: u64,
        evidence: Evidence,
    ) {
        let mut reports = self.0.lock();
        let is_void = reports.voided.get(&asked.peer).copied().unwrap_or_default() != asked.voided;
        let name = (keyspace, vnode);
        let has_room =
            reports.vnodes.contains_key(&name) || reports.vnodes.len() < MAX_EVIDENCE_VNODES;
        if has_room && (!is_void || broken(Mutation::EvidenceOverLives)) {
            let heard = Heard { layout, evidence: Arc::new(evidence) };
            reports.vnodes.entry(name).or_default().insert(asked.peer, heard);
        }
    }

    pub(crate) fn void_evidence(&self, peer: NodeId) {
        if broken(Mutation::EvidenceOverLives) {
            return;
        }
        let mut reports = self.0.lock();
        *reports.voided.entry(peer).or_default() += 1;
        reports.vnodes.values_mut().for_each(|heard| _ = heard.remove(&peer));
        reports.vnodes.retain(|_, heard| !heard.is_empty());
    }

    pub(crate) fn void_evidence_of(&self, keyspace: KeyspaceId, vnode: VnodeId, peer: NodeId) {
        if broken(Mutation::EvidenceOverLives) {
            return;
        }
        let mut reports = self.0.lock();
        *reports.voided.entry(peer).or_default() += 1;
        if let Some(heard) = reports.vnodes.get_mut(&(keyspace, vnode)) {
            heard.remove(&peer);
        }
    }

    pub(crate) fn drop_evidence(&self, keyspace: KeyspaceId, vnode: VnodeId) {
        self.0.lock().vnodes.remove(&(keyspace, vnode));
    }

    /// The reports of `others`, if all of them have reported under this layout.
    pub(crate) fn heard(
        &self,
        name: VnodeName,
        others: &[NodeId],
        layout: u64,
    ) -> Option<Vec<Arc<Evidence>>> {
        let reports = self.0.lock();
        let heard = reports.vnodes.get(&name);
        let from = |peer: &NodeId| {
            let heard = heard?.get(peer)?;
            let is_of_layout = heard.layout == layout || broken(Mutation::EvidenceOverEpochs);
            is_of_layout.then(|| heard.evidence.clone())
        };
        others.iter().map(from).collect()
    }
}
