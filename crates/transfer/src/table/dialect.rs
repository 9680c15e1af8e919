//! Decides whether a table's backslashes are escapes. The deciding row can be anywhere in the file.

use std::io::BufRead;

use super::Layout;
use super::escapes::{Backslashes, unescape};
use super::fields::Rows;
use crate::error::{Result, at_line};
use crate::source::REPORT_EVERY;
use crate::{Input, ReadError};

const AMBIGUOUS: &str = "cannot tell whether backslashes are escapes; pass --backslashes with \
    `literal` to keep them, `escaped` if two stand for one, or `escaped-twice` if four do (cqlsh \
    on Python 3.10 or later)";

/// What the rows show when they are read as [`Backslashes::Escaped`].
#[derive(Default)]
struct Evidence {
    has_escaped_quote: bool,
    /// The first line with an escaped backslash.
    doubled: Option<u64>,
    /// Whether a field cannot be unescaped a second time.
    is_single: bool,
    /// The first line that cannot be read in this way.
    invalid: Option<u64>,
}

impl Layout {
    /// Leaves the choice open if the file has no backslash.
    pub(crate) fn detect_backslashes(
        &mut self,
        input: &Input,
        progress: &mut dyn FnMut(u64),
    ) -> Result<()> {
        if self.backslashes.is_some() || !self.has_quotes || !has_backslash(input, progress)? {
            return Ok(());
        }
        let Evidence { has_escaped_quote, doubled, is_single, invalid } =
            self.evidence(input, progress)?;
        self.backslashes = Some(match (has_escaped_quote, invalid, doubled) {
            (false, Some(_), _) | (false, None, None) => Backslashes::Literal,
            (true, None, _) if is_single => Backslashes::Escaped,
            (true, None, None) => Backslashes::Escaped,
            (true, Some(line), _) | (_, None, Some(line)) => return Err(at_line(line, AMBIGUOUS)),
        });
        Ok(())
    }

    fn evidence(&self, input: &Input, progress: &mut dyn FnMut(u64)) -> Result<Evidence> {
        let mut rows = Rows::new(input.text()?.reader, self.separator, true, Backslashes::Escaped);
        rows.skip_to(self.header_line)?;
        let (mut seen, mut count) = (Evidence::default(), 0_u64);
        loop {
            let row = match rows.next() {
                Ok(None) => return Ok(seen),
                Ok(Some(row)) if row.fault.is_none() => row,
                Ok(Some(row)) => return Ok(Evidence { invalid: Some(row.line), ..seen }),
                Err(ReadError::Invalid(_)) => {
                    return Ok(Evidence { invalid: Some(rows.line()), ..seen });
                }
                Err(error) => return Err(error),
            };
            for field in &row.fields {
                seen.has_escaped_quote |= field.contains(&b'"');
                if field.contains(&b'\\') {
                    seen.doubled.get_or_insert(row.line);
                    seen.is_single |= unescape(field, true).is_none();
                }
            }
            count += 1;
            if count % REPORT_EVERY == 0 {
                progress(input.position());
            }
        }
    }
}

/// Spares most files the parsing pass.
fn has_backslash(input: &Input, progress: &mut dyn FnMut(u64)) -> Result<bool> {
    let mut reader = input.text()?.reader;
    loop {
        let part = reader.fill_buf()?;
        let length = part.len();
        if length == 0 || part.contains(&b'\\') {
            return Ok(length > 0);
        }
        reader.consume(length);
        progress(input.position());
    }
}
