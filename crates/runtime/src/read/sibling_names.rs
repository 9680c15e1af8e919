//! Names siblings in the same way in listings and in the errors of merge functions.

use meridian_evaluator::sibling_numbers;
use meridian_merge::MergeFault;
use meridian_service::{ReadValue, ValueVersion};

/// How an operator refers to a sibling.
#[derive(Clone, Copy)]
pub(crate) struct SiblingName {
    /// It changes when a later sibling arrives.
    pub(crate) number: u32,
    pub(crate) version: ValueVersion,
}

impl SiblingName {
    /// The names of a read's siblings, in their order.
    pub(crate) fn all_of(siblings: &[ReadValue]) -> Vec<Self> {
        let numbered = siblings.iter().zip(sibling_numbers(siblings));
        numbered.map(|(it, number)| Self { number, version: it.version() }).collect()
    }
}

/// Translates the reason `sibling N: ...` of the guest library, where N is a position in the
/// function's input. The input cannot be sorted instead, because a resolver may depend on its order.
pub(crate) fn name_sibling(fault: MergeFault, input: &[SiblingName]) -> MergeFault {
    if let MergeFault::NotUnderstood(reason) = &fault
        && let Some((position, why)) =
            reason.strip_prefix("sibling ").and_then(|rest| rest.split_once(':'))
        && let Some(index) = position.parse::<usize>().ok().and_then(|it| it.checked_sub(1))
        && let Some(SiblingName { number, version }) = input.get(index)
    {
        return MergeFault::NotUnderstood(format!("sibling {number}:{why} (named {version})"));
    }
    fault
}
