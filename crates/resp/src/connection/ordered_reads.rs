//! Gives the reads of a pipeline the results that they could have had one after another, in fewer
//! round trips.
//!
//! Reads that overlap can see their keys in any order. A `GET` that finds the same write twice,
//! however, could have run at any time in between, so it need not wait for its neighbours.

use std::collections::VecDeque;

use meridian_service::{Outcome, Request, RequestError};

type Results = Vec<Result<Outcome, RequestError>>;

/// Reading twice saves a round trip from this many reads on.
const MIN_OVERLAPPING: usize = 3;

/// `call` runs reads, in turn if it is told to.
pub(super) async fn read_in_order<F: Future<Output = Results>>(
    reads: &[Request],
    call: impl Fn(Vec<Request>, bool) -> F,
) -> Results {
    if reads.len() < MIN_OVERLAPPING || !reads.iter().all(|it| matches!(it, Request::Get(_))) {
        return call(reads.to_vec(), true).await;
    }
    let mut results = call(reads.to_vec(), false).await;
    // Nothing precedes the first result, and an error says nothing about its key.
    let mut unsettled =
        VecDeque::from_iter((0..results.len()).filter(|at| results[*at].is_ok()).skip(1));
    while !unsettled.is_empty() {
        // A key that is missing twice may have existed in between, so it ends the round.
        let exists =
            |at: &&usize| matches!(&results[**at], Ok(Outcome::Got(it)) if !it.values.is_empty());
        let count = unsettled.iter().take_while(exists).count() + 1;
        let again = unsettled.iter().take(count).map(|at| reads[*at].clone()).collect();
        for result in call(again, false).await {
            let Some(at) = unsettled.pop_front() else { break };
            // The unchanged ones all held when this round began, and this read came after that.
            if result != results[at] {
                results[at] = result;
                break;
            }
        }
    }
    results
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use futures::FutureExt;
    use meridian_service::{GetOutcome, ReadValue};
    use meridian_types::Hlc;
    use proptest::prelude::*;

    use super::*;
    use crate::connection::tests::plan_of;

    /// The write that a key has at each instant; 0 while it is missing.
    fn history(changes: &[Option<bool>]) -> Vec<u64> {
        let step = |write: &mut u64, (at, change): (u64, &Option<bool>)| {
            *write = change.map_or(*write, |exists| if exists { at } else { 0 });
            Some(*write)
        };
        (2..).zip(changes).scan(1, step).collect()
    }

    fn outcome(write: u64) -> Outcome {
        let value = ReadValue { value: "v".into(), stamp: Hlc(write), expires: None };
        let values = Vec::from_iter((write > 0).then_some(value));
        Outcome::Got(GetOutcome { values, context: None })
    }

    /// Each round takes four instants, and `delays` say at which of them its reads happen.
    /// Returns the results and the number of rounds.
    fn run(keys: &[Vec<u64>], delays: Vec<usize>) -> (Results, usize) {
        let get = |key| plan_of(&format!("GET {key}")).as_request().unwrap().clone();
        let reads = Vec::from_iter((0..keys.len()).map(get));
        let (round, delays) = (Cell::new(0), RefCell::new(delays.into_iter().cycle()));
        let call = |asked: Vec<Request>, in_turn: bool| {
            assert!(!in_turn);
            let start = 4 * round.replace(round.get() + 1);
            let read = |it| {
                let key = reads.iter().position(|other| other == it).unwrap();
                Ok(outcome(keys[key][start + delays.borrow_mut().next().unwrap()]))
            };
            std::future::ready(asked.iter().map(read).collect())
        };
        (read_in_order(&reads, call).now_or_never().unwrap(), round.get())
    }

    #[test]
    fn keys_that_do_not_change_take_two_rounds() {
        assert_eq!(run(&vec![vec![1; 8]; 16], vec![0]), (vec![Ok(outcome(1)); 16], 2));
    }

    proptest! {
        #[test]
        fn each_result_held_no_earlier_than_the_one_before_it(
            changes in prop::collection::vec(
                prop::collection::vec(prop::option::weighted(0.3, any::<bool>()), 24), 3..7),
            delays in prop::collection::vec(0..4_usize, 23),
        ) {
            let keys = Vec::from_iter(changes.iter().map(|it| history(it)));
            let ((results, rounds), mut now) = (run(&keys, delays), 0);
            prop_assert_eq!(results.len(), keys.len());
            for (key, result) in keys.iter().zip(results) {
                let at = (now..4 * rounds).find(|at| result == Ok(outcome(key[*at])));
                prop_assert!(at.is_some(), "{result:?} is older than the result before it");
                now = at.unwrap();
            }
        }
    }
}
