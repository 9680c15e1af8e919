//! Parses durations written as an unsigned integer and a unit, such as `500ms` or `7d`.

use std::time::Duration;

/// The units of the REST API and the command line, in milliseconds.
const MILLIS: [(&str, u64); 5] =
    [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

/// The reason why a text is not a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseDurationError {
    /// The text after the leading digits is not a known unit.
    #[error("missing or unknown duration unit")]
    Unit,
    /// The number is missing or out of range.
    #[error("missing or out-of-range duration value")]
    Number,
}

/// Parses a positive duration in `ms`, `s`, `m`, `h` or `d`.
///
/// # Errors
/// The text is malformed, or the duration is zero or exceeds `u64::MAX` milliseconds.
pub fn parse(text: &str) -> Result<Duration, ParseDurationError> {
    match parse_millis(text)? {
        0 => Err(ParseDurationError::Number),
        millis => Ok(Duration::from_millis(millis)),
    }
}

/// As [`parse`], in milliseconds. Zero is valid.
pub(crate) fn parse_millis(text: &str) -> Result<u64, ParseDurationError> {
    parse_with_units(text, &MILLIS)
}

/// Returns the number in `text` times the factor that `units` lists for its unit. Zero is valid.
///
/// # Errors
/// The text is malformed, or the product exceeds `u64::MAX`.
pub fn parse_with_units(text: &str, units: &[(&str, u64)]) -> Result<u64, ParseDurationError> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let (_, factor) =
        units.iter().find(|(name, _)| *name == unit).ok_or(ParseDurationError::Unit)?;
    let product = number.parse::<u64>().ok().and_then(|number| number.checked_mul(*factor));
    product.ok_or(ParseDurationError::Number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unit_is_parsed() {
        for (text, millis) in
            [("500ms", 500), ("02s", 2_000), ("1m", 60_000), ("3h", 10_800_000), ("1d", 86_400_000)]
        {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)));
        }
        assert_eq!(parse(&format!("{}ms", u64::MAX)), Ok(Duration::from_millis(u64::MAX)));
        assert_eq!(parse_with_units("0us", &[("us", 1)]), Ok(0));
    }

    #[test]
    fn errors_name_the_wrong_part() {
        for text in ["", "5", "5us", "5S", "-1s", "+1s", "1.5s", "2 s", "1m30s"] {
            assert_eq!(parse(text), Err(ParseDurationError::Unit), "{text}");
        }
        for text in ["s", "0s", "99999999999999999999ms", "18446744073709551615s"] {
            assert_eq!(parse(text), Err(ParseDurationError::Number), "{text}");
        }
    }
}
