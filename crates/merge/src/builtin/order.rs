//! One of the siblings, by a total order: `max`, `min`, `longest`.

use std::cmp::Ordering;

use bytes::Bytes;

use crate::MergeFault;
use crate::scalar::Scalar;

/// Equal numbers or times that are spelled differently are ordered by their bytes, like other values:
/// a tie that is not broken would leave the choice to chance.
fn compare(a: &Bytes, b: &Bytes) -> Ordering {
    Scalar::of_bytes(a).compare(Scalar::of_bytes(b)).then_with(|| a.cmp(b))
}

pub(super) fn check_kinds(a: &[u8], b: &[u8]) -> Result<(), MergeFault> {
    let checked = Scalar::of_bytes(a).check_kinds(Scalar::of_bytes(b), || "the value".to_owned());
    checked.map_err(MergeFault::NotUnderstood)
}

fn chosen(choice: Option<&Bytes>) -> Result<Bytes, MergeFault> {
    choice.cloned().ok_or_else(|| MergeFault::NotUnderstood("there is no value to merge".into()))
}

pub(super) fn max(siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
    chosen(siblings.iter().max_by(|a, b| compare(a, b)))
}

pub(super) fn min(siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
    chosen(siblings.iter().min_by(|a, b| compare(a, b)))
}

pub(super) fn longest(siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
    chosen(siblings.iter().max_by_key(|value| (value.len(), *value)))
}
