//! Values that are one edit away from another: what a user of the application might have done to it, and
//! what makes it smaller.
//!
//! The alphabet is tiny on purpose (`0`, `1`, `"a"`, `"b"`): two edits often put the same thing in the same
//! place, and ties are where merge functions go wrong.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::json::{Json, Number};

/// Edits of one value.
const MAX_EDITS: usize = 256;
/// Places of a value of bytes that are edited.
const MAX_PLACES: usize = 32;

/// The edits of a value: of a JSON document by its structure, of text by its lines and characters, of other
/// bytes one by one.
#[must_use]
pub fn edits(value: &[u8]) -> Vec<Bytes> {
    let mut all: Vec<Bytes> = match (Json::read(value), as_text(value)) {
        (Ok(document), _) => of_json(&document).iter().map(Json::to_bytes).collect(),
        (_, Some(text)) => of_text(text).into_iter().map(Bytes::from).collect(),
        _ => of_bytes(value).into_iter().map(Bytes::from).collect(),
    };
    all.retain(|edited| edited != value);
    all.truncate(MAX_EDITS);
    all
}

/// The value as text, unless it is binary.
pub(super) fn as_text(value: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(value).ok();
    text.filter(|text| !text.contains(|c: char| c.is_control() && !c.is_whitespace()))
}

fn of_json(document: &Json) -> Vec<Json> {
    match document {
        Json::Null => vec![Json::Bool(false)],
        Json::Bool(value) => vec![Json::Bool(!value)],
        Json::Number(Number(text)) => numbers(text),
        Json::Text(_) => ["", "a", "b"].map(|text| Json::Text(text.to_owned())).to_vec(),
        Json::Array(items) => of_array(items),
        Json::Object(fields) => of_object(fields),
    }
}

fn numbers(text: &str) -> Vec<Json> {
    let mut all = vec!["0".to_owned(), "1".to_owned()];
    if let Ok(number) = text.parse::<i64>() {
        all.extend([number.saturating_add(1), number / 2].map(|number| number.to_string()));
    }
    all.into_iter().map(|text| Json::Number(Number(text))).collect()
}

fn of_array(items: &[Json]) -> Vec<Json> {
    let mut all = Vec::new();
    for at in 0..items.len() {
        let mut fewer = items.to_vec();
        let removed = fewer.remove(at);
        all.push(Json::Array(fewer.clone()));
        fewer.insert(0, removed);
        all.push(Json::Array(fewer));
    }
    for (at, item) in items.iter().enumerate() {
        all.extend(of_json(item).into_iter().map(|edited| {
            let mut items = items.to_vec();
            items[at] = edited;
            Json::Array(items)
        }));
    }
    if let Some(item) = items.first() {
        // One more of the kind that is there already.
        all.extend(of_json(item).into_iter().map(|added| {
            let mut items = items.to_vec();
            items.push(added);
            Json::Array(items)
        }));
    }
    all
}

fn of_object(fields: &BTreeMap<String, Json>) -> Vec<Json> {
    let mut all = Vec::new();
    let with = |name: &str, value: Option<Json>| {
        let mut fields = fields.clone();
        match value {
            Some(value) => fields.insert(name.to_owned(), value),
            None => fields.remove(name),
        };
        Json::Object(fields)
    };
    all.extend(fields.keys().map(|name| with(name, None)));
    for (name, value) in fields {
        all.extend(of_json(value).into_iter().map(|edited| with(name, Some(edited))));
    }
    if let Some(value) = fields.values().next() {
        // Where names are data (a cart's articles, a counter's nodes) there may be another one.
        all.extend(["a", "b"].map(|name| with(name, Some(value.clone()))));
    }
    all
}

fn of_text(text: &str) -> Vec<String> {
    let mut all = Vec::new();
    let lines: Vec<&str> = text.split('\n').collect();
    if lines.len() > 1 {
        for at in 0..lines.len() {
            for line in [None, Some("a"), Some("b")] {
                let mut lines = lines.clone();
                lines.splice(at..=at, line);
                all.push(lines.join("\n"));
            }
        }
    }
    let characters: Vec<char> = text.chars().collect();
    all.push(characters[..characters.len() / 2].iter().collect());
    all.push(characters[characters.len() / 2..].iter().collect());
    for (at, old) in characters.iter().enumerate().take(MAX_PLACES) {
        // A number stays one: there may be a time or a length in the text.
        let others = if old.is_ascii_digit() { ['0', '1'] } else { ['a', 'b'] };
        for character in [None, Some(others[0]), Some(others[1])] {
            let mut characters = characters.clone();
            characters.splice(at..=at, character);
            all.push(characters.into_iter().collect());
        }
    }
    all.extend(["a", "b"].map(|added| format!("{text}{added}")));
    all
}

fn of_bytes(value: &[u8]) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    // Records of a fixed length, of which one more or one less is a value too.
    for record in [1, 2, 4, 8, 16] {
        if value.len() > record {
            all.push(value[..value.len() - record].to_vec());
            all.push(value[record..].to_vec());
        }
    }
    for at in 0..value.len().min(MAX_PLACES) {
        for byte in [0, 1, value[at].wrapping_add(1), value[at] / 2] {
            let mut edited = value.to_vec();
            edited[at] = byte;
            all.push(edited);
        }
    }
    all
}
