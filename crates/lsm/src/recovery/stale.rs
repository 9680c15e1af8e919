//! Detects a manifest that has lost edits: one that was cut or zeroed, or an older copy.
//!
//! Such a manifest is valid, so only the other files can expose it. If every file that it needs
//! exists, those hold all data except that of later ingests, and the unlisted files are redundant.
//! If one is missing, either that file was lost or the edit that made it obsolete.

use std::path::Path;

use meridian_vfs::Fs;

use super::files::Inventory;
use crate::error::{Error, unless_corrupt};
use crate::table::garbage::table_of;
use crate::table::metadata::Origin;
use crate::table::reader::read_metadata;
use crate::version::manifest::Loaded;
use crate::version::state::State;
use crate::version::trees::{self, Trees};
use crate::wal::format::BatchRecord;
use crate::wal::reader::{Damage, SegmentReader, Sink};
use crate::wal::segment;

/// The evidence that the manifest lacks edits which the data depends on, if there is any.
pub(crate) fn missing_edits(
    fs: &dyn Fs,
    dir: &Path,
    manifest: &Loaded,
) -> Result<Option<String>, Error> {
    Ok(evidence(fs, dir, manifest)?.map(|it| format!("its last edits are missing: {it}")))
}

fn evidence(fs: &dyn Fs, dir: &Path, manifest: &Loaded) -> Result<Option<String>, Error> {
    let state = &manifest.state;
    let Inventory { missing, unlisted, .. } = Inventory::take(fs, dir, state)?;
    let (segments, floor) = (segment::list(fs, dir)?, state.wal_floor.max(1));
    let is_trimmed = segments.last().is_some_and(|it| *it > floor) && !segments.contains(&floor);
    let mut is_incomplete = is_trimmed || !missing.is_empty();
    for file in unlisted.iter().filter(|file| table_of(file).is_some()) {
        let origin = unless_corrupt(read_metadata(fs, file))?.and_then(|(meta, _)| meta.origin);
        let Some(Origin { table, tree, flushed, ingested, inputs, replaced, .. }) = origin else {
            continue;
        };
        let known = state.trees.get(&tree);
        let has_later_input = inputs.iter().any(|id| *id >= state.next_table);
        // While an input remains, this may be the partial output of an interrupted compaction.
        let is_listed = |id: &&u64| known.is_some_and(|known| known.tables.contains_key(id));
        let mut listed = inputs.iter().filter(is_listed).peekable();
        let has_replaced_inputs = listed.peek().is_some() && listed.all(|id| missing.contains(id));
        if tree >= state.next_tree
            || has_replaced_inputs
            || replaced.iter().any(|id| missing.contains(id))
            || has_later_input && !missing.is_empty()
            || is_trimmed && known.is_some_and(|known| flushed > known.flushed)
        {
            return Ok(Some(format!("it does not list SSTable {table:016x}")));
        }
        // The WAL has no copy of ingested data, which a compaction may have rewritten since.
        is_incomplete |= ingested || !inputs.is_empty();
    }
    if let Some(noted) = trees::load(fs, dir)?
        && (noted.state.next_tree > state.next_tree
            || is_incomplete && is_newer(&noted, state)
            || !noted.obsolete.is_disjoint(&missing))
    {
        return Ok(Some("the file TREES is newer".to_owned()));
    }
    if let Some(last) = segments.last().filter(|_| is_trimmed && state.closed.is_none())
        && (manifest.torn > 0
            || SegmentReader::open(fs, dir, *last)?.replay(None, &mut Skip)?.closed)
    {
        return Ok(Some(format!("it ends before the removal of WAL segment {floor:016x}")));
    }
    Ok(None)
}

/// `TREES` copies these counters from a durable manifest, in which they never fall.
fn is_newer(noted: &Trees, state: &State) -> bool {
    noted.state.next_table > state.next_table
        || state.trees.iter().any(|(id, tree)| match noted.state.trees.get(id) {
            Some(noted) => noted.flushed > tree.flushed,
            None => *id < noted.state.next_tree,
        })
}

struct Skip;

impl Sink for Skip {
    fn batch(&mut self, _path: &Path, _batch: BatchRecord<'_>, _at: u64) -> Result<(), Error> {
        Ok(())
    }

    fn damaged(&mut self, _damage: Damage<'_>) -> Result<(), Error> {
        Ok(())
    }
}
