//! The vnodes that have garbage, ordered by its age. A survey of the backlog locks no other vnode.

use std::collections::BTreeSet;

use meridian_types::{KeyspaceId, Millis, VnodeId};
use parking_lot::Mutex;

use crate::vnode::locks::Vnode;

/// A vnode and the time of its oldest write or deadline that no pass has dealt with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Listed {
    pub(crate) since: Millis,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) vnode: VnodeId,
}

/// Its lock is taken after a vnode's, and only when that vnode's oldest time changes.
#[derive(Default)]
pub(crate) struct BacklogList(Mutex<BTreeSet<Listed>>);

impl BacklogList {
    /// Call it after a change of the vnode's schedule.
    pub(crate) fn update(&self, locked: &mut Vnode) {
        let (keyspace, vnode) = locked.id();
        let schedule = &mut locked.gc.schedule;
        let oldest = schedule.oldest();
        if schedule.listed == oldest {
            return;
        }
        let mut list = self.0.lock();
        if let Some(since) = std::mem::replace(&mut schedule.listed, oldest) {
            list.remove(&Listed { since, keyspace, vnode });
        }
        list.extend(oldest.map(|since| Listed { since, keyspace, vnode }));
    }

    /// The entries from before a time. The drop of a vnode or keyspace leaves its entries behind.
    pub(crate) fn before(&self, time: Millis) -> Vec<Listed> {
        self.0.lock().iter().take_while(|it| it.since < time).copied().collect()
    }

    pub(crate) fn remove(&self, stale: &Listed) {
        self.0.lock().remove(stale);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use meridian_topology::VnodeCount;
    use meridian_types::{Hlc, Incarnation};
    use meridian_vfs::MemFs;

    use super::*;
    use crate::vnode::locks::Vnodes;

    #[test]
    fn only_a_vnode_with_old_garbage_is_listed_and_only_once() {
        let (count, fs) = (VnodeCount::new(8).unwrap(), Arc::new(MemFs::new()));
        let vnodes = Vnodes::new(KeyspaceId(1), count, Hlc::ZERO, Incarnation(1), fs);
        let list = BacklogList::default();
        for (vnode, written) in [(1, Some(30)), (1, Some(10)), (2, Some(90)), (3, None)] {
            let mut locked = vnodes.lock(VnodeId(vnode));
            locked.gc.schedule.note_waiting(written.map(Millis));
            list.update(&mut locked);
        }
        let listed = Listed { since: Millis(10), keyspace: KeyspaceId(1), vnode: VnodeId(1) };
        assert_eq!(list.before(Millis(50)), [listed]);
        let mut locked = vnodes.lock(VnodeId(1));
        locked.gc.schedule.begin_pass();
        locked.gc.schedule.end_pass(Millis(40));
        list.update(&mut locked);
        assert_eq!(list.before(Millis(50)), []);
    }
}
