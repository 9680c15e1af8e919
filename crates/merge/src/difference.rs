//! Says in one line how two values differ.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;

/// Larger values are compared as bytes.
const MAX_JSON_BYTES: usize = 64 << 10;
const MAX_DEPTH: usize = 8;
const MAX_CHANGES: usize = 5;
const EXCERPT_BYTES: usize = 40;

/// What changes from one value to another: the fields of JSON objects, or else the bytes.
#[must_use]
pub fn difference(from: Option<&[u8]>, to: Option<&[u8]>) -> String {
    let mut changes = Vec::new();
    compare(("", 0), from, to, &mut changes);
    if changes.len() > MAX_CHANGES {
        let more = changes.split_off(MAX_CHANGES).len();
        changes.push(format!("{more} more"));
    }
    changes.join("; ")
}

fn compare(
    (path, depth): (&str, usize),
    from: Option<&[u8]>,
    to: Option<&[u8]>,
    out: &mut Vec<String>,
) {
    if from == to {
        return;
    }
    if depth < MAX_DEPTH
        && let (Some(from), Some(to)) = (fields(from), fields(to))
    {
        for name in BTreeSet::from_iter(from.keys().chain(to.keys())) {
            let [from, to] = [&from, &to].map(|it| it.get(name).map(|it| it.get().as_bytes()));
            compare((&format!("{path}.{}", excerpt(name.as_bytes(), 0)), depth + 1), from, to, out);
        }
        return;
    }
    let pairs = from.unwrap_or_default().iter().zip(to.unwrap_or_default());
    let equal = pairs.take_while(|(one, other)| one == other).count();
    let start = equal.saturating_sub(EXCERPT_BYTES / 2);
    let [from, to] =
        [from, to].map(|it| it.map_or_else(|| "(none)".to_owned(), |it| excerpt(it, start)));
    out.push(format!("{path}{}{from} -> {to}", if path.is_empty() { "" } else { ": " }));
}

fn fields(json: Option<&[u8]>) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_slice(json.filter(|it| it.len() <= MAX_JSON_BYTES)?).ok()
}

/// Some bytes from `start` on, without control characters.
fn excerpt(bytes: &[u8], start: usize) -> String {
    let end = bytes.len().min(start + EXCERPT_BYTES);
    let text = str::from_utf8(bytes).ok();
    let text = text.map(|it| &it[it.floor_char_boundary(start)..it.floor_char_boundary(end)]);
    let shown = match text.filter(|it| !it.contains(char::is_control)) {
        Some(text) => text.to_owned(),
        None => bytes[start..end].escape_ascii().to_string(),
    };
    let [before, after] =
        [start > 0, end < bytes.len()].map(|is_cut| if is_cut { "…" } else { "" });
    format!("{before}{shown}{after}")
}
