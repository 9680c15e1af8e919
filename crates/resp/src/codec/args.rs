//! The arguments of a command, and parsers for the common kinds.

use std::ops::Range;

use bytes::Bytes;

use super::error::{CommandError, Result, refused};
use super::frame::number;

/// The name of a command, followed by its arguments.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Args<'a> {
    /// Slices of the input buffer.
    Spans {
        block: &'a Bytes,
        spans: &'a [Range<usize>],
    },
    Words(&'a [Bytes]),
}

impl<'a> Args<'a> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Spans { spans, .. } => spans.len(),
            Self::Words(words) => words.len(),
        }
    }

    /// An argument's bytes; empty beyond the end.
    pub(crate) fn get(&self, n: usize) -> &'a [u8] {
        match self {
            Self::Spans { block, spans } => {
                spans.get(n).and_then(|span| block.get(span.clone())).unwrap_or_default()
            }
            Self::Words(words) => words.get(n).map_or(&[], |word| word),
        }
    }

    /// An argument that outlives its block, without a copy.
    pub(crate) fn bytes(&self, n: usize) -> Bytes {
        match self {
            Self::Spans { block, spans } => {
                spans.get(n).map(|span| block.slice(span.clone())).unwrap_or_default()
            }
            Self::Words(words) => words.get(n).cloned().unwrap_or_default(),
        }
    }

    /// Whether an argument is this word, in any case.
    pub(crate) fn is(&self, n: usize, word: &str) -> bool {
        self.get(n).eq_ignore_ascii_case(word.as_bytes())
    }

    pub(crate) fn text(&self, n: usize) -> std::borrow::Cow<'a, str> {
        String::from_utf8_lossy(self.get(n))
    }

    /// Drops the first `n` arguments.
    pub(crate) fn skip(self, n: usize) -> Self {
        match self {
            Self::Spans { block, spans } => {
                Self::Spans { block, spans: spans.get(n..).unwrap_or_default() }
            }
            Self::Words(words) => Self::Words(words.get(n..).unwrap_or_default()),
        }
    }

    /// The whole command, which outlives its block, without a copy.
    pub(crate) fn raw(&self) -> RawCommand {
        match self {
            Self::Spans { block, spans } => {
                let ends = spans.first().zip(spans.last());
                RawCommand::Piece(
                    ends.map_or_else(Bytes::new, |(name, last)| block.slice(name.start..last.end)),
                )
            }
            Self::Words(words) => RawCommand::Words(words.to_vec()),
        }
    }

    /// The arguments from the `n`th on.
    pub(crate) fn from(&self, n: usize) -> impl Iterator<Item = Bytes> {
        (n..self.len()).map(|n| self.bytes(n))
    }

    /// An argument, shortened for an error message or a log.
    pub(crate) fn quoted(&self, n: usize) -> String {
        let bytes = self.get(n);
        String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_QUOTED)]).into_owned()
    }

    pub(crate) fn wrong_arity(&self) -> CommandError {
        CommandError::Arity(self.text(0).to_lowercase())
    }

    pub(crate) fn integer(&self, n: usize) -> Result<i64> {
        number(self.get(n)).ok_or(CommandError::NotANumber)
    }

    pub(crate) fn float(&self, n: usize) -> Result<f64> {
        parse_float(self.get(n)).ok_or(CommandError::NotAFloat)
    }

    /// An integer of at least `least`. Anything else is refused with `why`.
    pub(crate) fn at_least(&self, n: usize, least: usize, why: &str) -> Result<usize> {
        let value = number(self.get(n)).and_then(|value| usize::try_from(value).ok());
        value.filter(|value| *value >= least).ok_or_else(|| refused(why))
    }

    /// The value that a keyword stands for.
    pub(crate) fn choice<T: Copy>(&self, n: usize, names: &[(&str, T)]) -> Option<T> {
        names.iter().find(|(name, _)| self.is(n, name)).map(|(_, value)| *value)
    }

    /// Whether the command ends with an optional keyword at `n`.
    pub(crate) fn ends_with(&self, n: usize, word: &str) -> Result<bool> {
        if self.len() > n + usize::from(self.is(n, word)) {
            return Err(CommandError::Syntax);
        }
        Ok(self.len() > n)
    }

    /// Parses `numkeys key [key ...]` at `n`. Also returns the position of the next argument.
    pub(crate) fn counted_keys(&self, n: usize) -> Result<(Vec<Bytes>, usize)> {
        let end = self.at_least(n, 1, "numkeys should be greater than 0")?.saturating_add(n + 1);
        if end > self.len() {
            return Err(CommandError::Syntax);
        }
        Ok(((n + 1..end).map(|n| self.bytes(n)).collect(), end))
    }
}

/// The longest argument that an error repeats.
pub(crate) const MAX_QUOTED: usize = 128;

/// Parses a float as Redis does.
pub(crate) fn parse_float(text: &[u8]) -> Option<f64> {
    let number: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    let overflows = number.is_infinite() && text.iter().any(u8::is_ascii_digit);
    // Adding zero turns -0 into 0, which Redis treats as equal.
    (!number.is_nan() && !overflows).then_some(number + 0.0)
}

/// Few commands have more words.
const USUAL_WORDS: usize = 8;

/// A command as the client sent it. It shares the input buffer, and is split only on demand.
#[derive(Clone, Debug)]
pub(crate) enum RawCommand {
    /// From the first byte of the name to the last one of the arguments, with the lengths between them.
    Piece(Bytes),
    /// Words of an inline command.
    Words(Vec<Bytes>),
}

impl RawCommand {
    /// The approximate size of the command.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Piece(piece) => piece.len(),
            Self::Words(words) => words.iter().map(Bytes::len).sum(),
        }
    }

    /// Whether this is the named command.
    pub(crate) fn is(&self, name: &str) -> bool {
        let own = match self {
            Self::Piece(piece) => piece.split(|byte| *byte == b'\r').next(),
            Self::Words(words) => words.first().map(|word| &word[..]),
        };
        own.is_some_and(|own| own.eq_ignore_ascii_case(name.as_bytes()))
    }

    /// As [`Self::words`], for words that outlive the command.
    pub(crate) fn to_words(&self) -> Vec<Bytes> {
        match self {
            Self::Words(words) => words.clone(),
            Self::Piece(piece) => self.words().into_iter().map(|it| piece.slice_ref(it)).collect(),
        }
    }

    /// The name and the arguments.
    pub(crate) fn words(&self) -> Vec<&[u8]> {
        let mut rest = match self {
            Self::Words(words) => return words.iter().map(|word| &**word).collect(),
            Self::Piece(piece) => &**piece,
        };
        // A name contains no line break, and each argument has a length prefix.
        let name = rest.iter().position(|byte| *byte == b'\r').unwrap_or(rest.len());
        let mut words = Vec::with_capacity(USUAL_WORDS);
        words.push(&rest[..name]);
        rest = &rest[name..];
        while let Some((word, behind)) = next(rest) {
            words.push(word);
            rest = behind;
        }
        words
    }
}

/// Splits off the next length-prefixed argument.
fn next(rest: &[u8]) -> Option<(&[u8], &[u8])> {
    let rest = rest.strip_prefix(b"\r\n$")?;
    let end = rest.iter().position(|byte| *byte == b'\r')?;
    let length = usize::try_from(number(&rest[..end])?).ok()?;
    rest.get(end + 2..)?.split_at_checked(length)
}

#[cfg(test)]
pub(crate) fn split_words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn floats_are_parsed_as_in_redis() {
        assert_eq!(parse_float(b"-inf"), Some(f64::NEG_INFINITY));
        assert_eq!([parse_float(b"1e999"), parse_float(b"nan"), parse_float(b"")], [None; 3]);
        assert!(parse_float(b"-0").is_some_and(f64::is_sign_positive));
    }
}
