//! Runs the requests of one command concurrently, within a bound on memory.
//!
//! A result can be counted only once it has arrived. Each request therefore reserves the most that
//! it can return, from its start until its result is taken.

use std::collections::VecDeque;
use std::future::Future;

use futures::StreamExt;
use futures::stream::FuturesOrdered;

use crate::codec::budget::MAX_REPLY_BYTES;

const MAX_REQUESTS: usize = 64;
const MAX_RESERVED_BYTES: usize = 8 * MAX_REPLY_BYTES;

pub(crate) struct Window<F: Future> {
    waiting: VecDeque<(usize, F)>,
    running: FuturesOrdered<F>,
    /// The reservation of each running request.
    reservations: VecDeque<usize>,
    reserved: usize,
}

impl<F: Future> Window<F> {
    /// Takes requests, each with the most bytes that it can return.
    pub(crate) fn new(requests: impl IntoIterator<Item = (usize, F)>) -> Self {
        let capped = |(bytes, request): (usize, F)| (bytes.min(MAX_REPLY_BYTES), request);
        let waiting = requests.into_iter().map(capped).collect();
        Self { waiting, running: FuturesOrdered::new(), reservations: VecDeque::new(), reserved: 0 }
    }

    /// The next result, in the order of the requests.
    pub(crate) async fn next(&mut self) -> Option<F::Output> {
        while self.running.len() < MAX_REQUESTS
            && let Some((bytes, request)) =
                self.waiting.pop_front_if(|(bytes, _)| self.reserved + *bytes <= MAX_RESERVED_BYTES)
        {
            self.reserved += bytes;
            self.reservations.push_back(bytes);
            self.running.push_back(request);
        }
        let result = self.running.next().await?;
        self.reserved -= self.reservations.pop_front()?;
        Some(result)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn results_that_are_not_counted_yet_are_bounded() {
        for (bytes, at_once) in [(usize::MAX, 8), (8 << 20, 32), (0, 64)] {
            let started = &Cell::new(0);
            let request = |n| async move {
                started.set(started.get() + 1);
                // The other results pile up behind the first.
                while n == 0 && started.get() < at_once {
                    tokio::task::yield_now().await;
                }
                tokio::task::yield_now().await;
                n
            };
            let mut window = Window::new((0..200).map(|n| (bytes, request(n))));
            for taken in 0..200 {
                assert_eq!(window.next().await, Some(taken));
                assert!(started.get() - taken <= at_once);
            }
            assert_eq!(window.next().await, None);
        }
    }
}
