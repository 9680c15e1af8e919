//! Limits how many scripts use much memory at the same time, and shares those turns between users.

use std::any::Any;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::{Duration, Instant};

use meridian_script::{MAX_MEMORY_BYTES, MemoryTurns};
use meridian_service::pool::{Holder, Pool};

/// The turns of a node. Each is the right to use [`MAX_MEMORY_BYTES`].
pub(crate) struct ScriptMemory(Pool);

impl Default for ScriptMemory {
    fn default() -> Self {
        Self(Pool::new("scripts that use much memory", usize::MAX))
    }
}

impl ScriptMemory {
    /// Sets the memory for one user's running scripts. One of any size can always run.
    pub(crate) fn limit(&self, bytes: usize) {
        let turns = (bytes / MAX_MEMORY_BYTES).max(1);
        // A turn is large, so the reserve is smaller than that of other pools.
        self.0.resize(turns, (turns / 4).max(1));
    }

    /// The turns that one user's scripts take.
    pub(crate) fn share_of(&self, holder: Holder) -> Rc<dyn MemoryTurns> {
        Rc::new(Share { pool: self.0.clone(), holder })
    }
}

struct Share {
    pool: Pool,
    holder: Holder,
}

impl MemoryTurns for Share {
    /// Blocks the thread, because a Lua script cannot be suspended.
    fn take(&self, patience: Duration) -> Option<Box<dyn Any>> {
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        let (mut claim, deadline) =
            (pin!(self.pool.claim(self.holder, 1)), Instant::now() + patience);
        loop {
            if let Poll::Ready(permit) = claim.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Some(Box::new(permit));
            }
            std::thread::park_timeout(deadline.checked_duration_since(Instant::now())?);
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_user_leaves_a_turn_for_another_and_passes_its_own_to_a_waiting_script() {
        let (memory, ann, bob) = (&ScriptMemory::default(), Holder(1), Holder(2));
        memory.limit(2 * MAX_MEMORY_BYTES);
        let take = |holder, seconds| memory.share_of(holder).take(Duration::from_secs(seconds));
        let mut held = Vec::from_iter(std::iter::from_fn(|| take(ann, 0)));
        assert_eq!(held.len(), 2);
        assert!(take(bob, 0).is_some());
        std::thread::scope(|scope| {
            scope.spawn(|| assert!(take(ann, 60).is_some()));
            held.pop();
        });
    }
}
