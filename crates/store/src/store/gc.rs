//! Tombstone garbage collection and the retirement of incarnations.

use std::collections::BTreeMap;

use meridian_crdt::{Actor, Closing, DotSet, Evidence, VnodeClock};
use meridian_lsm::WriteBatch;
use meridian_types::{
    EndedLives, Incarnation, KeyspaceId, Lives, Millis, Mutation, NodeId, Verdict, VnodeId, broken,
};

use super::Store;
use crate::error::StoreError;
use crate::gc::pass::{Collected, Collecting};
use crate::gc::peer_reports::Asked;
use crate::gc::typed::{Reclaimed, Reclaiming};
use crate::vnode::agenda::Work;
use crate::watch::history::CollectedKeys;

impl Store {
    /// Starts recording the history of counters in keyspaces that span datacenters. Only
    /// [`Self::reclaim`] frees it.
    pub fn record_counter_history(&self) {
        self.owners.counter_history.enable();
    }

    /// The number of checkpoints in a vnode's counter history.
    ///
    /// # Errors
    /// The history cannot be read.
    pub fn counter_checkpoints(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
    ) -> Result<u64, StoreError> {
        let keep_all = (|_| false, &self.owners.engine.snapshot());
        Ok(self.owners.counter_history.trim((keyspace, vnode), keep_all, |_| Ok(()))?.kept)
    }

    /// Call this before requesting a stability report, and pass the result to [`Self::hear`].
    #[must_use]
    pub fn asking(&self, peer: NodeId) -> Asked {
        self.owners.reports.asking(peer)
    }

    /// Records a replica's stability report, which it made under `layout`.
    pub fn hear(
        &self,
        asked: Asked,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        layout: u64,
        evidence: Evidence,
    ) {
        self.owners.reports.hear(asked, keyspace, vnode, layout, evidence)
    }

    /// Discards the reports of a replica that is unreachable or has restarted.
    pub fn void_evidence(&self, peer: NodeId) {
        self.owners.reports.void_evidence(peer)
    }

    /// Discards a replica's report of one vnode. Call it before serving the first page of a full
    /// sync.
    pub fn void_evidence_of(&self, keyspace: KeyspaceId, vnode: VnodeId, peer: NodeId) {
        if let Some(vnodes) = self.owners.tables.vnodes_of(keyspace, vnode)
            && !broken(Mutation::KeepRoundOverFullPull)
        {
            vnodes.lock(vnode).closings.forget_rounds();
        }
        self.owners.reports.void_evidence_of(keyspace, vnode, peer)
    }

    /// Frees the reports of a vnode after a collection pass.
    pub fn drop_evidence(&self, keyspace: KeyspaceId, vnode: VnodeId) {
        self.owners.reports.drop_evidence(keyspace, vnode)
    }

    /// This replica's stability reports, except for fresh or rebuilding vnodes. They include only
    /// durable state.
    ///
    /// # Errors
    /// The storage engine refuses writes: nothing is promised then.
    pub fn evidence(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        now: Millis,
    ) -> Result<Vec<(VnodeId, Evidence)>, StoreError> {
        self.reporter().evidence(keyspace, vnodes, now)
    }

    /// The closed timestamps of vnodes that this node has dropped, for
    /// [`crate::Collecting::parted`]. The clocks of these reports mean nothing.
    ///
    /// # Errors
    /// The storage engine refuses writes: nothing is promised then.
    pub fn parting_evidence(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        now: Millis,
    ) -> Result<Vec<(VnodeId, Evidence)>, StoreError> {
        self.reporter().parting_evidence(keyspace, vnodes, now)
    }

    /// This replica's sweep reports. It has none for a vnode that is fresh or rebuilding.
    ///
    /// # Errors
    /// There is no such keyspace or vnode.
    pub fn sweep_reports(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
    ) -> Result<Vec<(VnodeId, Evidence)>, StoreError> {
        self.reporter().sweep_reports(keyspace, vnodes)
    }

    /// Up to `limit` vnodes after `after` that may hold garbage. After a start, that is every vnode
    /// with data.
    #[must_use]
    pub fn collectable(
        &self,
        after: Option<(KeyspaceId, VnodeId)>,
        limit: usize,
    ) -> Vec<(KeyspaceId, VnodeId)> {
        self.due_vnodes(after, limit, Millis(u64::MAX))
    }

    /// As [`Self::collectable`], without the vnodes that only have deadlines after `expired`.
    /// It locks no vnode.
    #[must_use]
    pub fn due_vnodes(
        &self,
        after: Option<(KeyspaceId, VnodeId)>,
        limit: usize,
        expired: Millis,
    ) -> Vec<(KeyspaceId, VnodeId)> {
        let mut found = Vec::new();
        for (keyspace, vnodes) in &self.owners.tables.view().keyspaces {
            let due = vnodes.agenda.until(Work::Pass, expired).into_iter();
            found.extend(due.map(|(_, vnode)| (*keyspace, vnode)).filter(|it| Some(*it) > after));
        }
        found.sort_unstable();
        found.truncate(limit);
        found
    }

    /// Whether a replica with this clock lacks dots that every replica had when tombstones were
    /// collected. It then needs a full sync.
    #[must_use]
    pub fn lacks_forgotten(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        clock: &VnodeClock,
    ) -> bool {
        let vnodes = self.owners.tables.vnodes_with(keyspace, &[vnode]);
        vnodes.is_ok_and(|it| !it.lock(vnode).gc.agreed().is_covered_by(clock))
    }

    /// Adopts a peer's [`crate::PullSource::collected`]. Call it before the page is joined: this
    /// replica gets the dots of those tombstones, but cannot pass the deletes on either.
    ///
    /// # Errors
    /// The vnode is not owned, or the record cannot be written.
    pub fn inherit_collected(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        collected: &VnodeClock,
        now: Millis,
    ) -> Result<(), StoreError> {
        let vnodes = self.owners.tables.vnodes_with(keyspace, &[vnode])?;
        let (mut locked, mut batch) =
            (self.owners.writer.lock_owned(&vnodes, vnode)?, WriteBatch::new());
        let list = CollectedKeys(self.owners.engine.records());
        list.note_unlisted(&mut batch, &locked, collected.dots())?;
        if !collected.is_covered_by(locked.gc.agreed()) {
            list.note_inherited(&mut batch, &locked, now);
        }
        locked.note_agreed(&mut batch, collected);
        if batch.is_empty() { Ok(()) } else { locked.write_unseen(batch) }
    }

    /// Runs a part of a pass that collects the tombstones which every replica durably has. An error
    /// undoes nothing.
    ///
    /// # Errors
    /// A row that cannot be read; what was forgotten before it stays forgotten.
    pub fn collect(&self, part: &Collecting<'_>) -> Result<Collected, StoreError> {
        self.collector().collect(part, None).map(|done| done.collected)
    }

    /// As [`Self::collect`], and also frees the space of deleted and expired typed keys.
    ///
    /// # Errors
    /// As [`Self::collect`].
    pub fn reclaim(
        &self,
        part: &Collecting<'_>,
        reclaiming: Reclaiming<'_>,
    ) -> Result<Reclaimed, StoreError> {
        self.collector().collect(part, Some(reclaiming))
    }

    /// All earlier incarnations of this node.
    #[must_use]
    pub fn ended_lives(&self) -> EndedLives {
        let Actor { node, incarnation } = self.owners.node.actor();
        EndedLives { node, last: Incarnation(incarnation.0.saturating_sub(1)) }
    }

    /// The last known incarnation of each node that wrote to this replica.
    #[must_use]
    pub fn writers(&self) -> BTreeMap<NodeId, Incarnation> {
        self.retirement().writers()
    }

    /// Up to `limit` vnodes after `after` in which a node has ended incarnations to retire. For
    /// another node these are all that it wrote to, because an incarnation may have left no dot
    /// here.
    #[must_use]
    pub fn closable(
        &self,
        EndedLives { node, last }: EndedLives,
        after: Option<(KeyspaceId, VnodeId)>,
        limit: usize,
    ) -> Vec<(KeyspaceId, VnodeId)> {
        self.retirement().closable(EndedLives { node, last }, after, limit)
    }

    /// Reports this replica's dots of ended incarnations, except in fresh or rebuilding vnodes.
    ///
    /// # Errors
    /// There is no such keyspace or vnode.
    pub fn lives(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        ended: EndedLives,
    ) -> Result<Vec<(VnodeId, Lives)>, StoreError> {
        self.retirement().lives(keyspace, vnodes, ended)
    }

    /// Repeats the report of a round, for the vnodes that have neither lost data nor served a full
    /// sync since.
    ///
    /// # Errors
    /// There is no such keyspace or vnode.
    pub fn lives_again(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        ended: EndedLives,
        round: u64,
    ) -> Result<Vec<(VnodeId, Lives)>, StoreError> {
        self.retirement().lives_again(keyspace, vnodes, ended, round)
    }

    /// Durably refuses further dots of ended incarnations, and reports as [`Self::lives`] does.
    /// After an error some fences may stand.
    ///
    /// # Errors
    /// The storage engine refuses: nothing is reported, and some of the fences may stand.
    pub fn fence(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        ended: EndedLives,
        round: u64,
    ) -> Result<Vec<(VnodeId, Lives)>, StoreError> {
        self.retirement().fence(keyspace, vnodes, ended, round)
    }

    /// Durably retires the incarnations, or lifts their fence. A vnode whose report for the round
    /// is no longer valid is skipped. After an error the earlier vnodes are done.
    ///
    /// # Errors
    /// The storage engine refuses: the vnodes before the one that failed are through.
    pub fn end_round(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        ended: EndedLives,
        round: u64,
        verdict: Verdict,
    ) -> Result<(), StoreError> {
        self.retirement().end_round(keyspace, vnodes, ended, round, verdict)
    }

    /// Adopts a peer's retirements and checks its clock for void dots. Call it before joining each
    /// pulled page. [`StoreError::Fenced`] ends the pull; if void writes took effect here, or this
    /// node's incarnation is retired, [`Self::must_stop`] asks for a restart.
    ///
    /// # Errors
    /// [`StoreError::Fenced`]: the pull must end here. Where what is void had an effect on this
    /// replica, the vnode begins anew with the next start, and so does a node whose present life is closed. That start
    /// should be soon ([`Self::must_stop`]).
    pub fn meet(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        peer: &VnodeClock,
        closings: &[Closing],
    ) -> Result<(), StoreError> {
        self.retirement().meet(keyspace, vnode, peer, closings)
    }

    /// The dots that were applied to a vnode, including those of retired incarnations.
    ///
    /// # Errors
    /// A record that cannot be read.
    pub fn applied(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Result<DotSet, StoreError> {
        self.retirement().applied(keyspace, vnode)
    }
}
