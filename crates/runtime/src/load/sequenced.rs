//! Lets a pipeline start its next write while the previous one waits for the WAL.
//!
//! On a node without peers, a stored write is visible to every later request, and the WAL keeps it
//! if it keeps any later one. Only its reply has to wait. See
//! [`meridian_service::Service::start_write`].

use std::cell::Cell;

use super::Load;
use crate::cluster::TableRef;

thread_local! {
    /// Whether the request that this thread is polling has been sequenced.
    static IS_SEQUENCED: Cell<bool> = const { Cell::new(false) };
}

/// Calls `poll`, and returns whether it has sequenced a write.
pub(crate) fn sequences_write(poll: &mut dyn FnMut()) -> bool {
    IS_SEQUENCED.set(false);
    poll();
    IS_SEQUENCED.get()
}

/// Reports that the current request's message is on its links, so that no later one can overtake it.
pub(crate) fn note_published() {
    IS_SEQUENCED.set(true);
}

impl Load {
    /// Reports that the current request has stored its only write, and that only replication is left.
    pub(crate) fn note_stored(&self, table: &TableRef) {
        IS_SEQUENCED.set(self.can_sequence(table));
    }

    /// Whether a write to this table is sequenced once it is stored.
    pub(crate) fn can_sequence(&self, table: &TableRef) -> bool {
        // An L2 cache is updated after the commit.
        table.l2.is_none() && self.cluster.others().next().is_none()
    }
}
