//! The order of scalars for `max`, `min` and `latest by`.

use std::cmp::Ordering;

use super::path_of;
use crate::json::Json;
use crate::scalar::Scalar;

/// Compares numbers by value, times by instant and other strings by bytes. A string that holds a
/// number counts as that number. `Equal` means equal values, which may be spelled differently.
///
/// # Errors
/// The values are of different kinds, so that any order would be arbitrary. `null` is below all.
pub(super) fn by_value(field: &str, a: &Json, b: &Json) -> Result<Ordering, String> {
    let (mine, theirs) = (Scalar::of(a), Scalar::of(b));
    mine.check_kinds(theirs, || format!("`{}`", path_of("", field)))?;
    Ok(match mine {
        Scalar::Number(_) | Scalar::Time(_) => mine.compare(theirs),
        Scalar::Null | Scalar::Bool | Scalar::Other => a.cmp(b),
    })
}

/// As [`by_value`], with ties broken by spelling.
pub(super) fn total(field: &str, a: &Json, b: &Json) -> Result<Ordering, String> {
    Ok(by_value(field, a, b)?.then_with(|| a.cmp(b)))
}
