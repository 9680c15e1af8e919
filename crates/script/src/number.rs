//! Conversions of Lua's numbers, which are all doubles.

use mlua::Value;

/// The number in a value, without coercion of strings.
pub(crate) fn of(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(n) => Some(*n as f64),
        Value::Number(n) => Some(*n),
        _ => None,
    }
}

/// Drops the fraction, and saturates.
#[expect(clippy::cast_possible_truncation, reason = "truncation is the purpose")]
pub(crate) const fn truncate(n: f64) -> i64 {
    n as i64
}

/// Rounds to single precision.
#[expect(clippy::cast_possible_truncation, reason = "rounding is the purpose")]
pub(crate) const fn single(n: f64) -> f32 {
    n as f32
}

/// The integer that equals a number, if there is one.
pub(crate) fn integer(n: f64) -> Option<i64> {
    (n.fract() == 0.0 && n.abs() < 2f64.powi(63)).then(|| truncate(n))
}

/// The shortest text that reads back as the same number.
pub(crate) fn shortest(n: f64) -> String {
    match integer(n) {
        Some(n) => n.to_string(),
        None if (1e-5..1e17).contains(&n.abs()) => n.to_string(),
        None => general(n, 17),
    }
}

/// Formats a number as C's `%.{digits}g` does.
pub(crate) fn general(n: f64, digits: u8) -> String {
    let scientific = format!("{n:.*e}", usize::from(digits - 1));
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        return scientific.to_lowercase();
    };
    let trim = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    let exponent: i32 = exponent.parse().unwrap_or(0);
    match usize::try_from(i32::from(digits) - 1 - exponent) {
        Ok(decimals) if exponent >= -4 => trim(&format!("{n:.decimals$}")),
        _ => format!("{}e{exponent:+03}", trim(mantissa)),
    }
}
