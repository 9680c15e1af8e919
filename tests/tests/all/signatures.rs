//! Counts the functions that hide parameters in tuples, where a struct would name them.

use crate::house::{rooms, sources};

/// Lower it when you replace a tuple. It never rises.
const FUNCTIONS_WITH_TUPLES: usize = 579;

/// Splits the text after an opening bracket at its own commas, up to the bracket that closes it.
fn items(text: &str) -> (Vec<&str>, &str) {
    let (mut items, mut start, mut depth) = (Vec::new(), 0, 0);
    for (at, character) in text.char_indices() {
        match character {
            '(' | '[' | '<' | '{' => depth += 1,
            '>' if text[..at].ends_with('-') => {}
            ')' | ']' | '>' | '}' if depth > 0 => depth -= 1,
            ')' | '>' | ',' if depth == 0 => {
                items.extend(Some(text[start..at].trim()).filter(|item| !item.is_empty()));
                start = at + 1;
                if character != ',' {
                    break;
                }
            }
            _ => {}
        }
    }
    (items, &text[start..])
}

fn is_tuple(text: &str) -> bool {
    text.trim_start_matches([' ', '&']).strip_prefix('(').is_some_and(|it| items(it).0.len() > 1)
}

/// Whether the signature that follows `fn ` has a parameter whose pattern or type is a tuple.
fn hides_parameters(signature: &str) -> bool {
    let mut rest = signature.trim_start_matches(|it: char| it.is_alphanumeric() || it == '_');
    if let Some(generics) = rest.strip_prefix('<') {
        rest = items(generics).1;
    }
    let parameters = rest.strip_prefix('(').map(|list| items(list).0).unwrap_or_default();
    let has_tuple_type = |it: &str| it.split_once(": ").is_some_and(|(_, kind)| is_tuple(kind));
    parameters.into_iter().any(|parameter| is_tuple(parameter) || has_tuple_type(parameter))
}

fn count(source: &str) -> usize {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    product.match_indices("fn ").filter(|(at, _)| hides_parameters(&product[at + 3..])).count()
}

#[test]
fn ever_fewer_functions_hide_parameters_in_tuples() {
    let files = rooms().into_values().flat_map(|package| sources(&package.folder.join("src")));
    let found: usize = files.map(|(_, source)| count(&source)).sum();
    assert!(found <= FUNCTIONS_WITH_TUPLES, "{found} now; group new parameters in a named struct");
    assert_eq!(found, FUNCTIONS_WITH_TUPLES, "lower the constant");
}

#[test]
fn only_a_whole_parameter_counts_as_a_tuple() {
    for (source, expected) in [
        ("fn a((x, y): (u8, u8), (z, w): Pair) {}", 1),
        ("fn a<F: Fn(u8, u8) -> u8>(&self, f: F, place: &(A, B<C, D>)) {}", 1),
        ("fn a(all @ (x, _): (u8, u8)) {} fn b(\n    (x, y): Pair,\n) {}", 2),
        ("fn a(rows: &[(u8, u8)], f: impl Fn(u8, u8), unit: ()) -> (u8, u8) {}", 0),
        ("fn a(f: &(dyn Any + Send), found: Option<(u8, u8)>) {}", 0),
    ] {
        assert_eq!(count(source), expected, "{source}");
    }
}
