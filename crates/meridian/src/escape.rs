//! Keeps users' text from breaking a line or controlling a terminal.

use std::fmt::{self, Write};

/// Control characters, Unicode's line separators, and the overrides of the writing direction.
pub(crate) fn is_control(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Writes control characters as JSON does, so a line of JSON keeps its meaning.
pub(crate) struct Escaping<W>(pub(crate) W);

impl<W: Write> Write for Escaping<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.chars().try_for_each(|letter| match letter {
            '\n' | '\r' | '\t' => write!(self.0, "{}", letter.escape_default()),
            _ if is_control(letter) => write!(self.0, "\\u{:04x}", u32::from(letter)),
            _ => self.0.write_char(letter),
        })
    }
}

/// Escapes a message, except for the line ends and tabs that lay it out.
pub(crate) fn message(text: &str) -> impl fmt::Display {
    fmt::from_fn(move |out| {
        text.chars().try_for_each(|letter| match letter {
            '\n' | '\t' => out.write_char(letter),
            _ => Escaping(&mut *out).write_char(letter),
        })
    })
}
