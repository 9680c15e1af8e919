//! Replaces chunks by one saved document, which needs a few bytes per change instead of a hundred.

use std::slice;

use bytes::Bytes;

use super::chunk::{Chunk, EMPTY_DOCUMENT};
use super::cost::Cost;
use super::{concat, union};
use crate::MergeFault;

/// Compaction loads the whole document, so it waits for this much data beside it.
const MIN_LOOSE_BYTES: usize = 32 << 10;

/// Returns a value with the same changes as `value`, compacted if that is worthwhile.
///
/// `resave` must load its input with the Automerge library and save it again, with the changes
/// whose dependencies are missing. It only gets input that loads in bounded memory.
///
/// # Errors
/// The value is malformed or too large to load, or `resave` fails.
pub fn compact_automerge(
    value: Bytes,
    resave: &impl Fn(&[u8]) -> Result<Vec<u8>, String>,
) -> Result<Bytes, MergeFault> {
    compact_automerge_within(value, u64::MAX, resave)
}

/// As [`compact_automerge`], with a lower limit on the memory of one load.
///
/// # Errors
/// As [`compact_automerge`].
pub fn compact_automerge_within(
    mut value: Bytes,
    max_bytes: u64,
    resave: &impl Fn(&[u8]) -> Result<Vec<u8>, String>,
) -> Result<Bytes, MergeFault> {
    let mut previous_rest = usize::MAX;
    // Many saved copies of a document may not fit in memory together, so they take several rounds.
    loop {
        let chunks = union(slice::from_ref(&value))?;
        let document = chunks.first().filter(|chunk| chunk.is_document());
        if value.len() - document.map_or(0, |chunk| chunk.encoded.len()) < MIN_LOOSE_BYTES {
            return Ok(value);
        }
        let (batch, rest) = match first_unloadable(&chunks, max_bytes) {
            None => (&chunks[..], &[][..]),
            Some((at, _)) if at > 1 && chunks.len() - at < previous_rest => chunks.split_at(at),
            Some((_, why)) => return Err(MergeFault::NotUnderstood(why.to_owned())),
        };
        // The library accepts missing dependencies only after a document.
        let start = if document.is_some() { &[] } else { EMPTY_DOCUMENT };
        let saved = resave(&[start, &concat(batch)].concat()).map_err(MergeFault::NotUnderstood)?;
        let saved = Bytes::from(saved);
        // A document does not store its changes' bytes. Only loading it proves that their hashes
        // can be reproduced, which fails for columns that this version of the library lacks.
        if let Some((_, why)) = first_unloadable(&union(slice::from_ref(&saved))?, max_bytes) {
            return Err(MergeFault::NotUnderstood(why.to_owned()));
        }
        resave(&saved).map_err(MergeFault::BadAnswer)?;
        if rest.is_empty() {
            return Ok(saved);
        }
        previous_rest = rest.len();
        value = [&saved[..], &concat(rest)].concat().into();
    }
}

fn first_unloadable(chunks: &[Chunk<'_>], max_bytes: u64) -> Option<(usize, &'static str)> {
    let mut cost = Cost::new(max_bytes);
    chunks.iter().enumerate().find_map(|(at, chunk)| Some((at, cost.add(chunk).err()?)))
}
