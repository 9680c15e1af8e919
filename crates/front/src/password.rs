//! The node's single password, which grants everything.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;

/// A password of fewer bytes causes a warning.
const RECOMMENDED_BYTES: usize = 16;

/// A shared password. Never printed. Clones share their value.
#[derive(Clone)]
pub struct Password(Arc<ArcSwap<Current>>);

struct Current {
    /// Hashes compare in constant time, whatever the lengths of the passwords.
    hash: blake3::Hash,
    is_short: bool,
    /// The number of earlier values.
    version: u64,
}

impl Current {
    fn new(password: &str, version: u64) -> Self {
        let is_short = password.len() < RECOMMENDED_BYTES;
        Self { hash: blake3::hash(password.as_bytes()), is_short, version }
    }
}

impl Password {
    /// Takes a password.
    #[must_use]
    pub fn new(password: String) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(Current::new(&password, 0))))
    }

    /// Replaces the password. Connections that logged in with another value are closed before their
    /// next command or message.
    pub fn set(&self, password: String) {
        if !self.accepts(password.as_bytes()) {
            self.0.rcu(|old| Current::new(&password, old.version + 1));
            self.warn_if_short();
        }
    }

    /// Whether this is what was given. The time taken depends only on the length of `given`.
    #[must_use]
    pub fn accepts(&self, given: &[u8]) -> bool {
        self.0.load().hash == blake3::hash(given)
    }

    /// Increases with every change.
    pub(crate) fn version(&self) -> u64 {
        self.0.load().version
    }

    pub(crate) fn warn_if_short(&self) {
        if self.0.load().is_short {
            tracing::warn!(
                "`listen.password` is short and grants full access; use at least \
                 {RECOMMENDED_BYTES} random characters"
            );
        }
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_itself_only_and_is_not_printed() {
        let password = Password::new("secret".into());
        assert!(password.accepts(b"secret"));
        for wrong in [&b"secres"[..], b"secre", b"secrets", b""] {
            assert!(!password.accepts(wrong));
        }
        assert_eq!(format!("{password:?}"), "Password(..)");
    }
}
