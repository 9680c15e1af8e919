//! Bounds messages, which may quote a client's input.

use std::borrow::Cow;

/// The longest message of an error that a client gets, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 1 << 10;

const GAP: &str = "[...]";

/// Cuts a text to `bytes` by leaving out its middle. The start of a message says what failed, and
/// its end often has the remedy.
#[must_use]
pub fn shorten(text: &str, bytes: usize) -> Cow<'_, str> {
    if text.len() <= bytes {
        return text.into();
    }
    let Some(kept) = bytes.checked_sub(GAP.len()) else { return "".into() };
    let start = &text[..text.floor_char_boundary(kept / 2)];
    let end = &text[text.ceil_char_boundary(text.len() - kept / 2)..];
    [start, GAP, end].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_keeps_both_ends_within_the_limit() {
        let text = format!("no table `{}`; create it", "ü€".repeat(20));
        assert_eq!(shorten(&text, 33), "no table `ü[...]`; create it");
        assert_eq!(shorten(&text, text.len()), text);
        assert!((0..text.len()).all(|bytes| shorten(&text, bytes).len() <= bytes));
    }
}
