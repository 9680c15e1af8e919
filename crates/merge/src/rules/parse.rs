//! Reads and writes rules files.

use std::collections::BTreeMap;

use super::{Fields, OTHERS, Rule, path_of};
use crate::json::{Duplicates, Json};

const MAX_BYTES: usize = 64 << 10;

/// The law checker's work grows with the square of this number.
const MAX_RULES: usize = 256;

/// Leaves room for the samples' own nesting below the JSON parser's limit.
const MAX_DEPTH: usize = 16;

const CHOICES: &str = concat!(
    r#"use "max", "min", "union", "deep", "counter", "map", ["map", RULE], "#,
    r#""latest by FIELD" or an object of rules"#
);

/// Decodes UTF-8 or UTF-16, with or without a byte order mark.
fn decode(source: &[u8]) -> Option<String> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let (pairs, []) = source.as_chunks::<2>() else { return None };
        char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>().ok()
    };
    let text = match source {
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => utf16(u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => utf16(u16::from_be_bytes)?,
        _ => String::from_utf8(source.to_vec()).ok()?,
    };
    Some(text.trim_start_matches('\u{feff}').to_owned())
}

pub(super) fn starts_like_json(source: &[u8]) -> bool {
    // Skips the bytes of byte order marks, and the zero halves of UTF-16 units.
    let is_padding =
        |byte: &u8| byte.is_ascii_whitespace() || b"\0\xef\xbb\xbf\xfe\xff".contains(byte);
    matches!(source.iter().find(|byte| !is_padding(byte)), Some(b'{' | b'['))
}

pub(super) fn rules(source: &[u8]) -> Result<Fields, String> {
    if source.len() > MAX_BYTES {
        return Err(format!("the file has {} bytes; the limit is {MAX_BYTES}", source.len()));
    }
    let text = decode(source).ok_or("the file is neither UTF-8 nor UTF-16; save it as UTF-8")?;
    match Json::parse(text.as_bytes(), Duplicates::Reject) {
        Ok(Json::Object(object)) => fields(object, "", 1, &mut 0),
        Ok(other) => Err(format!("expected an object with a rule per field, not {}", other.kind())),
        Err(why) if why.is_data() => Err(why.to_string()),
        Err(why) => Err(format!(
            "{why}; the file must be one JSON object, with straight double quotes and without \
             comments or trailing commas"
        )),
    }
}

fn fields(
    object: BTreeMap<String, Json>,
    parent: &str,
    depth: usize,
    count: &mut usize,
) -> Result<Fields, String> {
    *count += object.len();
    if *count > MAX_RULES || depth > MAX_DEPTH {
        return Err(format!("at most {MAX_RULES} rules in {MAX_DEPTH} levels are allowed"));
    }
    if object.is_empty() {
        let subject = if depth == 1 { "the file".to_owned() } else { format!("`{parent}`") };
        return Err(format!("{subject} has no rules"));
    }
    let mut rules = BTreeMap::new();
    for (name, value) in object {
        let rule = rule(value, &path_of(parent, &name), depth, count)?;
        rules.insert(name, rule);
    }
    add_timestamps(&mut rules, parent)?;
    Ok(Fields(rules))
}

fn rule(value: Json, path: &str, depth: usize, count: &mut usize) -> Result<Rule, String> {
    let is_map =
        |word: &Json| matches!(word, Json::Text(it) if matches!(named(it), Some(Rule::Map(_))));
    match value {
        Json::Object(inner) => fields(inner, path, depth + 1, count).map(Rule::Nested),
        Json::Text(text) => {
            named(&text).ok_or_else(|| format!("`{path}` has the unknown rule {text:?}; {CHOICES}"))
        }
        // The keys and the IDs of a map are two levels of the value.
        Json::Array(mut pair) if pair.len() == 2 && is_map(&pair[0]) => {
            match rule(pair.remove(1), path, depth + 2, count)? {
                Rule::LatestBy(_) | Rule::Map(_) => Err(format!(
                    "the values of the map `{path}` cannot have this rule directly; give it to \
                     their fields, as in [\"map\", {{\"*\": RULE}}]"
                )),
                inner => Ok(Rule::Map(Box::new(inner))),
            }
        }
        other => Err(format!("the rule of `{path}` is {}; {CHOICES}", other.kind())),
    }
}

fn named(text: &str) -> Option<Rule> {
    let text = text.trim();
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    match (word.to_ascii_lowercase().as_str(), rest.trim_start()) {
        ("max", "") => Some(Rule::Max),
        ("min", "") => Some(Rule::Min),
        ("union", "") => Some(Rule::Union),
        ("deep", "") => Some(Rule::Deep),
        ("counter", "") => Some(Rule::Counter),
        ("map", "") => Some(Rule::Map(Box::new(Rule::Deep))),
        ("latest", rest) => {
            let (by, field) = rest.split_once(char::is_whitespace)?;
            let field = field.trim_start();
            let is_valid = by.eq_ignore_ascii_case("by")
                && field != OTHERS
                && !field.contains(char::is_control);
            is_valid.then(|| Rule::LatestBy(field.to_owned()))
        }
        _ => None,
    }
}

/// Puts each timestamp field into the group that it orders, which keeps its maximum.
fn add_timestamps(rules: &mut BTreeMap<String, Rule>, parent: &str) -> Result<(), String> {
    for rule in rules.values().cloned().collect::<Vec<_>>() {
        let Rule::LatestBy(stamp) = &rule else { continue };
        if rules
            .insert(stamp.clone(), rule.clone())
            .is_some_and(|own| own != rule && own != Rule::Max)
        {
            let path = path_of(parent, stamp);
            return Err(format!(
                "other fields are latest by `{path}`, so its rule must be \"max\""
            ));
        }
    }
    Ok(())
}

/// Writes rules so that they parse to the same rules, and to no greater number of them.
pub(super) fn to_json(fields: &Fields) -> Json {
    let is_implied = |name: &str, rule: &Rule| {
        matches!(rule, Rule::LatestBy(stamp) if stamp == name)
            && fields.0.iter().any(|(other, its)| other != name && its == rule)
    };
    let written = fields.0.iter().filter(|(name, rule)| !is_implied(name, rule));
    Json::Object(written.map(|(name, rule)| (name.clone(), rule_to_json(rule))).collect())
}

fn rule_to_json(rule: &Rule) -> Json {
    let text = |text: &str| Json::Text(text.to_owned());
    match rule {
        Rule::Max => text("max"),
        Rule::Min => text("min"),
        Rule::Union => text("union"),
        Rule::Deep => text("deep"),
        Rule::Counter => text("counter"),
        Rule::Map(inner) if **inner == Rule::Deep => text("map"),
        Rule::Map(inner) => Json::Array(vec![text("map"), rule_to_json(inner)]),
        Rule::LatestBy(stamp) => Json::Text(format!("latest by {stamp}")),
        Rule::Nested(inner) => to_json(inner),
    }
}
