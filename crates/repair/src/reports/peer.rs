//! What one peer has reported and this node still lacks.

use std::collections::BTreeMap;

use meridian_crdt::DotSet;
use meridian_types::{Millis, Mutation, VnodeId, broken};

use super::journal::Journal;
use super::{Asked, ClockChanges};

/// A dot that has been missing for less than this may still be on its way.
const GRACE_MS: u64 = 1_000;

/// Further reports join a vnode's last gap, so its mark advances in larger steps.
const MAX_GAPS: usize = 4;

/// What this node lacks of a peer's writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Missing {
    /// The vnodes that lack any, in ascending order.
    pub vnodes: Vec<VnodeId>,
    /// Those among them that lack only recent ones.
    pub recent: Vec<VnodeId>,
    /// The number of missing writes in the others.
    pub dots: u64,
    /// Since when those vnodes have been behind.
    pub since: Option<Millis>,
}

/// INVARIANT: in a vnode of `quorums`, each reported dot is in the journal or in a gap.
#[derive(Debug, Default)]
pub(super) struct PeerClocks {
    cursor: u64,
    asked: Millis,
    /// The mark of the vnodes without gaps.
    until: Option<Millis>,
    quorums: BTreeMap<VnodeId, u8>,
    /// Oldest first, and never empty.
    gaps: BTreeMap<VnodeId, Vec<Gap>>,
}

/// The missing dots of one report.
#[derive(Debug)]
struct Gap {
    dots: DotSet,
    found: Millis,
    /// The mark while this is the oldest gap.
    mark: Option<Millis>,
}

impl PeerClocks {
    pub(super) const fn cursor(&self) -> u64 {
        self.cursor
    }

    pub(super) const fn until(&self) -> Option<Millis> {
        self.until
    }

    pub(super) fn quorum(&self, vnode: VnodeId) -> Option<u8> {
        self.quorums.get(&vnode).copied()
    }

    pub(super) fn vnodes_with_gaps(&self) -> impl Iterator<Item = VnodeId> {
        self.gaps.keys().copied()
    }

    /// A vnode's mark, and the size of the peer's quorum.
    pub(super) fn mark(&self, vnode: VnodeId) -> Option<(Millis, u8)> {
        let quorum = self.quorum(vnode).filter(|it| *it > 0)?;
        let gaps = self.gaps.get(&vnode).filter(|_| !broken(Mutation::CompleteOverGaps));
        Some((gaps.and_then(|it| it.first()).map_or(self.until, |gap| gap.mark)?, quorum))
    }

    /// Asks for a full report, and forgets the vnodes of which this node has lost dots.
    pub(super) fn restart(&mut self, lost: &[VnodeId]) {
        self.cursor = 0;
        for vnode in lost {
            self.quorums.remove(vnode);
            self.gaps.remove(vnode);
        }
    }

    /// Removes the dots that have arrived in some vnodes.
    pub(super) fn prune(&mut self, changed: &[VnodeId], journal: &Journal) {
        self.gaps.retain(|vnode, gaps| {
            if let (Ok(_), Some(own)) = (changed.binary_search(vnode), journal.dots(*vnode)) {
                gaps.retain_mut(|gap| {
                    gap.dots = gap.dots.difference(own);
                    !gap.dots.is_empty()
                });
            }
            !gaps.is_empty()
        });
    }

    pub(super) fn apply(&mut self, asked: Asked, changes: ClockChanges, journal: &Journal) -> bool {
        let ClockChanges { cursor, is_full, vnodes } = changes;
        if asked.at < self.asked || !is_full && asked.since != self.cursor {
            return false;
        }
        if is_full {
            let is_listed = |vnode: &VnodeId| vnodes.binary_search_by_key(vnode, |it| it.0).is_ok();
            self.quorums.retain(|vnode, _| is_listed(vnode));
            self.gaps.retain(|vnode, _| is_listed(vnode));
        }
        for (vnode, quorum, theirs) in vnodes {
            let Some(own) = journal.dots(vnode) else { continue };
            let mut gaps = self.gaps.remove(&vnode).unwrap_or_default();
            // Earlier reports prove nothing about a peer that did not count, or that has lost dots since.
            let mut is_continuous = self.quorums.insert(vnode, quorum) == Some(quorum);
            if is_full && !gaps.iter().all(|gap| gap.dots.is_subset(&theirs)) {
                (gaps, is_continuous) = (Vec::new(), false);
            }
            let dots =
                gaps.iter().fold(theirs.difference(own), |new, gap| new.difference(&gap.dots));
            if let Some(last) = gaps.get_mut(MAX_GAPS - 1) {
                last.dots.union_with(&dots);
            } else if !dots.is_empty() {
                gaps.push(Gap { dots, found: asked.at, mark: self.until });
            }
            for gap in &mut gaps {
                gap.mark = gap.mark.filter(|_| is_continuous);
            }
            self.gaps.extend((!gaps.is_empty()).then_some((vnode, gaps)));
        }
        (self.cursor, self.asked) = (cursor, asked.at);
        if asked.moves_marks {
            self.until = Some(asked.at);
        }
        true
    }

    pub(super) fn missing(&self) -> Missing {
        let mut missing =
            Missing { vnodes: self.gaps.keys().copied().collect(), ..Missing::default() };
        for (vnode, gaps) in &self.gaps {
            let Some(oldest) = gaps.first().filter(|it| self.asked.since(it.found) >= GRACE_MS)
            else {
                missing.recent.push(*vnode);
                continue;
            };
            missing.dots =
                gaps.iter().fold(missing.dots, |sum, it| sum.saturating_add(it.dots.len()));
            missing.since =
                missing.since.into_iter().chain(oldest.mark).chain([oldest.found]).min();
        }
        missing
    }
}
