//! Merges the siblings of a lattice's row by reusing what earlier reads of it have merged.
//!
//! A *piece* is a set of values with their merge. It stands for those values whenever the row still
//! has them all, so it never becomes stale. The last results are pieces, which makes an addition cost
//! one merge of two values. So are runs of values, which limits the cost of a removal or an expiry.

use std::sync::Arc;

use bytes::Bytes;
use meridian_service::ReadValue;
use meridian_types::TableId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Merged, Merger};
use crate::replica::is_lattice_function;

/// With fewer values, a piece would spare nothing.
const MIN_VALUES: usize = 3;

/// The number of values in a run.
const RUN: usize = 64;

/// The results that a row keeps. Concurrent reads see different sets of the newest values.
const RESULTS: usize = 4;

struct Piece {
    /// The hashes of the values, sorted. A collision affects only the row whose writer chose it.
    values: Vec<u64>,
    merged: Bytes,
}

impl Piece {
    fn new(values: impl Iterator<Item = u64>, merged: &Bytes) -> Arc<Self> {
        let mut values = Vec::from_iter(values);
        values.sort_unstable();
        // A copy, because the value may be a slice of a larger message.
        Arc::new(Self { values, merged: Bytes::copy_from_slice(merged) })
    }
}

/// The pieces of one row.
#[derive(Clone, Default)]
pub(super) struct Pieces {
    /// The newest first.
    results: Vec<Arc<Piece>>,
    runs: Vec<Arc<Piece>>,
}

impl Pieces {
    pub(super) fn bytes(&self) -> usize {
        let all = self.results.iter().chain(&self.runs);
        all.map(|it| size_of::<Piece>() + size_of_val(&it.values[..]) + it.merged.len()).sum()
    }

    /// Returns merged values that stand for some of a row's values, and the indexes of the others.
    /// Forgets the runs that the row has lost a value of.
    fn cover(&mut self, hashes: &[u64]) -> (Vec<Bytes>, Vec<usize>) {
        let mut sorted = Vec::from_iter(hashes.iter().copied().zip(0_usize..));
        sorted.sort_unstable();
        let indexes_of = |piece: &Piece| -> Option<Vec<usize>> {
            let find = |hash| sorted.binary_search_by_key(hash, |it| it.0).ok();
            piece.values.iter().map(|hash| find(hash).map(|at| sorted[at].1)).collect()
        };
        let (mut is_covered, mut merged) = (vec![false; hashes.len()], Vec::new());
        let mut take = |piece: &Piece| {
            let Some(indexes) = indexes_of(piece) else { return false };
            if indexes.iter().filter(|at| !is_covered[**at]).count() > 1 {
                indexes.iter().for_each(|at| is_covered[*at] = true);
                merged.push(piece.merged.clone());
            }
            true
        };
        let mut results = Vec::from_iter(&self.results);
        results.sort_by_key(|it| std::cmp::Reverse(it.values.len()));
        if !results.into_iter().any(|it| take(it)) {
            self.runs.retain(|it| take(it));
        }
        (merged, (0..hashes.len()).filter(|at| !is_covered[*at]).collect())
    }
}

impl Merger {
    /// Merges the distinct values of one row. A single value is its own result.
    ///
    /// # Errors
    /// As [`Self::merge`].
    pub(crate) async fn merge_row(
        self: &Arc<Self>,
        function: &str,
        row: (TableId, &[u8]),
        values: &[ReadValue],
    ) -> Merged {
        if let [only] = values {
            return Ok(only.value.clone());
        }
        if values.len() >= MIN_VALUES
            && let Some(merged) = self.merge_pieces(function, row, values).await
        {
            return Ok(merged);
        }
        // Only a call with the siblings themselves can name the one that a function rejects.
        self.merge(function, values.iter().map(|it| it.value.clone()).collect()).await
    }

    async fn merge_pieces(
        self: &Arc<Self>,
        name: &str,
        row: (TableId, &[u8]),
        values: &[ReadValue],
    ) -> Option<Bytes> {
        let function = self.active(name).await.ok()?;
        if !is_lattice_function(&self.env, &self.store, name) {
            return None;
        }
        let key = function.key_of_row(row);
        let hash = |it: &ReadValue| xxh3_64_with_seed(&it.value, self.started.0);
        let hashes = Vec::from_iter(values.iter().map(hash));
        let mut turn = None;
        let (mut pieces, mut inputs, mut rest) = loop {
            let mut pieces = self.cache.pieces(&key).unwrap_or_default();
            let (inputs, rest) = pieces.cover(&hashes);
            if rest.len() < 2 * RUN || turn.is_some() {
                break (pieces, inputs, rest);
            }
            // The first readers of a long row come together, and one makes the pieces for all.
            turn = Some(self.queue.lock(key).await);
        };
        if rest.is_empty() && inputs.len() == 1 {
            self.cache.note_hit();
            return inputs.pop();
        }
        let bytes_of =
            |some: &[usize]| Vec::from_iter(some.iter().map(|at| values[*at].value.clone()));
        if rest.len() >= 2 * RUN {
            // The oldest values go first, so they are the ones that stay outside the runs.
            rest.sort_by_key(|at| values[*at].stamp);
            for run in rest.split_off(rest.len() % RUN).chunks(RUN) {
                let merged = self.merge_with(&function, bytes_of(run)).await.ok()?;
                pieces.runs.push(Piece::new(run.iter().map(|at| hashes[*at]), &merged));
                inputs.push(merged);
            }
        }
        inputs.extend(bytes_of(&rest));
        let merged = self.merge_with(&function, inputs).await.ok()?;
        pieces.results.truncate(RESULTS - 1);
        pieces.results.insert(0, Piece::new(hashes.into_iter(), &merged));
        self.cache.insert_pieces(key, pieces);
        Some(merged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(values: &[u64], merged: &'static str) -> Arc<Piece> {
        Piece::new(values.iter().copied(), &merged.into())
    }

    #[test]
    fn a_piece_is_used_only_while_the_row_has_all_its_values() {
        let mut pieces = Pieces {
            results: vec![piece(&[1, 2, 3, 4], "older"), piece(&[1, 2, 3, 4, 5], "newer")],
            runs: vec![piece(&[1, 2], "first"), piece(&[3, 4], "second")],
        };
        assert_eq!(pieces.cover(&[6, 5, 4, 3, 2, 1]), (vec!["newer".into()], vec![0]));
        assert_eq!(pieces.cover(&[1, 2, 3, 4, 6]), (vec!["older".into()], vec![4]));
        assert_eq!(pieces.cover(&[2, 3, 4, 5]), (vec!["second".into()], vec![0, 3]));
        assert_eq!(pieces.runs.len(), 1);
    }
}
