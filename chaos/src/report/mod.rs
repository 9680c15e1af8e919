//! Reports on a history and its [`Judgement`](crate::check::Judgement), as HTML and JUnit XML.

mod application;
mod chart;
mod dips;
mod findings;
mod html;
mod junit;
mod traffic;

use std::fmt;

pub use self::findings::application_text;
pub(crate) use self::findings::findings_text;
pub use self::html::write_html;
pub use self::junit::{Suite, write_junit};
use crate::run::Verdict;
use crate::sim::Micros;

/// `pass`, `fail` or `inconclusive`.
#[must_use]
pub fn verdict_name(verdict: &Verdict) -> &'static str {
    match verdict {
        Verdict::Pass => "pass",
        Verdict::Fail(_) => "fail",
        Verdict::Unknown(_) => "inconclusive",
    }
}

/// A duration rounded for reading, such as `1.25 ms`.
pub(crate) fn duration(time: Micros) -> String {
    let (value, unit) = match time.0 {
        0..1_000_000 => (time.0 as f64 / 1e3, "ms"),
        _ => (seconds(time), "s"),
    };
    let decimals = usize::from(value < 100.0) + usize::from(value < 10.0);
    let scale = [1.0, 10.0, 100.0][decimals];
    format!("{} {unit}", (value * scale).round() / scale)
}

fn seconds(time: Micros) -> f64 {
    time.0 as f64 / 1e6
}

/// Prints text so that it is safe in HTML content and in quoted attributes.
struct Escaped<'a>(&'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&quick_xml::escape::escape(printable(self.0)))
    }
}

/// Spells out the control characters, which XML forbids even as character references.
fn printable(text: &str) -> String {
    let mut printable = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\n' | '\t' => printable.push(character),
            '\0'..' ' | '\u{fffe}' | '\u{ffff}' => printable.extend(character.escape_unicode()),
            _ => printable.push(character),
        }
    }
    printable
}
