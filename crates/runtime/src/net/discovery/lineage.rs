//! The identity of a cluster's data, which outlasts each disk.
//!
//! Backups compare it to tell a cluster whose disks were replaced in turn from one that was lost.

use meridian_store::{Store, StoreError};
use meridian_types::{Incarnation, NodeId};
use meridian_wire::v1::Lineage;

/// Adds what `other` knows: an older founder, and later losses. Returns whether anything was new.
pub(super) fn join(lineage: &mut Lineage, other: &Lineage) -> bool {
    let before = lineage.clone();
    let age = |it: &Lineage| {
        (it.incarnation == 0, Incarnation(it.incarnation).began(), it.founder, it.incarnation)
    };
    if age(other) < age(lineage) {
        (lineage.founder, lineage.incarnation) = (other.founder, other.incarnation);
    }
    for (&keyspace, &at) in &other.losses {
        let last = lineage.losses.entry(keyspace).or_default();
        *last = at.max(*last);
    }
    *lineage != before
}

/// What this node's data directory contributes. A full disk can leave its first incarnation unknown.
pub(super) fn of_store(
    store: &Store,
    founder: NodeId,
    first: Option<Incarnation>,
) -> Result<Lineage, StoreError> {
    let incarnation = first.map_or(0, |it| it.0);
    let mut lineage = Lineage { founder: founder.0, incarnation, ..Lineage::default() };
    for keyspace in store.catalog().keyspaces() {
        lineage.losses.extend(store.accepted_loss(keyspace.id)?.map(|at| (keyspace.id.0, at.0)));
    }
    Ok(lineage)
}
