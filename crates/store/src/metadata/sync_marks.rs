//! Records outside the durable tier's WAL how far that WAL was synced.
//!
//! After a crash, a WAL that has lost its synced end looks like one with a torn tail. A mark is
//! written only after its sync, so any mark that survives is a lower bound and needs no sync itself.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_lsm::{Error, Recovery};
use meridian_vfs::{File, Fs, IoError, read_all};
use xxhash_rust::xxh3::xxh3_64;

const NAME: &str = "SYNCED";
const MARK_BYTES: usize = 16;

/// The file starts again after this many marks.
const MAX_MARKS: usize = 4_096;

#[derive(Debug)]
pub(super) struct SyncMarks {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    /// The open file and the number of its marks.
    file: Option<(Arc<dyn File>, usize)>,
    synced: u64,
}

fn encode(seqno: u64) -> [u8; MARK_BYTES] {
    (u128::from(seqno) << 64 | u128::from(xxh3_64(&seqno.to_be_bytes()))).to_be_bytes()
}

fn decode(mark: &[u8]) -> Option<u64> {
    let seqno = u64::from_be_bytes(*mark.first_chunk()?);
    (mark == encode(seqno)).then_some(seqno)
}

impl SyncMarks {
    /// A missing or damaged file proves nothing, and is not an error.
    pub(super) fn load(fs: Arc<dyn Fs>, dir: &Path) -> Self {
        let bytes = read_all(&*fs, &dir.join(NAME)).unwrap_or_default();
        let synced = bytes.chunks(MARK_BYTES).filter_map(decode).max().unwrap_or(0);
        Self { fs, dir: dir.to_owned(), file: None, synced }
    }

    /// Refuses a database that lacks synced writes.
    pub(super) fn check(&self, recovery: &Recovery) -> Result<(), Error> {
        let (last, synced) = (recovery.last_seqno, self.synced);
        if last >= synced {
            return Ok(());
        }
        let file = recovery.torn_file.clone().unwrap_or_else(|| self.dir.clone());
        let what = format!("the WAL ends with write {last}, but was synced up to write {synced}");
        Err(Error::Corruption { file, offset: 0, what })
    }

    /// A failure, as on a full disk, only weakens the check until the next sync.
    pub(super) fn record(&mut self, synced: u64) {
        if synced > self.synced && self.append(synced).is_ok() {
            self.synced = synced;
        }
    }

    fn append(&mut self, synced: u64) -> Result<(), IoError> {
        let (file, marks) = match self.file.take() {
            Some(open) if open.1 < MAX_MARKS => open,
            _ => (self.fs.create(&self.dir.join(NAME))?, 0),
        };
        file.append(&encode(synced))?;
        self.file = Some((file, marks + 1));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use meridian_vfs::{CrashChoice, MemFs};

    use super::*;
    use crate::metadata::durable::Durable;
    use crate::metadata::{MetadataTree, REGISTERS_TREE};

    #[test]
    fn the_format_is_stable() {
        assert_eq!(decode(b"\0\0\0\0\0\0\0\x07\xf8\xc0\x12\x6b\x89\xb4\xfa\xfc"), Some(7));
        assert_eq!(decode(&[0; MARK_BYTES]), None);
    }

    #[test]
    fn a_wal_that_lost_a_synced_vote_is_refused_after_a_crash() {
        let (fs, dir) = (MemFs::new(), Path::new("/durable"));
        let open = |fs: MemFs| Durable::open(Arc::new(fs), dir, 1 << 20);
        let durable = open(fs.clone()).unwrap();
        durable.tree(REGISTERS_TREE).unwrap().insert(b"key", b"vote").unwrap();
        durable.sync().unwrap();
        open(fs.crash_clone(CrashChoice::KeepEverything)).unwrap();
        // After the segment's header, and within its first chunk.
        for len in [32, 50] {
            let fs = fs.crash_clone(CrashChoice::KeepEverything);
            fs.truncate(&dir.join("wal-0000000000000001.log"), len).unwrap();
            let error = open(fs).unwrap_err().to_string();
            assert!(error.contains("was synced up to write 1"), "{error}");
        }
    }
}
