//! Keeps the `TREES` file up to date with the manifest. Callers hold the manifest lock.
//!
//! INVARIANT: an edit that the manifest has is completed in memory, whatever happens to its note. A
//! note that failed stays due, and is retried by the next flush and before files are removed.

use std::sync::atomic::Ordering;

use crate::db::Core;
use crate::error::Error;
use crate::events::Event;
use crate::version::edit::{Change, TableRecord};
use crate::version::manifest::Manifest;
use crate::version::trees;

impl Core {
    /// Records that the last edit did something that no SSTable shows.
    pub(crate) fn note_is_due(&self) {
        self.unnoted.store(true, Ordering::Relaxed);
    }

    /// Writes the note if it is due.
    pub(crate) fn note(&self, manifest: &Manifest) -> Result<(), Error> {
        if self.unnoted.load(Ordering::Relaxed) {
            self.write_note(manifest, [])?;
            self.unnoted.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// As [`Self::note`], for work that frees space. Only the repair of a lost manifest needs the
    /// note, so a full disk must not stay full for its sake.
    pub(crate) fn note_if_room(&self, manifest: &Manifest) -> Result<(), Error> {
        match self.note(manifest) {
            Err(cause) if cause.is_for_want_of_room() => self.count(Event::FullNote),
            noted => noted?,
        }
        Ok(())
    }

    /// Notes tables that the next edit adds. The note stays due, because that edit may fail.
    pub(crate) fn note_ahead(
        &self,
        manifest: &Manifest,
        tree: u32,
        tables: &[TableRecord],
    ) -> Result<(), Error> {
        self.note_is_due();
        let added = |it: &TableRecord| Change::MoveTable { tree, table: it.id, level: it.level };
        self.write_note(manifest, tables.iter().map(added))
    }

    fn write_note(
        &self,
        manifest: &Manifest,
        ahead: impl IntoIterator<Item = Change>,
    ) -> Result<(), Error> {
        // After a failed edit the state may be newer than the manifest, which would then look stale.
        self.log.check()?;
        let dropped = self.dropped.load(Ordering::Relaxed);
        let mut changes = trees::changes(manifest.state(), dropped, &self.garbage.tables());
        changes.extend(ahead);
        trees::write_changes(&*self.fs, &self.dir, &changes)
    }
}
