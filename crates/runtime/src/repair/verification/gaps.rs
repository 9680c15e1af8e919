//! Checks the gaps that pulls left ([`crate::repair::gaps`]) against other replicas, and has the
//! values restored that this replica lacks only because its peer had lost them.

use std::sync::Arc;

use meridian_crdt::{DotSet, Entry, RowVersion, VnodeClock};
use meridian_repair::message::{PullPage, PullRequest, PulledRow, RepairReply, RepairRequest};
use meridian_types::{KeyspaceId, NodeId, RowKey, VnodeId, VnodeKind};

use super::Verifier;
use super::part::Part;
use crate::env::Spawner;
use crate::repair::PAGE_BYTES;
use crate::repair::gaps::Origin;

/// The pause between two passes over the gaps.
const PAUSE_MS: u64 = 1_000;

/// A copied loss can outvote an intact replica only among at least this many replicas.
const VOTERS: usize = 3;

type Place = (KeyspaceId, VnodeId);

impl Verifier {
    /// Checks the gaps of ordinary pulls for as long as the node runs.
    pub(crate) async fn check_gaps(self: Arc<Self>) {
        self.check_due(false).await;
    }

    /// As [`Self::check_gaps`], for whole vnodes. These take long and must not delay the others.
    pub(crate) async fn check_pulled_vnodes(self: Arc<Self>) {
        self.check_due(true).await;
    }

    async fn check_due(self: Arc<Self>, whole: bool) {
        loop {
            self.env.pause(PAUSE_MS).await;
            for (place, origin) in self.gaps.due(self.env.now()) {
                if (origin == Origin::Anywhere) != whole {
                    continue;
                }
                let taken = self.gaps.dots(place, origin);
                if let Some(open) = self.check_gap(place, origin, &taken).await {
                    self.gaps.checked((place, origin), (&taken, &open), self.env.now());
                }
            }
        }
    }

    /// Returns the dots that remain unchecked; `None` if the check cannot start yet.
    async fn check_gap(
        self: &Arc<Self>,
        place @ (keyspace, vnode): Place,
        origin: Origin,
        dots: &DotSet,
    ) -> Option<DotSet> {
        let mut replicas = self.replicas_from_here(keyspace, vnode);
        if replicas.len() < VOTERS || self.store.clock(keyspace, vnode).is_empty() {
            return Some(DotSet::default());
        }
        let kind = self.store.standing(keyspace, vnode).kind();
        let is_replica = replicas.first() == Some(&self.env.id());
        if !is_replica || matches!(kind, VnodeKind::Fresh | VnodeKind::Rebuilding) {
            return None;
        }
        replicas.retain(|node| *node != self.env.id() && self.cluster.is_alive(*node));
        let Origin::Peer(source) = origin else {
            if replicas.len() + 1 < VOTERS {
                return None;
            }
            let is_checked = self.verify_vnode(place).await;
            return Some(if is_checked { DotSet::default() } else { dots.clone() });
        };
        replicas.retain(|node| *node != source);
        replicas.sort_by_key(|node| !self.cluster.is_near(*node));
        let mut open = (!replicas.is_empty()).then(|| dots.clone())?;
        for witness in replicas {
            if let Some(clock) = self.check_with(witness, place, &open).await {
                open = open.difference(clock.dots());
            }
            if open.is_empty() {
                break;
            }
        }
        Some(open)
    }

    /// Asks `witness` for its rows with entries among `dots`, as a replica that lacks those dots
    /// would, and verifies the rows that contradict this replica. Returns the dots thus checked.
    async fn check_with(
        self: &Arc<Self>,
        witness: NodeId,
        place @ (keyspace, vnode): Place,
        dots: &DotSet,
    ) -> Option<VnodeClock> {
        let own = self.store.clock(keyspace, vnode);
        let mut request = PullRequest {
            keyspace,
            vnode,
            clock: own.dots().difference(dots).into(),
            after: None,
            full: false,
            max_bytes: PAGE_BYTES,
            held: Vec::new(),
            stream: 0,
        };
        let mut first = None;
        loop {
            let reply = self.ask_stored(witness, RepairRequest::Pull(request.clone())).await;
            let Ok(RepairReply::Page(page)) = reply else { return None };
            if page.must_sweep {
                // The witness has collected tombstones since, and serves no pull from before that.
                self.gaps.note_whole(place, &own);
                return Some(VnodeClock::clone(&own));
            }
            let next = page.next.clone();
            let is_unproven =
                matches!(page.standing.kind, VnodeKind::Fresh | VnodeKind::Rebuilding);
            if is_unproven || next.is_some() && next <= request.after {
                return None;
            }
            first.get_or_insert_with(|| page.clock.clone());
            let disputed = self.off_thread(move |this| this.disputed(place, page)).await.ok()?;
            if !self.verify_rows(&disputed).await {
                return None;
            }
            if next.is_none() {
                return first;
            }
            request.after = next;
        }
    }

    /// The rows of a page with a value in a gap that no write in the local row explains.
    fn disputed(&self, place @ (keyspace, vnode): Place, page: PullPage) -> Vec<RowKey> {
        let (clock, now) = (Arc::new(page.clock), self.env.wall());
        let is_disputed = |PulledRow { table, key, row }: PulledRow| {
            let in_gap = |entry: &Entry| self.gaps.contains(place, entry.dot);
            row.entries().iter().find(|entry| in_gap(entry))?;
            let name = RowKey { keyspace, table, vnode, key };
            let holder = RowVersion { row, clock: Arc::clone(&clock) };
            let is_disputed = self.store.unless_set_aside(&name, || {
                let own = self.store.read(&name).ok()?;
                let liveness = self.store.liveness(&name, &[&holder.row, &own.row], now).ok()?;
                let mut fates = liveness.fates(&holder, &own).into_iter();
                Some(fates.any(|(entry, fate)| fate.is_disputed() && in_gap(entry)))
            });
            is_disputed??.then_some(name)
        };
        page.rows.into_iter().filter_map(is_disputed).collect()
    }

    /// Verifies all rows of a vnode. Returns whether enough replicas took part and every row was
    /// decided.
    async fn verify_vnode(self: &Arc<Self>, (keyspace, vnode): Place) -> bool {
        let replicas = self.replicas_from_here(keyspace, vnode).len();
        let mut part = Part { keyspace, vnode, table: None, after: None, mend: true };
        let mut is_decided = true;
        loop {
            let mut compared = self.verify_part(&part).await;
            self.load.throttle_verification(compared.bytes).await;
            let is_absent = compared.absent.iter().any(|(node, _)| *node == self.env.id());
            if is_absent || replicas < VOTERS + compared.absent.len() {
                return false;
            }
            is_decided &= compared.open == 0 && compared.differing.iter().all(|row| row.mended);
            self.note_differing(&part, std::mem::take(&mut compared.differing));
            if compared.next.is_none() {
                return is_decided;
            }
            part.after = compared.next;
        }
    }
}
