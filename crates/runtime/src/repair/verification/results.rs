//! The results of verification: alarms, counters and the rows that still differ.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use meridian_repair::verify::Held;
use meridian_types::{KeyspaceId, Millis, TableId, VnodeId};
use parking_lot::Mutex;

use super::Verifier;
use super::part::{Compared, Part};
use super::rows::Differing;

/// The maximum number of differing rows that are remembered. Further ones are only counted and
/// logged.
const MAX_LEFT: usize = 1_000;

/// How often differing rows are rechecked, in milliseconds, because a client may have rewritten or
/// deleted them.
const LOOK_AGAIN_MS: u64 = 30_000;

/// A row that replicas store differently.
type UnrepairedRow = (KeyspaceId, VnodeId, TableId, Bytes);

/// The verification results for the vnodes that a node leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// The wall-clock time at which the last round ended; `None` if none has.
    pub last_round: Option<Millis>,
    /// The vnodes of the last round in which a replica was absent.
    pub incomplete: u64,
    /// The rows found with unexplained differences since startup.
    pub found: u64,
    /// How many of those were repaired.
    pub mended: u64,
    /// Rows that still differ.
    pub left: u64,
}

/// The current duty cycle of the background threads.
#[derive(Debug, Default)]
pub(crate) struct VerificationResults(Mutex<Seen>);

#[derive(Debug, Default)]
struct Seen {
    verified: Verified,
    /// Vnodes of this round so far.
    incomplete: BTreeSet<(KeyspaceId, VnodeId)>,
    left: BTreeSet<UnrepairedRow>,
}

impl VerificationResults {
    pub(crate) fn get(&self) -> Verified {
        let seen = self.0.lock();
        Verified { left: seen.left.len() as u64, ..seen.verified }
    }

    /// Whether a row is already counted among those that still differ.
    pub(super) fn is_reported(&self, part: &Part, row: &Differing) -> bool {
        self.0.lock().left.contains(&(part.keyspace, part.vnode, row.table, row.key.clone()))
    }

    pub(super) fn end_round(&self, wall: Millis) {
        let seen = &mut *self.0.lock();
        seen.verified.last_round = Some(wall);
        seen.verified.incomplete = std::mem::take(&mut seen.incomplete).len() as u64;
    }

    fn note(&self, part: &Part, compared: &Compared) {
        let seen = &mut *self.0.lock();
        if !compared.absent.is_empty() {
            seen.incomplete.insert((part.keyspace, part.vnode));
        }
        for row in &compared.differing {
            seen.verified.found += 1;
            seen.verified.mended += u64::from(row.mended);
            let name = (part.keyspace, part.vnode, row.table, row.key.clone());
            if row.mended {
                seen.left.remove(&name);
            } else if seen.left.len() < MAX_LEFT {
                seen.left.insert(name);
            }
        }
    }
}

impl Verifier {
    /// Logs and remembers the differing rows.
    pub(crate) fn note_compared(&self, part: &Part, compared: &Compared) {
        self.results.note(part, compared);
        let metrics = self.env.metrics().verification();
        metrics.rows.inc_by(compared.rows);
        metrics.bytes.inc_by(compared.bytes);
        for row in &compared.differing {
            self.raise_alarm(part, row);
            let counter = if row.mended { &metrics.mended } else { &metrics.left };
            counter.inc();
        }
    }

    fn raise_alarm(&self, part: &Part, row: &Differing) {
        let catalog = self.store.catalog();
        let table = catalog.tables().find(|table| table.id == row.table);
        let table = table.map_or_else(|| format!("table {}", row.table), |it| it.name.to_string());
        let key = row.key.escape_ascii().to_string();
        let vnode = part.vnode;
        let held = self.who_has_what(&row.held);
        if row.mended {
            tracing::warn!(
                table, key, %vnode, held,
                "restored a row that a replica had lost; check that replica's disk"
            );
        } else {
            tracing::error!(
                table, key, %vnode, held,
                "a row differs between replicas and cannot be repaired automatically; inspect it \
                 with `meridian repair verify`, then rewrite or delete it"
            );
        }
    }

    /// Like `us-1: 1 value, us-2: none`.
    fn who_has_what(&self, held: &[Held]) -> String {
        let now = self.env.wall();
        let of = |(node, version): &Held| {
            let values = match version.row.live(now).count() {
                0 => "none".to_owned(),
                1 => "1 value".to_owned(),
                n => format!("{n} values"),
            };
            format!("{}: {values}", self.cluster.name_of(*node))
        };
        held.iter().map(of).collect::<Vec<_>>().join(", ")
    }

    /// Periodically rechecks the rows that still differ.
    pub(crate) async fn look_again(self: Arc<Self>) {
        loop {
            self.env.pause(LOOK_AGAIN_MS).await;
            let left: Vec<UnrepairedRow> = self.results.0.lock().left.iter().cloned().collect();
            for row in left {
                let (keyspace, vnode, table, key) = row.clone();
                if self.is_explained((keyspace, vnode), (table, key)).await {
                    self.results.0.lock().left.remove(&row);
                }
            }
        }
    }
}
