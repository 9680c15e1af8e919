//! Finds the scripts that use the reply of `PUBLISH`. Counting the subscribers of other nodes takes a
//! round trip, for which a replica cannot wait, so such a script runs on the client's node.

/// An expression follows these words and signs. After any other, a call is a statement.
const KEYWORDS: [&str; 9] = ["and", "elseif", "if", "in", "not", "or", "return", "until", "while"];
const SIGNS: &[u8] = b"=(,{[<>+-*/%^#.";

/// Whether the script names the command anywhere but in a call whose result it drops.
pub(super) fn uses_count(text: &[u8]) -> bool {
    let (mut start, mut previous) = (0_usize, 0);
    text.split(|byte| matches!(byte, b'\'' | b'"')).any(|piece| {
        let before = &text[previous..start.saturating_sub(1).max(previous)];
        start += piece.len() + 1;
        let is_name =
            piece.eq_ignore_ascii_case(b"publish") || piece.eq_ignore_ascii_case(b"spublish");
        previous = if is_name { start - 1 } else { previous };
        is_name && !opens_statement(&String::from_utf8_lossy(before))
    })
}

/// Whether some code ends with a function's name and a parenthesis, outside any expression.
fn opens_statement(code: &str) -> bool {
    let is_in_name = |it: char| it.is_ascii_alphanumeric() || it == '_';
    let Some(code) = code.trim_end().strip_suffix('(').map(str::trim_end) else { return false };
    let before = code.trim_end_matches(|it| is_in_name(it) || it == '.');
    let mut lines =
        before.lines().rev().map(|line| line.split("--").next().unwrap_or(line).trim_end());
    let last = lines.find(|line| !line.is_empty()).unwrap_or_default();
    let word = &last[last.trim_end_matches(is_in_name).len()..];
    !(code[before.len()..].contains("..")
        || KEYWORDS.contains(&word)
        || last.bytes().last().is_some_and(|it| SIGNS.contains(&it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_statement_drops_the_count() {
        let uses =
            |before: &str| uses_count(format!("{before}redis.call('Publish', 'c', 1)").as_bytes());
        for before in ["", "x = 1 ", "if x then\n", "f(x); ", "f()\n-- Tell them.\n  "] {
            assert!(!uses(before), "{before}");
        }
        for before in
            ["return ", "local n = -- all\n", "if ", "f(", "s = 'n' ..", "c = \"publish\" "]
        {
            assert!(uses(before), "{before}");
        }
    }
}
