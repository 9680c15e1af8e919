//! What requests and replies count against a rate limit. It must not depend on how a client packs
//! its work into requests.

use std::iter::Sum;
use std::ops::Add;

use bytes::Bytes;
use meridian_crdt::typed::Operation;
use meridian_service::account::Work;
use meridian_service::{
    ChangeOutcome, KeyElement, KeyPart, ListCommand, ListOutcome, Outcome, Program, ReadKey,
    Request, RequestError, Results, Step, Transaction, TransactionOutcome,
};

use crate::read_room::read_bytes;

/// So many rows that a read skips count as one key. A replica passes them without sending them.
const SKIPPED_ROWS_PER_KEY: usize = 10;

/// An amount of work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// Keys, items and elements. Each counts as one request.
    pub keys: usize,
    /// The size of keys and values.
    pub bytes: usize,
}

impl Cost {
    /// One key of this size.
    #[must_use]
    pub const fn one(bytes: usize) -> Self {
        Self { keys: 1, bytes }
    }

    /// What a request names.
    #[must_use]
    pub fn of_request(request: &Request) -> Self {
        Self { keys: named_keys(request).max(1), bytes: request.bytes() }
    }

    /// What a request has returned.
    #[must_use]
    pub fn of_outcome(outcome: &Outcome) -> Self {
        let keys = match outcome {
            Outcome::InSession(inside) => return Self::of_outcome(&inside.outcome),
            Outcome::Changed(done) => return Self::of_shown_elements(done),
            Outcome::Key(key) => key.elements.len(),
            Outcome::Page(page) => page.rows.len(),
            _ => 0,
        };
        Self { keys, bytes: read_bytes(outcome) }
    }

    fn of_shown_elements(done: &ChangeOutcome) -> Self {
        let shown = done.steps.iter().filter_map(|step| step.element.clone());
        shown
            .map(|element| KeyElement { field: None, element, stamp: done.stamp })
            .map(|element| Self::one(element.bytes()))
            .sum()
    }

    /// The values that a list command names.
    #[must_use]
    pub fn of_list(command: &ListCommand) -> Self {
        command.operation.values().map(|value| Self::one(value.len())).sum()
    }

    /// The elements that a list command has returned or changed.
    #[must_use]
    pub fn of_list_outcome(list: &ListOutcome) -> Self {
        let changed = usize::try_from(list.changed).unwrap_or(usize::MAX);
        let keys = changed.max(list.values.len()).max(list.indexes.len());
        Self { keys, bytes: list.values.iter().map(Bytes::len).sum() }
    }

    /// What a transaction names. Only the replica that runs commands knows what they cost.
    pub(crate) fn of_transaction(transaction: &Transaction) -> Self {
        let keys = match &transaction.program {
            Program::Requests(requests) => requests.iter().map(named_keys).sum(),
            Program::List(command) => Self::of_list(command).keys,
            Program::Commands(_) => 0,
        };
        Self { keys: keys.max(transaction.keys.len()).max(1), bytes: transaction.bytes() }
    }

    /// The bytes that pipelined requests have returned. They return no more keys than they name.
    pub(crate) fn of_replies(results: &[Result<Outcome, RequestError>]) -> Self {
        results.iter().flatten().map(|it| Self { keys: 0, ..Self::of_outcome(it) }).sum()
    }

    /// What transactions have returned. The keys of commands are in the account's work.
    pub(crate) fn of_results(outcomes: &[TransactionOutcome]) -> Self {
        let of_one = |results: &Results| match results {
            Results::Outcomes(outcomes) => outcomes.iter().map(Self::of_outcome).sum(),
            Results::List(list) => Self::of_list_outcome(list),
            Results::Replies(output) => Self { keys: 0, bytes: output.len() },
        };
        outcomes.iter().filter_map(|it| it.results.as_ref()).map(of_one).sum()
    }

    /// What is left to charge for this reply and its `work`, once its `request` was charged. A key
    /// that is in both the request and the reply counts once.
    pub(crate) fn outstanding(self, work: Work, request: Self) -> Self {
        let keys = self.keys.saturating_add(work.keys);
        let skipped = work.examined.saturating_sub(keys) / SKIPPED_ROWS_PER_KEY;
        Self {
            keys: (keys + skipped).saturating_sub(request.keys),
            // The data of a script's commands is often that of its arguments or its reply.
            bytes: self.bytes.max(work.bytes.saturating_sub(request.bytes)),
        }
    }
}

fn named_keys(request: &Request) -> usize {
    // These steps accompany a write of one value.
    let is_element =
        |step: &&Step| !matches!(step.operation, Operation::Expire(_) | Operation::Clear);
    match request {
        Request::InSession(inside) => named_keys(&inside.request),
        Request::Change(change) => change.steps.iter().filter(is_element).count(),
        Request::ReadKey(ReadKey { part: KeyPart::Members(_, names), .. }) => names.len(),
        _ => request.keys(),
    }
}

impl Add for Cost {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            keys: self.keys.saturating_add(other.keys),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }
}

impl Sum for Cost {
    fn sum<I: Iterator<Item = Self>>(costs: I) -> Self {
        costs.fold(Self::default(), Add::add)
    }
}
