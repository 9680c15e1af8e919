//! Reads the files that hold a password, a token or a cluster secret.

use std::io::{self, Read};

const MAX_BYTES: u64 = 16 << 10;

/// Reads a secret, which is one line. A final line break is not part of it.
///
/// # Errors
/// The source is unreadable, empty, not UTF-8, longer than 16 KiB, or has several lines.
pub fn read_secret(source: impl Read) -> io::Result<String> {
    let mut text = String::new();
    let bytes = source.take(MAX_BYTES + 1).read_to_string(&mut text)?;
    let why = match text.trim_end_matches(['\r', '\n']) {
        _ if bytes as u64 > MAX_BYTES => "the file is too large; the limit is 16 KiB",
        "" => "the file is empty; it must have exactly one line",
        line if line.contains('\n') => "the file must have exactly one line",
        line => return Ok(line.to_owned()),
    };
    Err(io::Error::new(io::ErrorKind::InvalidData, why))
}
