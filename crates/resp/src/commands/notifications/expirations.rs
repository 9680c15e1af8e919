//! Delivers an expiry once, although both the watch and the key's next write can report it.

use std::collections::BTreeSet;

use meridian_types::Millis;
use xxhash_rust::xxh3::xxh3_64;

const REMEMBERED: usize = 262_144;

/// The latest expiries of one database.
pub(super) struct Expirations {
    /// Deadlines, with the digests of their keys.
    known: BTreeSet<(Millis, u64)>,
    /// The deadlines up to this one were forgotten, or passed before the subscription.
    floor: Millis,
}

impl Expirations {
    pub(super) const fn since(floor: Millis) -> Self {
        Self { known: BTreeSet::new(), floor }
    }

    /// Whether to deliver the events that a watch identifies by `id`.
    pub(super) fn admit(&mut self, key: &[u8], id: &[u8]) -> bool {
        let [finder @ (b'@' | b'='), digits @ ..] = id else { return true };
        let deadline = str::from_utf8(digits).ok().and_then(|it| it.parse().ok()).map(Millis);
        // A write can find an expiry long after the watch did, but not the other way round.
        deadline.is_some_and(|at| {
            self.known.insert((at, xxh3_64(key))) && (*finder == b'=' || at > self.floor)
        })
    }

    pub(super) fn trim(&mut self) {
        while self.known.len() > REMEMBERED
            && let Some((oldest, _)) = self.known.pop_first()
        {
            self.floor = self.floor.max(oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_does_not_repeat_a_forgotten_expiry() {
        let mut all = Expirations::since(Millis(1));
        assert!((0..=REMEMBERED).all(|n| all.admit(&n.to_be_bytes(), b"=7")));
        all.trim();
        assert_eq!(all.known.len(), REMEMBERED);
        assert!((0..=REMEMBERED).all(|n| !all.admit(&n.to_be_bytes(), b"@7")));
        assert!(all.admit(b"late", b"=7") && all.admit(b"k", b"@8") && !all.admit(b"k", b"=8"));
    }
}
