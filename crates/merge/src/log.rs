//! What a function logs during one merge.

/// The lines that a function logged during one merge. See [`MergeFn::log`](crate::MergeFn::log).
///
/// It keeps the first [`Self::MAX_LINES`] lines and [`Self::MAX_BYTES`] bytes. Lines may contain
/// control characters, so escape them before printing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Log {
    lines: Vec<String>,
    bytes: usize,
    is_truncated: bool,
}

impl Log {
    /// The most lines that are kept.
    pub const MAX_LINES: usize = 1_000;
    /// The most bytes of text that are kept, without the line ends.
    pub const MAX_BYTES: usize = 64 << 10;

    /// Appends text as one or more whole lines. Invalid UTF-8 is replaced.
    pub fn write(&mut self, text: impl AsRef<[u8]>) {
        let text = text.as_ref();
        for line in text.strip_suffix(b"\n").unwrap_or(text).split(|&byte| byte == b'\n') {
            let room = Self::MAX_BYTES - self.bytes;
            if self.is_truncated || room == 0 || self.lines.len() == Self::MAX_LINES {
                return self.mark_truncated();
            }
            let kept = &line[..line.len().min(room)];
            self.lines.push(String::from_utf8_lossy(kept).into_owned());
            self.bytes += kept.len();
            self.is_truncated = kept.len() < line.len();
        }
    }

    /// Records that the rest of the log was lost. Later writes are ignored.
    pub fn mark_truncated(&mut self) {
        self.is_truncated = true;
    }

    /// The lines that were kept.
    #[must_use]
    pub fn lines(&self) -> &[String] {
        &self.lines
    }

    /// Whether the function logged more than was kept.
    #[must_use]
    pub fn is_truncated(&self) -> bool {
        self.is_truncated
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_write_is_one_or_more_lines() {
        let mut log = Log::default();
        for text in [&b"a"[..], b"b\nc\n", b"", b"\xff"] {
            log.write(text);
        }
        assert_eq!(log.lines(), ["a", "b", "c", "", "\u{fffd}"]);
        assert!(!log.is_truncated());
    }

    #[test]
    fn lines_and_bytes_are_bounded() {
        let mut many = Log::default();
        many.write("a\n".repeat(Log::MAX_LINES));
        assert!(!many.is_truncated());
        many.write("b");
        assert_eq!((many.lines().len(), many.is_truncated()), (Log::MAX_LINES, true));

        let mut long = Log::default();
        long.write("a".repeat(Log::MAX_BYTES + 1));
        long.write("b");
        assert_eq!(long.lines(), ["a".repeat(Log::MAX_BYTES)]);
        assert!(long.is_truncated());
    }
}
