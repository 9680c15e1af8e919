//! Splits one direction of a RESP2 or RESP3 connection into commands or replies.

use super::Unreadable;
use super::http1::take_line;

/// The most strings of a frame that are kept.
const MAX_PARTS: usize = 256;

/// The most bytes of a frame that are kept.
const MAX_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Frame {
    /// The first byte, or `_` for any kind of null.
    pub(super) kind: u8,
    /// Its strings and numbers, without their nesting.
    pub(super) parts: Vec<Vec<u8>>,
    /// For each of its first values, whether that is not null.
    pub(super) present: Vec<bool>,
    /// Its first error, which in the reply to `EXEC` is that of a queued command.
    pub(super) error: Option<Vec<u8>>,
    /// Whether it has more than `parts`.
    pub(super) is_cut: bool,
}

#[derive(Default)]
pub(super) struct Parser {
    frame: Frame,
    kept: usize,
    line: Vec<u8>,
    /// The values that the frame still lacks.
    missing: u64,
    /// The bytes that a bulk string still lacks, and whether it is kept.
    bulk: Option<(usize, bool)>,
}

impl Parser {
    /// Consumes bytes up to the end of the next frame.
    pub(super) fn next(&mut self, bytes: &mut &[u8]) -> Result<Option<Frame>, Unreadable> {
        while !bytes.is_empty() {
            if let Some((left @ 1.., is_kept)) = self.bulk {
                let taken;
                (taken, *bytes) = bytes.split_at(left.min(bytes.len()));
                if let Some(part) = self.frame.parts.last_mut().filter(|_| is_kept) {
                    part.extend_from_slice(taken);
                }
                self.bulk = Some((left - taken.len(), is_kept));
                continue;
            }
            let Some(line) = take_line(&mut self.line, bytes)? else { break };
            // A bulk string ends with an empty line.
            if self.bulk.take().is_none() {
                self.read_line(&line)?;
            }
            if self.missing == 0 && self.bulk.is_none() && self.frame.kind != 0 {
                self.kept = 0;
                return Ok(Some(std::mem::take(&mut self.frame)));
            }
        }
        Ok(None)
    }

    fn read_line(&mut self, line: &[u8]) -> Result<(), Unreadable> {
        let Some((&kind, rest)) = line.split_first() else { return Ok(()) };
        let is_first = self.missing == 0;
        let is_null = kind == b'_' || rest == b"-1" && b"$*".contains(&kind);
        if is_first {
            self.frame.kind = if is_null { b'_' } else { kind };
        }
        self.missing = self.missing.saturating_sub(1);
        if kind == b'-' {
            self.frame.error.get_or_insert_with(|| rest.to_vec());
        }
        if (is_null || !b"*~>%|".contains(&kind)) && self.frame.present.len() < MAX_PARTS {
            self.frame.present.push(!is_null);
        }
        let length = || number(rest).ok_or(Unreadable);
        match kind {
            b'$' | b'*' if is_null => {}
            b'$' | b'!' | b'=' => {
                let length = usize::try_from(length()?).or(Err(Unreadable))?;
                self.bulk = Some((length, self.keep(Vec::new(), length)));
            }
            b'*' | b'~' | b'>' => self.missing = self.missing.saturating_add(length()?),
            b'%' | b'|' => {
                // A value follows its attributes. At the top they count as a frame of their own.
                let values = length()?.saturating_mul(2);
                let values = values.saturating_add(u64::from(kind == b'|' && !is_first));
                self.missing = self.missing.saturating_add(values);
            }
            b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => {
                self.keep(rest.to_vec(), rest.len());
            }
            // An inline command.
            _ if is_first && kind.is_ascii_alphabetic() => {
                for word in line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()) {
                    // Quoted words are not decoded.
                    self.frame.is_cut |= word.starts_with(b"\"") || word.starts_with(b"'");
                    self.keep(word.to_vec(), word.len());
                }
            }
            _ => return Err(Unreadable),
        }
        Ok(())
    }

    fn keep(&mut self, part: Vec<u8>, length: usize) -> bool {
        self.kept = self.kept.saturating_add(length);
        self.frame.is_cut |= self.kept > MAX_BYTES || self.frame.parts.len() == MAX_PARTS;
        self.frame.parts.extend((!self.frame.is_cut).then_some(part));
        !self.frame.is_cut
    }
}

pub(super) fn number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
