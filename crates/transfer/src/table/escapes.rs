//! Backslash escapes in CSV, as Cassandra's `cqlsh` writes them.

/// What a backslash means in a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Backslashes {
    /// An ordinary character, as in RFC 4180.
    Literal,
    /// It starts `\\`, `\"`, `\n`, `\r`, `\t` or `\xNN`.
    Escaped,
    /// `cqlsh` escapes text, and from Python 3.10 on its CSV writer escapes the result again.
    EscapedTwice,
}

/// Removes one level of escapes; `None` if one of them is invalid.
pub(super) fn unescape(text: &[u8], allows_bare_quotes: bool) -> Option<Vec<u8>> {
    let (mut bytes, mut out) = (text.iter().copied(), Vec::with_capacity(text.len()));
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' if !allows_bare_quotes => return None,
            b'\\' => match bytes.next()? {
                same @ (b'\\' | b'"') => out.push(same),
                b'n' => out.push(b'\n'),
                b'r' => out.push(b'\r'),
                b't' => out.push(b'\t'),
                b'x' => {
                    let mut digit = || char::from(bytes.next()?).to_digit(16);
                    let letter = char::from_u32(digit()? * 16 + digit()?)?;
                    out.extend(letter.encode_utf8(&mut [0; 4]).bytes());
                }
                _ => return None,
            },
            _ => out.push(byte),
        }
    }
    Some(out)
}
