//! A sample whose parts can be changed: JSON, or text as a list of words.

use bytes::Bytes;

use crate::json::{Json, Number};
use crate::laws::edits::as_text;
use crate::laws::growth::members;

/// The most parts of one sample that are changed.
const MAX_PARTS: usize = 64;

/// Later items of an array are assumed to have the role of the item at this index.
const LAST_DISTINCT_INDEX: usize = 2;

pub(super) struct Document {
    root: Json,
    /// For text, what stands before each word and after the last.
    gaps: Option<Vec<String>>,
}

/// A value in a document.
pub(super) struct Part<'a> {
    pub(super) value: &'a Json,
    /// The positions of the members that lead to it.
    pub(super) path: Vec<usize>,
    /// The same for parts of any document that are likely to mean the same.
    pub(super) role: String,
}

/// What is done to a part.
pub(super) enum Change {
    Set(Json),
    Insert(String, Json),
    Remove(String),
    /// Adds an object's first value again, under this name.
    CopyAs(String),
    /// Adds an array's first item again.
    Repeat,
}

impl Document {
    /// `None` for a binary value.
    pub(super) fn read(sample: &[u8]) -> Option<Self> {
        if let Ok(root) = Json::read(sample) {
            return Some(Self { root, gaps: None });
        }
        let is_in_word = |letter: char| letter.is_alphanumeric() || letter == '_';
        let (mut rest, mut words, mut gaps) = (as_text(sample)?, Vec::new(), Vec::new());
        while let Some(start) = rest.find(is_in_word) {
            let (gap, tail) = rest.split_at(start);
            let (word, tail) = tail.split_at(tail.find(|it| !is_in_word(it)).unwrap_or(tail.len()));
            let number = Number(word.to_owned());
            words.push(if number.is_count() { Json::Number(number) } else { Json::Text(number.0) });
            gaps.push(gap.to_owned());
            rest = tail;
        }
        gaps.push(rest.to_owned());
        Some(Self { root: Json::Array(words), gaps: Some(gaps) })
    }

    /// Its parts, the outermost first.
    pub(super) fn parts(&self) -> Vec<Part<'_>> {
        let mut parts = vec![Part { value: &self.root, path: Vec::new(), role: String::new() }];
        let mut done = 0;
        while let Some(parent) = parts.get(done) {
            let child = |index: usize, name: &str, value| Part {
                value,
                path: [&parent.path[..], &[index]].concat(),
                role: format!("{}/{name}", parent.role),
            };
            let mut children = Vec::new();
            let room = MAX_PARTS - parts.len();
            match parent.value {
                Json::Array(items) => {
                    for (index, item) in items.iter().enumerate().take(room) {
                        let name = index.min(LAST_DISTINCT_INDEX).to_string();
                        children.push(child(index, &name, item));
                    }
                }
                Json::Object(fields) => {
                    for (index, (name, value)) in fields.iter().enumerate().take(room) {
                        children.push(child(index, name, value));
                    }
                }
                _ => {}
            }
            parts.extend(children);
            done += 1;
        }
        parts
    }

    /// The value after these changes to the parts at these paths.
    pub(super) fn changed(&self, changes: &[(&[usize], &Change)]) -> Bytes {
        let mut root = self.root.clone();
        for (path, change) in changes {
            let part = path.iter().try_fold(&mut root, |it, &at| members(it).into_iter().nth(at));
            if let Some(part) = part {
                change.apply(part);
            }
        }
        let (Some(gaps), Json::Array(words)) = (&self.gaps, &root) else { return root.to_bytes() };
        let mut text = String::new();
        for (gap, word) in gaps.iter().zip(words) {
            if let Json::Text(word) | Json::Number(Number(word)) = word {
                text.push_str(gap);
                text.push_str(word);
            }
        }
        text.extend(gaps.last().filter(|_| !words.is_empty()).map(String::as_str));
        text.into()
    }
}

impl Change {
    fn apply(&self, part: &mut Json) {
        match (self, part) {
            (Self::Set(value), part) => *part = value.clone(),
            (Self::Insert(name, value), Json::Object(fields)) => {
                fields.insert(name.clone(), value.clone());
            }
            (Self::Remove(name), Json::Object(fields)) => {
                fields.remove(name);
            }
            (Self::CopyAs(name), Json::Object(fields)) => {
                let first = fields.values().next().cloned();
                fields.extend(first.map(|value| (name.clone(), value)));
            }
            (Self::Repeat, Json::Array(items)) => {
                let first = items.first().cloned();
                items.extend(first);
            }
            _ => {}
        }
    }
}
