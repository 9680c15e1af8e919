//! Finds the strings of a source that the law checker should try.

use std::collections::BTreeSet;

const MAX_STRINGS: usize = 512;
const MAX_STRING_BYTES: usize = 64;

/// The string literals, the names that follow a dot and are not called, and destructured fields.
/// The last come first, because a bundle ends with its author's code. A quote in a regular
/// expression hides the rest of its line.
pub(crate) fn find(source: &str) -> Vec<String> {
    let (mut found, mut rest) = (Vec::new(), source);
    while let Some(at) = rest.find(['"', '\'', '`', '/', '.', '{']) {
        let (mark, after) = rest[at..].split_at(1);
        rest = match mark {
            "/" if after.starts_with('/') => after.split_once('\n').unwrap_or_default().1,
            "/" if after.starts_with('*') => after.split_once("*/").unwrap_or_default().1,
            "/" => after,
            "." if after.starts_with("..") => &after[2..],
            "." => {
                let tail = after.trim_start_matches(|it: char| it.is_alphanumeric() || it == '_');
                if !tail.starts_with('(') && !after.starts_with(char::is_numeric) {
                    found.push(after[..after.len() - tail.len()].to_owned());
                }
                tail
            }
            "{" => {
                found.extend(destructured(after).map(str::to_owned));
                after
            }
            quote => {
                let (text, tail) = literal(after, quote);
                found.push(text);
                tail
            }
        };
    }
    let mut seen = BTreeSet::new();
    let is_new =
        |it: &String| (1..=MAX_STRING_BYTES).contains(&it.len()) && seen.insert(it.clone());
    found.into_iter().rev().filter(is_new).take(MAX_STRINGS).collect()
}

/// The fields of a pattern that has begun, up to the next brace: `a`, `a = 1` and `a: b`.
fn destructured(source: &str) -> impl Iterator<Item = &str> {
    let end = source.find(['{', '}', ';']).filter(|&at| !source[at..].starts_with(';'));
    source[..end.unwrap_or(0)].split(',').filter_map(|member| {
        let target = member.split('=').next()?;
        let (field, alias) = target.split_once(':').unwrap_or((target, ""));
        (is_name(field.trim()) && is_name(alias.trim())).then_some(field.trim())
    })
}

fn is_name(text: &str) -> bool {
    !text.starts_with(char::is_numeric) && text.chars().all(|it| it.is_alphanumeric() || it == '_')
}

/// Reads a literal that has begun. Returns its text and what follows it.
fn literal<'a>(source: &'a str, quote: &str) -> (String, &'a str) {
    let (mut text, mut characters) = (String::new(), source.chars());
    while let Some(character) = characters.next() {
        match character {
            '\n' if quote != "`" => break,
            _ if quote.starts_with(character) => break,
            '\\' => text.extend(escaped(&mut characters)),
            _ => text.push(character),
        }
    }
    (text, characters.as_str())
}

/// Reads what follows a backslash. Bundlers write text that is not ASCII in this way.
fn escaped(characters: &mut std::str::Chars<'_>) -> Option<char> {
    let digits: String = match characters.next()? {
        'n' => return Some('\n'),
        't' => return Some('\t'),
        'x' => characters.take(2).collect(),
        'u' if characters.as_str().starts_with('{') => {
            characters.skip(1).take_while(char::is_ascii_hexdigit).collect()
        }
        'u' => characters.take(4).collect(),
        other => return Some(other),
    };
    char::from_u32(u32::from_str_radix(&digits, 16).ok()?)
}
