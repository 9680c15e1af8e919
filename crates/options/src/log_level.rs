//! Validates `telemetry.level`.
//!
//! The log filter takes any unknown word for the name of a target, and disables every target that
//! it does not name. A misspelt level would therefore silence the log.

use crate::OptionsError;
use crate::validate::Validation;

const KEY: &str = "telemetry.level";

/// In the order of their numbers, which the filter also accepts.
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

impl Validation<'_> {
    /// Returns a filter that has a level for all targets.
    pub(crate) fn log_level(&self, given: Option<String>) -> Result<String, OptionsError> {
        let text = self.text(KEY, given)?;
        let allowed =
            "error, warn, info, debug, trace, or a list such as info,meridian_store=debug";
        filter(&text).ok_or_else(|| self.invalid(KEY, format!("{text:?}"), allowed))
    }
}

fn filter(text: &str) -> Option<String> {
    let (mut default, mut targets) = ("warn", Vec::new());
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        match (level(part), part.rsplit_once('=')) {
            (Some(level), _) => default = level,
            (None, Some((target, word))) => {
                targets.push(format!("{}={}", target.trim(), level(word.trim())?));
            }
            (None, None) if part.starts_with("meridian") || part.contains("::") => {
                targets.push(format!("{part}=trace"));
            }
            (None, None) => return None,
        }
    }
    targets.insert(0, default.to_owned());
    Some(targets.join(","))
}

fn level(word: &str) -> Option<&'static str> {
    let word = if word.eq_ignore_ascii_case("warning") { "warn" } else { word };
    let numbered = word.parse().ok().and_then(|number: usize| LEVELS.get(number));
    numbered.or_else(|| LEVELS.iter().find(|level| level.eq_ignore_ascii_case(word))).copied()
}

#[cfg(test)]
mod tests {
    use super::filter;

    #[test]
    fn no_accepted_filter_silences_the_log_by_accident() {
        for (given, expected) in [
            ("WARNING", Some("warn")),
            ("4", Some("debug")),
            ("info, h2 = warning", Some("info,h2=warn")),
            ("meridian_runtime=debug", Some("warn,meridian_runtime=debug")),
            ("meridian_store", Some("warn,meridian_store=trace")),
            ("verbose", None),
            ("info,meridian=loud", None),
        ] {
            assert_eq!(filter(given).as_deref(), expected, "{given}");
        }
    }
}
