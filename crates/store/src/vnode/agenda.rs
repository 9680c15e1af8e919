//! The vnodes of a keyspace that have background work, ordered by its time. A search for work
//! therefore locks no other vnode.

use std::collections::BTreeSet;

use meridian_types::{Millis, VnodeId};
use parking_lot::Mutex;

use super::schedule::NEVER;

/// What a vnode is listed for, and under which time.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    /// A collection pass, once the deadlines up to that time are final.
    Pass,
    /// The opening of its first window.
    Opening,
    /// The pruning of its seconds, if no pass ends for a while after that time.
    Pruning,
    /// Its oldest write or deadline that no pass has dealt with.
    Backlog,
}

/// A vnode's time for each kind of [`Work`], or [`NEVER`].
pub(super) type Times = [Millis; 4];

/// Its lock is taken after a vnode's, and only when a time of that vnode changes.
#[derive(Debug, Default)]
pub(crate) struct Agenda(Mutex<[BTreeSet<(Millis, VnodeId)>; 4]>);

impl Agenda {
    pub(super) fn relist(&self, vnode: VnodeId, before: Times, after: Times) {
        let mut lists = self.0.lock();
        for ((list, before), after) in lists.iter_mut().zip(before).zip(after) {
            if before != after {
                list.remove(&(before, vnode));
                list.extend((after != NEVER).then_some((after, vnode)));
            }
        }
    }

    pub(crate) fn has(&self, work: Work, until: Millis) -> bool {
        self.0.lock()[work as usize].first().is_some_and(|(time, _)| *time <= until)
    }

    /// The vnodes that are listed up to a time, earliest first.
    pub(crate) fn until(&self, work: Work, until: Millis) -> Vec<(Millis, VnodeId)> {
        let lists = self.0.lock();
        lists[work as usize].iter().take_while(|(time, _)| *time <= until).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use meridian_crdt::{Actor, Dot, DotSet};
    use meridian_topology::VnodeCount;
    use meridian_types::{Hlc, Incarnation, KeyspaceId, NodeId};
    use meridian_vfs::MemFs;

    use super::*;
    use crate::vnode::locks::Vnodes;

    #[test]
    fn a_vnode_is_listed_once_and_only_while_it_has_work() {
        let (count, fs) = (VnodeCount::new(8).unwrap(), Arc::new(MemFs::new()));
        let vnodes = Vnodes::new(KeyspaceId(1), count, Hlc::ZERO, Incarnation(1), fs);
        let listed = |work| vnodes.agenda.until(work, Millis(50));
        vnodes.lock(VnodeId(3)).ask_for_pass();
        for (vnode, written) in [(1, 30), (1, 10), (2, 90)] {
            let mut locked = vnodes.lock(VnodeId(vnode));
            locked.change_schedule(|it| it.note_waiting(Some(Millis(written))));
            let actor = Actor { node: NodeId(1), incarnation: Incarnation(1) };
            locked.insert(Dot::new(actor, written));
        }
        assert_eq!(listed(Work::Backlog), [(Millis(10), VnodeId(1))]);
        assert_eq!(listed(Work::Pass), [1, 2].map(|vnode| (Millis(0), VnodeId(vnode))));
        vnodes.lock(VnodeId(2)).dropped(0);
        let mut locked = vnodes.lock(VnodeId(1));
        locked.begin_pass(&DotSet::default());
        locked.end_pass(Millis(40));
        assert!(!vnodes.agenda.has(Work::Backlog, NEVER) && !vnodes.agenda.has(Work::Pass, NEVER));
    }
}
