//! Derives sample values from rules, so that the law checker needs none from the user.

use bytes::Bytes;

use super::{Fields, Rule};
use crate::json::{Json, Number};

/// Three values with every field. The first two have equal timestamps.
pub(super) fn of(rules: &Fields) -> Vec<Bytes> {
    (0..3).map(|variant| object(rules, variant).to_bytes()).collect()
}

fn object(rules: &Fields, variant: usize) -> Json {
    object_of(rules.0.iter().map(|(name, rule)| (name.as_str(), field(name, rule, variant))))
}

fn object_of<'a>(fields: impl IntoIterator<Item = (&'a str, Json)>) -> Json {
    Json::Object(fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

fn field(name: &str, rule: &Rule, variant: usize) -> Json {
    let number = |choices: [&str; 3]| Json::Number(Number(choices[variant].to_owned()));
    let text = || Json::Text(["a", "b", "2026-01-01T00:00:00Z"][variant].to_owned());
    match rule {
        Rule::Max | Rule::Min => number(["2", "2.0", "18446744073709551617"]),
        Rule::Union => Json::Array(vec![text(), number(["1", "1", "2"])]),
        Rule::LatestBy(stamp) if stamp == name => number(["1", "1", "2"]),
        Rule::LatestBy(_) | Rule::Deep => text(),
        Rule::Nested(inner) => object(inner, variant),
        Rule::Counter => {
            let totals =
                [("added", number(["2", "10", "1"])), ("removed", number(["1", "0", "3"]))];
            object_of([(["a", "a", "b"][variant], object_of(totals))])
        }
        Rule::Map(inner) => {
            let (added, removed) = [("a", "c"), ("a", "d"), ("b", "a")][variant];
            let additions = [(added, field(name, inner, variant)), (removed, Json::Null)];
            object_of([("a", object_of(additions))])
        }
    }
}
