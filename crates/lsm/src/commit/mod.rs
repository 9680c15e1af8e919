//! The way of a write.
//!
//! 1. Under the commit lock, and nothing else under it: the batch gets its seqnos, is copied into
//!    the WAL buffer, and the active memtables of its trees are picked (sealed first if full).
//! 2. Outside the lock the operations go into the memtables and the row cache, from many threads
//!    at once.
//! 3. Batches become visible in seqno order: each waits for those before it, which are in step 2
//!    on other threads or done. So a reader that sees a batch sees everything older.
//! 4. The WAL thread, or a caller that wants to acknowledge, swaps the buffer against an empty one
//!    and writes it as one chunk. Except with `Always`, that settles the chunk's batches, and a
//!    second thread syncs the file while appends continue. Without a WAL thread, steps 4 and 1
//!    happen on the writer's thread; with a driver, step 4 happens when the driver is called.
//! 5. With `Always`, a waiter that finds the end of the log free writes and syncs what has
//!    gathered itself: alone, it is spared two changes of threads, a third of the time of a sync.
//!    Otherwise it sleeps; the group that gathered meanwhile is the WAL thread's, so that no
//!    writer works for others longer than for itself. All sleepers of a group are woken by one
//!    call.
//!
//! INVARIANT: the buffer holds batches in seqno order and is written whole, so the file is always
//! a prefix of the history. Lock order: syncing, WAL writer, commit queue, waiting list.
//!
//! Rejected: only leaders and followers (each leader hands on to one of the next group): while
//! there are always more, a hand-over between writers costs what one to the WAL thread costs, and
//! callbacks ([`settle::OnSettled`]) have nobody to lead for them.

use crate::batch::{WriteBatch, decode_op};
use crate::coding::Decoder;
use crate::db::Core;
use crate::error::Error;
use crate::key::Seqno;
use crate::options::MAX_OPERAND_CHAIN;
use crate::seal::Targets;
use crate::sync::MutexGuard;
use crate::tree::Tree;
use queue::CommitQueue;

pub(crate) mod driver;
mod guard;
pub(crate) mod log;
mod queue;
pub(crate) mod settle;
mod sync_timer;
pub(crate) mod tail;
pub(crate) mod visible;

/// A written batch: what to wait for. The default one is of no batch, and settled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Commit {
    first: Seqno,
    last: Seqno,
}

impl Commit {
    pub(crate) const fn new(first: Seqno, last: Seqno) -> Self {
        Self { first, last }
    }

    /// The seqno of its first operation.
    #[must_use]
    pub const fn first_seqno(&self) -> Seqno {
        self.first
    }

    /// The seqno of its last operation.
    #[must_use]
    pub const fn seqno(&self) -> Seqno {
        self.last
    }
}

impl Core {
    /// Steps 1 to 3 (and, without a WAL thread, 4).
    pub(crate) fn write(&self, batch: &WriteBatch) -> Result<Commit, Error> {
        batch.check()?;
        if batch.is_empty() {
            let visible = self.shared.visible();
            return Ok(Commit::new(visible, visible));
        }
        for tree in batch.trees() {
            if !tree.belongs_to(&self.shared) {
                return Err(Error::invalid(format!("{} belongs to another database", tree.name())));
            }
        }
        self.admit(batch.trees(), batch.bytes())?;
        let (commit, due) = self.log.guarded(|| {
            let queue = self.log.queue_with(|wait| self.fs.blocking(wait))?;
            if let Some(gone) = batch.trees().iter().find(|tree| tree.is_dropped()) {
                return Err(Error::TreeDropped { tree: gone.name().to_owned() });
            }
            let targets = self.targets(batch.trees(), queue.last());
            self.commit(queue, batch, |first| insert(batch, first, &targets))
        })?;
        if !due.is_empty() {
            collapse(batch, commit, &due);
        }
        Ok(commit)
    }

    /// Numbers a batch, calls `insert` with its first seqno, and publishes it. No later batch can
    /// be published without it, so call this inside [`log::Log::guarded`].
    pub(crate) fn commit<T>(
        &self,
        mut queue: MutexGuard<'_, CommitQueue>,
        batch: &WriteBatch,
        insert: impl FnOnce(Seqno) -> T,
    ) -> Result<(Commit, T), Error> {
        let commit = queue.push(batch);
        self.log.unlock(queue).map_err(|cause| self.log.poison(cause))?;
        let inserted = insert(commit.first);
        self.shared.visible.publish(commit.first, commit.last, &|| self.log.check())?;
        Ok((commit, inserted))
    }
}

/// Inserts every operation, and returns the seqnos of those whose operands should be collapsed.
fn insert(batch: &WriteBatch, first: Seqno, targets: &Targets) -> Vec<Seqno> {
    let mut decoder = Decoder::new(batch.encoded());
    let mut seqno = first;
    let mut due = Vec::new();
    while let Ok(op) = decode_op(&mut decoder) {
        let target = targets.iter().find(|(tree, _)| *tree == op.tree);
        let (_, memtable) = target.expect("a batch lists the trees of its operations");
        if memtable.insert(op.key, seqno, op.kind, op.value).is_due(MAX_OPERAND_CHAIN) {
            due.push(seqno);
        }
        let tree = batch.trees().iter().find(|tree| tree.id() == op.tree);
        if let Some(cache) = tree.and_then(Tree::row_cache) {
            cache.write(&op, seqno);
        }
        seqno += 1;
    }
    due
}

/// Collapses the chains that end in the operations with these ascending seqnos.
fn collapse(batch: &WriteBatch, commit: Commit, due: &[Seqno]) {
    let mut decoder = Decoder::new(batch.encoded());
    let mut seqno = commit.first;
    while let Ok(op) = decode_op(&mut decoder) {
        if due.binary_search(&seqno).is_ok()
            && let Some(tree) = batch.trees().iter().find(|tree| tree.id() == op.tree)
        {
            tree.collapse_at(op.key, seqno);
        }
        seqno += 1;
    }
}
