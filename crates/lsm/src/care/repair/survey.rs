//! What there is in a directory whose manifest is lost. Reads everything, changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_vfs::Fs;

use super::judge::Found;
use crate::batch::decode_op;
use crate::blob;
use crate::blob::reader::BlobFile;
use crate::care::open_table;
use crate::coding::Decoder;
use crate::digest::digest_if_readable;
use crate::error::{Error, unless_corrupt};
use crate::key::{Seqno, compare, seqno_of};
use crate::read::merge_iter::Position;
use crate::recovery::stale::missing_edits;
use crate::table::cursor::TableCursor;
use crate::table::format;
use crate::table::reader::{Garbage, Table, read_metadata};
use crate::version::edit::TableRecord;
use crate::version::manifest::Loaded;
use crate::wal::format::BatchRecord;
use crate::wal::reader::{Damage, SegmentReader, Sink};
use crate::wal::segment;

/// A table that is not used, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetAside {
    /// The file as it was found.
    pub file: PathBuf,
    /// Why it is not used.
    pub why: String,
}

#[derive(Debug, Default)]
pub(super) struct Tables {
    pub(super) found: BTreeMap<u64, Found>,
    /// Cannot be read or attributed; those of earlier repairs as well.
    pub(super) damaged: BTreeSet<u64>,
    pub(super) aside: Vec<SetAside>,
    /// Those among `found` that have unreadable blocks, and why.
    pub(super) partial: BTreeMap<u64, String>,
    /// Sound, but for a blob file that is gone.
    pub(super) bereft: BTreeMap<u64, SetAside>,
    pub(super) blobs: BTreeMap<u64, Arc<BlobFile>>,
    /// Above every id in a file's name or in a table.
    pub(super) next: u64,
}

pub(super) fn tables(fs: &dyn Fs, dir: &Path) -> Result<Tables, Error> {
    let mut tables = Tables { next: 1, blobs: blobs(fs, dir)?, ..Tables::default() };
    tables.next = tables.blobs.keys().last().map_or(1, |last| last.saturating_add(1));
    for name in fs.list(dir)? {
        if name.extension().is_some_and(|end| end == super::ASIDE) {
            if let Some(id) = format::id_of(&name.with_extension("")) {
                tables.damaged.insert(id);
                tables.next = tables.next.max(id + 1);
            }
            continue;
        }
        let Some(id) = format::id_of(&name) else { continue };
        tables.next = tables.next.max(id.saturating_add(1));
        let why = match table(fs, dir, id) {
            Ok(Some(found)) => {
                tables.partial.extend(damage(fs, dir, &found.record)?.map(|why| (id, why)));
                let mentioned = found.origin.inputs.iter().chain(&found.origin.replaced);
                let last = mentioned.max().map_or(0, |last| last.saturating_add(1));
                tables.next = tables.next.max(last);
                let shares = &mut found.record.blobs.iter();
                if let Some(share) = shares.find(|share| !tables.blobs.contains_key(&share.file)) {
                    let blob = blob::format::path(dir, share.file);
                    let why = format!("the referenced file {} is missing", blob.display());
                    tables.bereft.insert(id, SetAside { file: dir.join(name), why });
                } else {
                    tables.found.insert(id, found);
                }
                continue;
            }
            Ok(None) => "a version 1 SSTable does not record its tree".to_owned(),
            Err(damage @ Error::Corruption { .. }) => damage.to_string(),
            Err(cause) => return Err(cause),
        };
        tables.damaged.insert(id);
        tables.aside.push(SetAside { file: dir.join(name), why });
    }
    // An interrupted repair leaves a table under both names.
    tables.damaged.retain(|id| !tables.found.contains_key(id));
    Ok(tables)
}

/// What tables say against a manifest that can be read: that a tree is flushed further, or that what
/// the manifest needs and is gone went for what the manifest does not know.
pub(super) fn contradiction(
    fs: &dyn Fs,
    dir: &Path,
    manifest: &Loaded,
) -> Result<Option<String>, Error> {
    for tree in manifest.state.trees.values() {
        for record in tree.tables.values() {
            if let Some(table) = unless_corrupt(open_table(fs, dir, record))?
                && let Err(what) = tree.check_flushed(record.id, table.flushed())
            {
                return Ok(Some(what));
            }
        }
    }
    missing_edits(fs, dir, manifest)
}

/// A table as its metadata describes it; `None`: of version 1.
fn table(fs: &dyn Fs, dir: &Path, id: u64) -> Result<Option<Found>, Error> {
    let path = format::path(dir, id);
    let (meta, bytes) = read_metadata(fs, &path)?;
    let Some(record) = meta.record(bytes, digest_if_readable(&*fs.open(&path)?)?) else {
        return Ok(None);
    };
    let Some(origin) = meta.origin else { return Ok(None) };
    if record.id != id {
        return Err(Error::corruption(
            path,
            0,
            format!("the metadata identifies the file as SSTable {}", record.id),
        ));
    }
    Ok(Some(Found { record, origin }))
}

/// What is wrong with a table's blocks, if anything.
fn damage(fs: &dyn Fs, dir: &Path, record: &TableRecord) -> Result<Option<String>, Error> {
    let table = open_table(fs, dir, record).map_err(Some);
    match table.and_then(|table| read_through(Arc::new(table))) {
        Ok(()) => Ok(None),
        Err(None) => Ok(Some("the SSTable's contents do not match its metadata".to_owned())),
        Err(Some(cause)) if cause.is_corruption() => Ok(Some(cause.to_string())),
        Err(Some(cause)) => Err(cause),
    }
}

/// The blob files. What is damaged in one stays an error of those who read it.
pub(super) fn blobs(fs: &dyn Fs, dir: &Path) -> Result<BTreeMap<u64, Arc<BlobFile>>, Error> {
    let mut blobs = BTreeMap::new();
    for name in fs.list(dir)? {
        let Some(id) = blob::format::id_of(&name) else { continue };
        match blob::reader::describe(fs, &dir.join(name)) {
            Ok(record) => {
                let garbage = Arc::new(Garbage::default());
                blobs.insert(id, Arc::new(BlobFile::open(fs, dir, record, garbage)?));
            }
            Err(Error::Corruption { .. }) => {}
            Err(cause) => return Err(cause),
        }
    }
    Ok(blobs)
}

pub(super) fn open(
    fs: &dyn Fs,
    dir: &Path,
    record: &TableRecord,
    blobs: &BTreeMap<u64, Arc<BlobFile>>,
) -> Result<Arc<Table>, Error> {
    open_table(fs, dir, record)?.with_blobs(blobs).map(Arc::new)
}

/// Reads every entry. `Err(None)`: they are not what the record says.
fn read_through(table: Arc<Table>) -> Result<(), Option<Error>> {
    table.read_through()?;
    let record = table.record.clone();
    let mut cursor = TableCursor::new(table, false);
    cursor.go(Position::First)?;
    let mut last: Option<(Vec<u8>, u64)> = None;
    let (mut entries, mut max_seqno) = (0, 0);
    while cursor.valid() {
        let (key, tag) = (cursor.key(), cursor.tag());
        let ascends =
            last.as_ref().is_none_or(|last| compare((&last.0, last.1), (key, tag)).is_lt());
        let inside = *record.smallest <= *key
            && *key <= *record.largest
            && (record.min_seqno..=record.max_seqno).contains(&seqno_of(tag));
        if !ascends || !inside {
            return Err(None);
        }
        last = Some((key.to_vec(), tag));
        entries += 1;
        max_seqno = max_seqno.max(seqno_of(tag));
        cursor.go(Position::Next)?;
    }
    if (entries, max_seqno) == (record.entries, record.max_seqno) { Ok(()) } else { Err(None) }
}

/// What the log holds.
#[derive(Debug, Default)]
pub(super) struct Log {
    /// The first of the segments that follow each other up to the last one; 0: there is none.
    pub(super) floor: u64,
    /// A segment that is missing before it.
    pub(super) gap: Option<u64>,
    pub(super) first: Option<Seqno>,
    pub(super) last: Seqno,
    /// Whether it ends with a clean shutdown.
    pub(super) closed: bool,
    /// Trees with operations in it.
    pub(super) trees: BTreeSet<u32>,
}

impl Sink for Log {
    fn batch(&mut self, _path: &Path, batch: BatchRecord<'_>, _at: u64) -> Result<(), Error> {
        self.first.get_or_insert(batch.first);
        self.last = self.last.max(batch.first.saturating_add(u64::from(batch.count)) - 1);
        let mut decoder = Decoder::new(batch.ops);
        // Whoever replays it says what is wrong with it.
        while let Ok(op) = decode_op(&mut decoder) {
            self.trees.insert(op.tree);
        }
        Ok(())
    }

    fn damaged(&mut self, _damage: Damage<'_>) -> Result<(), Error> {
        Ok(())
    }
}

pub(super) fn log(fs: &dyn Fs, dir: &Path) -> Result<Log, Error> {
    let ids = segment::list(fs, dir)?;
    let mut log = Log::default();
    for (at, &id) in ids.iter().enumerate().rev() {
        log.floor = id;
        if at > 0 && ids[at - 1] + 1 != id {
            log.gap = Some(id - 1);
            break;
        }
    }
    let floor = log.floor;
    for id in ids.into_iter().filter(|id| *id >= floor) {
        log.closed = SegmentReader::open(fs, dir, id)?.replay(None, &mut log)?.closed;
    }
    Ok(log)
}
