//! What a key's next life takes over from the last one.
//!
//! Behind the end of a key's life the next write clears what was there. Its leading replica may not have heard yet
//! that the key lives longer, or that the next life has begun elsewhere, and have some of what was written since:
//! each row comes by it That is younger than the end that it knows of, and stays.

use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::typed::Head;
use meridian_crdt::{Actor, DotSet, Row};
use meridian_types::{Millis, Mutation, broken};

use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::key::end_behind;
use crate::tables::table::Place;
use crate::vnode::recent_dots::RecentDots;

/// Rows of a key that are looked at one by one. Of larger keys, the rows that were written last and that this node
/// remembers ([`crate::vnode::recent_dots`]) are looked at as well.
const ROWS: usize = 1_000;

/// What was written to a key by others after the end of its life; `None` where that is not over. `place` and
/// `head` are those of its head row. To be called under the vnode's lock.
///
/// `own` has never written anything then without beginning the next life first: what has a stamp behind the
/// end and is its own was written before it, and the clock that stamps come from was ahead.
pub(super) fn younger_than_life(
    (engine, recent): (&Engine, &RecentDots),
    place: &Place,
    head: &Row,
    own: Actor,
    now: Millis,
) -> Result<Option<DotSet>, StoreError> {
    let (table, head_key) = (&place.table, Bytes::copy_from_slice(&place.key));
    let corrupt = table.undecodable(&head_key);
    let Some(end) = Head::of(head.entries()).map_err(corrupt)?.expires.filter(|at| *at <= now)
    else {
        return Ok(None);
    };
    let mut younger = Vec::new();
    if broken(Mutation::ClearWhatIsYounger) {
        return Ok(Some(DotSet::default()));
    }
    let mut note = |row: &Row| {
        let others = row.entries().iter().filter(|entry| entry.dot.actor != own);
        younger.extend(others.filter(|entry| entry.stamp.millis() > end).map(|it| it.dot));
    };
    let behind = (Bound::Excluded(head_key.clone()), Bound::Excluded(end_behind(&head_key)));
    let snapshot = engine.snapshot();
    let mut examined = 0;
    for found in table.tree.scan(behind, &snapshot).take(ROWS) {
        let (stored, value) = found.map_err(|cause| table.failed(&head_key, cause))?;
        note(&table.decode(&stored, Some(value))?);
        examined += 1;
    }
    if examined == ROWS {
        let vnode = (table.vnodes.keyspace, place.vnode);
        for stored in recent.rows_behind(vnode, (table.def.id, &head_key)) {
            note(&table.row_now(&stored)?);
        }
    }
    Ok(Some(younger.into_iter().collect()))
}
