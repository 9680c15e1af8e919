//! What is proven of many vnodes at once (rule 10): by one comparison of clocks, or because their
//! keyspace was created just now. A new cluster would wait for a batch of each otherwise.
//!
//! INVARIANT: here alone somebody holds the locks of several vnodes, of one keyspace and taken in
//! their order.

use std::collections::{BTreeMap, BTreeSet};

use meridian_lsm::WriteBatch;
use meridian_types::{KeyspaceId, VnodeId};

use crate::error::StoreError;
use crate::store::{Inner, Store};
use crate::tables::hlc::Carried;
use crate::vnode::replica_state::{EndedPull, OtherReplicas, Standing, VnodeKind, VnodeState};

/// Vnodes that are locked and recorded together: their writers wait for one batch.
const TOGETHER: usize = 256;

impl Store {
    /// Notes what one comparison has shown of vnodes: of each what [`Self::pull_ended`] would say of a
    /// pull that brought nothing. Who is through is sound from then on, and that is recorded; what is
    /// short of it is not, for who stops in between compares again.
    ///
    /// Vnodes that are being rebuilt stay as they are: a comparison says nothing of loose rows.
    ///
    /// # Errors
    /// As [`Self::judge`]; some of the vnodes may have been noted.
    pub fn compared(
        &self,
        keyspace: KeyspaceId,
        shown: &BTreeMap<VnodeId, EndedPull>,
        others: &dyn Fn(VnodeId) -> OtherReplicas,
    ) -> Result<(), StoreError> {
        let vnodes: Vec<VnodeId> = shown.keys().copied().collect();
        self.inner.prove(keyspace, &vnodes, others, |vnode, others, state| {
            let can_tell = matches!(state.kind, VnodeKind::Suspect | VnodeKind::Fresh);
            let has_ended =
                can_tell && state.pull_ended(&shown[&vnode]) && state.is_through(others);
            has_ended.then(|| {
                let mut ended = state.clone();
                ended.end(others);
                ended
            })
        })
    }

    /// Notes that a keyspace was created in this life, by the word of the node that created it: of
    /// vnodes that nothing was known of before this start nobody can have lost anything.
    ///
    /// # Errors
    /// As [`Self::judge`]; some of the vnodes may have begun.
    pub fn begin(&self, keyspace: KeyspaceId, begun: &[VnodeId]) -> Result<(), StoreError> {
        let life = self.inner.actor.incarnation;
        let nobody = |_| OtherReplicas::default();
        let begun: BTreeSet<VnodeId> = begun.iter().copied().collect();
        let begun: Vec<VnodeId> = begun.into_iter().collect();
        self.inner.prove(keyspace, &begun, &nobody, |_, _, state| {
            (state.kind == VnodeKind::Fresh && state.loss == life).then(VnodeState::sound)
        })
    }
}

impl Inner {
    /// Notes what was heard of vnodes, and shows it to readers. `vnodes` are in their order. `note`
    /// may change a state by what a start finds out again; a state that it returns has ended the one
    /// before, and is recorded if it is sound.
    fn prove(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        others: &dyn Fn(VnodeId) -> OtherReplicas,
        note: impl Fn(VnodeId, &OtherReplicas, &mut VnodeState) -> Option<VnodeState>,
    ) -> Result<(), StoreError> {
        let known = self.vnodes_with(keyspace, vnodes)?;
        let life = self.actor.incarnation;
        for together in vnodes.chunks(TOGETHER) {
            let others: Vec<_> = together.iter().map(|vnode| others(*vnode)).collect();
            let mut locked: Vec<_> = together.iter().map(|vnode| known.lock(*vnode)).collect();
            self.check_open()?;
            let (mut batch, mut sound) = (WriteBatch::new(), Vec::new());
            for ((vnode, others), locked) in together.iter().zip(&others).zip(&mut locked) {
                match note(*vnode, others, locked.heard(life)) {
                    Some(state) if state.kind == VnodeKind::Sound => {
                        self.put_state(&mut batch, locked, &state);
                        sound.push((locked, state));
                    }
                    Some(state) => *locked.heard(life) = state,
                    None => {}
                }
            }
            if !sound.is_empty() {
                let commit = self.write(batch, Carried::default())?;
                for (locked, state) in sound {
                    self.state_written(locked, commit, state);
                }
            }
            for ((vnode, others), locked) in together.iter().zip(&others).zip(&locked) {
                let state = locked.state(life);
                known.publish(*vnode, Standing::new(&state, state.goods(others)));
            }
        }
        Ok(())
    }
}
