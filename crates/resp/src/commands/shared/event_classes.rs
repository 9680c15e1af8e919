//! The value of `notify-keyspace-events`.

use std::fmt;

/// In the order in which Redis shows them. `A` stands for the first ten.
const LETTERS: &[u8] = b"g$lshzxetdnKEm";
const ALL: u16 = (1 << 10) - 1;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Classes(u16);

fn bits(letter: u8) -> Option<u16> {
    if letter == b'A' { Some(ALL) } else { Some(1 << LETTERS.iter().position(|it| *it == letter)?) }
}

impl Classes {
    pub(crate) fn parse(letters: &[u8]) -> Option<Self> {
        letters.iter().try_fold(0, |all, letter| Some(all | bits(*letter)?)).map(Self)
    }

    pub(crate) fn has(self, letter: u8) -> bool {
        bits(letter).is_some_and(|bits| self.0 & bits == bits)
    }

    /// Every letter. As in Redis, the displayed form omits `n` beside `A`.
    pub(crate) fn letters(self) -> Vec<u8> {
        LETTERS.iter().copied().filter(|it| self.has(*it)).collect()
    }

    pub(crate) fn is_enabled(self) -> bool {
        (self.0 & ALL != 0 || self.has(b'n')) && (self.has(b'K') || self.has(b'E'))
    }

    /// Whether writes must record their events, or that their key had expired.
    pub(crate) fn needs_labels(self) -> bool {
        self.covers_commands() || self.is_enabled() && self.has(b'x')
    }

    /// Whether some commands have events.
    pub(crate) fn covers_commands(self) -> bool {
        self.is_enabled() && b"g$lshztn".iter().any(|letter| self.has(*letter))
    }
}

impl fmt::Display for Classes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let letters = if self.has(b'A') { b"AKEm" } else { LETTERS };
        letters
            .iter()
            .filter(|it| self.has(**it))
            .try_for_each(|it| write!(f, "{}", char::from(*it)))
    }
}
