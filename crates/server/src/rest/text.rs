//! Bytes as text: in paths, headers and JSON.

use axum::http::HeaderValue;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use meridian_service::RequestError;
use percent_encoding::percent_decode_str;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::problem::invalid;
use crate::token::token;

/// Bytes in JSON: text where they are UTF-8, `{"base64": "..."}` otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "expected a string or {\"base64\": \"...\"}")]
#[schemars(rename = "Bytes")]
pub(super) enum JsonBytes {
    /// As text.
    Text(String),
    /// As base64.
    Binary(Base64),
}

/// Bytes in standard base64.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Base64 {
    base64: String,
}

impl From<&[u8]> for JsonBytes {
    fn from(bytes: &[u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Self::Text(text.to_owned()),
            Err(_) => Self::Binary(Base64 { base64: STANDARD.encode(bytes) }),
        }
    }
}

impl JsonBytes {
    /// The bytes.
    pub(super) fn into_bytes(self, what: &'static str) -> Result<Bytes, RequestError> {
        match self {
            Self::Text(text) => Ok(text.into()),
            Self::Binary(Base64 { base64 }) => {
                let decoded = STANDARD.decode(base64);
                decoded
                    .map(Into::into)
                    .map_err(|why| invalid(what, format!("invalid base64: {why}")))
            }
        }
    }
}

/// A context as a header.
pub(super) fn token_header(bytes: &[u8]) -> Option<HeaderValue> {
    HeaderValue::from_str(&token(bytes)).ok()
}

/// The bytes behind `%xx`. A path is not a form: `+` is a plus.
pub(super) fn percent_decode(what: &'static str, text: &str) -> Result<Bytes, RequestError> {
    let decoded: Vec<u8> = percent_decode_str(text).collect();
    // The library passes malformed escapes through; each valid one shortens the text by two bytes.
    if decoded.len() + 2 * text.matches('%').count() != text.len() {
        return Err(invalid(what, "a % is not followed by two hexadecimal digits".to_owned()));
    }
    Ok(decoded.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_come_back_from_json_and_paths() {
        for bytes in [&b"text"[..], b"", b"\xff\x00", "ü".as_bytes()] {
            let json = serde_json::to_string(&JsonBytes::from(bytes)).unwrap();
            let back: JsonBytes = serde_json::from_str(&json).unwrap();
            assert_eq!(back.into_bytes("key").unwrap(), bytes);
            let path: String = bytes.iter().map(|b| format!("%{b:02x}")).collect();
            assert_eq!(percent_decode("key", &path).unwrap(), bytes);
        }
        assert_eq!(percent_decode("key", "a/b+c").unwrap(), "a/b+c");
        assert_eq!(percent_decode("key", "%2541%2F").unwrap(), "%41/");
        for bad in ["%", "%4", "%zz", "a%", "%%41", "%41%", "%+1"] {
            assert!(percent_decode("key", bad).is_err());
        }
        assert!(serde_json::from_str::<JsonBytes>("{\"base64\":\"\",\"x\":1}").is_err());
    }
}
