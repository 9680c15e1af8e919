//! Finds the intact blocks of a damaged SSTable, with or without its index and footer.
//!
//! Blocks are contiguous, and each ends in a checksum of its bytes and its offset. So the end of one
//! block can be found from its start, and is the start of the next. The index is needed only to
//! continue after a bad block; without it, anything that resembles a trailer is tried.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;

use crc_fast::{CrcAlgorithm, Digest};
use meridian_vfs::{File, read_exact_at};

use super::compress::{Dictionary, MAX_RAW, NONE, ZSTD_TRAINED};
use super::format::{BLOCK_TRAILER, FOOTER, Footer, HEADER, Handle, offset_mask};
use super::index::Index;
use super::metadata::Metadata;
use super::parts::Parts;
use super::reader::read_raw;
use crate::error::{Error, unless_corrupt};
use crate::version::edit::TableRecord;

const READ_BYTES: usize = 16 << 10;
/// The unit in which a disk fails to read.
const PAGE_BYTES: u64 = 4 << 10;
/// How many block starts are guessed in one file, and how far each guess is followed.
const MAX_GUESSES: u32 = 16 << 10;
const GUESS_BYTES: u64 = 128 << 10;
const DICTIONARY_MAGIC: [u8; 4] = [0x37, 0xa4, 0x30, 0xec];

/// The blocks of every kind whose checksums match, in file order.
#[derive(Default)]
pub(crate) struct IntactBlocks {
    pub(crate) handles: Vec<Handle>,
    pub(crate) dictionary: Option<Dictionary>,
}

impl IntactBlocks {
    pub(crate) fn find(file: &dyn File, path: &Path, record: &TableRecord) -> Result<Self, Error> {
        let (source, mut found) = (
            Source { file, path, len: file.len()?, bad_pages: RefCell::default() },
            Self::default(),
        );
        let starts = match source.metadata()? {
            // The blocks of another table must not pass for this one's.
            Some((_, meta)) if !meta.is_of(record) => return Ok(found),
            Some((footer, meta)) => source.indexed_starts(footer, &meta)?,
            None => BTreeSet::new(),
        };
        let (mut at, mut guesses) = (HEADER as u64, 0..MAX_GUESSES);
        while at < source.len {
            let end = starts.range(at + 1..).next().map_or(source.len, |it| source.len.min(*it));
            let mut block = source.block(at..end.min(at + MAX_RAW as u64))?;
            if block.is_none() {
                block = source.find_trailer(at..end, |start, _| match guesses.next() {
                    Some(_) => source.block(start..end.min(start + GUESS_BYTES)),
                    None => Ok(None),
                })?;
            }
            at = block.map_or(end, Handle::end);
            found.handles.extend(block);
        }
        found.dictionary = source.dictionary(&found.handles)?;
        Ok(found)
    }
}

struct Trailer {
    is_compressed: bool,
    raw_len: u64,
    checksum: u32,
}

impl Trailer {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let [code @ NONE..=ZSTD_TRAINED, ref rest @ ..] = *bytes else { return None };
        let raw_len = u64::from(u32::from_le_bytes(*rest.first_chunk()?));
        let checksum = u32::from_le_bytes(*rest.last_chunk()?);
        let trailer = Self { is_compressed: code != NONE, raw_len, checksum };
        (1..=MAX_RAW as u64).contains(&raw_len).then_some(trailer)
    }

    const fn fits(&self, payload: u64) -> bool {
        if self.is_compressed { payload < self.raw_len } else { payload == self.raw_len }
    }
}

struct Source<'a> {
    file: &'a dyn File,
    path: &'a Path,
    len: u64,
    /// Not read again, because each attempt can take seconds.
    bad_pages: RefCell<BTreeSet<u64>>,
}

impl Source<'_> {
    /// The start of `range`, up to [`READ_BYTES`]. Unreadable pages are zeros, which fail their checksums.
    fn read(&self, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let len = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
        let mut bytes = vec![0; len.min(READ_BYTES)];
        let (mut at, mut rest) = (range.start, &mut bytes[..]);
        while !rest.is_empty() {
            let in_page = usize::try_from(PAGE_BYTES - at % PAGE_BYTES).unwrap_or(usize::MAX);
            let (piece, later) = rest.split_at_mut(in_page.min(rest.len()));
            if !self.bad_pages.borrow().contains(&(at / PAGE_BYTES)) {
                match read_exact_at(self.file, self.path, at, piece) {
                    Err(cause) if cause.is_unreadable() => {
                        self.bad_pages.borrow_mut().insert(at / PAGE_BYTES);
                    }
                    read => read?,
                }
            }
            (at, rest) = (at + piece.len() as u64, later);
        }
        Ok(bytes)
    }

    fn raw(&self, handle: Handle) -> Result<Option<bytes::Bytes>, Error> {
        unless_corrupt(read_raw(self.file, self.path, handle, None))
    }

    fn metadata(&self) -> Result<Option<(Footer, Metadata)>, Error> {
        let bytes = self.read(self.len.saturating_sub(FOOTER as u64)..self.len)?;
        let Ok(footer) = Footer::decode(&bytes) else { return Ok(None) };
        let raw = self.raw(footer.meta)?;
        Ok(raw.and_then(|raw| Some((footer, Metadata::decode(bytes[FOOTER - 1], &raw).ok()?))))
    }

    /// The block boundaries that the readable parts of the index give.
    fn indexed_starts(&self, footer: Footer, meta: &Metadata) -> Result<BTreeSet<u64>, Error> {
        let mut indexes = vec![footer.index];
        if meta.partitions > 0 {
            let top = self.raw(footer.index)?.and_then(|raw| Parts::parse(raw, self.len).ok());
            indexes = top.iter().flat_map(Parts::all).map(|part| part.index).collect();
        }
        let mut starts = BTreeSet::new();
        for handle in indexes {
            starts.insert(handle.end());
            if let Some(index) = self.raw(handle)?.and_then(|raw| Index::parse(raw).ok()) {
                let blocks = (0..index.len()).filter_map(|at| index.handle(at));
                starts.extend(blocks.flat_map(|block| [block.offset, block.end()]));
            }
        }
        Ok(starts)
    }

    /// The intact block that starts with `range` and ends within it.
    fn block(&self, range: Range<u64>) -> Result<Option<Handle>, Error> {
        let offset = range.start;
        let (mut crc, mut hashed) = (Digest::new(CrcAlgorithm::Crc32Iscsi), offset);
        self.find_trailer(range, |end, trailer| {
            if !trailer.fits(end - offset - BLOCK_TRAILER as u64) {
                return Ok(None);
            }
            let checksum_at = end - size_of::<u32>() as u64;
            while hashed < checksum_at {
                let bytes = self.read(hashed..checksum_at)?;
                crc.update(&bytes);
                hashed += bytes.len() as u64;
            }
            let matches = crc.finalize() == u64::from(trailer.checksum ^ offset_mask(offset));
            let len = u32::try_from(end - offset).ok().filter(|_| matches);
            Ok(len.map(|len| Handle { offset, len }))
        })
    }

    /// Calls `check` with each possible trailer in `range` and its end, until that finds a block.
    fn find_trailer(
        &self,
        mut range: Range<u64>,
        mut check: impl FnMut(u64, Trailer) -> Result<Option<Handle>, Error>,
    ) -> Result<Option<Handle>, Error> {
        while range.start + BLOCK_TRAILER as u64 <= range.end {
            for window in self.read(range.clone())?.windows(BLOCK_TRAILER) {
                if let Some(trailer) = Trailer::parse(window)
                    && let Some(block) = check(range.start + BLOCK_TRAILER as u64, trailer)?
                {
                    return Ok(Some(block));
                }
                range.start += 1;
            }
        }
        Ok(None)
    }

    /// Only a filter, two indexes, the metadata and the properties can follow the dictionary.
    fn dictionary(&self, blocks: &[Handle]) -> Result<Option<Dictionary>, Error> {
        for handle in blocks.iter().rev().take(6) {
            if let Some(raw) = self.raw(*handle)?.filter(|raw| raw.starts_with(&DICTIONARY_MAGIC)) {
                return Ok(Dictionary::parse(&raw).ok());
            }
        }
        Ok(None)
    }
}
