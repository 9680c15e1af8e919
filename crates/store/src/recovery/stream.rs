//! Starts and ends a stream: a full pull that stores the rows of one snapshot unchanged, and their
//! dots only at its end (`docs/internals/causality.md`).
//!
//! INVARIANT: streamed rows are orphans until then, so the vnode is durably rebuilding before the first.

use meridian_crdt::VnodeClock;
use meridian_lsm::WriteBatch;
use meridian_types::VnodeId;

use crate::cache::CollectionCaches;
use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::records;
use crate::replica_state::{Goods, Standing, VnodeKind, VnodeState};
use crate::vnode::locks::{Vnode, Vnodes};
use crate::write::Writer;
use crate::write::guard::VnodeGuard;

/// A stream ends with a verification of the vnode, which fewer missing writes do not justify.
const MIN_MISSING_DOTS: u64 = 32;

/// One full pull of one vnode.
pub(crate) struct Stream<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) caches: &'a CollectionCaches,
    pub(crate) writer: &'a Writer,
    pub(crate) vnodes: &'a Vnodes,
    pub(crate) vnode: VnodeId,
    pub(crate) number: u64,
}

impl Stream<'_> {
    /// Returns the vnode's state before the stream, or `None` if the pull stays an ordinary one.
    pub(crate) fn begin(&self, peer: &VnodeClock) -> Result<Option<VnodeKind>, StoreError> {
        let mut vnode = self.writer.lock_owned(self.vnodes, self.vnode)?;
        let (state, missing) = (vnode.state().into_owned(), peer.beyond(vnode.clock()));
        let is_large = missing.len() >= MIN_MISSING_DOTS || missing.closings().next().is_some();
        if !is_large || !state.awaits_stream() || vnode.passing.stream.is_some() {
            return Ok(None);
        }
        let before = state.kind;
        if before == VnodeKind::Fresh {
            let mut batch = WriteBatch::new();
            batch.put(
                self.engine.records(),
                key_of(&vnode),
                records::number_to_bytes(state.loss.0),
            );
            vnode.write(batch)?;
            let state = VnodeState { kind: VnodeKind::Rebuilding, ..state };
            vnode.write_with_state(WriteBatch::new(), state)?;
            self.publish(&mut vnode);
        }
        vnode.passing.stream = Some(self.number);
        Ok(Some(before))
    }

    /// Joins the snapshot's clock. Returns false instead if the streamed rows may have been discarded.
    pub(crate) fn finish(&self, before: VnodeKind) -> Result<bool, StoreError> {
        let mut vnode = self.writer.lock_owned(self.vnodes, self.vnode)?;
        let Some(peer) = vnode.passing.streamed_by(Some(self.number)) else { return Ok(false) };
        let (mut clock, mut batch) = (VnodeClock::clone(peer), WriteBatch::new());
        clock.join(vnode.clock());
        if before == VnodeKind::Fresh {
            batch.delete(self.engine.records(), key_of(&vnode));
        }
        let state = VnodeState { kind: before, ..vnode.state().into_owned() };
        vnode.join_clock(batch, clock, Some(state))?;
        (vnode.passing.stream, vnode.passing.has_streamed) = (None, true);
        self.publish(&mut vnode);
        Ok(true)
    }

    fn publish(&self, vnode: &mut VnodeGuard<'_>) {
        self.caches.invalidate_vnode(vnode);
        self.vnodes.publish(self.vnode, Standing::new(&vnode.state(), Goods::NONE));
    }
}

/// Whether a replica lacks most of its peer's writes. Those of retired incarnations have no count.
pub(crate) fn lacks_most(own: &VnodeClock, peer: &VnodeClock) -> bool {
    let missing = peer.beyond(own);
    own.dots().closings().next().is_none()
        && (missing.len() > own.dots().len() || missing.closings().next().is_some())
}

/// The key of the record that marks an unfinished stream into a fresh vnode.
pub(crate) fn key_of(vnode: &Vnode) -> [u8; 9] {
    records::stream_key(vnode.id().0, vnode.id().1)
}

/// Whether all orphans of the vnode are left from streams or a drop, and none from a later loss.
pub(super) fn has_only_streamed(engine: &Engine, vnode: &Vnode) -> Result<bool, StoreError> {
    let marked = engine.records().get_latest(&key_of(vnode))?;
    Ok(marked.is_some_and(|loss| *loss == records::number_to_bytes(vnode.state().loss.0)))
}
