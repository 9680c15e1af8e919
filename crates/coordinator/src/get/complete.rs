//! The last state of a read whose outlines differed only by additions: each replica that answered is
//! sent the ones that it lacks.
//!
//! Additions prove nothing about a replica that has not answered, so there are no spares. If one of
//! these replicas fails, the caller reads whole rows instead.

use meridian_crdt::summary::Union;
use meridian_crdt::{Context, Row, RowVersion};
use meridian_types::{Millis, NodeId};
use smallvec::SmallVec;

use super::reconcile::reader_context;
use super::{GetAction, GetActions};
use crate::read_set::ReadSet;
use crate::tally::{Tally, Verdict};

/// How long a replica may take to add them.
const PATIENCE_MS: u64 = 250;

#[derive(Clone, Debug)]
pub(super) struct Completion {
    pub(super) row: Row,
    pub(super) reader: Context,
    pub(super) until: Millis,
    /// Counts who holds the joined row.
    holders: Tally,
    under_way: SmallVec<NodeId, 2>,
}

impl Completion {
    /// `None` if the versions differ in another way.
    pub(super) fn start(
        versions: &[(NodeId, RowVersion)],
        readers: &ReadSet,
        now: Millis,
        out: &mut GetActions,
    ) -> Option<Self> {
        let rows = Vec::from_iter(versions.iter().map(|(_, version)| version));
        let Union { row, lacking, .. } = Union::of(&rows)?;
        let (mut holders, mut under_way) = (readers.tally.without_acks(), SmallVec::new());
        for (&(to, _), version) in versions.iter().zip(lacking) {
            if !version.is_empty() {
                under_way.push(to);
                out.push(GetAction::Repair { to, version, coverage: Context::default() });
            } else if let Some(reader) = readers.get(to) {
                holders.ack(reader.dc.into());
            }
        }
        let (reader, until) = (reader_context(rows), now.plus(PATIENCE_MS));
        Some(Self { row, reader, until, holders, under_way })
    }

    /// Notes that a replica has added them, or will not.
    pub(super) fn ended(&mut self, node: NodeId, has_added: bool, readers: &ReadSet) {
        let Some(at) = self.under_way.iter().position(|it| *it == node) else { return };
        self.under_way.swap_remove(at);
        if let Some(reader) = readers.get(node).filter(|_| has_added) {
            self.holders.ack(reader.dc.into());
        }
    }

    /// Whether as many replicas hold the joined row as the level names; `None` while they may come to.
    pub(super) fn is_met(&self, now: Millis) -> Option<bool> {
        let is_met = self.holders.verdict() == Verdict::Met;
        (is_met || self.under_way.is_empty() || now >= self.until).then_some(is_met)
    }
}
