//! Examines rows that differ between replicas: whether the clocks explain the difference and, if
//! not, which replicas to restore.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use meridian_crdt::{Liveness, RowVersion};
use meridian_repair::message::{PulledRow, RepairReply, RepairRequest};
use meridian_repair::verify::{Held, PutBack, Verdict, Voters, judge, put_back};
use meridian_types::{KeyspaceId, Millis, NodeId, RowKey, TableId, VnodeId};

use super::Verifier;
use super::part::CUT_AHEAD_MS;

/// The number of rows examined together.
const ROWS_AT_ONCE: usize = 64;

/// The pauses before undecided rows are reread, in milliseconds, so that writes in flight can
/// arrive.
const PAUSES_MS: [u64; 4] = [250, 1_000, 2_000, 4_000];

/// How often a restore is planned, if the row changes each time before it arrives.
const ATTEMPTS: usize = 3;

/// A table and a key.
type Name = (TableId, Bytes);

/// Rows whose digests differ.
pub(super) struct Suspects {
    pub(super) place: (KeyspaceId, VnodeId),
    pub(super) rows: Vec<Name>,
    /// The replicas that are asked.
    pub(super) asked: Vec<NodeId>,
    /// How many replicas there are.
    pub(super) replicas: usize,
    pub(super) cut: Millis,
    pub(super) mend: bool,
}

impl Suspects {
    fn row(&self, (table, key): &Name) -> RowKey {
        RowKey { keyspace: self.place.0, table: *table, vnode: self.place.1, key: key.clone() }
    }
}

/// A row whose differences the clocks do not explain.
#[derive(Clone, Debug)]
pub(crate) struct Differing {
    pub(crate) table: TableId,
    pub(crate) key: Bytes,
    /// The version on each replica.
    pub(crate) held: Vec<Held>,
    /// Whether all replicas have been repaired.
    pub(crate) mended: bool,
}

impl Verifier {
    /// The rows with unexplained differences, and the number of undecided rows.
    pub(super) async fn examine(self: &Arc<Self>, suspects: &Suspects) -> (Vec<Differing>, u64) {
        let (mut differing, mut open) = (Vec::new(), 0);
        for rows in suspects.rows.chunks(ROWS_AT_ONCE) {
            let judged = self.judge_rows(suspects, rows).await;
            for ((table, key), (verdict, held)) in rows.iter().cloned().zip(judged) {
                match verdict {
                    Verdict::Explained => {}
                    Verdict::Open => open += 1,
                    Verdict::Contradiction => {
                        let name = (table, key);
                        let mended = suspects.mend && self.restore_row(suspects, &name).await;
                        let (table, key) = name;
                        differing.push(Differing { table, key, held, mended });
                    }
                }
            }
        }
        (differing, open)
    }

    /// Whether a row that differed is consistent now.
    pub(super) async fn is_explained(
        self: &Arc<Self>,
        place: (KeyspaceId, VnodeId),
        row: Name,
    ) -> bool {
        let asked = self.replicas_from_here(place.0, place.1);
        let (replicas, cut) = (asked.len(), self.env.wall().plus(CUT_AHEAD_MS));
        let suspects = Suspects { place, rows: vec![row], asked, replicas, cut, mend: false };
        let judged = self.judge_rows(&suspects, &suspects.rows).await;
        let is_whole = |held: &Vec<Held>| held.len() == replicas;
        judged.iter().all(|(verdict, held)| *verdict == Verdict::Explained && is_whole(held))
    }

    async fn judge_rows(
        self: &Arc<Self>,
        suspects: &Suspects,
        rows: &[Name],
    ) -> Vec<(Verdict, Vec<Held>)> {
        let first = self.inspect(suspects, rows).await.into_iter().zip(rows);
        let verdict = |name: &Name, earlier: &[Held], later: &[Held]| {
            let judged = self.with_rules(suspects, name, later, |it| judge(earlier, later, it));
            judged.unwrap_or(Verdict::Open)
        };
        let mut judged: Vec<(Verdict, Vec<Held>)> =
            first.map(|(held, name)| (verdict(name, &held, &held), held)).collect();
        for pause in PAUSES_MS {
            let open = judged.iter().enumerate().filter(|(_, (it, _))| *it == Verdict::Open);
            let open: Vec<usize> = open.map(|(at, _)| at).collect();
            if open.is_empty() {
                break;
            }
            self.env.pause(pause).await;
            let names: Vec<Name> = open.iter().map(|&at| rows[at].clone()).collect();
            let later = self.inspect(suspects, &names).await;
            for (at, later) in open.into_iter().zip(later) {
                judged[at] = (verdict(&rows[at], &judged[at].1, &later), later);
            }
        }
        judged
    }

    /// Applies the rules by which a row's entries end. `None` if this node cannot read the row.
    fn with_rules<T>(
        &self,
        suspects: &Suspects,
        name: &Name,
        held: &[Held],
        decide: impl FnOnce(&Liveness) -> T,
    ) -> Option<T> {
        let (row, versions) = (suspects.row(name), Vec::from_iter(held.iter().map(|it| &it.1.row)));
        let liveness = || self.store.liveness(&row, &versions, suspects.cut).ok();
        self.store.unless_set_aside(&row, || liveness().map(|it| decide(&it))).flatten()
    }

    /// Reads some rows from all replicas, in replica order.
    async fn inspect(self: &Arc<Self>, suspects: &Suspects, rows: &[Name]) -> Vec<Vec<Held>> {
        let asked = suspects.asked.iter().map(|&node| async move {
            let versions = self.inspect_at(node, suspects.place, rows).await;
            (node, versions.unwrap_or_default())
        });
        let mut all: BTreeMap<NodeId, Vec<RowVersion>> =
            join_all(asked).await.into_iter().collect();
        // A replica that failed for some rows is left out for all.
        all.retain(|_, versions| versions.len() == rows.len());
        let of_row =
            |at: usize| all.iter().map(|(node, versions)| (*node, versions[at].clone())).collect();
        (0..rows.len()).map(of_row).collect()
    }

    async fn inspect_at(
        self: &Arc<Self>,
        node: NodeId,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        rows: &[Name],
    ) -> Result<Vec<RowVersion>, String> {
        let mut versions = Vec::with_capacity(rows.len());
        while versions.len() < rows.len() {
            let rows = rows[versions.len()..].to_vec();
            let request = RepairRequest::Inspect { keyspace, vnode, rows };
            match self.ask_stored(node, request).await? {
                RepairReply::Inspected { clock, rows } if !rows.is_empty() => {
                    let clock = Arc::new(clock);
                    let version = |row| RowVersion { row, clock: clock.clone() };
                    versions.extend(rows.into_iter().map(version));
                }
                _ => return Err("unexpected reply".to_owned()),
            }
        }
        Ok(versions)
    }

    /// Restores the entries that replicas have lost. Returns whether the row is consistent
    /// afterwards.
    async fn restore_row(self: &Arc<Self>, suspects: &Suspects, name: &Name) -> bool {
        let names = std::slice::from_ref(name);
        for _ in 0..ATTEMPTS {
            // The fewer writes the donor's version lacks, the likelier it is accepted.
            let held = self.inspect(suspects, names).await.concat();
            if self.send_restores(suspects, name, &held).await {
                let judged = self.judge_rows(suspects, names).await;
                return judged.iter().all(|(verdict, _)| *verdict == Verdict::Explained);
            }
        }
        // The donor is behind, or the replica is unreachable.
        self.store.suspect_loss(&suspects.row(name));
        false
    }

    /// Returns whether every replica has accepted what it lacks.
    async fn send_restores(
        self: &Arc<Self>,
        suspects: &Suspects,
        name: &Name,
        held: &[Held],
    ) -> bool {
        let plan = |liveness: &Liveness| {
            let is_copied = &|dot| self.gaps.contains(suspects.place, dot);
            let (replicas, leader) = (suspects.replicas, self.env.id());
            put_back(&Voters { held, replicas, leader, is_copied }, liveness)
        };
        let RowKey { keyspace, table, vnode, key } = suspects.row(name);
        for back in self.with_rules(suspects, name, held, plan).unwrap_or_default() {
            let PutBack { node, whole: row, clock } = back;
            let row = PulledRow { table, key: key.clone(), row };
            let clock = Arc::unwrap_or_clone(clock);
            let request = RepairRequest::PutBack { keyspace, vnode, row, clock };
            if !matches!(self.ask_stored(node, request).await, Ok(RepairReply::PutBack(true))) {
                return false;
            }
        }
        true
    }
}
