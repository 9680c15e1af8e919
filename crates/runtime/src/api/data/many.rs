//! Many reads of one request: how many run beside each other, and how much their answer holds.

use std::future::poll_fn;
use std::pin::pin;

use futures::stream::{FuturesOrdered, StreamExt};
use meridian_transport::together;

/// Keys of one request that are under way at once: enough to hide a link's round trip, few enough
/// that one request does not fill the table of waiting ones.
pub(super) const KEYS_AT_ONCE: usize = 256;

/// Bytes of keys and values in one answer: as much as a client may send. What is beyond it was not
/// read, and is said to be so.
pub(super) const MAX_ANSWER_BYTES: usize = 32 << 20;

/// What a value is taken for before some of the request are known: so many are read at once that they
/// fill the answer if all are as large.
const ASSUMED_BYTES: usize = 256 << 10;

/// Results from which on the largest of them says how large the others may be.
const KNOWN_FROM: usize = 32;

/// Runs many steps of one request: what they send at a time travels together.
pub(super) async fn sent_together<F: Future>(steps: F) -> F::Output {
    let mut steps = pin!(steps);
    poll_fn(|context| together(|| steps.as_mut().poll(context))).await
}

/// Runs reads beside each other and takes their results in order, until they have `room` bytes; the
/// first one whatever it weighs. Those that are missing at the end were not read, or their values
/// were dropped.
///
/// Values that are under way are in memory, too: where they turn out to be large, fewer are.
pub(super) async fn read_in_order<F: Future>(
    reads: impl IntoIterator<Item = F>,
    room: usize,
    size: impl Fn(&F::Output) -> usize,
) -> Vec<F::Output> {
    let mut reads = reads.into_iter().fuse();
    let (mut taken, mut bytes, mut largest) = (Vec::new(), 0, 1);
    let mut running = FuturesOrdered::new();
    loop {
        let assumed = if taken.len() < KNOWN_FROM { ASSUMED_BYTES.max(largest) } else { largest };
        let at_once = (room.saturating_sub(bytes) / assumed).clamp(1, KEYS_AT_ONCE);
        while running.len() < at_once
            && let Some(read) = reads.next()
        {
            running.push_back(read);
        }
        let Some(result) = running.next().await else { return taken };
        let weight = size(&result);
        bytes += weight;
        if bytes > room && !taken.is_empty() {
            return taken;
        }
        largest = largest.max(weight);
        taken.push(result);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::FutureExt;

    use super::*;

    /// Results of these sizes, and how many reads were begun.
    fn read(sizes: &[usize], room: usize) -> (Vec<usize>, usize) {
        let begun = Cell::new(0);
        let reads = sizes.iter().map(|size| {
            begun.set(begun.get() + 1);
            std::future::ready(*size)
        });
        let taken = read_in_order(reads, room, |size| *size).now_or_never();
        (taken.expect("all are ready"), begun.get())
    }

    #[test]
    fn takes_what_fits_in_order_and_always_the_first() {
        assert_eq!(read(&[], 10).0, [0; 0]);
        assert_eq!(read(&[4, 6, 0, 1, 1], 10).0, [4, 6, 0]);
        assert_eq!(read(&[11, 1], 10).0, [11]);
        assert_eq!(read(&[0; 1_000], 10).0, [0; 1_000]);
    }

    #[test]
    fn large_values_are_read_a_few_at_a_time() {
        let megabyte = 1 << 20;
        let (taken, begun) = read(&[megabyte; 10_000], MAX_ANSWER_BYTES);
        assert_eq!(taken.len(), 32);
        assert!(begun <= MAX_ANSWER_BYTES / ASSUMED_BYTES, "{begun}");
    }
}
