//! Contexts, cursors and sessions as text: in headers, in JSON, in RESP.

use base64::Engine;
use base64::alphabet;
use base64::engine::DecodePaddingMode;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use meridian_service::RequestError;

/// Written without padding, read with or without.
const TOKENS: GeneralPurpose = GeneralPurpose::new(
    &alphabet::URL_SAFE,
    GeneralPurposeConfig::new()
        .with_encode_padding(false)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// What stands for a session at its beginning, when there is no token yet.
const NEW_SESSION: &[u8] = b"new";

/// A token's bytes as text.
pub fn token(bytes: &[u8]) -> String {
    TOKENS.encode(bytes)
}

/// The bytes of a token.
///
/// # Errors
/// The text is not base64url.
pub fn parse_token(what: &'static str, text: &[u8]) -> Result<Bytes, RequestError> {
    let decoded = TOKENS.decode(text);
    decoded.map(Into::into).map_err(|why| RequestError::InvalidArgument {
        what,
        why: format!("invalid base64url: {why}"),
    })
}

/// A session's tokens as text, the same at every door: several have commas between them.
pub fn session_text(tokens: &[Bytes]) -> String {
    let tokens: Vec<String> = tokens.iter().map(|bytes| token(bytes)).collect();
    tokens.join(",")
}

/// The tokens of a session; none of a new one.
///
/// # Errors
/// The text is not base64url.
pub fn parse_session(text: &[u8]) -> Result<Vec<Bytes>, RequestError> {
    let words = text.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
    let tokens = words.filter(|word| !word.is_empty() && *word != NEW_SESSION);
    tokens.map(|word| parse_token("session", word)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_read_back_as_they_were_written() {
        let tokens = [Bytes::from_static(b"\x00\xfe\xff"), Bytes::from_static(b"b")];
        for some in [&tokens[..], &tokens[..1], &[]] {
            assert_eq!(parse_session(session_text(some).as_bytes()).unwrap(), some);
        }
        assert_eq!(parse_session(b" new , Yg== ").unwrap(), &tokens[1..]);
        assert!(parse_session(b"new,no token").is_err());
    }
}
