//! Estimates the memory of a running request, in bytes of a plain value that would need as much.

use meridian_service::{Change, Pop, Program, Request, Transaction};

/// Each further element or key has its own delta, row and index entries.
const ELEMENT_BYTES: usize = 512;
/// Each part of a transaction across slots has its own hold and messages.
const PART_BYTES: usize = 2 << 10;

/// Returns the most elements that a [`Program::Commands`] names.
pub(crate) type CountElements = fn(&[u8]) -> usize;

pub(crate) const fn of(bytes: usize, elements: usize) -> usize {
    bytes + elements.saturating_sub(1) * ELEMENT_BYTES
}

/// The elements or keys that a request may write.
pub(crate) fn elements(request: &Request) -> usize {
    match request {
        Request::InSession(inside) => elements(&inside.request),
        // The count is checked only later.
        Request::Change(Change { pop: Some(pop), .. }) => pop.count.min(Pop::MAX_COUNT),
        Request::Put(_)
        | Request::PutIf(..)
        | Request::Change(_)
        | Request::Batch(_)
        | Request::AtomicBatch(_) => request.keys(),
        _ => 0,
    }
}

pub(crate) fn of_transaction(transaction: &Transaction, count: CountElements) -> usize {
    let elements = match &transaction.program {
        _ if transaction.read_only => 0,
        Program::Requests(requests) => requests.iter().map(elements).sum(),
        Program::Commands(commands) => count(commands),
        Program::List(command) => command.operation.values().count(),
    };
    of(transaction.bytes(), elements)
}

pub(crate) fn of_parts(parts: &[Transaction], count: CountElements) -> usize {
    parts.iter().map(|part| PART_BYTES + of_transaction(part, count)).sum()
}
