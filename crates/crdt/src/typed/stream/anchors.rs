//! What the siblings of a group's row stand for.
//!
//! A command that creates or sets a group writes an *anchor*, which replaces the whole row. A read
//! writes *progress*, which leaves the anchors in place and names them. Progress counts only for
//! anchors that still stand, so a concurrent read cannot undo `SETID`, `DESTROY`, `DEL` or expiry.

use std::collections::BTreeMap;

use meridian_types::varint::DecodeError;
use meridian_types::{Hlc, Incarnation, Millis, NodeId};

use super::origins::Derived;
use super::{Group, StreamId};
use crate::typed::expiry::sparing;
use crate::{Actor, Delta, Dot, Row};

/// A write that created or set a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anchor {
    /// Tells whether the write has arrived.
    pub dot: Dot,
    /// With the epoch, it identifies the write even after a recovery has changed its dot.
    stamp: Hlc,
    epoch: u64,
}

impl Anchor {
    pub(super) fn to_ids(self) -> [StreamId; 3] {
        let Dot { actor, counter } = self.dot;
        [
            StreamId::new(actor.node.0.into(), actor.incarnation.0),
            StreamId::new(counter, self.stamp.0),
            StreamId::new(self.epoch, 0),
        ]
    }

    pub(super) fn from_ids(ids: &[StreamId]) -> Option<Self> {
        let [actor, write, epoch] = *ids else { return None };
        let node = NodeId(actor.millis().try_into().ok()?);
        let actor = Actor { node, incarnation: Incarnation(actor.sequence()) };
        let (dot, stamp) = (Dot::new(actor, write.millis()), Hlc(write.sequence()));
        (dot.counter > 0).then_some(Self { dot, stamp, epoch: epoch.millis() })
    }
}

/// A group, and the anchors through which it exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anchored {
    /// The joined state.
    pub group: Group,
    /// Several after concurrent commands.
    pub anchors: Vec<Anchor>,
}

impl Anchored {
    /// Reads a row without its masked and expired entries. An anchor that the row lacks was removed,
    /// unless it `is_in_flight`.
    pub fn of(row: &Row, is_in_flight: impl Fn(Dot) -> bool) -> Result<Option<Self>, DecodeError> {
        let (mut anchors, mut versions) = (Vec::new(), Vec::new());
        for entry in row.live(Millis(0)) {
            let Some(value) = &entry.value else { continue };
            let (group, mut named) = Group::decode_with_anchors(value)?;
            if named.is_empty() {
                named.push(Anchor { dot: entry.dot, stamp: entry.stamp, epoch: group.epoch });
                anchors.extend_from_slice(&named);
            }
            versions.push((group, named));
        }
        // Each epoch is joined by itself first, because `Group::join` is associative only then.
        let mut epochs = BTreeMap::<u64, Vec<Group>>::new();
        for (group, named) in versions {
            for anchor @ Anchor { dot, stamp, epoch } in named {
                if is_in_flight(dot) && anchors.iter().all(|it| it.dot != dot) {
                    anchors.push(anchor);
                }
                if anchors.iter().any(|it| (it.stamp, it.epoch) == (stamp, epoch)) {
                    epochs.entry(epoch).or_default().push(Group { epoch, ..group.clone() });
                }
            }
        }
        let reached = epochs.into_values().filter_map(|all| all.into_iter().reduce(Group::join));
        Ok(reached.reduce(Group::join).map(|group| Self { group, anchors }))
    }

    /// Whether a new state is progress, as opposed to a position that was set.
    #[must_use]
    pub fn is_continued_by(&self, next: &Group) -> bool {
        let Group { epoch, floor, cursors, .. } = &self.group;
        next.epoch == *epoch
            && next.floor >= *floor
            && cursors.iter().all(|(&it, &at)| Derived::Mark.includes(it) || next.cursor(it) >= at)
    }

    /// Makes a write to the group's row leave the anchors in place.
    #[must_use]
    pub fn spare(&self, delta: Delta, row: &Row) -> Delta {
        sparing(delta, row, &self.anchors.iter().map(|it| it.dot).collect())
    }
}
