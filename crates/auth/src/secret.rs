//! Password hashes and tokens.

use std::fmt;

use argon2::{Algorithm, Argon2, Params, Version};
use blake3::Hash;
use serde::{Deserialize, Serialize};

use crate::UserError;

const PASSWORD_BYTES: std::ops::RangeInclusive<usize> = 8..=1024;

/// The cost of new hashes.
const MEMORY_KIB: u32 = 19 << 10;
const PASSES: u32 = 2;

/// The highest cost that a decoded hash may make a login pay.
const MAX_MEMORY_KIB: u32 = 256 << 10;
const MAX_PASSES: u32 = 16;

const TOKEN_PREFIX: &str = "mrd_";

/// 32 bytes, stored as hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct Digest([u8; 32]);

impl Digest {
    /// Compares in constant time.
    pub(crate) fn matches(self, other: Self) -> bool {
        Hash::from_bytes(self.0) == other.0
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        Hash::from_bytes(digest.0).to_string()
    }
}

impl TryFrom<String> for Digest {
    type Error = blake3::HexError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Ok(Self(Hash::from_hex(text)?.into()))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

/// An Argon2id hash. Creating or verifying one takes tens of milliseconds and 19 MiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PasswordHash {
    memory_kib: u32,
    passes: u32,
    salt: Digest,
    argon2id: Digest,
}

impl PasswordHash {
    /// A hash that no password matches. Verifying it makes the login of an unknown user take as
    /// long as any other.
    pub const DECOY: Self = Self {
        memory_kib: MEMORY_KIB,
        passes: PASSES,
        salt: Digest([0; 32]),
        argon2id: Digest([0; 32]),
    };

    /// Hashes a new password with a random salt.
    ///
    /// # Errors
    /// The password is too short or too long, or a login would take it for a token.
    pub fn new(password: &[u8], salt: [u8; 32]) -> Result<Self, UserError> {
        if !PASSWORD_BYTES.contains(&password.len()) || Token::parse(password).is_some() {
            return Err(UserError::Password);
        }
        let salted = Self { salt: Digest(salt), ..Self::DECOY };
        Ok(Self { argon2id: salted.derive(password).ok_or(UserError::Password)?, ..salted })
    }

    /// Whether this is the hash of `password`.
    #[must_use]
    pub fn verify(&self, password: &[u8]) -> bool {
        self.derive(password).is_some_and(|derived| derived.matches(self.argon2id))
    }

    /// The salt, which identifies this hash among all others.
    #[must_use]
    pub fn salt(&self) -> &[u8; 32] {
        &self.salt.0
    }

    pub(crate) fn is_affordable(&self) -> bool {
        self.memory_kib <= MAX_MEMORY_KIB && self.passes <= MAX_PASSES
    }

    fn derive(&self, password: &[u8]) -> Option<Digest> {
        let params = Params::new(self.memory_kib, self.passes, 1, None).ok()?;
        let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
        let mut derived = [0; 32];
        argon2.hash_password_into(password, &self.salt.0, &mut derived).ok()?;
        Some(Digest(derived))
    }
}

/// A bearer token: a public id and a random secret, which is too long to need a slow hash.
#[derive(Clone, Copy, Debug)]
pub struct Token {
    id: u64,
    secret: Digest,
}

impl Token {
    /// Creates a token from random numbers.
    #[must_use]
    pub fn new(id: u64, secret: [u8; 32]) -> Self {
        Self { id, secret: Digest(secret) }
    }

    /// Reads what [`Self::reveal`] wrote.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let rest = std::str::from_utf8(text.strip_prefix(TOKEN_PREFIX.as_bytes())?).ok()?;
        let (id, secret) = rest.split_once('_')?;
        Some(Self::new(u64::from_str_radix(id, 16).ok()?, Hash::from_hex(secret).ok()?.into()))
    }

    /// The text that a client sends.
    #[must_use]
    pub fn reveal(&self) -> String {
        format!("{TOKEN_PREFIX}{}_{}", self.id(), String::from(self.secret))
    }

    /// The id by which the token is listed and revoked.
    #[must_use]
    pub fn id(&self) -> String {
        format!("{:016x}", self.id)
    }

    pub(crate) fn digest(&self) -> Digest {
        Digest(blake3::hash(&self.secret.0).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_matches_only_its_password() {
        let hash = PasswordHash::new(b"correct horse", [1; 32]).unwrap();
        assert!(hash.verify(b"correct horse") && !hash.verify(b"correct horsf"));
        let token = Token::new(1, [2; 32]).reveal();
        for refused in [&b"short"[..], &[b'x'; 1025], token.as_bytes()] {
            assert_eq!(PasswordHash::new(refused, [1; 32]), Err(UserError::Password));
        }
    }

    #[test]
    fn a_token_is_parsed_as_it_was_revealed_and_is_not_printed() {
        let token = Token::new(10, [0xab; 32]);
        assert_eq!(token.reveal(), format!("mrd_000000000000000a_{}", "ab".repeat(32)));
        assert_eq!(Token::parse(token.reveal().as_bytes()).unwrap().digest(), token.digest());
        assert!(Token::parse(b"mrd_0a_ab").is_none());
        assert_eq!(format!("{token:?}"), "Token { id: 10, secret: .. }");
    }
}
