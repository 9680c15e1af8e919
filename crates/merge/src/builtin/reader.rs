//! Reads the binary formats of Yjs and Automerge, which share their integer encoding.

use meridian_base::varint;

/// The error says what is wrong with the input.
pub(super) type Parsed<T> = Result<T, &'static str>;

/// The input that has not been read yet.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn take(&mut self, len: u64) -> Parsed<&'a [u8]> {
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        let Some((taken, rest)) = self.0.split_at_checked(len) else {
            return Err("it is truncated");
        };
        self.0 = rest;
        Ok(taken)
    }

    pub(super) fn byte(&mut self) -> Parsed<u8> {
        Ok(self.take(1)?[0])
    }

    /// Unsigned LEB128.
    pub(super) fn uint(&mut self) -> Parsed<u64> {
        let Ok((number, len)) = varint::decode(self.0) else {
            return Err("a number is truncated or too large");
        };
        self.0 = &self.0[len..];
        Ok(number)
    }

    /// Bytes with a length prefix.
    pub(super) fn bytes(&mut self) -> Parsed<&'a [u8]> {
        let len = self.uint()?;
        self.take(len)
    }

    /// The bytes that were read since `start` was the remaining input.
    pub(super) fn since(&self, start: &'a [u8]) -> &'a [u8] {
        &start[..start.len() - self.0.len()]
    }
}
