//! The text of a script: its digest, and the flags in its `#!lua` line.

use std::fmt;

/// The maximum size of a script.
pub const MAX_SOURCE_BYTES: usize = 512 << 10;

/// Flags for situations that cannot occur here, or that every script may run in.
const IGNORED_FLAGS: [&str; 5] =
    ["", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// The SHA-1 of a script, in lowercase hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Digest([u8; 40]);

impl Digest {
    /// Hashes a text.
    #[must_use]
    pub fn of(text: &[u8]) -> Self {
        let (hash, digits) = (sha1_smol::Sha1::from(text).digest().bytes(), b"0123456789abcdef");
        let nibble = |n: usize| hash[n / 2] >> (4 - n % 2 * 4) & 15;
        Self(std::array::from_fn(|n| digits[usize::from(nibble(n))]))
    }

    /// Reads 40 hexadecimal digits in either case.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut digits: [u8; 40] = text.try_into().ok()?;
        digits.make_ascii_lowercase();
        digits.iter().all(u8::is_ascii_hexdigit).then_some(Self(digits))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.0))
    }
}

/// A script with a valid size and `#!lua` line.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    pub(crate) text: &'a [u8],
    /// The text without the `#!lua` line, but with its line break, so that line numbers are kept.
    pub(crate) code: &'a [u8],
    no_writes: bool,
}

impl<'a> Source<'a> {
    /// Checks the size and reads the flags.
    ///
    /// # Errors
    /// The error line for the client.
    pub fn parse(text: &'a [u8]) -> Result<Self, String> {
        if text.len() > MAX_SOURCE_BYTES {
            let bytes = text.len();
            return Err(format!(
                "ERR the script has {bytes} bytes; the limit is {MAX_SOURCE_BYTES}"
            ));
        }
        if !text.starts_with(b"#!") {
            return Ok(Self { text, code: text, no_writes: false });
        }
        let end = memchr::memchr(b'\n', text).ok_or("ERR Invalid script shebang")?;
        let line = String::from_utf8_lossy(&text[..end]);
        let (mut words, mut no_writes) = (line.split_ascii_whitespace(), false);
        let engine = words.next().unwrap_or_default();
        if engine != "#!lua" {
            return Err(format!("ERR Unexpected engine in script shebang: {engine:.128}"));
        }
        for option in words {
            let flags = option.strip_prefix("flags=");
            let flags =
                flags.ok_or_else(|| format!("ERR Unknown lua shebang option: {option:.128}"))?;
            for flag in flags.split(',').filter(|flag| !IGNORED_FLAGS.contains(flag)) {
                if flag != "no-writes" {
                    return Err(format!("ERR Unexpected flag in script shebang: {flag:.128}"));
                }
                no_writes = true;
            }
        }
        Ok(Self { text, code: &text[end..], no_writes })
    }

    /// Whether the script declares that it only reads.
    #[must_use]
    pub const fn no_writes(&self) -> bool {
        self.no_writes
    }
}
