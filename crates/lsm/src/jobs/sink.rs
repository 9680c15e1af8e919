//! Asks the jobs to make room for backfills above old tombstones, and waits for it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::compaction::sink::SUNK_LEVEL;
use crate::db::Core;
use crate::error::Error;
use crate::key::Seqno;
use crate::tree::Tree;

/// All callers together wait so often for one request. A throttled compaction can take minutes, and
/// their threads have other work.
const MAX_WAITS: u32 = 100;
const WAIT: Duration = Duration::from_millis(100);

/// The latest request for a tree.
#[derive(Default)]
pub(super) struct Sinking {
    pub(super) through: Seqno,
    waits: u32,
}

impl Core {
    /// Returns whether the tree's entries up to `through` have reached [`SUNK_LEVEL`] in time.
    pub(crate) fn sink(&self, tree: &Tree, through: Seqno) -> Result<bool, Error> {
        if self.is_sunk(tree, through) {
            return Ok(true);
        }
        self.request_sink(tree, through)?;
        loop {
            let seen = self.jobs.changes();
            if self.is_sunk(tree, through) {
                return Ok(true);
            }
            self.log.check()?;
            let goes_on = match self.jobs.threads.load(Ordering::Acquire) {
                0 => self.poll_job()?,
                _ => self.wait_for_sink(tree, seen),
            };
            if !goes_on {
                return Ok(false);
            }
        }
    }

    fn request_sink(&self, tree: &Tree, through: Seqno) -> Result<(), Error> {
        // In this order, because a flush may end in between.
        let is_sealed = tree.view().sealed.iter().any(|it| it.sealed_at() >= through);
        if !is_sealed && !self.is_flushed(tree, through) {
            self.seal_where(|it| it.id() == tree.id())?;
        }
        let earlier = self.jobs.running.lock().sinking.get(&tree.id()).map(|it| it.through);
        let is_new = earlier.is_none_or(|earlier| self.is_sunk(tree, earlier));
        let mut running = self.jobs.running.lock();
        let request = running.sinking.entry(tree.id()).or_default();
        request.through = request.through.max(through);
        if is_new {
            request.waits = 0;
        }
        drop(running);
        self.jobs.notify();
        Ok(())
    }

    /// Returns false once the request has used up its waits.
    fn wait_for_sink(&self, tree: &Tree, seen: u64) -> bool {
        let mut running = self.jobs.running.lock();
        let request = running.sinking.entry(tree.id()).or_default();
        if request.waits >= MAX_WAITS {
            return false;
        }
        request.waits += 1;
        drop(running);
        self.sleep_until_job(seen, WAIT)
    }

    fn is_flushed(&self, tree: &Tree, through: Seqno) -> bool {
        self.manifest.lock().state().trees.get(&tree.id()).is_none_or(|it| it.flushed >= through)
    }

    fn is_sunk(&self, tree: &Tree, through: Seqno) -> bool {
        let is_flushed = self.is_flushed(tree, through);
        let version = tree.view().version.clone();
        let mut above = version.levels()[..SUNK_LEVEL].iter().flatten();
        is_flushed && above.all(|table| table.record.min_seqno > through)
    }
}
