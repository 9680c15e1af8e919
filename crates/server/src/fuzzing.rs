//! The bodies of the fuzz targets for what clients send. Each panics if a decoder misbehaves.

#![allow(clippy::missing_panics_doc, reason = "a panic reports a finding")]

use meridian_auth::{Directory, Token};

use crate::token::{parse_session, parse_token, session_text, token};

/// A RESP stream, whose first byte chooses how it is split into reads.
pub fn resp(bytes: &[u8]) {
    meridian_resp::fuzz(bytes);
}

/// Contexts, sessions and bearer tokens as text, and an imported user directory.
pub fn credentials(bytes: &[u8]) {
    if let Ok(context) = parse_token("context", bytes) {
        assert_eq!(parse_token("context", token(&context).as_bytes()), Ok(context));
    }
    if let Ok(tokens) = parse_session(bytes) {
        let again = parse_session(session_text(&tokens).as_bytes());
        // `new` stands for no token, so the token with that text does not survive.
        assert!(again.is_ok_and(|again| again.iter().all(|it| tokens.contains(it))));
    }
    if let Some(text) = Token::parse(bytes).map(|it| it.reveal()) {
        assert_eq!(Token::parse(text.as_bytes()).map(|it| it.reveal()), Some(text));
    }
    if let Ok(directory) = Directory::decode(&String::from_utf8_lossy(bytes)) {
        let mut merged = directory.clone();
        merged.merge(&directory);
        assert_eq!(Directory::decode(&merged.encode()), Ok(directory));
    }
}

#[cfg(test)]
mod tests {
    use meridian_base::random::SplitMix64;

    const SAMPLES: [&[u8]; 3] = [
        b"new,AawCu-oNY6BRZeMB,Yg==",
        b"mrd_000000000000000a_abababababababababababababababababababababababababababababababab",
        br#"{"version":1,"users":{"ann":{"revocations":[7],"value":null}}}"#,
    ];

    #[test]
    fn damaged_samples_cause_no_finding() {
        let mut random = SplitMix64::new(38);
        for _ in 0..3_000 {
            let mut bytes = SAMPLES[random.index(SAMPLES.len())].to_vec();
            for _ in 0..random.index(4) {
                let (at, other) = (random.index(bytes.len()), bytes[random.index(bytes.len())]);
                match random.index(3) {
                    0 => bytes[at] = random.next_u64().to_be_bytes()[0],
                    1 => bytes.insert(at, other),
                    _ => _ = bytes.remove(at),
                }
            }
            super::credentials(&bytes);
        }
    }
}
