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
        Scalar::Number(_) | Scalar::Time(_) | Scalar::LocalTime(_) => mine.compare(theirs),
        Scalar::Other if a != b && is_ambiguous_date(a) && is_ambiguous_date(b) => {
            let field = path_of("", field);
            return Err(format!("`{field}` may begin with the day or the month; write 2026-01-31"));
        }
        Scalar::Null | Scalar::Bool | Scalar::Other => a.cmp(b),
    })
}

/// Whether a value starts like `01/02/2026` or `1.2.2026`, whose bytes are in no useful order.
fn is_ambiguous_date(value: &Json) -> bool {
    let Json::Text(text) = value else { return false };
    let date = text.split([' ', ',']).next().unwrap_or_default();
    let digits = |part: &str| part.bytes().all(|it| it.is_ascii_digit()).then_some(part.len());
    let mut parts = date.split(['/', '.', '-']).map(digits);
    matches!(
        [(); 4].map(|()| parts.next()),
        [Some(Some(1 | 2)), Some(Some(1 | 2)), Some(Some(4)), None]
    )
}

/// As [`by_value`], with ties broken by spelling.
pub(super) fn total(field: &str, a: &Json, b: &Json) -> Result<Ordering, String> {
    Ok(by_value(field, a, b)?.then_with(|| a.cmp(b)))
}
