//! Examines rows that differ between replicas: whether the clocks explain the difference and, if
//! not, which replicas to restore.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use meridian_crdt::RowVersion;
use meridian_repair::message::{PulledRow, RepairReply, RepairRequest};
use meridian_repair::verify::{Held, PutBack, Verdict, judge, put_back_with_abstention};
use meridian_types::{KeyspaceId, Millis, NodeId, RowKey, TableId, VnodeId};

use super::Verifier;
use super::part::CUT_AHEAD_MS;

/// The number of rows examined together.
const ROWS_AT_ONCE: usize = 64;

/// The pauses before undecided rows are reread, in milliseconds, so that writes in flight can
/// arrive.
const PAUSES_MS: [u64; 4] = [250, 1_000, 2_000, 4_000];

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
                        let mended =
                            suspects.mend && self.restore_row(suspects, &name, &held).await;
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
        let mut judged: Vec<(Verdict, Vec<Held>)> = first
            .map(|(held, name)| (judge(&held, &held, self.cut_of(suspects, name, &held)), held))
            .collect();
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
                let cut = self.cut_of(suspects, &rows[at], &later);
                judged[at] = (judge(&judged[at].1, &later, cut), later);
            }
        }
        judged
    }

    /// The time at which a row's entries must be live to be compared.
    fn cut_of(&self, suspects: &Suspects, (table, key): &Name, held: &[Held]) -> Millis {
        let (keyspace, vnode) = suspects.place;
        let name = RowKey { keyspace, table: *table, vnode, key: key.clone() };
        let cuts = held.iter().map(|(_, it)| self.store.live_cut(&name, &it.row, suspects.cut));
        cuts.min().unwrap_or(suspects.cut)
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
    async fn restore_row(
        self: &Arc<Self>,
        suspects: &Suspects,
        name: &Name,
        held: &[Held],
    ) -> bool {
        let (keyspace, vnode) = suspects.place;
        let (table, key) = name;
        let is_copied = |dot| self.gaps.contains(suspects.place, dot);
        let (abstention, cut) = ((self.env.id(), is_copied), self.cut_of(suspects, name, held));
        for back in put_back_with_abstention(held, suspects.replicas, cut, abstention) {
            let PutBack { node, whole: row, clock } = back;
            let row = PulledRow { table: *table, key: key.clone(), row };
            let clock = meridian_crdt::VnodeClock::clone(&clock);
            let request = RepairRequest::PutBack { keyspace, vnode, row, clock };
            match self.ask_stored(node, request).await {
                Ok(RepairReply::PutBack(true)) => {}
                // The row has changed, the donor is behind or the replica is unreachable.
                Ok(_) | Err(_) => {
                    let (table, key) = name.clone();
                    self.store.suspect_loss(&RowKey { keyspace, table, vnode, key });
                    return false;
                }
            }
        }
        let judged = self.judge_rows(suspects, std::slice::from_ref(name)).await;
        judged.iter().all(|(verdict, _)| *verdict == Verdict::Explained)
    }
}
