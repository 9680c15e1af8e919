//! Bounds the concurrency and the reply size of a request with many reads.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll};

use futures::FutureExt;
use meridian_base::poll_set::PollSet;

use crate::load::sequences_write;

/// The keys of one request in flight at once: enough to hide a round trip, and too few to fill the
/// request table.
pub(crate) const KEYS_AT_ONCE: usize = 256;

/// The maximum size of a reply's keys and values, the same as of a request. Keys beyond it are
/// reported as not read.
pub(crate) const MAX_ANSWER_BYTES: usize = meridian_evaluator::MAX_REPLY_BYTES;

/// The maximum size of an atomic batch's keys and values. A batch is sent and logged in one piece.
pub(crate) const MAX_ATOMIC_BYTES: usize = 4 << 20;

/// The assumed value size until some results are known. The reads in flight just fill the reply if
/// all values are this large.
const ASSUMED_BYTES: usize = 256 << 10;

/// The number of results after which the largest one predicts the size of the rest.
const KNOWN_FROM: usize = 32;

/// Runs reads concurrently and collects their results in order, up to `room` bytes but at least
/// one. Results missing at the end were not read or were dropped.
///
/// Values in flight use memory too, so the concurrency falls when they turn out to be large.
pub(crate) async fn read_in_order<F: Future>(
    reads: impl IntoIterator<Item = F>,
    room: usize,
    size: impl Fn(&F::Output) -> usize,
) -> Vec<F::Output> {
    let mut reads = reads.into_iter();
    run_steps(std::iter::from_fn(move || reads.next().map(Box::pin)), (room, size), false).await
}

/// As [`read_in_order`]. If the steps are ordered, each starts once the one before it has ended or
/// has sequenced its write.
pub(crate) async fn run_steps<F: Future + Unpin>(
    steps: impl Iterator<Item = F>,
    (room, size): (usize, impl Fn(&F::Output) -> usize),
    is_ordered: bool,
) -> Vec<F::Output> {
    let (mut taken, mut bytes, mut largest) = (Vec::new(), 0, 1);
    let (mut steps, mut running, mut barrier) = (steps.fuse(), PollSet::default(), 0);
    // The started steps that follow `taken`.
    let mut started: VecDeque<Option<F::Output>> = VecDeque::new();
    loop {
        let assumed = if taken.len() < KNOWN_FROM { ASSUMED_BYTES.max(largest) } else { largest };
        let at_once = (room.saturating_sub(bytes) / assumed).clamp(1, KEYS_AT_ONCE);
        if let Some(Some(result)) = started.pop_front_if(|it| it.is_some()) {
            let weight = size(&result);
            (bytes, largest) = (bytes + weight, largest.max(weight));
            if bytes > room && !taken.is_empty() {
                return taken;
            }
            taken.push(result);
        } else if started.len() < at_once
            && taken.len() >= barrier
            && let Some(mut step) = steps.next()
        {
            let (number, cx) =
                (taken.len() + started.len(), &mut Context::from_waker(running.next_waker()));
            let is_sequenced = sequences_write(&mut || {
                started.push_back(if let Poll::Ready(it) = step.poll_unpin(cx) {
                    Some(it)
                } else {
                    None
                });
            });
            if matches!(started.back(), Some(None)) {
                running.push(step.map(move |result| (number, result)));
                barrier = if is_ordered && !is_sequenced { number + 1 } else { barrier };
            }
        } else if running.is_empty() {
            return taken;
        } else {
            let first = taken.len();
            poll_fn(|cx| {
                running.poll(cx, |(number, result)| started[number - first] = Some(result))
            })
            .await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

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

    #[tokio::test]
    async fn an_ordered_step_waits_for_one_that_is_not_sequenced() {
        for (is_ordered, expected) in [(true, [1, 2, 3]), (false, [3, 3, 3])] {
            let begun = &Cell::new(0);
            let step = |_| {
                Box::pin(async {
                    begun.set(begun.get() + 1);
                    let mut polls = [Poll::Pending].into_iter();
                    poll_fn(|cx| {
                        cx.waker().wake_by_ref();
                        polls.next().unwrap_or(Poll::Ready(()))
                    })
                    .await;
                    begun.get()
                })
            };
            assert_eq!(
                run_steps((0..3).map(step), (usize::MAX, |_| 0), is_ordered).await,
                expected
            );
        }
    }

    #[test]
    fn large_values_are_read_a_few_at_a_time() {
        let megabyte = 1 << 20;
        let (taken, begun) = read(&[megabyte; 10_000], MAX_ANSWER_BYTES);
        assert_eq!(taken.len(), 32);
        assert!(begun <= MAX_ANSWER_BYTES / ASSUMED_BYTES, "{begun}");
    }
}
