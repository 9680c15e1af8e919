//! Converts the items of a DynamoDB export, whose values carry type tags, to plain JSON.

use serde_json::Value;
use serde_json::value::RawValue;

use crate::error::{Result, quote};
use crate::json::{Documents, fields_of, key_of};

/// DynamoDB nests attributes at most 32 deep.
const MAX_DEPTH: usize = 32;

/// One of the first this many documents must be a valid item.
const SAMPLE_ITEMS: usize = 20;

type Converted = std::result::Result<String, String>;

/// The type that a file gives to a field whose value is a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeclaredType {
    /// Text.
    Text,
    /// Bytes, written in base64.
    Binary,
}

/// The first valid item with its type tags, if the file is an export.
pub(crate) fn first_item(mut documents: Documents) -> Result<Option<String>> {
    for _ in 0..SAMPLE_ITEMS {
        let Some(document) = documents.next()? else { break };
        let text = String::from_utf8(document.text.unwrap_or_default()).unwrap_or_default();
        if plain_item(&text).is_ok() {
            return Ok(Some(text));
        }
    }
    Ok(None)
}

/// `field` is an attribute, or a path with the tags such as `Item.id.B`.
pub(crate) fn declared_type(item: &str, field: &str) -> Option<DeclaredType> {
    let has = |tag| {
        let nested = field.replace('.', ".M.");
        let paths = [format!("Item.{field}{tag}"), format!("Item.{nested}{tag}"), field.to_owned()];
        paths.iter().any(|path| path.ends_with(tag) && key_of(item, path).is_ok())
    };
    let types = [(".S", DeclaredType::Text), (".B", DeclaredType::Binary)];
    types.into_iter().find_map(|(tag, declared)| has(tag).then_some(declared))
}

pub(crate) fn plain_item(text: &str) -> Converted {
    match &fields_of(text)?[..] {
        [(name, item)] if name == "Item" => map(item, 0),
        _ => Err("expected a DynamoDB item, whose only field is `Item`".to_owned()),
    }
}

fn map(object: &RawValue, depth: usize) -> Converted {
    let mut members = Vec::new();
    for (name, value) in fields_of(object.get())? {
        members.push(format!("{}:{}", Value::from(name), attribute(value, depth)?));
    }
    Ok(format!("{{{}}}", members.join(",")))
}

fn attribute(tagged: &RawValue, depth: usize) -> Converted {
    match &fields_of(tagged.get())?[..] {
        _ if depth > MAX_DEPTH => Err(format!("attributes nest more than {MAX_DEPTH} deep")),
        [(tag, value)] => untag(tag, value, depth + 1),
        _ => Err(format!("expected one DynamoDB type, but found {}", quote(tagged.get()))),
    }
}

fn untag(tag: &str, value: &RawValue, depth: usize) -> Converted {
    let text = value.get();
    let invalid = || format!("{} is not a DynamoDB value of type {}", quote(text), quote(tag));
    match (tag, text) {
        ("S" | "B", _) if text.starts_with('"') => Ok(text.to_owned()),
        ("BOOL", "true" | "false") => Ok(text.to_owned()),
        ("NULL", "true") => Ok("null".to_owned()),
        ("N", _) => number(text).ok_or_else(invalid),
        ("M", _) => map(value, depth),
        ("L" | "SS" | "NS" | "BS", _) => {
            let items: Vec<&RawValue> = serde_json::from_str(text).ok().ok_or_else(invalid)?;
            let plain = items.into_iter().map(|item| match tag.strip_suffix('S') {
                Some(member_tag) => untag(member_tag, item, depth),
                None => attribute(item, depth),
            });
            Ok(format!("[{}]", plain.collect::<std::result::Result<Vec<_>, _>>()?.join(",")))
        }
        _ => Err(invalid()),
    }
}

/// Keeps the digits as written: DynamoDB has 38 of them, and a double 17.
fn number(quoted: &str) -> Option<String> {
    let digits: &RawValue = serde_json::from_str(serde_json::from_str(quoted).ok()?).ok()?;
    matches!(digits.get().as_bytes(), [b'-' | b'0'..=b'9', ..]).then(|| digits.get().to_owned())
}
