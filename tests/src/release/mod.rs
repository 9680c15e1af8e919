//! Support for the tests that keep this build compatible with a release; see `tests/release/README.md`.

pub mod aged;
pub mod formats;
pub mod items;
mod load;
pub mod regions;
mod rest;
mod servers;
pub mod tokens;

use std::path::{Path, PathBuf};

pub use load::Load;
pub use rest::{metric, rest, values};
pub use servers::{FakeClock, Servers, Topology, free_address};

/// When the fixture generator's clock starts, in Unix seconds (2025-01-01). A fixed date in the past
/// keeps the fixture's timestamps behind the clock of every machine that opens it.
pub const FIXTURE_TIME: u64 = 1_735_689_600;

/// The number of pending ANY writes and of keys in the fixture's half-applied atomic batch: enough for
/// each of the three nodes to own some.
pub const PENDING_KEYS: usize = 16;

/// The size of each value in the half-applied batch that the batchlog stores in pieces.
pub const PIECE_VALUE_BYTES: usize = 20_000;

/// A released commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    commit: &'static str,
    items: usize,
}

impl Release {
    /// The release without lists, users, watches, backups and splits.
    pub const FIRST: Self = Self { commit: "1497e2f", items: 29 };
    /// The release without sort keys, indexes, streams, bounded counters and recovery points.
    pub const SECOND: Self = Self { commit: "0bb8e917", items: 37 };
    /// The release without receipts, discarded writes, provisional folds, rate limits and residency.
    pub const THIRD: Self = Self { commit: "8f4189db", items: 52 };
    /// The release without JavaScript, summaries, fold marks, the due index and forgotten removals.
    pub const FOURTH: Self = Self { commit: "d98e8a6d", items: 57 };
    /// The newest release, from which a cluster upgrades node by node.
    pub const LATEST: Self = Self { commit: "6d00cae0", items: 58 };
    /// Every release, oldest first.
    pub const ALL: [Self; 5] = [Self::FIRST, Self::SECOND, Self::THIRD, Self::FOURTH, Self::LATEST];

    /// Whether it is `other` or a later release.
    #[must_use]
    pub fn is_at_least(self, other: Self) -> bool {
        Self::ALL.into_iter().skip_while(|it| *it != other).any(|it| it == self)
    }

    /// The items that it supports, which its fixtures contain.
    #[must_use]
    pub const fn items(self) -> &'static [items::Item] {
        items::ALL_ITEMS.split_at(self.items).0
    }

    /// The path of a file that was recorded from it.
    #[must_use]
    pub fn file(self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("release").join(self.commit).join(name)
    }
}
